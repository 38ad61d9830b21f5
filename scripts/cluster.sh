#!/usr/bin/env bash
# Several engines as processes of this machine, which are one system: scripts/cluster.sh COMMAND … --dir DIR
#
#   up N [--hosts]       Makes a system of N engines in DIR and starts it. DAOS_DIR=DIR is all that daos and dmg need.
#                        With --hosts each is on a host of its own, as far as the network knows. That takes root, and a
#                        network namespace that leads nowhere: begin with unshare --net bash, then ip link set lo up.
#   kill RANK            Ends an engine as a crash does (SIGKILL).
#   stop RANK            Ends it cleanly.
#   start RANK           Starts it again. One that was wiped takes its place anew, empty.
#   wipe RANK            Ends it, and its storage is lost.
#   freeze, thaw RANK    An engine stands still, and goes on.
#   cut, slow, heal RANK The network of an engine of --hosts ends, has 20 Mbit/s, or is whole again. Shared memory stays.
#   status               Shows the engines.
#   down                 Stops all. Data stays, and up starts them again.
#   demo [TREE]          Copies a tree into a system of its own while engines die, and compares it. It needs no DIR.
#
# Every engine has a folder of its own in DIR, a server file and a log. SIZE=4 gives each so many GiB (3 if left out), TARGETS=2 so many
# targets (1). COPIES=0 gives new pools one replica of their data instead of two. CLUSTER_PROFILE=dev uses a build without optimisation.
# FIRST_PORT=20000 has a new system use the 256 ports from there on, instead of any that are free. PROVIDER=socket goes without libfabric.
set -euo pipefail
usage() { sed -n '2,19s/^# \{0,1\}//p' "$0"; }
command=${1:-} number='' dir='' hosts=
if [ "$command" = demo ]; then exec "$(dirname "$0")/demo.sh" "${@:2}"; fi
if [ $# -gt 0 ]; then shift; fi
while [ $# -gt 0 ]; do
    case $1 in
    --dir) dir=${2:?--dir needs a folder} && shift ;;
    --dir=*) dir=${1#--dir=} ;;
    --hosts) hosts=1 ;;
    *) number=$1 ;;
    esac
    shift
done
case $command in
up | kill | stop | start | wipe | freeze | thaw | cut | slow | heal | status | down) ;;
-h | --help | help) usage && exit ;;
*) usage >&2 && exit 2 ;;
esac
if [ -z "$dir" ]; then echo "cluster.sh: name a folder for the engines with --dir DIR" >&2 && exit 2; fi
fail() { echo "cluster.sh: $*" >&2 && exit 1; }

# Engines must not keep the caller's folder busy, so they start from /.
mkdir -p "$dir"
dir=$(cd "$dir" && pwd)
cd "$(dirname "$0")/.."
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
if ! programs=$(cat "$dir/programs" 2>/dev/null) || [ "$command" = up ]; then
    scripts/install.sh jq iproute2
    programs=$(scripts/build.sh "${CLUSTER_PROFILE:-release}" daos-engine daos-cli dfuse)
    programs=$(cd "$programs" && pwd)
    echo "$programs" >"$dir/programs"
