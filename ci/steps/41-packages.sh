#!/usr/bin/env bash
# The packages in a bare Debian 12, from their installation to their removal: ci/steps/41-packages.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ "$(id -u)" != 0 ]; then echo "this check needs root" >&2 && exit 1; fi
scripts/install.sh debootstrap systemd-container
# Whatever is mounted here is gone with this process.
# The guide and the packages both start an engine on the default port, so they take turns.
if [ -z "${PACKAGES_APART:-}" ]; then
    PACKAGES_APART=1 exec flock --close /run/lock/daos-default-port unshare --mount ci/steps/41-packages.sh
fi
folder=$(mktemp -d)
root=$folder/root
clean_up() {
    local code=$?
    if [ "$code" != 0 ]; then tail -20 "$folder"/*.log >&2 || true; fi
    if [ -n "$system" ]; then
        [ "$code" = 0 ] || inside journalctl --no-pager --lines 20 --unit daos-engine >&2 || true
        kill -s RTMIN+4 "$system" && wait "$container" || true
    fi
    rm -rf --one-file-system "$folder"
    exit "$code"
}
system=''
trap clean_up EXIT
trap 'exit 143' TERM
export PACKAGE_PROFILE=dev
PACKAGE_VERSION=0.1.0+1 scripts/package.sh "$folder/old"
# The same with a higher version.
mkdir "$folder/new"
for package in "$folder"/old/*.deb; do
    dpkg-deb --raw-extract "$package" "$folder/raw"
    sed -i 's/0\.1\.0+1/0.1.0+2/g' "$folder/raw/DEBIAN/control"
    dpkg-deb --root-owner-group --build -Znone "$folder/raw" "$folder/new/$(basename "${package/+1_/+2_}")" >/dev/null
    rm -r "$folder/raw"
done
if ! timeout 400 debootstrap --variant=minbase --include=systemd-sysv bookworm "$root" http://deb.debian.org/debian >"$folder/debootstrap.log" 2>&1; then
    tail -3 "$folder/debootstrap.log"
    echo "the packages are made, but debootstrap could not make a bare Debian to try them in" >&2 && exit 1
fi
mkdir "$root/packages"
cp "$folder"/old/*.deb "$root/packages"
clean=(env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root DEBIAN_FRONTEND=noninteractive)
systemd-nspawn --quiet --boot --register=no --keep-unit --machine=packages --bind=/dev/fuse --directory "$root" </dev/null >"$folder/boot.log" 2>&1 &
container=$!
echo "a bare Debian is there after $SECONDS s, and boots"
inside() { nsenter --target "$system" --mount --uts --ipc --pid --root --wd "${clean[@]}" "$@"; }
until system=$(pgrep --parent $container) && inside systemctl is-active --quiet multi-user.target 2>/dev/null; do
    sleep 0.1
    kill -0 $container 2>/dev/null || break
done
if [ -z "$system" ]; then echo "this check needs systemd-nspawn, and systemd did not boot in its container" >&2 && exit 1; fi
install_new() { inside apt-get install -y -qq --no-install-recommends $(cd "$root" && ls packages/*.deb | sed 's,^,/,') >>"$folder/apt.log" 2>&1; }

# What a newcomer types. Each line of the answers gets its time.
inside apt-get update -qq
ci/guide.py docs/first-steps.md >"$root/root/first-steps"
begun=$SECONDS
inside bash /root/first-steps 2>&1 | while IFS= read -r line; do echo "$((SECONDS - begun)) $line"; done >"$folder/guide.log"
stored=$(grep -x '[0-9]* hello' "$folder/guide.log")
echo "the first file is read back ${stored% *} s after the first command of docs/first-steps.md; all of them took $((SECONDS - begun)) s"

# The data is there still: an engine that is installed anew serves it, and so does a newer one.
install_new
inside dmg system init
inside systemctl enable --now daos-engine
until inside daos filesystem cat daos://tank/home/greeting >/dev/null 2>&1; do sleep 0.1; done
inside daos filesystem copy --src /etc --dst daos://tank/home/etc >/dev/null
# The engine and a mount run while they are upgraded.
inside sh -c 'echo DFUSE_OPTIONS=--write-back >/etc/daos/client.env'
inside systemctl enable --now dfuse@tank-home
inside rm /etc/daos/client.env
inside systemctl start daos-account@tank-home
accounting=$(inside systemctl show --property MainPID daos-account@tank-home)
before=$(inside systemctl show --property MainPID daos-engine)
rm "$root"/packages/*
cp "$folder"/new/*.deb "$root/packages"
keeper=$(inside systemctl show --property MainPID dfuse@tank-home)
install_new
[ "$(inside dpkg-query -W -f '${Version}' daos-server)" = 0.1.0+2 ]
# The mount is handed over after the engine's restart, and other clients go on.
[[ $(sed -n '/Setting up daos-server (0.1.0+2)/,$p' "$folder/apt.log") == *"upgraded from"*"systemctl try-restart"* ]]
[ "$(inside systemctl show --property MainPID daos-account@tank-home)" = "$accounting" ]
inside systemctl stop daos-account@tank-home
inside systemctl reload dfuse@tank-home
[ "$(inside daos -j filesystem query /mnt/daos/tank/home | jq .response.handovers)" = 2 ]
[ "$(inside systemctl show --property MainPID dfuse@tank-home)" = "$keeper" ]
[ "$(inside systemctl show --property MainPID daos-engine)" != "$before" ]
[ "$(inside cat /mnt/daos/tank/home/greeting)" = hello ]
# A stop stores what is buffered.
[ "$(inside daos -j filesystem query /mnt/daos/tank/home | jq .response.write_back)" = true ]
inside sh -c 'echo last >/mnt/daos/tank/home/words; systemctl disable --now dfuse@tank-home'
inside test ! -e /mnt/daos/tank/home/greeting
[ "$(inside daos filesystem cat daos://tank/home/words)" = last ]
# A killed mount comes back.
inside systemctl start dfuse@tank-home
inside systemctl kill --kill-whom=main --signal=KILL dfuse@tank-home
inside timeout 60 sh -c 'until systemctl show --property NRestarts dfuse@tank-home | grep -qx NRestarts=1 && test -e /mnt/daos/tank/home/words; do sleep 0.1; done'
inside systemctl stop dfuse@tank-home
# A unit that cannot start leaves another mount at its place alone.
inside dfuse tank/home /mnt/daos/tank/home
if inside systemctl start dfuse@tank-home 2>/dev/null; then exit 1; fi
inside systemctl stop dfuse@tank-home
inside umount /mnt/daos/tank/home
inside systemctl enable --now daos-engine
until inside dmg pool list >/dev/null 2>&1; do sleep 0.1; done
inside daos filesystem copy --src daos://tank/home/etc --dst /root/etc >/dev/null
inside diff -r --no-dereference /etc /root/etc
# The unit of a mirror.
inside sh -c 'mkdir /etc/daos/mirror && echo TO=tank/copy >/etc/daos/mirror/tank-home.env'
inside systemctl start daos-mirror@tank-home
until inside daos filesystem cat daos://tank/copy/greeting >/dev/null 2>&1; do inside systemctl is-active --quiet daos-mirror@tank-home; done
inside systemctl stop daos-mirror@tank-home
inside rm -r /etc/daos/mirror
# The unit of accounting.
inside systemctl start daos-account@tank-home
until inside daos filesystem size daos://tank/home >/dev/null 2>&1; do inside systemctl is-active --quiet daos-account@tank-home; done
inside systemctl stop daos-account@tank-home
inside daos filesystem account tank/home --stop >/dev/null
# The unit of a gateway.
inside apt-get install -y -qq --no-install-recommends curl >>"$folder/apt.log" 2>&1
inside sh -c 'mkdir /etc/daos/s3 && echo OPTIONS=--listen 127.0.0.1:19000 >/etc/daos/s3/tank.env'
inside daos container set-prop tank home --properties s3:on
inside systemctl start daos-s3@tank
key=$(inside dmg user s3-key root | sed -n 's/.* = //p' | paste -sd:)
inside curl -sSf --noproxy '*' --retry 5 --retry-connrefused --aws-sigv4 aws:amz:us-east-1:s3 --user "$key" \
    -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' http://127.0.0.1:19000/home/greeting | cmp - <(inside daos filesystem cat daos://tank/home/greeting)
inside systemctl stop daos-s3@tank
inside rm -r /etc/daos/s3
# A removal keeps the unit enabled, and the purge below does not.
inside apt-get remove -y -qq daos-server >>"$folder/apt.log" 2>&1
install_new
inside systemctl is-enabled --quiet daos-engine
grep -q 'No engine runs' "$folder/apt.log"
echo "upgraded, and the tree is there"
inside apt-get purge -y -qq daos-server daos-client daos-dev daos-s3 >>"$folder/apt.log" 2>&1
[ -e "$root/var/lib/daos/superblock.json" ]
[ -z "$(find "$root/usr" "$root/lib" "$root/etc" -name '*daos*' -o -name 'dfuse*')" ]
echo "removed: the data stays, and nothing else"
