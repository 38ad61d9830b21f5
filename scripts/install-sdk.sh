#!/usr/bin/env bash
# Installs the headers and the library of the C interface: scripts/install-sdk.sh PREFIX
#
# Programs that were written for DAOS are compiled against them: IOR with --with-daos=PREFIX; fio, which looks where the compiler does,
# with CPATH=PREFIX/include LIBRARY_PATH=PREFIX/lib64. Programs find the library at run time if PREFIX is /usr or /usr/local, or if
# PREFIX/lib64 is in /etc/ld.so.conf.d/ or in LD_LIBRARY_PATH. SDK_PROFILE=dev installs a build without optimisation.
set -euo pipefail
if [ $# != 1 ] || [ "$1" = "-h" ] || [ "$1" = "--help" ]; then
    sed -n '2,6s/^# \{0,1\}//p' "$0"
    [ "${1:-}" = "-h" ] || [ "${1:-}" = "--help" ]
    exit
fi
mkdir -p "$1"
prefix=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
scripts/install.sh uuid-dev
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
built=$(scripts/build.sh "${SDK_PROFILE:-release}" daos-capi)

mkdir -p "$prefix/include/gurt" "$prefix/lib64"
install -m 644 client/capi/include/*.h "$prefix/include"
install -m 644 client/capi/include/gurt/*.h "$prefix/include/gurt"
# Programs that run keep the library that they have begun with.
install -m 755 "$built/libdaos_capi.so" "$prefix/lib64/libdaos.so.new"
mv "$prefix/lib64/libdaos.so.new" "$prefix/lib64/libdaos.so.2"
# Programs look for several libraries. One has it all.
for name in daos dfs gurt daos_common duns cart; do
    ln -sfn libdaos.so.2 "$prefix/lib64/lib$name.so"
done
[ -e "$prefix/lib" ] || ln -s lib64 "$prefix/lib"
# Debian's loader searches /usr/lib and /usr/local/lib, and no lib64.
[ "$prefix/lib" -ef "$prefix/lib64" ] || ln -sfn ../lib64/libdaos.so.2 "$prefix/lib/libdaos.so.2"
if [ "$prefix" = /usr/local ] && [ -w /etc ]; then /sbin/ldconfig; fi
echo "installed in $prefix: $(find "$prefix/include" -name '*.h' | wc -l) headers, and lib64/libdaos.so.2 with its other names"
