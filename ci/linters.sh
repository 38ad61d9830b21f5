#!/usr/bin/env bash
# All linters: format, layering, ruff, mypy, shellcheck and Clippy. CI runs them, and so does scripts/test.sh with --quick or --full.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/install.sh
# shellcheck source=/dev/null
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"

cargo fmt --all --check
ci/layering.sh
ci/lint.sh
cargo clippy --workspace --lib --bins --tests --examples --bench '*' --quiet -- -D warnings
echo "linters: passed in $SECONDS s"
