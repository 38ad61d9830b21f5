#!/usr/bin/env bash
# Runs what scripts/portable.sh has put into FOLDER: scripts/portable-test.sh FOLDER
#
# It makes a root folder with glibc 2.28, and with conda-forge's libfabric 2, Python and shell tools. There it installs RPMs and wheel,
# stores a tree, mounts it, and runs the wheel's tests. Clients are denied io_uring. Run it as root, with micromamba in PATH.
set -euo pipefail
if [ $# != 1 ] || [[ $1 == -* ]]; then
    sed -n '2,5s/^# \{0,1\}//p' "$0"
    [ "${1:-}" = "-h" ] || [ "${1:-}" = "--help" ]
    exit
fi
results=$(realpath "$1")
cd "$(dirname "$0")/.."
if [ -z "${IS_APART:-}" ]; then
    work=${CARGO_TARGET_DIR:-$PWD/target}/portable
    scripts/install.sh iproute2 rpm
    export PIP_ROOT_USER_ACTION=ignore
    [ -d "$work/site" ] || micromamba create --quiet --yes --prefix "$work/site" --channel conda-forge \
        "libfabric>=2" python=3.11 pip bash coreutils diffutils procps-ng
    "$work/site/bin/pip" install --quiet auditwheel dask fsspec numpy pandas pyarrow pytest zarr
    "$work/site/bin/pip" install --quiet --force-reinstall --no-deps "$results"/daos-*.whl
    "$work/site/bin/auditwheel" show "$results"/daos-*.whl | tr '\n' ' ' | grep -E 'platform tag: +"manylinux_2_(1.|2[0-8])_x86_64"' >/dev/null
    IS_APART=$work exec unshare --mount --net --pid --fork --kill-child "$0" "$results"
fi
work=$IS_APART
site=$work/site root=$work/root
mkdir -p "$root"
mount -t tmpfs -o mode=755 root "$root"
mkdir -p "$root"/{usr/{bin,lib64},etc,dev,proc,sys,tmp,var/tmp} "$root$site"
cp -a "$work"/tools/x86_64-conda-linux-gnu/sysroot/lib64/*.so* "$root/usr/lib64"
ln -s usr/lib64 "$root/lib64"
ln -s usr/bin "$root/bin"
ln -s "$site/bin/bash" "$root/usr/bin/sh"
ln -s "$site/lib/libgcc_s.so.1" "$root/usr/lib64"
printf '%s\n' root:x:0:0::/tmp:/bin/sh daos:x:1:1::/tmp:/bin/sh >"$root/etc/passwd"
printf '%s\n' root:x:0: daos:x:1: >"$root/etc/group"
cc -static tests/without_io_uring.c -o "$root/usr/bin/without_io_uring"
cp -r client/python/tests "$root"
cp -r docs "$root/tree"
mount --bind "$site" "$root$site"
cp -a /dev/{null,zero,full,urandom,fuse} "$root/dev"
mkdir -m 1777 "$root/dev/shm"
ln -s /proc/self/fd "$root/dev/fd"
mount -t proc proc "$root/proc"
mount -t sysfs -o ro sysfs "$root/sys"
ip link set lo up
rpm --root "$root" --install --force-debian --nodeps --noscripts "$results"/daos-rs-*.rpm
tar --extract --file "$results"/daos-rs-*.tar.gz --directory "$root/tmp"

# Inside, the network is libfabric 2. Last, a client outside reaches the same engine with this machine's libfabric.
inside=(chroot "$root" "$site/bin/env" -i PATH="/usr/bin:$site/bin" LD_LIBRARY_PATH="$site/lib" DAOS_DIR=/var/tmp/engine)
"${inside[@]}" daos_engine --dev --targets 2 --size 4GiB --fabric local,libfabric >"$work/engine.log" 2>&1 &
"${inside[@]}" DAOS_ENGINE=$! without_io_uring bash -eu -o pipefail <<'SCRIPT'
[[ $(/lib64/libc.so.6) == *"version 2.28"* && ! -e /lib64/libpmem.so.1 ]]
for _ in {1..300}; do dmg system query >/dev/null 2>&1 && break || sleep 0.1; done
dmg pool create --size 90% tank
daos container create tank home --type POSIX
daos filesystem copy /tree daos://tank/home/
python - <<'PYTHON'
import json
system = json.load(open("/var/tmp/engine/daos.json"))
for target in system["ranks"][0]["targets"]:
    target["addresses"] = [address for address in target["addresses"] if address.startswith("tcp")]
json.dump(system, open("/tmp/afar.json", "w"))
PYTHON
mkdir /tmp/mount
dfuse --agent-file /tmp/afar.json tank/home /tmp/mount
diff -r /tree /tmp/mount
/tmp/daos-rs-*/bin/daos filesystem cat daos://tank/home/jobs.md | cmp /tree/jobs.md
/tmp/daos-rs-*/bin/daos_engine --version
python -m pytest -q -p no:cacheprovider /tests
SCRIPT
"$root/usr/bin/daos" --agent-file "$root/tmp/afar.json" filesystem cat daos://tank/home/jobs.md | cmp docs/jobs.md
# This machine's loader finds the library of a tarball that is unpacked into /usr.
mkdir "$root"/{upper,overlay}
mount -t overlay -o "lowerdir=/usr,upperdir=$root/upper,workdir=$root/overlay" usr /usr
tar --extract --file "$results"/daos-rs-*.tar.gz --directory /usr --strip-components 1
/usr/bin/python3 -c 'import ctypes; ctypes.CDLL("libdaos.so.2")'
echo "portable: the RPMs, the tarball and the wheel work with glibc 2.28"
