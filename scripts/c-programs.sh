#!/usr/bin/env bash
# Programs of the C interface on a real engine: scripts/c-programs.sh [--long]
#
# They make the calls of IOR, mdtest, fio and ROMIO in the same order, with four processes each, and compare what they read. Others
# work on objects, and on one tree with two mounts, also while the engine is killed. --long has the usual sizes of all these. PROGRAMS_PROFILE=dev
# tests a build without optimisation. SANITIZE=address adds a sanitizer to the programs; with thread only fio's runs, which has threads.
set -euo pipefail
case "${1:-}" in
"") entries=100 block=$((4 << 20)) file=$((8 << 20)) ;;
--long) entries=10000 block=$((64 << 20)) file=$((1 << 30)) ;;
*)
    sed -n '2,6s/^# \{0,1\}//p' "$0"
    [ "$1" = "-h" ] || [ "$1" = "--help" ]
    exit
    ;;
esac
cd "$(dirname "$0")/.."
scripts/install.sh jq uuid-dev
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
profile=${PROGRAMS_PROFILE:-release}
PATH="$(scripts/build.sh "$profile" daos-engine daos-cli daos-capi dfuse):$PATH"
folder=$(mktemp -d)
export DAOS_DIR=$folder/engine
engine=
clean_up() {
    local code=$? mount
    for mount in "$folder"/mount?; do
        if mountpoint -q "$mount"; then umount --lazy "$mount"; fi
    done
    if [ -n "$engine" ]; then
        kill "$engine" 2>/dev/null || true
        wait "$engine" 2>/dev/null || true
    fi
    if [ "$code" != 0 ]; then tail -20 "$folder/log" >&2 || true; fi
    rm -rf "$folder"
    exit "$code"
}
trap clean_up EXIT

sdk=$folder/sdk
SDK_PROFILE=$profile scripts/install-sdk.sh "$sdk"
flags=(-Wall -Wextra -Werror -I "$sdk/include")
libraries=(-L "$sdk/lib64" -Wl,-rpath,"$sdk/lib64")

# Every header comes first in some program.
for header in $(cd "$sdk/include" && find . -name '*.h'); do
    for language in "c -std=gnu99" c++; do
        # shellcheck disable=SC2086
        echo "#include <${header#./}>" | cc -x $language "${flags[@]}" -fsyntax-only -
    done
done
# Every function is in the library, whatever that is called; programs look with these libraries alone.
functions=$(sed -n '/^static inline/{n;d}; s/^\(d[a-z]*_[a-z0-9_]*\)(.*/\1/p' "$sdk"/include/*.h "$sdk"/include/gurt/*.h)
{
    printf '#include <%s>\n' gurt/common.h gurt/hash.h daos.h daos_fs.h daos_fs_sys.h daos_uns.h
    echo 'int main(void) { const void *all[] = {'
    printf '(const void *)%s,\n' $functions
    echo '}; return all[0] == 0; }'
} >"$folder/all.c"
cc "${flags[@]}" "${libraries[@]}" "$folder/all.c" -o "$folder/all" -ldaos
"$folder/all"
links() { # FUNCTION LIBRARY ...
    echo "char $1(void); int main(void) { return $1(); }" |
        cc -x c - -o "$folder/link" "${libraries[@]}" "${@:2}" 2>/dev/null || { echo "$1 does not link with ${*:2}" >&2 && false; }
}
links d_hash_murmur64 -lgurt
links uuid_generate -luuid
links daos_init -ldaos
links dfs_mkdir -ldfs
links dfs_mount -luuid -ldfs -ldaos
python3 - "$sdk/lib64" $functions <<'PYTHON'
import ctypes, sys
names = {name: name + "2" for name in ["daos_pool_connect", "daos_pool_query", "daos_cont_create", "daos_cont_open", "daos_cont_destroy", "daos_obj_generate_oid"]}
for library in ["daos", "dfs", "gurt", "daos_common", "duns", "cart"]:
    there = ctypes.CDLL(f"{sys.argv[1]}/lib{library}.so")
    for function in sys.argv[2:]:
        getattr(there, names.get(function, function))
PYTHON
echo "headers and library: $(wc -w <<<"$functions") functions, in C and C++"

start_engine() {
    (cd / && exec daos_engine --dev --dir "$DAOS_DIR" --targets 2 --size 6GiB 2>>"$folder/log") &
    engine=$!
}
start_engine
for _ in {1..100}; do
    dmg system query >/dev/null 2>&1 && break
    sleep 0.1
done
dmg pool create tank --size 90% >/dev/null
if [ -n "${SANITIZE:-}" ]; then flags+=("-fsanitize=$SANITIZE" -g); fi
programs=(wrong "ior $block" "mdtest $entries" "fio $file" romio files paths containers objects arrays transactions lenient)
if [ "${SANITIZE:-}" = thread ]; then
    programs=("fio $file")
    # The library is not compiled with it, so its locks are not seen. What programs do with their own memory is.
    echo called_from_lib:libdaos.so >"$folder/known"
    export TSAN_OPTIONS=suppressions=$folder/known
fi
build() { # PROGRAM
    cc "${flags[@]}" -O1 "client/capi/tests/$1.c" -o "$folder/$1" "${libraries[@]}" -lgurt -ldaos_common -ldaos -ldfs -lduns -luuid -pthread
}
for program in "${programs[@]}"; do
    read -r name size <<<"$program"
    build "$name"
    "$folder/$name" tank ${size:+"$size"}
done

if [ "${SANITIZE:-}" = thread ]; then exit; fi

build stories
daos container create tank home --type POSIX >/dev/null
for mount in "$folder"/mount{1,2}; do
    mkdir "$mount"
    dfuse tank/home "$mount"
done
"$folder/stories" tank home "$folder"/mount{1,2}
# A program may begin between two engines, when their folder has no address file.
mkdir "$folder/agent"
cp "$DAOS_DIR/daos.json" "$folder/agent"
DAOS_DIR=$folder/agent "$folder/stories" tank home "$folder"/mount{1,2} killed &
stories=$!
DAOS_DIR=$folder/agent "$folder/transactions" tank killed &
transactions=$!
(for program in objects arrays objects arrays; do DAOS_DIR=$folder/agent "$folder/$program" tank; done) &
objects=$!
for _ in 1 2 3; do
    sleep 1.5
    kill -KILL "$engine"
    wait "$engine" 2>/dev/null || true
    start_engine
done
for program in "$stories" "$transactions" "$objects"; do wait "$program"; done
umount "$folder"/mount{1,2}
# A process was killed, and the engine after it: that does not know yet.
DAOS_DIR=$folder/agent daos container destroy --force tank home
left=$(daos -j container list tank)
[ "$(jq '[.. | .uuid? // empty] | length' <<<"$left")" = 0 ] || { echo "containers are left: $left" >&2 && false; }
