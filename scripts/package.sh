#!/usr/bin/env bash
# Packages for Debian 12: scripts/package.sh FOLDER
#
#   daos-server   the engine with its units, and ddb
#   daos-client   daos, dmg, dfuse, the agent, their units, helpers for autofs and Slurm, and the library of C programs
#   daos-s3       the S3 gateway with its unit
#   daos-dev      headers, and the names by which compilers find the library
#
# They are put into FOLDER. apt install ./FOLDER/*.deb installs them. PACKAGE_PROFILE=dev packs a build without optimisation.
set -euo pipefail
if [ $# != 1 ] || [ "$1" = "-h" ] || [ "$1" = "--help" ]; then
    sed -n '2,9s/^# \{0,1\}//p' "$0"
    [ "${1:-}" = "-h" ] || [ "${1:-}" = "--help" ]
    exit
fi
mkdir -p "$1"
packages=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
scripts/install.sh dpkg-dev uuid-dev
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
profile=${PACKAGE_PROFILE:-release}
built=$(scripts/build.sh "$profile" daos-engine daos-cli dfuse daos-ddb daos-capi daos-s3)
architecture=$(dpkg --print-architecture)
libraries=usr/lib/$(dpkg-architecture -qDEB_HOST_MULTIARCH)
# Later ones are newer for apt, too.
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -1)+$(git rev-list --count HEAD 2>/dev/null || echo 0)
version=${PACKAGE_VERSION:-$version}
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

programs() { # PACKAGE PROGRAM ...
    mkdir -p "$folder/$1/usr/bin"
    local program
    for program in "${@:2}"; do
        # What debuggers want takes nine tenths of it.
        strip --strip-debug "$built/$program" -o "$folder/$1/usr/bin/$program"
        chmod 755 "$folder/$1/usr/bin/$program"
    done
    scripts/manuals.sh "$folder/$1/usr/bin" "$folder/$1"
}
document() { # PACKAGE FILE ...
    install -D -m 644 -t "$folder/$1/usr/share/doc/$1" README.md "${@:2}"
}
pack() { # PACKAGE DEPENDS DESCRIPTION [RECOMMENDS]
    local root=$folder/$1 needed
    needed=$(
        mkdir -p "$folder/sources/debian" && cd "$folder/sources"
        printf 'Source: daos\n\nPackage: %s\nArchitecture: any\n' "$1" >debian/control
        find "$root/usr" -type f \( -perm -100 -o -name '*.so.*' \) -exec dpkg-shlibdeps -O {} + 2>/dev/null |
            sed -n 's/^shlibs:Depends=//p'
    )
    mkdir -p "$root/DEBIAN"
    cat >"$root/DEBIAN/control" <<CONTROL
Package: $1
Version: $version
Architecture: $architecture
Maintainer: daos-rs
Section: admin
Priority: optional
Installed-Size: $(du -sk "$root" | cut -f1)
Depends: $(printf '%s, %s' "$needed" "$2" | sed 's/^, //; s/, $//')${4:+
Recommends: $4}
Description: $3
CONTROL
    dpkg-deb --root-owner-group --build -Zxz -z1 "$root" "$packages/$1_${version}_$architecture.deb" >/dev/null
}

server=$folder/daos-server
programs daos-server daos_engine ddb
document daos-server docs/{operations,hardware,drives,spdk,cluster,redundancy,access,encryption-at-rest,space,monitoring,audit,failures,recovery,limits,production,upgrading}.md
install -D -m 644 -t "$server/usr/share/doc/daos-server/dev" docs/dev/format.md
install -D -m 644 -t "$server/lib/systemd/system" engine/package/daos-engine{,@}.service
install -D -m 644 -t "$server/usr/share/doc/daos-server" engine/package/{alerts.yml,grafana.json}
mkdir "$server/DEBIAN"
cat >"$server/DEBIAN/postinst" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = configure ]; then
    if ! getent passwd daos >/dev/null; then
        useradd --system --user-group --home-dir /var/lib/daos --shell /usr/sbin/nologin daos
    fi
    # Whoever uses this machine finds the engine there.
    install -d -o daos -g daos -m 755 /var/lib/daos
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        # Clients wait meanwhile, and go on.
        if systemctl is-active --quiet daos-engine; then systemctl restart daos-engine; fi
        systemctl try-restart 'daos-engine@*'
    fi
    if [ -n "$2" ]; then dpkg-trigger --no-await daos-upgrade; fi
    if [ -z "$2" ]; then
        echo "Next: dmg system init && systemctl enable --now daos-engine && dmg storage format"
    elif [ -d /run/systemd/system ] && ! systemctl is-active --quiet daos-engine 'daos-engine@*'; then
        echo "No engine runs. To start it: systemctl enable --now daos-engine (daos-engine@N for one of several)"
    fi
fi
SCRIPT
cat >"$server/DEBIAN/prerm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    # Units stay enabled until a purge, so that a new installation finds them as they were.
    systemctl stop daos-engine 'daos-engine@*' || true
