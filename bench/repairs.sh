# What bench/parity.sh and bench/rebuild.sh share. They set `folder` and DAOS_DIR, and have a pool `tank` and a function `is_repaired`.

writers() { daos_perf -j --dir "$DAOS_DIR" --pool tank --fabric local --scratch "$folder" --case spread-put --seconds 2; }
beside_repair() { # Passes on the rows of the writers. The repair starts after that of one writer, and has to outlast that of sixteen.
    local row
    read -r row
    dmg pool rebuild start tank >/dev/null
    read -r row
    if is_repaired; then echo "the repair has ended before the writers; name more GiB" >&2 && exit 1; fi
    echo "$row" && cat
}
p99() { jq 'select(.depth == 16) | .p99_us | round'; }
copy_plainly() { # Brings $folder/file from disk to disk over TCP. Prints the microseconds.
    local port=$((31000 + RANDOM % 1000)) begun
    socat "TCP-LISTEN:$port,bind=127.0.0.1" "EXEC:dd of=$folder/plain bs=4M iflag=fullblock oflag=direct conv=fsync status=none,nofork" &
    sleep 0.5
    begun=${EPOCHREALTIME/./}
    dd "if=$folder/file" bs=4M iflag=direct status=none >"/dev/tcp/127.0.0.1/$port" && wait $! || exit
    echo $((${EPOCHREALTIME/./} - begun))
    rm "$folder/plain"
}
