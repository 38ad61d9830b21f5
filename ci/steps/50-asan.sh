#!/usr/bin/env bash
# Runs the heap, the binding to libpmem and the windows of memory under AddressSanitizer: ci/steps/50-asan.sh [all | build]
#
# The rings and loans of data threads also run under ThreadSanitizer.
# The store's calls run on the heap under AddressSanitizer while they are fuzzed (49-fuzz.sh). With
# `all` the store's seeded tests do so too, which takes a quarter of an hour.
set -euo pipefail
cd "$(dirname "$0")/../.."
# Sanitizers are unstable options, and the released toolchain ships their runtimes.
export RUSTC_BOOTSTRAP=1
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/asan
# The simulated worlds of the tests are cycles of references, which are never freed.
export ASAN_OPTIONS=detect_leaks=0
export RUSTFLAGS=-Zsanitizer=address
# Five seeds of umem's crash test are one round of its lengths.
export UMEM_CRASH_SEEDS=5 VOS_MODEL_RUNS=8 VOS_SPACE_ROUNDS=5 VOS_CRASH_RUNS=2
heap=(cargo test --quiet --target x86_64-unknown-linux-gnu -p daos-umem -p daos-memory --lib --tests)
if [ "${1:-}" = build ]; then exec "${heap[@]}" --no-run; fi
"${heap[@]}"
# The test harness is not built with it, so its own hand-over of results looks like a race.
printf 'race:%s\n' test::event::CompletedTest '^test::run_test$' >"$CARGO_TARGET_DIR/harness.supp"
TSAN_OPTIONS=suppressions=$CARGO_TARGET_DIR/harness.supp RUSTFLAGS="-Zsanitizer=thread -Cunsafe-allow-abi-mismatch=sanitizer" CARGO_TARGET_DIR=$CARGO_TARGET_DIR/threads \
    cargo test --quiet --target x86_64-unknown-linux-gnu -p daos-memory --lib -- --test-threads 1
if [ "${1:-}" = all ]; then
    cargo test --quiet --target x86_64-unknown-linux-gnu -p daos-vos --lib
    cargo test --quiet --target x86_64-unknown-linux-gnu -p daos-vos --test store -- \
        model:: space:: corruption:: blocks:: crash_points::
fi
echo "under AddressSanitizer and ThreadSanitizer: no finding"
