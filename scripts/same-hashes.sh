#!/usr/bin/env bash
# Whether two builds of the simulator behave alike, as they must across a refactoring: scripts/same-hashes.sh OLD_SIM NEW_SIM [PERCENT]
#
# A seed's hash covers each poll, the time, and the checksums of messages and writes. It misses log lines, metrics, the contents of
# bulk transfers, and paths that no seed takes. PERCENT scales the number of seeds (default: 100). scripts/seeds.sh builds the fastest
# simulator, in target/seeds/sim. Exit code 0: all hashes are equal.
set -euo pipefail
if [ $# -lt 2 ] || [ $# -gt 3 ] || ! [[ ${3:-100} =~ ^[1-9][0-9]{0,4}$ ]]; then
    sed -n '2,6s/^# \{0,1\}//p' "$0" >&2
    exit 2
fi
old=$(realpath -e "$1") new=$(realpath -e "$2") percent=${3:-100} differs=0
"$(dirname "$0")/install.sh" jq

hashes() { # SIM COUNT ARGUMENT ...: one line for each seed
    # A seed that breaks a rule has a hash too. One without an outcome is missed by the count.
    { "$1" "${@:3}" --first 1 --seeds "$2" --json || true; } | { grep '^{' || true; } |
        jq -r 'select(.hash) | "seed \(.seed): \(.hash)"' | sort -n -k 2
}

compare() { # SEEDS ARGUMENT ...
    local count=$((($1 * percent + 99) / 100)) before after
    shift
    before=$(hashes "$old" "$count" "$@")
    after=$(hashes "$new" "$count" "$@")
    if [ "$before" = "$after" ] && [ "$(grep -c . <<<"$before")" = "$count" ]; then
        echo "equal    $count seeds of sim $*"
    else
        echo "DIFFERS  sim $*: of $count seeds, $(grep -c . <<<"$before") and $(grep -c . <<<"$after") have a hash"
        { diff <(echo "$before") <(echo "$after") || true; } | sed -n '1,10s/^/    /p'
        differs=1
    fi
}

compare 200 --cluster
compare 60 --cluster --membership
compare 500 --disks
compare 40
for world in --mounts --history --accounting --filling --undo --rogue; do compare 20 $world; done
exit $differs
