"""What a mount and its engine register with the card, when bulk data is encrypted. Both are on one machine, and talk over verbs."""

import pytest
from conftest import until

MIB = 64
AFAR = "DAOS_AGENT_FILE=$PWD/afar.json DAOS_KEY_FILE=$PWD/key"
WITHOUT_LOCAL = """import json
system = json.load(open("/run/daos/daos.json"))
for target in system["ranks"][0]["targets"]:
    target["addresses"] = [address for address in target["addresses"] if address.startswith("verbs")]
json.dump(system, open("afar.json", "w"))"""
TRACING = "/sys/kernel/tracing"


@pytest.fixture(scope="module")
def node(machine):
    machine.run(f"""dmg system init --yes --provider verbs --replicas {machine.address} --targets 1 --drives {machine.drive_path(0)}
        systemctl enable --now daos-engine; dmg storage format""")
    until(machine, "dmg system check")
    machine.run(f"""dmg pool create --size 1GiB tank; daos container create tank home --type POSIX
        python3 -c '{WITHOUT_LOCAL}'; (umask 77; dmg user add root >key)
        for name in one other; do head -c {MIB}M /dev/urandom >$name; done; mkdir home
        mountpoint -q {TRACING} || mount -t tracefs none {TRACING}
        echo 'p:registrations rxe_reg_user_mr' >{TRACING}/kprobe_events; echo 1 >{TRACING}/events/kprobes/enable""")
    yield machine
    machine.run(f"echo 0 >{TRACING}/events/kprobes/enable; echo >{TRACING}/kprobe_events")


@pytest.fixture(params=[0, 2])
def mounted(node, request):
    node.run(f"{AFAR} dfuse --timeout 20 --data-threads {request.param} tank/home home")
    yield node
    node.run("pkill -CONT -x daos_engine; umount home")


def test_transfers_use_the_regions_of_earlier_ones(mounted):
    move = "dd if=one of=home/one bs=1M oflag=direct conv=notrunc; dd if=home/one bs=1M iflag=direct | cmp one"
    count = f"awk '{{ print $2 }}' {TRACING}/kprobe_profile"
    before, warm, after = map(int, mounted.run(f"{count}; {move}; {count}; {move}; {count}").stdout.split())
    print(f"{2 * MIB} MiB took {warm - before} registrations at first, and then {after - warm}")
    # Registering for each transfer takes 7 * MIB.
    assert before < warm and after - warm <= 7 * MIB / 20


def test_a_late_push_does_not_reach_the_next_read(mounted):
    mounted.run("""cp one other home/; exec 3<home/one 4<home/other
        read_first() { dd bs=1M count=1 iflag=direct status=none <&$1; }
        read_first 3 >/dev/null; read_first 4 >/dev/null
        pkill -STOP -x daos_engine
        if read_first 3 >late; then exit 1; fi
        pkill -CONT -x daos_engine
        for _ in {1..30}; do if read_first 4 >next; then break; fi; done
        cmp --bytes 1M --ignore-initial 1M:0 other next""")
    mounted.run("for name in one other; do dd if=home/$name bs=1M iflag=direct | cmp $name; done")
