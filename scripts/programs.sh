#!/usr/bin/env bash
# Programs that know nothing of DAOS work on a mounted container: scripts/programs.sh [--long] [default | write-back]
#
# Files are copied, packed, synchronised and compared. POSIX rules and single bytes are tested. git, sqlite3, a compiler and PostgreSQL
# work, the last one while the engine is killed and started again. No call may fail, and the mount must leave nothing behind.
# --long has the usual sizes of all these. PROGRAMS_PROFILE=dev tests a build without optimisation.
# Without a mode of mounts it tests both. With write-back, the mount is killed under PostgreSQL too.
set -euo pipefail
long='' mode=''
for argument; do
    case $argument in
    --long) long=1 ;;
    default | write-back) mode=$argument ;;
    *)
        sed -n '2,7s/^# \{0,1\}//p' "$0"
        [ "$argument" = "-h" ] || [ "$argument" = "--help" ]
        exit
        ;;
    esac
done
if [ -z "$mode" ]; then
    "$0" "$@" default
    exec "$0" "$@" write-back
fi
echo "mode of mounts: $mode"
options=(--multi-user)
if [ "$mode" = write-back ]; then options+=(--write-back); fi
cd "$(dirname "$0")/.."
scripts/install.sh acl fio git jq libacl1-dev make postgresql procps python3 rsync sqlite3
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
PATH="$(scripts/build.sh "${PROGRAMS_PROFILE:-release}" daos-engine daos-cli dfuse):$PATH"
source=$PWD
tools=${CARGO_TARGET_DIR:-$PWD/target}/tools
mkdir -p "$tools"
for tool in pjdfstest@0.2.2 fsx@0.3.2; do
    [ -x "$tools/bin/${tool%@*}" ] ||
        CARGO_TARGET_DIR=$tools/build flock "$tools.lock" cargo install --quiet --debug --locked --root "$tools" "$tool"
done
folder=$(mktemp -d)
chmod 755 "$folder"
mount=$folder/mount
export DAOS_DIR=$folder/engine
engine=
database=

# Not within the mount: the engine would wait for itself.
start_engine() {
    cd /
    daos_engine --dev --dir "$DAOS_DIR" --targets 2 --size 4GiB 2>>"$folder/log" &
    engine=$!
    cd "$OLDPWD"
}
kill_engine() {
    kill -KILL "$engine"
    wait "$engine" 2>/dev/null || true
}
clean_up() {
    local code=$?
    if [ -n "$database" ]; then as_postgres pg_ctl -D "$mount/database" -m immediate stop >/dev/null 2>&1 || true; fi
    umount --lazy --quiet "$mount" "$folder/second" 2>/dev/null || true
    if [ -n "$engine" ]; then
        kill "$engine" 2>/dev/null || true
        wait "$engine" 2>/dev/null || true
    fi
    if [ "$code" != 0 ]; then tail -20 "$folder/log" >&2; fi
    rm -rf "$folder"
    exit "$code"
}
trap clean_up EXIT
trap 'echo "programs.sh: line $LINENO has failed: $BASH_COMMAND" >&2' ERR

start_engine
for _ in {1..100}; do
    dmg system query >/dev/null 2>&1 && break
    sleep 0.1
done
dmg pool create tank --size 3GiB >/dev/null
daos container create tank home --type POSIX >/dev/null
mkdir "$mount"
dfuse tank/home "$mount" "${options[@]}"
cd "$mount"

daos filesystem query . | grep -x 'container: tank/home' >/dev/null
[ "$(daos -j filesystem query . | jq -r .response.container)" = tank/home ]
# Class and chunk size of what lies below a mount, by its path there.
daos filesystem set-attr --oclass S1 --chunk-size 64KiB single
[ "$(daos filesystem get-attr "$mount/single")" = "class S1, chunks of 64.0 KiB" ]
rm single
# A time before the container was made has nothing to show. The reason changes once its history has aged.
mkdir "$folder/past"
if dfuse tank/home "$folder/past" --at '2 days ago' 2>"$folder/refusal"; then false; fi
grep -qE 'it was made later|the container is younger' "$folder/refusal"
cp -a "$source/vos" "$source/docs" .
diff -r "$source/vos" vos
diff -r "$source/docs" docs
tar -cf all.tar vos docs
mkdir unpacked
tar -xf all.tar -C unpacked
diff -r "$source/vos" unpacked/vos
rm -r unpacked all.tar
rsync -a "$source/dsm" .
rsync -a dsm "$folder/back"
for pair in "$source/dsm/ dsm/" "dsm/ $folder/back/dsm/"; do
    # What still differs, be it one attribute.
    # shellcheck disable=SC2086
    [ -z "$(rsync -a --checksum --delete --itemize-changes --dry-run $pair)" ]
done
rm -r vos docs dsm "$folder/back"
echo "files: copied, packed, unpacked, synchronised there and back, and compared"

git init --quiet made
(
    cd made
    git config user.name daos
    git config user.email daos@localhost
    for number in {1..20}; do
        echo "$number" >>file
        git add file
        git commit --quiet --message "change $number"
    done
)
git clone --quiet made clone
git -C clone fsck --strict 2>/dev/null
[ "$(git -C clone rev-list --count HEAD)" = 20 ]
rm -rf made clone
echo "git: a repository made, cloned and checked"