fi
PATH="$programs:$PATH"
ranks() { find "$dir" -maxdepth 1 -name '*.yml' -printf '%f\n' | sed 's/\.yml$//' | sort -n; }
pid_of() { # RANK; fails if it does not run
    local pid
    pid=$(cat "$dir/$1.pid" 2>/dev/null) && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = daos_engine ] &&
        # A process that has ended stays in the list until somebody reaps it, which may be right now.
        awk '/^State/ { state = $2 } /^Threads/ { runs = $2 > 1 || state !~ /[ZX]/ } END { exit !runs }' "/proc/$pid/status" 2>/dev/null &&
        echo "$pid"
}
need() { # RANK
    [ -f "$dir/$1.yml" ] || fail "there is no engine $1 in $dir; there are: $(ranks | tr '\n' ' ')"
}
start() { # RANK
    if pid_of "$1" >/dev/null; then return; fi
    local inside=()
    if [ -e "$dir/network" ]; then inside=(ip netns exec "$(cat "$dir/network")-$1"); fi
    (cd / && exec env -u DAOS_DIR setsid "${inside[@]}" daos_engine --config "$dir/$1.yml" </dev/null >>"$dir/$1.log" 2>&1) &
    echo $! >"$dir/$1.pid"
    # It is something else until it has become the engine.
    while kill -0 $! 2>/dev/null && ! pid_of "$1" >/dev/null; do sleep 0.01; done
}
format() { # RANK
    for _ in {1..200}; do
        DAOS_DIR=$dir/$1 dmg storage format >/dev/null 2>&1 && return
        pid_of "$1" >/dev/null || fail "engine $1 has ended: $(tail -1 "$dir/$1.log")"
        sleep 0.1
    done
    fail "the storage of engine $1 cannot be formatted; see $dir/$1.log"
}
answers() { # FOLDER STATE: an engine answers and is in that state
    [ "$(DAOS_DIR=$1 timeout 5 dmg -j system query 2>/dev/null | jq -r '.response.state // .state // ""')" = "$2" ]
}
is_drained() { # RANK
    DAOS_DIR=$dir/$1 timeout 5 dmg -j system events 2>/dev/null |
        jq -en --argjson rank "$1" '[inputs.response.events[]? | select(.rank == $rank) | .kind | select(IN("Drained", "Reintegrated"))][-1] == "Drained"' >/dev/null
}
wait_for() { # SECONDS RANK: its services answer
    local end=$((SECONDS + $1))
    until [ -f "$dir/$2/daos.json" ] && { answers "$dir/$2" joined || is_drained "$2"; }; do
        pid_of "$2" >/dev/null || fail "engine $2 has ended: $(tail -1 "$dir/$2.log")"
        [ $SECONDS -lt $end ] || fail "engine $2 does not serve after $1 s; see $dir/$2.log"
        sleep 0.1
    done
}
end() { # RANK SIGNAL: and waits until it has
    local pid
    pid=$(pid_of "$1") || return 0
    kill "-$2" "$pid"
    kill -CONT "$pid" 2>/dev/null || true
    for _ in {1..600}; do
        pid_of "$1" >/dev/null || return 0
        sleep 0.05
    done
    fail "engine $1 does not end"
}
free_ports() { # the first of 256 that nobody uses
    local first
    for _ in {1..50}; do
        first=$((20000 + RANDOM % 40 * 256))
        ss -Htln | awk -v first="$first" '{ sub(/.*:/, "", $4) } $4 >= first && $4 < first + 256 { taken = 1 } END { exit taken }' &&
            echo "$first" && return
    done
    fail "no free ports"
}
network() { # up, or down: a bridge here, and a host for each engine on it
    local name rank
    name=$(cat "$dir/network" 2>/dev/null) || return 0
    if [ "$1" = down ]; then
        for rank in $(ranks); do ip netns delete "$name-$rank" 2>/dev/null || true; done
        ip link delete "$name" 2>/dev/null || true
        return
    fi
    if ip link show "$name" >/dev/null 2>&1; then return; fi
    ip link add "$name" type bridge
    ip address add "$(host_of 254)/24" dev "$name"
    ip link set "$name" up
    for rank in $(ranks); do
        ip netns add "$name-$rank"
        ip link add "$name-$rank" type veth peer name eth0 netns "$name-$rank"
        ip link set "$name-$rank" master "$name" up
        ip -n "$name-$rank" address add "$(host_of "$((rank + 1))")/24" dev eth0
        ip -n "$name-$rank" link set eth0 up
        ip -n "$name-$rank" link set lo up
    done
}
host_of() { # NUMBER: its address
    local name
    if name=$(cat "$dir/network" 2>/dev/null); then echo "10.$((16#${name:4:2})).$((16#${name:6:2})).$1"; else echo 127.0.0.1; fi
}
configure() { # COUNT
    local count=$1 rank first cores replicas=()
    if [ -n "$hosts" ]; then
        [ "$(id -u)" = 0 ] || fail "--hosts takes root"
        [ -z "$(ip route)" ] || fail "--hosts takes a network namespace that leads nowhere: begin with unshare --net bash"
        printf 'daos%02x%02x' $((64 + RANDOM % 64)) $((RANDOM % 256)) >"$dir/network"
    fi
    first=${FIRST_PORT:-$(free_ports)}
    cores=$(nproc)
    (umask 077 && head -c 32 /dev/urandom | base64 >"$dir/secret")
    # Half of them and one more have to be there, so an even number has no use.
    local voters=$((count >= 5 ? 5 : count >= 3 ? 3 : 1))
    for ((rank = 0; rank < voters; rank++)); do replicas+=("$(host_of "$((rank + 1))"):$((first + 16 * rank))"); done
    for ((rank = 0; rank < count; rank++)); do
        cat >"$dir/$rank.yml" <<END
name: cluster
mgmt_svc_replicas: [$(printf '"%s", ' "${replicas[@]}" | sed 's/, $//')]
secret_file: $dir/secret
${COPIES:+copies: $COPIES}
${PROVIDER:+provider: $PROVIDER}
telemetry_port: 0
engines:
- targets: ${TARGETS:-1}
  first_core: $((rank % cores))
  fabric_iface: $(host_of "$((rank + 1))")
  fabric_iface_port: $((first + 16 * rank))
  storage:
  - class: ram
    scm_mount: $dir/$rank
    scm_size: 1
  - class: file
    bdev_list: [$dir/$rank/blocks]
    bdev_size: $((${SIZE:-3} - 1))
END
    done
}

