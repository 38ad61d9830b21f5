#!/usr/bin/env bash
# Installs what is missing and passes every test: scripts/test.sh [--quick]
#   --quick   leaves out the long seeded runs
set -euo pipefail
cd "$(dirname "$0")/.."

quick=
case "${1:-}" in
"") ;;
--quick) quick=1 ;;
*)
    echo "usage: scripts/test.sh [--quick]" >&2
    exit 2
    ;;
esac

scripts/install.sh
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
# A clean checkout builds everything once: what would make the next build quicker only costs time.
# One unit for each crate: otherwise the body of an async function is compiled anew in every unit that calls it.
if [ -n "${CI:-}" ]; then export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1; fi

step() {
    echo
    echo "== $1, after $SECONDS s"
    shift
    local start=$SECONDS
    "$@"
    echo "   ($((SECONDS - start)) s)"
}

# What they have not built by now, their checks build.
end_builds() {
    for job in $(jobs -pr); do kill -- "-$job" 2>/dev/null || true; done
}

step "format" cargo fmt --all --check
step "layering" ci/layering.sh
step "clippy" cargo clippy --workspace --all-targets --quiet -- -D warnings
step "build" scripts/build.sh dev
# Clippy has checked the examples.
step "tests" cargo test --workspace --quiet --tests
step "examples in documentation" cargo test --workspace --quiet --doc
if [ -z "$quick" ]; then
    # Where nobody watches, a check that hangs has to fail: then it shows its logs.
    limit=(${CI:+timeout --verbose --kill-after 60 1200})
    cargo +nightly --version &>/dev/null || rustup toolchain install nightly --profile minimal
    # Most checks wait half of their time. The last two need builds of their own, which get that time and no other.
    # If one of these builds fails, its check builds again and says why.
    setsid chrt --idle 0 bash -c 'echo 19 >/proc/self/autogroup; ci/steps/49-fuzz.sh build; ci/steps/50-asan.sh build' </dev/null &>/dev/null &
    trap end_builds EXIT
    for check in ci/steps/*.sh; do
        if [ "$check" = ci/steps/49-fuzz.sh ]; then end_builds; fi
        step "$(basename "$check" .sh | sed 's/^[0-9]*-//')" "${limit[@]}" "$check"
    done
fi
echo
echo "all tests passed"
