#!/usr/bin/env bash
# Lints the Python and shell files that were added after release 0.1.0: ci/lint.sh
#
# ruff and shellcheck see all of them, and mypy those that are no tests. ci/unlinted.txt names the files of that release.
set -euo pipefail
cd "$(dirname "$0")/.."
scripts/install.sh git shellcheck
tools=$(scripts/venv.sh)/bin

python=() typed=() shell=()
files=$(git ls-files --cached --others --exclude-standard | grep -vxFf ci/unlinted.txt)
while IFS= read -r file; do
    [ -f "$file" ] || continue
    kind=${file##*.}
    if [ -x "$file" ]; then
        case $(head -n 1 "$file") in
        '#!'*python*) kind=py ;;
        '#!'*sh) kind='sh' ;;
        esac
    fi
    case $kind in
    sh) shell+=("$file") ;;
    py | pyi)
        python+=("$file")
        case ${file##*/} in test_* | conftest.py) ;; *) typed+=("$file") ;; esac
        ;;
    esac
done <<<"$files"

"$tools/ruff" check --quiet "${python[@]}"
"$tools/ruff" format --quiet --diff "${python[@]}"
"$tools/mypy" "${typed[@]}"
shellcheck "${shell[@]}"
echo "lint: ${#python[@]} Python files, ${#typed[@]} of them with types, and ${#shell[@]} shell files"
