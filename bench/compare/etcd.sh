#!/usr/bin/env bash
# Changes of metadata that three engines agree on, beside etcd with three members, in turns on this machine: bench/compare/etcd.sh [ROUNDS]
#
# Values have 256 bytes. Each service is asked by 1, 16 and 256 at a time. Prints medians and the ratio's range. FOLDER says where data
# goes, on the disk that is measured.
set -euo pipefail
rounds=${1:-5}
cd "$(dirname "$0")/../.."
scripts/install.sh etcd-server etcd-client apache2-utils jq >&2
folder=$(mktemp -d "${FOLDER:-/var/tmp}/compare-etcd.XXXXXX")
members=()
finish() {
    for member in "${members[@]}"; do kill "$member" 2>/dev/null || true; done
    for member in "${members[@]}"; do wait "$member" 2>/dev/null || true; done
    scripts/cluster.sh down --dir "$folder/daos" >&2 || true
    rm -rf "$folder"
}
trap finish EXIT
programs=$(cd "$(scripts/build.sh release daos-engine daos-cli daos-bench)" && pwd)
PATH="$programs:$PATH"

SIZE=2 COPIES=0 scripts/cluster.sh up 3 --dir "$folder/daos" >&2
DAOS_DIR=$folder/daos dmg pool create perf --size 1GiB >&2

place() { echo "http://127.0.0.1:$((23790 + $1))"; }
all="m0=$(place 1),m1=$(place 3),m2=$(place 5)"
for member in 0 1 2; do
    etcd --name "m$member" --data-dir "$folder/m$member" --initial-cluster "$all" \
        --listen-client-urls "$(place $((2 * member)))" --advertise-client-urls "$(place $((2 * member)))" \
        --listen-peer-urls "$(place $((2 * member + 1)))" \
        --initial-advertise-peer-urls "$(place $((2 * member + 1)))" >"$folder/m$member.log" 2>&1 &
    members+=($!)
done
everybody="$(place 0),$(place 2),$(place 4)"
until ETCDCTL_API=3 etcdctl --endpoints "$everybody" endpoint health >/dev/null 2>&1; do sleep 0.2; done
leader=$(ETCDCTL_API=3 etcdctl --endpoints "$everybody" endpoint status -w json |
    jq -r '.[] | select(.Status.header.member_id == .Status.leader) | .Endpoint')
jq -n '{ key: ("bench" | @base64), value: (("x" * 256) | @base64) }' >"$folder/put"

ours() { # prints CALLERS RATE
    DAOS_DIR=$folder/daos daos_perf --dir "$folder/daos" --pool perf --fabric tcp --seconds 3 --case metadata-update --json \
        --scratch "$folder" | jq -r 'select(.case == "metadata-update") | "\(.depth) \(.ops_per_s)"'
}
theirs() { # CALLERS
    ab -l -q -k -c "$1" -t 3 -n 10000000 -p "$folder/put" -T application/json "$leader/v3/kv/put" |
        awk '/^Requests per second/ { print $4 }'
}
for _ in $(seq "$rounds"); do
    while read -r callers rate; do echo "$callers $rate $(theirs "$callers")"; done < <(ours)
done | python3 -c '
import collections, statistics, sys
seen = collections.defaultdict(list)
for line in sys.stdin:
    callers, ours, theirs = map(float, line.split())
    seen[int(callers)].append((ours, theirs, ours / theirs))
for callers, rows in sorted(seen.items()):
    ours, theirs, ratios = zip(*rows)
    middle = statistics.median
    print(f"{callers:4} at a time: {middle(ours):7.0f}/s, etcd {middle(theirs):7.0f}/s: {middle(ratios):.2f} x ({min(ratios):.2f}-{max(ratios):.2f})")
'
