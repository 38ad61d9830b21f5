#!/usr/bin/env bash
# The Python package on a real engine: scripts/python.sh [PYTEST ARGUMENT ...]
#
# It runs the tests in client/python/tests, with numpy, pandas and fsspec's own tests of file systems. PYTHON_PROFILE=dev tests a build
# without optimisation.
set -euo pipefail
case "${1:-}" in
-h | --help) sed -n '2,5s/^# \{0,1\}//p' "$0" && exit ;;
esac
cd "$(dirname "$0")/.."
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
programs=$(scripts/build.sh "${PYTHON_PROFILE:-release}" daos-engine daos-cli daos-python)
PATH="$programs:$PATH"
folder=$(mktemp -d)
export DAOS_DIR=$folder/engine
engine=
clean_up() {
    local code=$?
    if [ -n "$engine" ]; then
        kill -CONT "$engine" 2>/dev/null || true
        kill "$engine" 2>/dev/null || true
        wait "$engine" 2>/dev/null || true
    fi
    if [ "$code" != 0 ]; then tail -20 "$folder/log" >&2 || true; fi
    rm -rf "$folder"
    exit "$code"
}
trap clean_up EXIT

# An environment of its own for the package, which sees the libraries of the shared one.
libraries=$("$(scripts/venv.sh)/bin/python" -c 'import site; print(site.getsitepackages()[0])')
python3 -m venv --without-pip "$folder/python"
# As a wheel would lay it out, without building it once more.
site=$("$folder/python/bin/python" -c 'import site; print(site.getsitepackages()[0])')
echo "$libraries" >"$site/libraries.pth"
cp -r client/python/python/daos "$site"
cp "$programs/lib_daos.so" "$site/daos/_daos.abi3.so"
"$folder/python/bin/python" - "$site" <<'PYTHON'
import pathlib, sys, tomllib
project = tomllib.loads(pathlib.Path("client/python/pyproject.toml").read_text())["project"]
metadata = pathlib.Path(sys.argv[1]) / "daos-0.5.0.dist-info"
metadata.mkdir()
(metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {project['name']}\nVersion: 0.5.0\n")
groups = project["entry-points"].items()
lines = [f"[{group}]\n" + "".join(f"{name} = {place}\n" for name, place in entries.items()) for group, entries in groups]
(metadata / "entry_points.txt").write_text("\n".join(lines))
PYTHON

daos_engine --dev --targets 2 --size 4GiB --dir "$DAOS_DIR" >"$folder/log" 2>&1 &
engine=$!
until dmg system query >/dev/null 2>&1; do sleep 0.1 && kill -0 "$engine"; done
# What the guide tells people to type.
ci/guide.py docs/python.md docs/transactions.md >"$folder/page"
PATH="$folder/python/bin:$PATH" bash "$folder/page" | tail -n 1
dmg pool destroy --force tank >/dev/null
dmg pool create --size 90% tank >/dev/null
# What editors are told of the part in Rust. Python before 3.12 has no name for buffers.
echo "daos._daos.(Mapped|Memory).__buffer__" >"$folder/allowed"
(cd "$folder" && python/bin/python -m mypy.stubtest daos._daos --allowlist allowed --ignore-unused-allowlist >types.log) ||
    { cat "$folder/types.log" && exit 1; }
DAOS_ENGINE=$engine "$folder/python/bin/python" -m pytest -q -p no:cacheprovider client/python/tests "$@"
