#!/usr/bin/env bash
# Many seeds of the cluster simulator, as fast as they go: scripts/seeds.sh [--membership | --mounts | --sharing | --history | --accounting | --filling | --undo | --rogue | --disks] FIRST COUNT [JOBS]
#
# Builds the simulator with all optimisation and all assertions. Prints each seed that breaks a rule, and a line
# for each hundred. So a run may be ended at any time, and go on from there. Exit code 0: no rule was broken.
set -euo pipefail
kind=(--cluster)
case ${1:-} in
--membership) kind+=("$1") && shift ;;
--mounts | --sharing | --history | --accounting | --filling | --undo | --rogue | --disks) kind=("$1") && shift ;;
esac
if [ $# -lt 2 ]; then sed -n '2,5s/^# \{0,1\}//p' "$0" && exit 2; fi
first=$1 end=$(($1 + $2)) jobs=${3:-0} failed=0
cd "$(dirname "$0")/.."
scripts/install.sh libmimalloc2.0 jq
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
programs=$(scripts/build.sh seeds daos-sim)
# The allocator keeps what is freed, on huge pages: to get fresh pages costs a fifth of the time.
export LD_PRELOAD=libmimalloc.so.2 MIMALLOC_ALLOW_DECOMMIT=0 MIMALLOC_LARGE_OS_PAGES=1
# Memory is copied and cleared by vectors, which saves a tenth here.
export GLIBC_TUNABLES=glibc.cpu.x86_rep_movsb_threshold=1000000:glibc.cpu.x86_rep_stosb_threshold=1000000
for ((; first < end; first += 100)); do
    count=$((end - first < 100 ? end - first : 100))
    # That a rare fault is missing in one part is no failure here. That a seed has no outcome is one.
    outcomes=$("$programs/sim" "${kind[@]}" --first $first --seeds $count --jobs "$jobs" --json | grep '^{') || true
    jq -r '.seed as $seed | .violation // .breach // empty | "seed \($seed): \(.rule // .promise): \(.story)"' <<<"$outcomes"
    passed=$(jq -s 'map(select(.violation // .breach | not)) | length' <<<"$outcomes")
    if [ "$passed" != $count ]; then echo "only $passed of $count seeds have passed" && failed=1; fi
    echo "done up to seed $((first + count - 1)), after $SECONDS s"
done
exit $failed