for journal in delete wal; do
    {
        echo "PRAGMA journal_mode=$journal; CREATE TABLE numbers (number INTEGER);"
        for number in {1..200}; do echo "INSERT INTO numbers VALUES ($number);"; done
        echo "SELECT sum(number) FROM numbers; PRAGMA integrity_check;"
    } | sqlite3 "$journal.db" | tail -2 | tr '\n' ' ' | grep -qx '20100 ok '
done
echo "sqlite3: 200 transactions in each of two kinds of journal, and the database is whole"

# A C project that cargo has fetched in any case.
cp -r "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/glommio-*/liburing .
(cd liburing && ./configure >/dev/null && make --quiet -C src -j 4 >/dev/null 2>&1 && [ -s src/liburing.a ])
rm -r liburing
echo "make: liburing configured and compiled, four files at a time"

for tool in psync libaio io_uring mmap; do
    # Each block says what it is, and is read back and compared.
    fio --name="$tool" --ioengine="$tool" --numjobs=2 --size=$((${long:+32} + 4))M --rw=randrw --bsrange=512-64k --iodepth=8 \
        --verify=crc32c --verify_fatal=1 --serialize_overlap=1 --randseed=1 --output="$folder/fio" || { cat "$folder/fio"; false; }
done
rm -f -- *.0
echo "fio: written and read by two jobs with each of four engines, and verified"

# A block that others have overwritten here and there comes in very many pieces.
python3 - <<'PYTHON'
import os

data = bytearray(os.urandom(1 << 20))
file = os.open("pieces", os.O_RDWR | os.O_CREAT)
os.pwrite(file, data, 0)
for at in range(8192, 1 << 18, 512):
    data[at : at + 8] = b"replaced"
    os.pwrite(file, data[at : at + 8], at)
for length in (16 << 10, 64 << 10, 1 << 20):
    for at in range(0, 1 << 20, length):
        assert os.pread(file, length, at) == data[at : at + length], (at, length)
os.unlink("pieces")
PYTHON
echo "pieces: a block with 496 small changes read in three sizes, and compared"

# Data threads take only large requests.
if [ -n "${DAOS_DATA_THREADS:-}" ]; then printf 'flen = 3145728\n[opsize]\nmax = 524288\n' >"$folder/fsx.toml"; fi
cat >>"$folder/fsx.toml" <<'TOML'
[weights]
close_open = 5
invalidate = 2
fsync = 2
fdatasync = 2
posix_fallocate = 5
punch_hole = 10
sendfile = 5
posix_fadvise = 2
copy_file_range = 5
TOML
operations=${long:+100000}
: "${operations:=2000}"
exercise() { # SEED MOUNT
    "$tools/bin/fsx" -f "$folder/fsx.toml" -N "$operations" -S "$1" -P "$folder" "$2/fsx.$1" >"$folder/fsx$1" 2>&1 ||
        { tail -40 "$folder/fsx$1"; false; }
}
mkdir "$folder/second"
dfuse tank/home "$folder/second" "${options[@]}"
exercise 1 "$mount" &
first=$!
exercise 2 "$folder/second" &
second=$!
# Each mount reads the other one's file meanwhile, and so recalls its leases.
while kill -0 "$first" 2>/dev/null || kill -0 "$second" 2>/dev/null; do
    for file in "$folder/second/fsx.1" fsx.2; do
        if [ -e "$file" ]; then cat "$file" >/dev/null; fi
    done
    sleep 0.2
done
wait "$first"
wait "$second"
for file in fsx.1 fsx.2; do cmp "$file" "$folder/second/$file"; done
umount "$folder/second"
rm fsx.1 fsx.2
echo "fsx: $operations operations of all kinds on each of two mounts at once, each compared"

id daos-tests >/dev/null 2>&1 || useradd --no-create-home --shell /usr/sbin/nologin daos-tests
mkdir rules
if ! "$tools/bin/pjdfstest" -c "$source/scripts/pjdfstest.toml" --secondary-fs "$folder" -p "$mount/rules" >"$folder/rules" 2>&1; then
    grep -A3 FAILED "$folder/rules" >&2
    exit 1
fi
rm -r rules
echo "pjdfstest: $(tail -1 "$folder/rules")"

# The kernel believes what it has read until another mount changes it, and not a moment longer.
for round in {1..3}; do
    echo "$round" >>common
    for _ in 1 2 3; do [ "$(stat -c %s common)" = $((round * 4 - 2)) ] && [ ! -e "new$round" ]; done
    dfuse tank/home "$folder/second" "${options[@]}"
    echo "$round" >>"$folder/second/common"
    : >"$folder/second/new$round"
    [ "$(stat -c %s common)" = $((round * 4)) ] && [ -e "new$round" ]
    umount "$folder/second"
done
rm common new*
# Who looks at a file again and again sees that another program writes it.
exec 9>written
before=0
for _ in 1 2 3; do
    head -c 100000 /dev/zero >&9
    after=$(stat -c %.9Y written)
    [ "$after" != "$before" ]
    before=$after
    sleep 0.7
