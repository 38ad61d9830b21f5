#!/usr/bin/env bash
# Three engines with one copy: the pool grows, one is killed, one loses its disk and is repaired elsewhere, one is drained: ci/steps/34-copies.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
export CLUSTER_PROFILE=dev SIZE=2 COPIES=1
folder=$(mktemp -d)
engines=$folder/engines
trap 'scripts/cluster.sh down --dir "$engines" >/dev/null 2>&1 || true; rm -rf "$folder"' EXIT
cluster() { scripts/cluster.sh "$@" --dir "$engines"; }

cluster up 3
PATH="$(cat "$engines/programs"):$PATH"
export DAOS_DIR=$engines
dmg pool create --size 700MiB --ranks 0,1 tank
daos container create tank home --type POSIX --properties rd_fac:1 --dir-oclass RP_2GX --file-oclass RP_2G2
[ "$(daos -j filesystem get-attr daos://tank/home/ | jq -r .response.oclass)" = RP_2G2 ]
[ "$(daos -j object query tank home 1 | jq -c '.response | [.rd_fac] + ([.parts[].engine] | unique)')" = '[1,0,1]' ]
for more in --properties=rd_fac:2 --oclass=RP_3G1; do
    if daos container create tank safer "$more"; then echo "$more was promised with one copy" >&2 && false; fi
done
cp -r docs "$folder/tree" && head -c 20000000 /dev/urandom >"$folder/tree/large"
daos filesystem copy --src "$folder/tree" --dst daos://tank/home/tree
compare() {
    daos filesystem copy --src daos://tank/home/tree --dst "$folder/back"
    diff -r "$folder/tree" "$folder/back"
    rm -r "$folder/back"
}
# Until every vpool is in two places.
heal() { until [ "$(dmg -j pool query tank | jq .response.copies.data_may_fail)" = 1 ]; do sleep 0.2; done; }

dmg pool extend tank
near=$(daos object new tank home --type array --oclass AFF_RP_2G1 --rank 2)
[ "$(daos -j object query tank home "$near" | jq -c '[.response.parts[].engine]')" = '[2]' ]
head -c 20000000 /dev/urandom >"$folder/tree/later"
daos filesystem copy --src "$folder/tree/later" --dst daos://tank/home/tree/later
heal
cluster kill 1
compare
until [ "$(dmg -j system query | jq -r '.response.members[1].state')" = "excluded (no answer)" ]; do sleep 0.2; done
echo "written while engine 1 is gone" >"$folder/tree/new"
daos filesystem copy --src "$folder/tree/new" --dst daos://tank/home/tree/new
cluster start 1
heal
[ "$(dmg -j pool query tank | jq .response.copies.may_repair)" = 1 ]
daos container create tank small --type POSIX --properties quota:8MiB
if daos filesystem copy --src "$folder/tree" --dst daos://tank/small/tree 2>"$folder/refusal"; then echo "the quota does not hold" >&2 && false; fi
grep "quota of" "$folder/refusal"
cluster wipe 2
compare
# The other two repair it.
dmg pool rebuild start tank
heal
cluster start 2
compare
timeout 120 dmg pool drain tank --ranks 1
cluster stop 1
[ "$(dmg -j pool rebuild status tank | jq '[.response.engines[].copies[].is_whole] | all')" = true ]
heal
compare
# Who forgets to start it is told so.
timeout 120 dmg pool reintegrate tank --ranks 1 2>"$folder/told" &
until grep -s "start it" "$folder/told"; do kill -0 $! && sleep 0.2 || exit; done
cluster start 1
wait $!
compare
grep -q "a replica stays in sync" "$engines"/*.log
cluster down
echo "the pool has grown, one engine was killed, one has lost its disk, one was drained, and every byte is there"
