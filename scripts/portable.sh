#!/usr/bin/env bash
# Programs for x86-64 with glibc 2.28 or later: scripts/portable.sh FOLDER
#
# It puts a tarball, RPMs and a manylinux wheel into FOLDER. They load the machine's own libfabric, and bring ISA-L along.
# Run it on Debian 12, with micromamba in PATH: compiler and C library come from conda-forge. It is a build of its own, of some 15 minutes.
# scripts/portable-test.sh runs the results.
set -euo pipefail
if [ $# != 1 ] || [[ $1 == -* ]]; then
    sed -n '2,6s/^# \{0,1\}//p' "$0"
    [ "${1:-}" = "-h" ] || [ "${1:-}" = "--help" ]
    exit
fi
command -v micromamba >/dev/null || { echo "portable: micromamba is not in PATH; conda-forge has it" >&2 && exit 1; }
mkdir -p "$1"
results=$(realpath "$1")
cd "$(dirname "$0")/.."
scripts/install.sh help2man rpm
# shellcheck source=/dev/null
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
triple=x86_64-unknown-linux-gnu
work=${CARGO_TARGET_DIR:-$PWD/target}/portable
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)
release=$(git rev-list --count HEAD 2>/dev/null || echo 0)
built=$work/$triple/release tree=$work/tree

prepare() {
    [ -x "$work/tools/bin/maturin" ] ||
        micromamba create --quiet --yes --prefix "$work/tools" --channel conda-forge gcc_impl_linux-64=13 sysroot_linux-64=2.28 maturin
    local compiler=$work/tools/bin/x86_64-conda-linux-gnu-gcc
    # Of this machine's headers and libraries, the build sees only these.
    rm -rf "$work/host"
    mkdir -p "$work/host"/{include,lib/pkgconfig}
    cp -r /usr/include/rdma "$work/host/include"
    cp -L "$(cc -print-file-name=libisal.so.2)" "$work/host/lib"
    ln -s libisal.so.2 "$work/host/lib/libisal.so"
    printf 'Name: libfabric\nDescription: headers\nVersion: %s\nCflags: -I%s\n' "$(pkg-config --modversion libfabric)" "$work/host/include" \
        >"$work/host/lib/pkgconfig/libfabric.pc"
    export CARGO_TARGET_DIR=$work CARGO_PROFILE_RELEASE_DEBUG=false PKG_CONFIG_LIBDIR=$work/host/lib/pkgconfig
    export CC_x86_64_unknown_linux_gnu=$compiler CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=$compiler
    export BINDGEN_EXTRA_CLANG_ARGS=--sysroot=$work/tools/x86_64-conda-linux-gnu/sysroot
    export RUSTFLAGS="-L native=$work/host/lib -C link-arg=-Wl,-rpath,\$ORIGIN/../lib64/daos-rs"
}

lay_out() {
    local program name
    rm -rf "$tree"
    mkdir -p "$tree"/usr/{bin,lib64/daos-rs}
    for program in daos dmg dfuse daos_engine ddb daos_s3; do
        strip --strip-debug "$built/$program" -o "$tree/usr/bin/$program"
    done
    strip --strip-debug "$built/libdaos_capi.so" -o "$tree/usr/lib64/libdaos.so.2"
    for name in daos dfs gurt daos_common duns cart; do
        ln -s libdaos.so.2 "$tree/usr/lib64/lib$name.so"
    done
    cp "$work/host/lib/libisal.so.2" "$tree/usr/lib64/daos-rs"
    install -D -m 644 /usr/share/doc/libisal2/copyright "$tree/usr/lib64/daos-rs/libisal.license"
    install -D -m 644 -t "$tree/usr/include" client/capi/include/*.h
    install -D -m 644 -t "$tree/usr/include/gurt" client/capi/include/gurt/*.h
    install -D -m 644 -t "$tree/usr/lib/systemd/system" engine/package/*.{service,socket}
    install -D -m 755 -t "$tree/usr/sbin" engine/package/mount.daos
    mkdir -p "$tree/usr/libexec/daos"
    cp -r engine/package/{slurm,after-upgrade} "$tree/usr/libexec/daos"
    install -D -m 644 -t "$tree/usr/share/doc/daos-rs" README.md docs/*.md engine/package/{alerts.yml,grafana.json}
    scripts/manuals.sh "$tree/usr/bin" "$tree"
}

check_symbols() {
    local newest
    newest=$(objdump -T "$tree"/usr/bin/* "$tree"/usr/lib64/{libdaos.so.2,daos-rs/libisal.so.2} | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -1)
    [ "$(printf '%s\n' "$newest" GLIBC_2.28 | sort -V | tail -1)" = GLIBC_2.28 ] || { echo "portable: the programs need $newest" >&2 && exit 1; }
}

prepare
cargo build --release --target $triple --package=daos-{engine,cli,ddb,capi,s3} --package=dfuse
lay_out
check_symbols
rpmbuild --quiet -bb --target x86_64 --define "_topdir $work/rpm" --define "_rpmdir $results" --define "tree $tree" \
    --define "daos_version $version" --define "daos_release $release" engine/package/daos-rs.spec
# The loader of Debian and Ubuntu does not search /usr/lib64. It searches /usr/lib even without ldconfig.
ln -s ../lib64/libdaos.so.2 "$tree/usr/lib"
name=daos-rs-$version-linux-x86_64
tar --create --gzip --owner=0 --group=0 --file "$results/$name.tar.gz" --directory "$tree" --transform "s,^usr,$name,S" usr
"$work/tools/bin/maturin" build --quiet --release --strip --target $triple --compatibility manylinux_2_28 \
    --manifest-path client/python/Cargo.toml --out "$results"
ls -1 "$results"
