#!/usr/bin/env bash
# Fuzzes every decoder of bytes from outside: ci/steps/49-fuzz.sh [SECONDS | build]  (per target; 5 if left out)
# Findings stay in fuzz/artifacts. The corpus that is in the tree only grows in a copy.
set -euo pipefail
cd "$(dirname "$0")/../.."
seconds=${1:-5}

# Sanitizers are unstable options, and the released toolchain ships their runtimes.
export RUSTC_BOOTSTRAP=1
tools=$PWD/target/tools
PATH=$tools/bin:$PATH
if ! command -v cargo-fuzz >/dev/null; then
    CARGO_TARGET_DIR=$tools/build-fuzz cargo install cargo-fuzz --debug --locked --quiet --root "$tools"
fi

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/fuzz
cargo fuzz build --dev 2>&1 | grep -E "^(warning|error)" || true
if [ "$seconds" = build ]; then exit; fi

corpus=$(mktemp -d)
trap 'rm -rf "$corpus"' EXIT
for target in $(cargo fuzz list); do
    mkdir -p "$corpus/$target"
    cargo fuzz run --dev "$target" "$corpus/$target" "fuzz/seeds/$target" -- \
        -max_total_time="$seconds" -max_len=4096 -print_final_stats=1 >"$corpus/log" 2>&1 || {
        cat "$corpus/log"
        exit 1
    }
    awk -v target="$target" '/number_of_executed_units/ { print target ": " $2 " inputs, no finding" }' "$corpus/log"
done