fi
SCRIPT
cat >"$server/DEBIAN/postrm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = purge ]; then
    rm -f /etc/daos/server.yml /etc/systemd/system/*.wants/daos-engine.service /etc/systemd/system/*.wants/daos-engine@*.service
    rmdir --ignore-fail-on-non-empty /etc/daos 2>/dev/null || true
fi
if [ "$1" = purge ] && [ -d /var/lib/daos ]; then
    echo "/var/lib/daos keeps what the engine has stored. Remove it by hand if nobody needs it."
fi
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
SCRIPT
chmod 755 "$server"/DEBIAN/p*
# The engine loads the network and libpmem when it needs them.
pack daos-server "libfabric1, libpmem1, passwd, daos-client (= $version)" "DAOS storage engine
 It serves pools, containers, objects and files from this machine's memory and disks."

programs daos-client daos dmg dfuse
document daos-client docs/files.md docs/jobs.md docs/bandwidth.md docs/homes.md docs/space.md docs/accounting.md docs/backup.md docs/scripting.md docs/c-interface.md docs/glossary.md docs/upgrading.md
install -D -m 644 "$built/libdaos_capi.so" "$folder/daos-client/$libraries/libdaos.so.2"
strip --strip-debug "$folder/daos-client/$libraries/libdaos.so.2"
install -D -m 644 -t "$folder/daos-client/lib/systemd/system" engine/package/dfuse@.service engine/package/daos-mirror@.service \
    engine/package/daos-account@.service engine/package/daos-agent.{socket,service}
install -D -m 755 -t "$folder/daos-client/usr/libexec/daos/slurm" engine/package/slurm/{prolog,epilog,task-prolog}
install -m 644 -t "$folder/daos-client/usr/libexec/daos/slurm" engine/package/slurm/common.sh
install -m 755 -t "$folder/daos-client/usr/libexec/daos" engine/package/after-upgrade
install -D -m 755 -t "$folder/daos-client/sbin" engine/package/mount.daos
install -D -m 755 /dev/stdin "$folder/daos-client/DEBIAN/postinst" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = configure ] && [ -n "$2" ]; then
    if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
    # dpkg configures daos-server after this package, and runs triggers last. So the engines restart before the mounts are upgraded.
    dpkg-trigger --no-await daos-upgrade
elif [ "$1" = triggered ]; then
    /usr/libexec/daos/after-upgrade
fi
SCRIPT
echo "interest-noawait daos-upgrade" >"$folder/daos-client/DEBIAN/triggers"
install -D -m 755 /dev/stdin "$folder/daos-client/DEBIAN/prerm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then
    systemctl stop 'dfuse@*' 'daos-mirror@*' 'daos-account@*' daos-agent.socket daos-agent.service || true
fi
SCRIPT
install -m 755 /dev/stdin "$folder/daos-client/DEBIAN/postrm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = purge ]; then
    rm -f /etc/systemd/system/*.wants/dfuse@*.service /etc/systemd/system/*.wants/daos-mirror@*.service \
        /etc/systemd/system/*.wants/daos-account@*.service /etc/systemd/system/*.wants/daos-agent.socket
fi
SCRIPT
pack daos-client fuse3 "programs and library for DAOS storage
 daos works with pools, containers, objects and files, dmg manages a system, and
 dfuse mounts containers. Programs that were written for DAOS link the library." libfabric1

programs daos-s3 daos_s3
document daos-s3 docs/s3.md
install -D -m 644 -t "$folder/daos-s3/lib/systemd/system" engine/package/daos-s3@.service
install -D -m 755 /dev/stdin "$folder/daos-s3/DEBIAN/postinst" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = configure ] && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
SCRIPT
install -m 755 /dev/stdin "$folder/daos-s3/DEBIAN/prerm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = remove ] && [ -d /run/systemd/system ]; then systemctl stop 'daos-s3@*' || true; fi
SCRIPT
install -m 755 /dev/stdin "$folder/daos-s3/DEBIAN/postrm" <<'SCRIPT'
#!/bin/sh
set -e
if [ "$1" = purge ]; then rm -f /etc/systemd/system/*.wants/daos-s3@*.service; fi
SCRIPT
pack daos-s3 "daos-client (= $version)" "S3 gateway for DAOS storage
 It serves the files of containers as buckets and objects."

for name in daos dfs gurt daos_common duns cart; do
    mkdir -p "$folder/daos-dev/$libraries"
    ln -s libdaos.so.2 "$folder/daos-dev/$libraries/lib$name.so"
done
install -D -m 644 -t "$folder/daos-dev/usr/include" client/capi/include/*.h
install -D -m 644 -t "$folder/daos-dev/usr/include/gurt" client/capi/include/gurt/*.h
document daos-dev docs/c-interface.md
pack daos-dev "daos-client (= $version), uuid-dev" "headers for programs that use DAOS storage
 IOR, mdtest and fio are compiled against them."
(cd "$packages" && ls -1 ./*"_${version}_"*.deb)
