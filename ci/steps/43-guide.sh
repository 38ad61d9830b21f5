#!/usr/bin/env bash
# Every command of the guide, but those that build: ci/steps/43-guide.sh
#
# docs/first-steps.md is for a bare Debian: 41-packages.sh has one. docs/python.md and transactions.md are for scripts/python.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ "$(id -u)" != 0 ]; then echo "this check needs root" >&2 && exit 1; fi
programs=$(scripts/build.sh dev)
# What the pages write to /etc, /srv, /var/tmp and ~ is gone with this process.
# The guide and the packages both start an engine on the default port, so they take turns.
if [ -z "${GUIDE_APART:-}" ]; then
    GUIDE_APART=1 exec flock --close /run/lock/daos-default-port unshare --mount --pid --fork --mount-proc --kill-child ci/steps/43-guide.sh
fi
pages=$(mktemp -d)
trap 'rm -rf --one-file-system "$pages"' EXIT
mkdir "$pages/programs"
cp "$programs"/{daos_engine,daos_s3,daos,dmg,dfuse,ddb} "$pages/programs"
export PATH="$pages/programs:$PATH" HOME=/root
unset DAOS_DIR
# The pages that are made from the code.
scripts/reference.py commands "$pages/programs" >"$pages/log"
grep -q 'dmg pool create' "$pages/log"
scripts/reference.py server-file >"$pages/log"
grep -q mgmt_svc_replicas "$pages/log"
guide=(files scanning sharing s3 objects failures operations hardware drives cluster access space accounting backup monitoring audit recovery scripting)
for page in "${guide[@]}"; do ci/guide.py "docs/$page.md" >"$pages/$page"; done
# The repository and Rust may lie in a folder that is hidden below. So the pages get scripts that find everything built.
scripts/install.sh awscli jq iproute2 fuse3
mkdir "$pages/scripts" "$pages/srv"
cp scripts/cluster.sh "$pages/scripts"
printf '#!/bin/sh\necho %s\n' "$pages/programs" | install /dev/stdin "$pages/scripts/build.sh"
ln -s /bin/true "$pages/scripts/install.sh"
cp -a docs /etc "$pages"
for folder in etc srv; do mount --bind "$pages/$folder" /$folder; done
cd "$pages"
for page in "${guide[@]}"; do
    for folder in /var/tmp /root; do
        mount --bind "$(mktemp -d -p "$pages")" $folder
    done
    timeout 300 bash "$pages/$page" >"$pages/log" 2>&1 </dev/null || { tail -20 "$pages/log" && exit 1; }
    tail -1 "$pages/log"
    # Its engine and its mounts.
    for mount in $(findmnt -rno TARGET -t fuse.dfuse,fuse); do umount --lazy "$mount" 2>/dev/null || true; done
    DAOS_DIR=/var/tmp/daos dmg system stop >/dev/null 2>&1 || true
    while pgrep -x daos_engine >/dev/null; do sleep 0.1; done
    for folder in /var/tmp /root; do umount --lazy $folder; done
done
