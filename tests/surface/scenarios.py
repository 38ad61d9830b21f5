"""What the programs are asked. Each scenario waits until its answers no longer depend on timing."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from cluster import TIMEOUT_SECONDS, Argument, Cluster, Engine, System, wait_until
from drives import Rack

from . import telemetry
from .answers import Transcript
from .facts import Facts

# The commands that have no JSON answer, and why. Their exit codes are recorded.
WITHOUT_JSON = {
    "daos completion": "prints a shell script",
    "dmg completion": "prints a shell script",
    "daos_engine": "has no --json",
    "daos_s3": "prints nothing while it serves",
    "daos agent": "prints nothing while it serves",
}


def containers(engine: Engine) -> Facts:
    """Pools and containers of one engine, and failures of the command line."""
    said = Transcript(engine)
    (engine.folder.parent / "acl").write_text("# a comment\nA::OWNER@:rwcdtTaAo\nA::EVERYONE@:r\n")
    said.note("daos.json", json.loads((engine.folder / "daos.json").read_text()))
    said.ask_all("""
        dmg -j pool create --size 256MiB second
        dmg -j pool create --size 256MiB second # exists
        dmg -j pool create --size 1TiB large
        dmg -j pool create --size 50% half
        dmg -j pool create --size plenty wrong
        dmg -j pool list
        dmg -j pool extend tank
        dmg -j pool rebuild status tank
        dmg -j storage query usage
        dmg -j storage format # formatted already
        dmg -j system query
        dmg -j system leader-query
        dmg -j system exclude 0 # only engine
        dmg -j user add root # no secret
        dmg -j pool update-acl --entry A:G:root@:rw tank
        dmg -j pool get-acl tank
        dmg -j pool overwrite-acl --acl-file {here}/acl tank
        dmg -j pool delete-acl --principal EVERYONE@ tank
        dmg -j pool update-acl --entry nonsense tank
        daos -j container create tank box --transactional --properties history:1h,quota:100MiB,rd_fac:0
        daos -j container create tank tree --type posix --oclass SX --dir-oclass S1 --file-oclass DYN_SX
        daos -j container create tank box # exists
        daos -j container create absent box
        daos -j pool list
        daos -j pool query tank
        daos -j pool query absent
        dmg -j pool query tank
        daos -j pool list-containers tank
        daos -j pool set-attr tank color red
        daos -j pool get-attr tank color
        daos -j pool list-attr tank
        daos -j pool del-attr tank color
        daos -j pool get-attr tank absent
        daos -j container list tank
        daos -j container set-attr tank box color red
        daos -j container get-attr tank box color
        daos -j container list-attr tank box
        daos -j container del-attr tank box color
        daos -j container update-acl --entry A::root@:rwtTaA tank box
        daos -j container get-acl tank box
        daos -j container overwrite-acl --acl-file {here}/acl tank box
        daos -j container delete-acl --principal EVERYONE@ tank box
        daos -j container set-owner --user root --group root tank box
        dmg -j container set-owner --user root tank box
        daos -j kv put tank box 1 key value
        daos -j container create-snap --snap first tank box
        daos -j container list-snaps tank box
        daos -j container query tank box
        daos -j container query tank tree
        daos -j container query tank absent
        daos -j container destroy-snap --snap first tank box
        daos -j container destroy-snap --snap absent tank box
        daos -j container snapshots --every 1d --keep 2 tank tree
        daos -j container get-prop tank box
        daos -j container get-prop tank tree
        daos -j container snapshots --off tank tree
        daos -j container set-prop --properties history:none,quota:none,label:renamed tank box
        daos -j container destroy tank renamed
        daos -j --agent-file {dir}/daos.json --no-such-flag pool list
        env -u DAOS_DIR DAOS_AGENT_FILE={dir}/daos.json daos pool list
        daos -j --dir {here}/absent pool list
        daos pool query absent
        daos no-such-command
        dmg pool query absent
        dmg no-such-command
        daos completion bash
        dmg completion bash
        daos_engine --no-such-flag
        daos_engine --config {here}/absent --check
        daos_engine --dev --dir {dir} # in use
        dmg -j pool resize --size 320MiB second
        dmg -j pool resize --size 128MiB second # smaller
        dmg -j pool get-prop tank
        dmg -j pool query --vpools tank
        dmg -j system get-prop
        dmg -j system set-prop repair_delay:1h # only engine
        dmg -j storage query list-devices
        dmg -j network test
        dmg -j pool evict tank
        dmg -j pool destroy tank # has containers
        dmg -j pool destroy --force tank
        dmg -j system stop
    """)
    assert engine.process is not None
    said.facts.add(f"daos_engine (dmg system stop): exit {engine.process.wait(TIMEOUT_SECONDS)}")
    said.ask("daos -j pool list", "engine stopped")
    return said.facts


def data(engine: Engine) -> Facts:
    """Objects, files and mounts, and then `ddb` on the target that holds them."""
    said, here = Transcript(engine), engine.folder.parent
    (here / "source").mkdir()
    (here / "source/text").write_text("some text")
    (here / "source/binary").write_bytes(b"\xff" * 4)
    (here / "source/large").write_bytes(b"x" * (1 << 18))
    (here / "source/link").symlink_to("text")
    history = ["--properties", "history:all"]
    said.names["box"] = engine.json("daos", "container", "create", "tank", "box", "--transactional", *history)["uuid"]
    engine.run("daos", "container", "create", "tank", "tree", "--type", "POSIX", *history)
    said.names["new"] = said.ask("daos -j object new tank box --type kv --oclass DYN_SX")["response"]["oid"]
    said.ask_all("""
        daos -j object new tank box --type array --oclass AFF_S1 --rank 0
        daos -j object new tank box --type kv --oclass banana
        daos -j kv put tank box {new} key value
        daos -j kv put --epoch 100 tank box 1 key value
        daos -j kv get --epoch 100 tank box 1 key
        daos -j kv get tank box 1 absent
        daos kv get tank box 1 absent
        daos -j kv list tank box 1
        daos -j kv list tank box banana
        daos -j kv del tank box 1 key
        daos -j array write tank box 2 --input {here}/source/binary
        daos -j array read tank box 2
        daos -j array read tank box 2 --length 2 --output {here}/read
        daos -j array write tank box 2 --input {here}/absent
        daos -j object list tank box
        daos -j object query tank box {new}
        daos -j filesystem copy {here}/source daos://tank/tree/copy
        daos -j filesystem copy --src daos://tank/tree/copy --dst {here}/back
        daos -j filesystem copy daos://tank/tree/copy daos://tank/tree/again
        daos -j filesystem copy {here}/absent daos://tank/tree/absent
        daos -j container create-snap --snap first tank tree
        daos -j filesystem list daos://tank/tree/copy
        daos -j filesystem list --long daos://tank/tree/copy
        daos -j filesystem list daos://tank/tree/absent
        daos -j filesystem stat daos://tank/tree/copy/text
        daos -j filesystem stat daos://tank/tree/copy/link
        daos -j filesystem stat daos://tank/tree/copy/text/below
        daos -j filesystem cat daos://tank/tree/copy/text
        daos -j filesystem cat daos://tank/tree/copy
        bash -o pipefail -c 'daos filesystem cat daos://tank/tree/copy/large | true' # closed pipe
        daos -j filesystem mkdir --parents daos://tank/tree/a/b
        daos -j filesystem mkdir daos://tank/tree/a # exists
        daos -j filesystem put --append --input {here}/source/text daos://tank/tree/copy/text
        daos -j filesystem set-attr --oclass S1 --chunk-size 64KiB daos://tank/tree/a
        daos -j filesystem get-attr daos://tank/tree/a
        daos -j filesystem move daos://tank/tree/copy/binary daos://tank/tree/a
        daos -j filesystem diff daos://tank/tree/ first
        daos -j filesystem remove daos://tank/tree/a # not empty
        daos -j filesystem remove --recursive daos://tank/tree/a
        daos -j filesystem query {here}
        dfuse tank/absent {here}/back
        dfuse -o no-such-option tank/tree {here}/back
        dfuse -j tank/tree
    """)
    mounts(said)
    ddb(said, engine)
    return said.facts


def mounts(said: Transcript) -> None:
    """Both forms of the command line, and the options that /etc/fstab may hold."""
    point = said.system.folder.parent / "point"
    point.mkdir()
    own = "timeout=30,cache=1,dir={dir},multi-user,allow_other,nosuid,nodev,noexec,noatime"
    ignored = "rw,suid,dev,exec,atime,relatime,defaults,auto,noauto,user,nouser,users,nofail,_netdev,default_permissions"
    usual = "strictatime,nodiratime,lazytime,sync,dirsync,async,nosymfollow,acl,user_xattr,owner,group,silent"
    said.names["epoch"] = said.system.json("daos", "container", "list-snaps", "tank", "tree")["snapshots"][0]["epoch"]
    for case, line in [
        ("present", "dfuse tank/tree {here}/point"),
        ("options", f"dfuse tank/tree {{here}}/point -o {own},{ignored},x-a,x-b=c,comment=d"),
        ("usual options", f"dfuse tank/tree {{here}}/point -o {usual}"),
        ("write-back", "dfuse tank/tree {here}/point -o write-back"),
        ("snapshot", "dfuse {here}/point tank tree -o ro,read-only,at=now,epoch={epoch},snap=first,snapshot=first"),
    ]:
        try:
            said.ask(line)
            said.ask("daos -j filesystem query {here}/point", case)
            if case == "present":
                said.ask("dfuse -j --upgrade {here}/point")
        finally:
            said.system.run("umount", "--lazy", point, check=False)


def ddb(said: Transcript, engine: Engine) -> None:
    """All targets are read, because the placement of objects varies. The kill leaves frames in a log."""
    targets = sorted(heap.parent for heap in engine.folder.glob("pools/*-*/*/heap"))
    said.names["target"] = targets[0]
    said.ask("ddb -j {target} superblock", "in use")
    engine.run("daos", "kv", "put", "tank", "box", "1", "last", "value")
    engine.stop(signal.SIGKILL)
    for target in targets:
        said.names["target"] = target
        said.ask_all("""
            ddb -j {target} superblock
            ddb -j {target} space
            ddb -j {target} log
            ddb -j {target} verify
            ddb -j {target} dump
            ddb -j {target} cut-log
            ddb -j {target} upgrade
        """)
        if any(entry["container"] == said.names["box"] for entry in said.ask("ddb -j {target} ls")):
            for entry in said.ask("ddb -j {target} ls {box}"):
                said.names["object"] = entry["object"]
                said.ask("ddb -j {target} ls {box} {object}")
        if '"blocks 0x' in engine.run("ddb", target, "dump").stdout:
            size = (target / "blocks").stat().st_size
            os.truncate(target / "blocks", 0)
            os.truncate(target / "blocks", size)
            said.ask("ddb -j {target} verify", "damaged")
    said.ask("ddb -j {here}/absent superblock")
    said.ask("ddb {target} no-such-command")


def backup(engine: Engine) -> Facts:
    """Undo, streams and mirrors."""
    said = Transcript(engine)
    engine.run("daos", "container", "create", "tank", "tree", "--type", "POSIX", "--properties", "history:all")
    for name in ["changed", "moved", "removed"]:
        engine.run("daos", "filesystem", "put", f"daos://tank/tree/{name}", input="old")
    engine.run("daos", "container", "create-snap", "--snap", "first", "tank", "tree")
    for name in ["changed", "made"]:
        engine.run("daos", "filesystem", "put", "--append", f"daos://tank/tree/{name}", input="new")
    engine.run("daos", "filesystem", "move", "daos://tank/tree/moved", "daos://tank/tree/elsewhere")
    engine.run("daos", "filesystem", "remove", "daos://tank/tree/removed")
    engine.run("daos", "container", "create-snap", "--snap", "second", "tank", "tree")
    said.ask_all("""
        daos -j filesystem versions daos://tank/tree/changed
        daos -j filesystem changes --since first daos://tank/tree
        daos -j filesystem verify daos://tank/tree
        daos -j filesystem restore --snap first --dry-run daos://tank/tree/changed
        daos -j filesystem restore --snap first daos://tank/tree/changed
        daos -j filesystem restore --snap absent daos://tank/tree/changed
        daos -j container rollback --snap first tank tree
        daos -j container send --snap first --output {here}/full tank tree
        daos -j container send --snap first --output {here}/full tank tree # exists
        daos -j container send --snap second --since first --output {here}/next tank tree
        daos -j container receive --input {here}/next tank copy # no base
        daos -j container receive --input {here}/full tank copy
        daos -j container receive --input {here}/next tank copy
        daos -j container receive --input {dir}/daos.json tank copy # no stream
        daos -j container mirror --to {dir}/daos.json:tank/copy tank tree
        daos -j filesystem mkdir daos://tank/copy/folder # read-only
    """)
    said.ask("daos -j container query tank copy", unsettled=(".response.space",))
    said.ask("daos -j container promote tank copy")
    said.ask("daos -j container promote tank tree", "no copy")
    return said.facts


def tenants(engine: Engine) -> Facts:
    """Hard and soft quotas, sizes, scans, the busiest users, and the audit log."""
    said = Transcript(engine)
    engine.run("daos", "container", "create", "tank", "tree", "--type", "POSIX")
    engine.run("daos", "filesystem", "mkdir", "daos://tank/tree/folder")
    engine.run("daos", "filesystem", "put", "daos://tank/tree/folder/file", input="some text")
    said.ask_all("""
        dmg -j pool set-quota tank --default-user 100MiB --containers 20 --handles 200
        dmg -j pool set-quota tank --default-group none
        dmg -j pool set-quota tank --user nobody default
        dmg -j pool set-quota tank --user daemon 10MiB
        dmg -j pool set-quota tank --group daemon 10MiB
        dmg -j pool set-quota tank --container tree 64MiB --force
        dmg -j pool set-quota tank --container absent 64MiB
        dmg -j pool set-quota tank --user daemon --metadata 4MiB
        dmg -j pool list-quotas tank
        daos -j pool quota tank
        daos -j filesystem size daos://tank/tree # not counted
        daos -j filesystem account tank/tree
        daos -j filesystem size daos://tank/tree/folder
        daos -j filesystem set-quota daos://tank/tree --default-user --size 1MiB --files 100
        daos -j filesystem set-quota daos://tank/tree --default-group --files 100
        daos -j filesystem set-quota daos://tank/tree --user nobody --size none
        daos -j filesystem set-quota daos://tank/tree/folder --size 1MiB
        daos -j filesystem quota daos://tank/tree --all
        daos -j filesystem du daos://tank/tree
        daos -j filesystem du daos://tank/tree --by user --stored
        daos -j filesystem du daos://tank/tree --by group
        daos -j filesystem find daos://tank/tree
        daos -j filesystem find daos://tank/tree --long --type f --name 'f*' --newer-than 30d --time latest
        daos -j filesystem find daos://tank/tree --type d --time changed
        daos -j filesystem find daos://tank/tree --type folder --time accessed
        daos -j filesystem find daos://tank/tree --type l --older-than 2026-12-24
        daos -j filesystem find daos://tank/tree/absent
    """)
    with engine.mounted("tank/tree") as root:
        said.names["root"] = root
        said.ask("daos -j filesystem quota {root}/folder")
        for name in ("user.daos.rbytes", "user.daos.rfiles", "user.daos.rsubdirs"):
            said.facts.add(f"getxattr {name}: {os.getxattr(root, name).decode()}")

    def busiest() -> Any:
        engine.run("daos", "filesystem", "cat", "daos://tank/tree/folder/file")
        top = engine.json("dmg", "system", "top")
        return top["users"] and top["containers"] and top

    said.ask("dmg -j system top", unsettled=(".response.users", ".response.containers"))
    said.note("dmg -j system top (busy)", {"response": wait_until("top names the reader", busiest)})
    said.ask_all("""
        daos -j filesystem find daos://tank/tree --name file --delete
        daos -j filesystem set-quota daos://tank/tree/folder --remove
        daos -j filesystem account tank/tree --stop
        daos -j container destroy tank tree
    """)
    engine.stop()
    for line in (json.loads(text) for file in engine.folder.glob("audit/*.jsonl") for text in file.read_text().splitlines()):
        # A slow machine has requests repeated.
        if line.get("outcome") != "repeated":
            said.note(f"audit log {line['action']} {line.get('outcome', 'line')}", line)
    return said.facts


def drives(rack: Rack) -> Facts:
    """An engine gets another drive, and a new one for a lost one. Then its drives grow, and one is removed."""
    paths = [rack.folder / "first"]
    tier = {"class": "file", "bdev_list": paths, "bdev_size": 1}
    node = rack.node(tier)
    said = Transcript(node)
    node.start()
    said.ask("dmg -j storage format")
    paths.append(rack.folder / "second")
    node.configure(tier)
    [said.names["lost"]] = said.ask("dmg -j storage add")["response"]["added"]
    said.ask("dmg -j storage query list-devices")
    node.stop(signal.SIGTERM)
    (paths[1] / "daos.drive").unlink()
    paths[1] = rack.folder / "third"
    node.configure(tier)
    node.start()
    said.ask("dmg -j storage query list-devices", "one is lost", until_success=True)
    said.ask("dmg -j storage replace --old-uuid {lost}")
    node.configure({**tier, "bdev_size": 2})
    said.names["grown"] = said.ask("dmg -j storage grow")["response"]["grown"][0]
    said.ask("dmg -j storage remove --uuid {grown} --cancel")
    said.ask("dmg -j storage remove --uuid {grown}")
    return said.facts


class Isolated(System):
    """A system in a network namespace of its own. Its engine may take the usual ports, and serve its page on all addresses."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        # The namespace lives until the input of `cat` is closed.
        script = "ip link set lo up && echo ready && exec cat"
        self.keeper = subprocess.Popen(["unshare", "--net", "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.keeper.stdout and self.keeper.stdout.readline(), "cannot make a network namespace; run the tests as root"
        self.inside = ["nsenter", f"--net=/proc/{self.keeper.pid}/ns/net"]

    def run(self, *command: Argument, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
        return super().run(*self.inside, *command, check=check, **options)

    def close(self) -> None:
        self.keeper.communicate()


def machine(system: Isolated) -> Facts:
    """The way from `dmg system init` to an engine that serves a page with a password, and back to empty storage."""
    said, here = Transcript(system), system.folder.parent
    init = (
        "dmg -j system init --yes --address 127.0.0.1 --targets 1 --size 2GiB --memory 1GiB --storage {dir} -o {here}/server.yml"
    )
    for line in ["dmg -j storage scan", "dmg -j network scan"]:
        # What they list depends on the machine.
        said.ask(line, unsettled=tuple(f".response.{key}" for key in system.json("dmg", *line.split()[2:])))
    said.ask(init, unsettled=(".response.engines[].numa_node", ".response.engines[].pmem"))
    said.ask(init, "exists")
    (here / "password").write_text("a-password-for-tests\n")
    (here / "password").chmod(0o600)
    (here / "server.yml").write_text(f"{(here / 'server.yml').read_text()}\ntelemetry_password_file: {here}/password\n")
    said.ask("daos_engine --config {here}/server.yml --check")
    said.ask("dmg -j system check --config {here}/server.yml", "no engine")
    with open(f"{system.folder}.log", "wb") as log:
        command = [*system.inside, "daos_engine", "--config", f"{here}/server.yml"]
        engine = subprocess.Popen(command, env=system.environment, stdout=log, stderr=log)
    try:
        said.ask("dmg -j system query", "not formatted", until_success=True)
        said.ask("dmg -j storage format")
        said.ask("dmg -j system check --config {here}/server.yml", until_success=True)
        said.ask("dmg -j support collect-log --config {here}/server.yml --output {here}/report.tar.gz")
        port = wait_until("the page has a port", lambda: system.json("dmg", "system", "query")["members"][0]["telemetry_port"])
        for case, user in [("right password", "daos:a-password-for-tests"), ("wrong password", "daos:wrong")]:
            curl = ["curl", "--silent", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}", "--user", user]
            said.facts.add(f"GET /metrics ({case}): status {system.run(*curl, f'http://127.0.0.1:{port}/metrics').stdout}")
    finally:
        engine.terminate()
        said.facts.add(f"daos_engine (SIGTERM): exit {engine.wait(TIMEOUT_SECONDS)}")
    said.ask("daos_engine --config {here}/server.yml --clear")
    return said.facts


def page(engine: Engine) -> Facts:
    """The HTTP routes and the metrics."""
    said = Transcript(engine)
    engine.run("daos", "container", "create", "tank", "box")
    port = engine.json("dmg", "system", "query")["members"][0]["telemetry_port"]

    def is_complete() -> bool:
        state = json.loads(telemetry.request(port, "/state.json")[2])
        return bool(state["samples"]) and any("memory" in pool for pool in state["system"].get("pools", []))

    wait_until("the page has a sample and the pool", is_complete)
    wait_until("the metrics of the leader are published", lambda: "engine_system_term" in telemetry.request(port, "/metrics")[2])
    facts = telemetry.metrics(telemetry.request(port, "/metrics")[2])
    for path in ["/", "/page.css", "/page.js", "/metrics", "/absent", "/state.json", "/state.json?after=99999999999999"]:
        # Whether a request was slow depends on the machine.
        facts |= telemetry.route(port, path, unsettled=(".slow", ".system") if "?" in path else (".slow",))
    facts |= telemetry.route(port, "/metrics", method="POST") | telemetry.route(port, "/metrics", host="another.example")
    said.ask("dmg -j telemetry metrics --filter engine_pools")
    return facts | said.facts


def copies(cluster: Cluster) -> Facts:
    """Three engines with copies: users, encoded files, and engines that leave and come back."""
    cluster.start(3, copies=1)
    said, here = Transcript(cluster), cluster.folder.parent

    def status() -> Any:
        return cluster.json("dmg", "pool", "rebuild", "status", "tank")

    said.note("daos.json", json.loads((cluster.folder / "daos.json").read_text()))
    said.ask("dmg -j pool create --size 512MiB --ranks 0,1 tank")
    said.ask("dmg -j pool extend --ranks 2 tank")
    cluster.wait_for_copies("tank")
    said.ask_all("""
        dmg -j system drain --force 2
        dmg -j pool drain --force tank --ranks 2
    """)
    said.note(
        "dmg -j pool rebuild status tank (drained)", {"response": {"engines": [{"drain": status()["engines"][2]["drain"]}]}}
    )
    said.ask_all("""
        dmg -j system reintegrate 2
        dmg -j pool reintegrate --no-wait tank 2
    """)
    cluster.wait_for_copies("tank")
    (here / "large").write_bytes(b"x" * (4 << 20))
    said.ask_all("""
        daos -j container create tank tree --type POSIX --file-oclass EC_2P1GX --ec-threshold 1MiB --properties rd_fac:1
        daos -j container create tank more --properties rd_fac:3
        daos -j filesystem put --input {here}/large daos://tank/tree/large
        daos -j filesystem get-attr daos://tank/tree/large
    """)
    wait_until("the file is encoded", lambda: (now := status())["encoded"]["bytes"] > 0 and now["may_fail"] == 1)
    objects = cluster.json("daos", "object", "list", "tank", "tree")["objects"]
    said.names["encoded"] = next(entry["oid"] for entry in objects if entry["class"].startswith("EC_"))
    said.ask_all("""
        daos -j object query tank tree {encoded}
        daos -j container query tank tree
        daos -j container get-prop tank tree
        dmg -j pool query tank
        dmg -j pool rebuild stop tank
        dmg -j pool rebuild start tank
        dmg -j pool rebuild status tank
        dmg -j system query
        dmg -j system leader-query
        dmg -j system replace 2 # running
        dmg -j system exclude 9
    """)
    keys(said)
    # Stopped rebuilds are a problem that the page shows.
    cluster.run("dmg", "pool", "rebuild", "stop", "tank")
    port = cluster.json("dmg", "system", "query")["members"][0]["telemetry_port"]
    wait_until("the page shows it", lambda: json.loads(telemetry.request(port, "/state.json")[2])["system"].get("problems"))
    unsettled = (".slow", ".samples", ".system.pools", ".system.engines[].state", ".system.events[].advice")
    said.facts |= telemetry.route(port, "/state.json", unsettled=unsettled)
    said.ask("dmg -j system exclude 2")
    said.ask("dmg -j system clear-exclude 2")
    # Elections add events of other kinds on a slow machine.
    events = said.ask("dmg -j system events", unsettled=(".response.events[].kind", ".response.events[].advice"))
    drains = [{"kind": event["kind"]} for event in events["response"]["events"] if event["kind"] in ("Drained", "Reintegrated")]
    said.note("dmg -j system events", {"response": {"events": drains}})
    return said.facts


def levels(cluster: Cluster) -> Facts:
    """The number of copies of a pool and of a container, and an engine that stops in order."""
    cluster.start(3)
    said = Transcript(cluster)
    said.ask_all("""
        dmg -j pool create --size 192MiB --properties rd_fac:0,vpools_per_target:1 tank
        dmg -j system stop --ranks 2 # no copies
        dmg -j pool set-prop tank rd_fac:1
        dmg -j pool set-prop tank rd_fac:5 # too few engines
        dmg -j pool get-prop tank
        daos -j container create tank box --properties rd_fac:2
        dmg -j system set-prop repair_delay:2h
        dmg -j system get-prop
        dmg -j system set-prop engine_timeout:10s
        dmg -j system set-prop resync_rate:200MiB
        dmg -j system get-prop # all set
    """)
    vpools = cluster.wait_for_vpools(
        "tank", "all vpools are healthy", lambda vpool: vpool["state"] == "healthy" and vpool["bytes"]
    )
    response = {"vpools": vpools, "copies": {"levels": cluster.json("dmg", "pool", "query", "tank")["copies"]["levels"]}}
    said.note("dmg -j pool query --vpools tank", {"response": response})
    said.ask("dmg -j system stop --ranks 2", until_success=True)
    return said.facts


def keys(said: Transcript) -> None:
    """A client that knows only network addresses needs the key that `DAOS_KEY_FILE` names."""
    here = said.system.folder.parent
    (here / "key").write_text(said.ask("dmg -j user add --days 1 root")["response"]["key"])
    (here / "key").chmod(0o600)
    system = json.loads((said.system.folder / "daos.json").read_text())
    for target in (target for rank in system["ranks"] for target in rank["targets"]):
        target["addresses"] = target["addresses"][-1:]
    (here / "remote.json").write_text(json.dumps(system))
    remote = "env -u DAOS_DIR HOME={here} DAOS_AGENT_FILE={here}/remote.json"
    said.ask(remote + " DAOS_KEY_FILE={here}/key daos pool list")
    said.ask(remote + " daos -j pool list", "no key")
    (here / ".config/daos").mkdir(parents=True)
    (here / "key").rename(here / ".config/daos/cluster.key")
    said.ask(remote + " daos pool list", "key in ~/.config/daos/SYSTEM.key")
    said.ask("dmg -j user list")
    said.ask("dmg -j user revoke root")
    said.ask_all("""
        dmg -j node add --days 1 compute
        dmg -j node list
        dmg -j node revoke compute
    """)


def loss(cluster: Cluster) -> Facts:
    """An engine is lost and given up."""
    cluster.start(2)
    said = Transcript(cluster)
    cluster.control("wipe", 1)
    said.ask("dmg -j system replace 1", until_success=True)
    said.ask("dmg -j system query", "engine lost")
    return said.facts


def recovery(cluster: Cluster) -> Facts:
    """An engine's disk goes back, and is then lost while its copy is behind. At last the engine is removed."""
    cluster.start(3, copies=1)
    said, disk, backup = Transcript(cluster), cluster.folder / "2", cluster.folder.parent / "backup"
    said.ask("dmg -j system set-time", until_success=True)

    def create_pool(copies: int) -> None:
        properties = f"rd_fac:{copies},vpools_per_target:1"
        cluster.run("dmg", "pool", "create", "--size", "128MiB", "--ranks", 2, "--properties", properties, "tank")
        cluster.run("daos", "container", "create", "tank", "box")

    create_pool(copies=0)
    said.ask("dmg -j pool accept-loss tank", "no loss")
    cluster.control("stop", 2)
    cluster.run("cp", "-a", "--sparse=always", disk, backup)
    cluster.control("start", 2)
    cluster.run("daos", "kv", "put", "tank", "box", 1, "key", "lost")
    cluster.control("stop", 2)
    shutil.rmtree(disk)
    backup.rename(disk)
    cluster.control("start", 2)
    said.ask("dmg -j pool accept-loss tank", until_success=True)
    cluster.run("dmg", "pool", "destroy", "--force", "tank")

    create_pool(copies=1)
    cluster.wait_for_copies("tank")
    said.ask("dmg -j pool revert tank", "no loss")
    [secondary] = set(cluster.vpools("tank")[0]["replicas"]) - {2}
    cluster.control("kill", secondary)
    cluster.run("daos", "kv", "put", "tank", "box", 1, "key", "lost")
    cluster.control("wipe", 2)
    cluster.control("start", secondary)
    wait_until("engine 2 is given up", lambda: cluster.run("dmg", "system", "replace", "--force", 2, check=False).returncode == 0)
    said.ask("dmg -j pool revert tank", until_success=True)
    cluster.run("dmg", "pool", "destroy", "--force", "tank")

    said.ask("dmg -j system set-replicas 0,1", "even number")
    said.ask("dmg -j system set-replicas 0", until_success=True)
    said.ask("dmg -j system remove 0", "has the metadata")
    said.ask("dmg -j system remove 2", until_success=True)
    return said.facts
