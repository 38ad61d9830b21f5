#!/usr/bin/env bash
# Runs the cluster simulator: ci/steps/30-sim.sh [engine | cluster | membership | mounts | sharing | history | accounting | rogue | disks | more | canaries]  (all if left out)
#
# These seeds must break no rule: 201 with one engine, 200 with several and 300 more, 100 with mounts, 100 that fill a pool or a quota.
# Neither may 100 with shared files, 24 with undo and mirrors, 60 with history under pressure,
# 100 with a rogue user, 500 with disks that go back, or 60 with changes of membership.
# Without DAOS_ALL_SEEDS, which scripts/test.sh --full sets, only the first ones run, and the canaries that take few seeds.
# The same seed must give the same hash twice. Planted bugs must be found.
set -euo pipefail
cd "$(dirname "$0")/../.."
programs=$(scripts/build.sh dev)
sim() { "$programs/sim" "$@"; }
# FEW ALL
extent() { if [ -n "${DAOS_ALL_SEEDS:-}" ]; then echo "$2"; else echo "$1"; fi; }
# `sim` asks this of a hundred seeds, which miss the rarest faults now and then. Here it is asked of several runs together.
check_every_fault() {
    awk '{ print }
        sub(/^faults: /, "") {
            for (count = split($0, faults, ", "); count > 0; count--) {
                match(faults[count], / [0-9]+$/)
                hits[substr(faults[count], 1, RSTART - 1)] += substr(faults[count], RSTART + 1)
            }
            runs++
        }
        END {
            for (fault in hits) if (!hits[fault]) { print "never \"" fault "\": its rules were not checked"; missed = 1 }
            exit missed || !runs
        }'
}

for part in ${1:-engine cluster membership mounts sharing history accounting rogue disks more canaries}; do
    case $part in
    engine)
        sim --first 0 --seeds "$(extent 30 201)"
        sim --seeds "$(extent 4 20)" --twice
        # A discard fails, which interrupts its handle without a restart.
        sim --seed 3892847
        # The simulator aggregates between a query and a snapshot.
        sim --seed 5650586
        # A repeated connect meets the eviction of its own handle.
        sim --seed 26434424
        # Media fail an open of a shared handle, and the first attempt to close it.
        sim --seed 28698972
        # A client goes on with a shared handle, and is cut off for longer than the grace.
        sim --seed 3781051
        # The device fails to read a bitmap of a heap's allocator, and the engine restarts.
        sim --seed 7710840
        # A crash takes back the rename that has replaced a file.
        sim --seed 7720018
        ;;
    cluster)
        # In parts: some 20 MB of a run with several engines are given back only when the program ends.
        for first in $(extent 0 "0 50 100 150"); do
            sim --cluster --first "$first" --seeds "$(extent 10 50)"
        done | "$(extent cat check_every_fault)"
        sim --cluster --first 0 --seeds "$(extent 2 5)" --twice
        [ -n "${DAOS_ALL_SEEDS:-}" ] || continue
        # A primary thaws, and scrubs rows that the next one has released.
        for seed in 1968 2529; do sim --cluster --seed "$seed"; done
        # A term begins while its pool is being destroyed.
        sim --cluster --seed 10331
        # The same on an engine that does not know the time yet.
        sim --cluster --seed 16729614
        # A page is damaged together with its checksum before a failover.
        sim --cluster --seed 14560
        # The leader changes while a primary closes in order.
        sim --cluster --seed 16075
        ;;
    membership)
        sim --cluster --membership --first 0 --seeds "$(extent 4 60)"
        sim --cluster --membership --seeds "$(extent 1 3)" --twice
        ;;
    mounts)
        sim --mounts --seeds "$(extent 12 100)"
        sim --mounts --seeds "$(extent 1 4)" --twice
        for canary in $(extent "unrecalled-lease early-rename" all); do sim --mounts --seeds 300 --canary "$canary"; done
        sim --filling --seeds "$(extent 7 100)"
        # Vpools on another engine than the leader have to draw on credits under a quota.
        sim --filling --seed 29722018
        sim --filling --seeds 100 --canary
        ;;
    sharing)
        sim --sharing --seeds "$(extent 12 100)"
        sim --sharing --seeds "$(extent 1 4)" --twice
        for canary in $(extent "overstayed-promise narrow-removal" all); do sim --sharing --seeds 300 --canary "$canary"; done
        ;;
    history)
        sim --history --seeds "$(extent 4 24)"
        sim --history --seeds "$(extent 1 2)" --twice
        sim --history --seeds 100 --canary
        sim --undo --seeds "$(extent 10 60)"
        sim --undo --seeds "$(extent 1 2)" --twice
        # The leader loses power while a writer waits for room.
        sim --undo --seed 261137865
        sim --undo --seeds 100 --canary
        ;;
    accounting)
        sim --accounting --seeds "$(extent 2 24)"
        sim --accounting --seeds 100 --canary
        ;;
    rogue)
        sim --rogue --first 0 --seeds "$(extent 8 100)"
        sim --rogue --first 0 --seeds "$(extent 1 4)" --twice
        sim --rogue --seeds 100 --canary
        ;;
    disks)
        sim --disks --first 0 --seeds "$(extent 32 500)"
        sim --disks --seeds "$(extent 2 16)" --twice
        # One drive has the last commit mark at a crash, and the table of the other is damaged.
        sim --disks --story sound-drive --seed 235
        # An engine asks to stop while the others join a new leader.
        sim --disks --story old-after-shutdown --seed 468
        # An engine is let go between two terms of its vpool.
        sim --disks --story old-after-shutdown --seed 231
        # A leader resigns to stop, and must not join the next one.
        sim --disks --story old-after-shutdown --seed 459
        # A new leader stops before the primary has joined it.
        sim --disks --story away-after-shutdown --seed 6
        for canary in $(extent "believed-row overwritten-fork" all); do sim --disks --seeds 300 --canary "$canary"; done
        ;;
    more) for first in 200 275 350 425; do sim --cluster --first "$first" --seeds 75; done | check_every_fault ;;
    # A canary that stays silent means that the checkers see nothing.
    canaries)
        quick="early-flush skipped-discard read-beyond-epoch aggregated-in-use forgotten-user skipped-checksum forgotten-split forgotten-limit unchecked-read"
        for canary in $(extent "$quick" all); do sim --seeds 1000 --canary "$canary"; done
        ;;
    *) echo "usage: ci/steps/30-sim.sh [engine | cluster | membership | mounts | sharing | history | accounting | rogue | disks | more | canaries]" >&2 && exit 2 ;;
    esac
done
