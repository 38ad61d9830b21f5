#!/usr/bin/env bash
# The engines' page in a browser: scripts/page.sh [FOLDER]
#
# A system of three engines is idle, then busy, then one engine is killed. Each time the page has to say so. With FOLDER pictures of it are
# put there, in light and dark, and as a phone shows it. Last, that state is shown with 1,000 engines.
# CLUSTER_PROFILE=dev uses a build without optimisation.
set -euo pipefail
case ${1:-} in -h | --help) sed -n '2,6s/^# \{0,1\}//p' "$0" && exit ;; esac
if [ $# -gt 0 ]; then mkdir -p "$1" && pictures=$(cd "$1" && pwd); fi
cd "$(dirname "$0")/.."
scripts/install.sh chromium fonts-dejavu-core
folder=$(mktemp -d)
# A browser writes a lot about itself, and the engines are to have the disk.
profile=$(mktemp -d -p /dev/shm)
export COPIES=1
cluster() { scripts/cluster.sh "$@" --dir "$folder/engines"; }
clean_up() {
    local code=$?
    touch "$folder/stop"
    kill $(jobs -p) $(pgrep -P "$(jobs -p | paste -sd ,)") 2>/dev/null || true
    cluster down >/dev/null 2>&1 || true
    if [ "$code" != 0 ]; then tail -n 5 "$folder"/*.log >&2 || true; fi
    rm -rf "$folder" "$profile"
    exit "$code"
}
trap clean_up EXIT
cluster up 3 >/dev/null
PATH="$(cat "$folder/engines/programs"):$PATH"
export DAOS_DIR=$folder/engines
port=$(dmg -j system query | jq '.response.members[] | select(.rank == 0).telemetry_port')

browser() { # OPTION ...
    local as_root=()
    if [ "$(id -u)" = 0 ]; then as_root=(--no-sandbox); fi
    # Its clock runs ahead while nothing is under way, so that it does not wait long.
    timeout -k 5 60 chromium --headless "${as_root[@]}" --user-data-dir="$profile" --disable-gpu --disable-quic --no-first-run \
        --disable-background-networking --disable-component-update --disable-sync --hide-scrollbars --virtual-time-budget=12000 \
        "$@" "http://localhost:$port/" 2>>"$folder/browser.log"
}
picture() { # NAME WIDTH HEIGHT OPTION ...
    if [ -n "${pictures:-}" ]; then browser --screenshot="$pictures/$1.png" --window-size="$2,$3" "${@:4}"; fi
}
shows() { # TEXT ...
    local text
    for _ in {1..20}; do
        browser --dump-dom >"$folder/page.html"
        for text in "$@"; do grep -qF -- "$text" "$folder/page.html" || continue 2; done
        return
    done
    echo "the page does not say: $*" >&2
    sed 's/<[^>]*>/ /g' "$folder/page.html" | tr -s ' \n' ' ' >&2
    return 1
}

shows "Everything is well" "Engine 2" "There is none yet: dmg pool create LABEL makes one."
picture idle 1200 800
dmg pool create --size 90% tank >/dev/null
daos container create tank home --type POSIX >/dev/null
work() {
    while [ ! -e "$folder/stop" ]; do
        daos filesystem copy --quiet --src /usr/share/doc --dst daos://tank/home/doc
        daos filesystem copy --quiet --src daos://tank/home/doc --dst "$folder/back"
        rm -rf "$folder/back"
        daos filesystem remove --recursive daos://tank/home/doc
    done
}
work >"$folder/work.log" 2>&1 &
[ -z "${pictures:-}" ] || sleep 120
shows "Everything is well" "tank" "Containers: home" "object update"
picture busy 1200 1150
picture dark 1200 1150 --blink-settings=preferredColorScheme=0
picture phone 500 1200
cluster kill 1
shows "engine 1 does not answer" "engine 1: " "lack a replica" "does not answer: the system goes on without it"
picture degraded 1200 1150

cp -r engine/src/page "$folder/large"
mv "$folder/large/page.html" "$folder/large/index.html"
curl --silent --fail "http://localhost:$port/state.json" | jq --compact-output '.samples = [] | .system.engines = [range(1000) | {
    rank: ., serves: (. % 400 != 17), leads: (. == 0), state: (if . % 400 == 17 then "excluded" else "joined" end),
    machine: "rack\(. / 20 | floor)/node\(.), 10.0.\(. / 250 | floor).\(. % 250):10001"}]' >"$folder/large/state.json"
python3 -u -m http.server --bind 127.0.0.1 --directory "$folder/large" 0 >"$folder/server.log" 2>&1 &
for _ in {1..100}; do port=$(grep -oP 'port \K\d+' "$folder/server.log") && break || sleep 0.1; done
shows "997 joined · 3 excluded" "rack40/node817"
rows=$(grep -o 'class="row"' "$folder/page.html" | wc -l)
[ "$rows" -le 40 ] || { echo "the page has $rows rows for 1,000 engines" >&2 && exit 1; }
picture large 1200 1150
echo "the page shows an idle system, a busy one, one without an engine, and a large one"