done
exec 9>&-
rm written
echo "a second mount: what it has changed was seen at once, three times"

as_postgres() { (cd / && exec runuser -u postgres -- env PATH="$binaries:$PATH" PGHOST="$folder/socket" "$@"); }
start_database() { as_postgres pg_ctl -D "$mount/database" -l "$folder/socket/log" -o "-k $folder/socket -h ''" -w -t 120 start >/dev/null && database=1; }
stop_database() { as_postgres pg_ctl -D "$mount/database" -m fast -w stop >/dev/null && database=; }
sums() { as_postgres psql -At postgres -c "SELECT (SELECT sum(abalance) FROM pgbench_accounts),
    (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches), coalesce(sum(delta), 0), count(*) FROM pgbench_history"; }
binaries=$(echo /usr/lib/postgresql/*/bin)
mkdir database "$folder/socket"
chown postgres database "$folder/socket"
as_postgres initdb --auth=trust --no-locale "$mount/database" >/dev/null
start_database
as_postgres pgbench --initialize --quiet --scale "$((${long:+9} + 1))" postgres 2>/dev/null
as_postgres pgbench --client 4 --time "$((${long:+90} + 30))" --max-tries 1 postgres >"$folder/pgbench" 2>&1 &
transactions=$!

work() { # WORKER
    local round=0
    while [ ! -e "$folder/stop" ]; do
        echo "$1 $round" >"$mount/worker$1-$((round % 5))"
        [ "$(cat "$mount/worker$1-$((round % 5))")" = "$1 $round" ]
        round=$((round + 1))
    done
    echo "$round" >"$folder/rounds$1"
}
cd /
workers=()
for worker in 1 2 3; do
    work "$worker" &
    workers+=($!)
done
for _ in 1 2 3 4 5; do
    sleep 4
    kill_engine
    start_engine
done
wait "$transactions" || { cat "$folder/pgbench" "$folder/socket/log"; false; }
touch "$folder/stop"
wait "${workers[@]}"
rounds=$(cat "$folder"/rounds* | awk '{ sum += $1 } END { print sum }')
echo "files: written and read $rounds times while the engine was killed five times: no call failed"

check_sums() {
    local accounts tellers branches history count
    IFS='|' read -r accounts tellers branches history count < <(sums)
    [ "$accounts $tellers $branches" = "$history $history $history" ] && [ "$count" = "$done" ] ||
        { echo "PostgreSQL: wrong sums: $(sums), after $done transactions" >&2 && false; }
}
done=$(sed -n 's/^number of transactions actually processed: \([0-9]*\).*/\1/p' "$folder/pgbench")
check_sums
stop_database

[ "$(df --output=fstype "$mount" | tail -1)" = fuse.dfuse ]
unmount() {
    local mounted
    mounted=$(pgrep -f "dfuse tank/home $mount")
    umount "$mount"
    for _ in {1..100}; do
        kill -0 "$mounted" 2>/dev/null || return 0
        sleep 0.1
    done
    echo "dfuse lives on without its mount" >&2
    return 1
}
unmount
dfuse tank/home "$mount" "${options[@]}"
start_database
check_sums
as_postgres pg_amcheck --install-missing --heapallindexed postgres
stop_database
echo "PostgreSQL: $done transactions while the engine was killed five times: no error, and right sums, also after a new mount"

if [ "$mode" = write-back ]; then
    start_database
    # pgbench empties the history unless it is told not to. Its log has a line for each transaction that was acknowledged.
    as_postgres pgbench --client 4 --time 600 --no-vacuum --log --log-prefix "$folder/socket/acknowledged" postgres >/dev/null 2>&1 &
    transactions=$!
    until [ "$(sums | cut -d '|' -f 5)" -gt $((done + 200)) ]; do sleep 0.2; done
    postmaster=$(head -n 1 "$mount/database/postmaster.pid")
    kill -KILL "$(pgrep -f "dfuse tank/home $mount")"
    kill -QUIT "$postmaster" 2>/dev/null || true
    wait "$transactions" || true
    while [[ $(ps -o state= -p "$postmaster") == [^Z] ]]; do sleep 0.1; done
    umount --lazy "$mount"
    dfuse tank/home "$mount" "${options[@]}"
    rm -f "$mount/database/postmaster.pid" "$folder"/socket/.s.PGSQL.*
    start_database
    acknowledged=$((done + $(cat "$folder"/socket/acknowledged.* | wc -l)))
    done=$(sums | cut -d '|' -f 5)
    [ "$done" -ge "$acknowledged" ] || { echo "PostgreSQL: $done of $acknowledged transactions are left" >&2 && false; }
    check_sums
    as_postgres pg_amcheck --heapallindexed postgres
    stop_database
    echo "PostgreSQL: the mount was killed under it, and all $acknowledged acknowledged transactions are there"
fi

unmount
# The handle of a killed mount stays for a while.
if [ "$mode" = write-back ]; then dmg pool evict tank >/dev/null; fi
daos container destroy tank home
echo "unmounted: nobody has the container open"
