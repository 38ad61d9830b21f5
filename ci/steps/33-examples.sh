#!/usr/bin/env bash
# What transactions are good for: the programs in client/examples, on three engines with copies of which one is killed: ci/steps/33-examples.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
export CLUSTER_PROFILE=dev SIZE=2 COPIES=1
folder=$(mktemp -d)
engines=$folder/engines
jobs=()
clean_up() {
    local code=$?
    for job in "${jobs[@]}"; do kill "$job" 2>/dev/null || true; done
    scripts/cluster.sh down --dir "$engines" >/dev/null 2>&1 || true
    rm -rf "$folder"
    exit "$code"
}
trap clean_up EXIT
cluster() { scripts/cluster.sh "$@" --dir "$engines"; }

programs=$(scripts/build.sh dev)
PATH="$programs:$PATH"
names=(checkpoint pipeline producers workflow)
# All packages are named, so that their libraries are those of the other steps.
cargo build --quiet --workspace "${names[@]/#/--example=}"
cluster up 3
# Becomes the program: whoever kills the job kills that.
example() { exec "$programs/examples/$1" "$engines" tank "$@"; }
export DAOS_DIR=$engines
dmg pool create --size 1GiB tank
for name in "${names[@]}"; do daos container create --transactional tank "$name"; done
until [ "$(dmg -j pool query tank | jq .response.copies.may_fail)" = 1 ]; do sleep 0.2; done

example pipeline consume 300 >"$folder/consumed" &
jobs+=($!)
example pipeline produce 300 &
jobs+=($!)
for writer in ada ben cleo; do
    example producers "$writer" 3 150 &
    jobs+=($!)
done
example checkpoint 1000000 >"$folder/saved" &
checkpoint=$!
jobs+=("$checkpoint")
timeout 60 bash -c 'until grep -q "is saved" "$0"; do sleep 0.1; done' "$folder/saved"
cluster kill 1
sleep 3
kill -KILL "$checkpoint"
wait "$checkpoint" || true
unset 'jobs[-1]'
steps=$(sed -n 's/^step \([0-9]*\) is saved.*/\1/p' "$folder/saved" | tail -1)
# It goes on at once, and no step is lost that was saved.
(example checkpoint $((steps + 5))) | tee "$folder/saved" | sed -n '1p;$p'
[ "$(sed -n 's/^going on after step //p' "$folder/saved")" -ge "$steps" ]
for job in "${jobs[@]}"; do wait "$job"; done
tail -1 "$folder/consumed"
(example workflow begin "$folder/handle")
(example workflow finish "$folder/handle")
cluster start 1
cluster down
echo "four kinds of work went on while an engine was killed, and every transaction was whole"
