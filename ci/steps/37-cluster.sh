#!/usr/bin/env bash
# Three engines as processes: killed and back, frozen, replaced by an empty one: ci/steps/37-cluster.sh  (half a minute once built)
set -euo pipefail
cd "$(dirname "$0")/../.."
export CLUSTER_PROFILE=dev SIZE=2 COPIES=0
folder=$(mktemp -d)
engines=$folder/engines
trap 'scripts/cluster.sh down --dir "$engines" >/dev/null 2>&1 || true; rm -rf "$folder"' EXIT
cluster() { scripts/cluster.sh "$@" --dir "$engines"; }

cluster up 3
PATH="$(cat "$engines/programs"):$PATH"
export DAOS_DIR=$engines
[ "$(dmg -j system query | jq '[.response.members[] | select(.serves)] | length')" = 3 ]
dmg pool create --size 80% tank
daos container create tank home --type POSIX
cp -r docs "$folder/tree" && head -c 20000000 /dev/urandom >"$folder/tree/large"
daos filesystem copy --src "$folder/tree" --dst daos://tank/home/first

# Whichever of them leads the services: the others go on, and what they hold is there.
for rank in 0 1 2; do
    cluster kill "$rank"
    before=$SECONDS
    daos container create tank "without$rank"
    # Some three seconds on a machine that has nothing else to do.
    [ $((SECONDS - before)) -le 30 ] || { echo "nothing could be made for $((SECONDS - before)) s" >&2 && false; }
    cluster start "$rank"
done

# Whom an administrator takes out of service stays out, and comes back with what it holds.
state() { dmg -j system query | jq -r ".response.members[] | select(.rank == $1) | .state"; }
dmg system exclude 2
[ "$(state 2)" = "excluded by an administrator" ]
daos container create tank without-excluded
[ "$(dmg -j pool query tank | jq -c .response.target_states)" = '["UP_IN","UP_IN","DOWN"]' ]
cluster kill 2
cluster start 2 &
sleep 3
[ "$(state 2)" = "excluded by an administrator" ]
dmg system clear-exclude 2
wait $!
[ "$(state 2)" = joined ]
dmg system events | grep -q "an administrator has taken engine 2 out of service"
dmg system leader-query

cluster freeze 1
(sleep 5 && cluster thaw 1) &
daos filesystem copy --src "$folder/tree" --dst daos://tank/home/second
wait $!
for copy in first second; do
    daos filesystem copy --src "daos://tank/home/$copy" --dst "$folder/$copy"
    diff -r "$folder/tree" "$folder/$copy"
done

# Over the network alone, as on a node without an engine.
jq 'del(.ranks[].targets[].addresses[] | select(startswith("local")))' "$engines/daos.json" >"$folder/client.json"
remote() { env -u DAOS_DIR HOME="$folder" DAOS_AGENT_FILE="$folder/client.json" "$@"; }
if remote daos container list tank 2>"$folder/why"; then echo "somebody came in without a key" >&2 && false; fi
grep -q "without a key" "$folder/why"
mkdir -p "$folder/.config/daos"
(umask 077 && dmg user add "$(id -u)" >"$folder/.config/daos/cluster.key")
remote daos filesystem copy --src daos://tank/home/first --dst "$folder/remote"
diff -r "$folder/tree" "$folder/remote"
# Revoked, it lets nobody in. Another one does.
dmg user revoke "$(id -u)"
if remote timeout 20 daos container list tank 2>"$folder/why"; then echo "a revoked key was taken" >&2 && false; fi
grep -q "was revoked" "$folder/why" || { cat "$folder/why" >&2 && false; }
dmg user add "$(id -u)" >"$folder/.config/daos/cluster.key"
remote daos container list tank >/dev/null
# Somebody else's key has another end.
sed -i 's/0$/1/; t; s/.$/0/' "$folder/.config/daos/cluster.key"
if remote timeout 20 daos container list tank 2>"$folder/why"; then echo "a wrong key was taken" >&2 && false; fi
grep -q "not of this system" "$folder/why"

# The storage of one is lost. An empty engine takes its place, also among those that agree on the metadata.
cluster wipe 1
cluster start 1
[ "$(state 1)" = joined ]
# It votes when it has everything.
sleep 5
if daos filesystem copy --src daos://tank/home/first --dst "$folder/rest" 2>"$folder/why"; then
    echo "nobody has missed what was lost" >&2 && false
fi
grep -q "is lost" "$folder/why" || { cat "$folder/why" >&2 && false; }
dmg pool destroy --force tank
cluster kill 2
dmg pool create --size 256MiB new
daos container create new home --type POSIX
cluster start 2

dmg pool destroy --force new
# Most copies of the metadata are lost. The engine that is left goes on with its own, and empty ones join it.
cluster wipe 0
cluster wipe 1
cluster kill 2
daos_engine --config "$engines/2.yml" --take-over
for rank in 2 0 1; do cluster start "$rank"; done
[ "$(state 0) $(state 1) $(state 2)" = "joined joined joined" ]
sleep 5
cluster kill 2
dmg pool create --size 256MiB newer
cluster start 2

dmg pool destroy --force newer
cluster down
left=$(find "$engines"/[0-2] -name '*.sock' -o -name daos.json -o -path '*/pools/*')
[ -z "$left" ] || { echo "left behind: $left" >&2 && false; }
echo "three engines: each was killed, one was frozen, and every byte was as before; one was replaced, and one went on alone"