case $command in
up)
    if [ -z "$(ranks)" ]; then
        [[ $number =~ ^[1-9][0-9]?$ ]] && [ "$number" -le 16 ] || fail "how many engines? up 3 makes three (at most 16)"
        configure "$number"
    elif [ -n "$number" ] && [ "$number" != "$(ranks | wc -l)" ]; then
        fail "$dir has $(ranks | wc -l) engines; up without a number starts them"
    fi
    network up
    for rank in $(ranks); do start "$rank"; done
    for rank in $(ranks); do
        [ -f "$dir/$rank/superblock.json" ] || format "$rank"
    done
    for rank in $(ranks); do wait_for 60 "$rank"; done
    # What each engine says of itself, in one file.
    files=$(for rank in $(ranks); do echo "$dir/$rank/daos.json"; done)
    # shellcheck disable=SC2086
    jq -s '.[0] + { ranks: [.[].ranks[0]] }' $files >"$dir/daos.json.new"
    mv "$dir/daos.json.new" "$dir/daos.json"
    echo "$(ranks | wc -l) engines serve: export DAOS_DIR=$dir PATH=$programs:\$PATH"
    ;;
start)
    need "$number"
    if [ -e "$dir/$number/superblock.json" ]; then
        start "$number"
    else
        # The others give its rank up as soon as they are sure that it is gone.
        for _ in {1..100}; do
            why=$(DAOS_DIR=$dir dmg system replace --force "$number" 2>&1) && break
            sleep 0.1
        done
        grep -q "may take rank" <<<"$why" || fail "$why"
        grep "lost what" <<<"$why" >&2 || true
        start "$number"
        format "$number"
    fi
    wait_for 120 "$number"
    ;;
wipe)
    need "$number"
    end "$number" KILL
    rm -rf "${dir:?}/$number"
    ;;
kill) need "$number" && end "$number" KILL ;;
stop) need "$number" && end "$number" TERM ;;
freeze) need "$number" && kill -STOP "$(pid_of "$number" || fail "engine $number does not run")" ;;
cut | slow | heal)
    need "$number"
    name=$(cat "$dir/network" 2>/dev/null) || fail "the engines have one network; cluster.sh up N --hosts gives each its own"
    ip link set "$name-$number" "$([ "$command" = cut ] && echo down || echo up)"
    shape=(root tbf rate "$([ "$command" = slow ] && echo 20mbit || echo 100gbit)" burst 256k latency 200ms)
    tc qdisc replace dev "$name-$number" "${shape[@]}"
    tc -n "$name-$number" qdisc replace dev eth0 "${shape[@]}"
    ;;
thaw) need "$number" && kill -CONT "$(pid_of "$number" || fail "engine $number does not run")" ;;
status)
    for rank in $(ranks); do
        if pid=$(pid_of "$rank"); then
            state=$(awk '/^State/ { print $2 }' "/proc/$pid/status")
            if [ "$state" = T ]; then state=frozen; elif answers "$dir/$rank" joined; then state=serves; else state="does not serve"; fi
        else
            pid=- state=stopped
        fi
        echo "engine $rank  process $pid  $state"
    done
    ;;
down)
    for rank in $(ranks); do end "$rank" TERM & done
    wait
    network down
    ;;
esac
