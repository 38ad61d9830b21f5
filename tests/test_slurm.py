"""Jobs of users who never got a key, on nodes without an engine."""

import shlex
import tempfile
from pathlib import Path

import pytest
from cluster import wait_until
from slurm import NODES, site_in

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("slurm")]
PYTHON = "import daos, socket; daos.connect().pool('tank').open('work').mount().open('/python-' + socket.gethostname(), 'w').write(0, b'ran')"


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="daos-") as path:
        Path(path).chmod(0o755)
        with site_in(Path(path)) as site:
            site.shell("srun daos container create tank work --type POSIX", "alice")
            yield site


def await_cleanup(site):
    wait_until("all nodes are idle", lambda: site.states() == ["idle", "idle"])
    for node in NODES:
        assert site.on(node, "grep dfuse /proc/mounts || true; ls -A /run/daos-jobs 2>/dev/null || true") == ""
    assert site.head.run("pgrep", "-r", "S,R,D", "-x", "dfuse", check=False).stdout == ""


def test_a_user_without_a_key_runs_c_python_and_a_mount(site):
    site.shell("srun -w n2 lending tank work ends", "alice")
    site.shell(f"PYTHONPATH=/usr/local/python srun -N2 /usr/bin/python3 -c {shlex.quote(PYTHON)}", "alice")
    script = "cd $DAOS_JOB_DIR/tank/work; cat python-n1 python-n2; echo buffered >mount-$(hostname)"
    assert site.shell(f"srun -N2 --comment=daos=tank/work sh -ec '{script}'", "alice").stdout == "ran" * 4
    await_cleanup(site)
    assert site.shell("srun daos filesystem cat daos://tank/work/mount-n2", "alice").stdout == "buffered\n"


def test_a_mount_names_its_job(site):
    script = "ls $DAOS_JOB_DIR/tank/work >/dev/null; dmg client list --job $SLURM_JOB_ID"
    assert "dfuse" in site.shell(f"srun --comment=daos=tank/work sh -ec '{script}'", "alice").stdout
    await_cleanup(site)


def test_a_new_group_counts_in_the_next_job(site):
    site.shell("groupadd --gid 41100 physics")
    site.shell("srun daos container update-acl --entry A:G:41100@:rw tank work", "alice")
    job = "srun --comment=daos=tank/work sh -c 'daos filesystem ls daos://tank/work/ && ls $DAOS_JOB_DIR/tank/work'"
    denied = site.shell(job, "bob", check=False)
    assert denied.returncode != 0 and "tank/work is not mounted on n" in denied.stdout and "access denied" in denied.stdout
    site.shell("usermod --append --groups physics bob; sleep 2")
    site.shell(job, "bob")
    await_cleanup(site)


@pytest.mark.parametrize(
    "request_", ["tank/none", "tank/../../etc", "tank/a b", "tank/$(touch /run/ran)", "-o/work", "", "tank/work\nx"]
)
def test_a_wrong_request_leaves_a_message_and_the_node_up(site, request_):
    done = site.shell(f"srun --comment={shlex.quote('daos=' + request_)} echo ran", "alice", check=False)
    assert done.returncode != 0 and done.stdout.startswith("daos: ") and len(done.stdout.splitlines()) == 1
    await_cleanup(site)
    assert all(site.on(node, "ls /run").split().count("ran") == 0 for node in NODES)


def by_hand(site, script, settings="", user="$(id -u alice)", comment="daos=tank/work"):
    """Runs the scripts on a node as Slurm would, where Debian's Slurm cannot make the situation. `settings` is client.env."""
    return site.on(
        "n1",
        f"""export HOME=/ PATH=/usr/local/slurm:/usr/local/bin:$PATH SLURM_JOB_ID=9000 SLURM_JOB_UID={user} SLURM_JOB_GID=100
        {f"export SLURM_JOB_COMMENT={comment}" if comment else ""}
        as_user="setpriv --reuid=$SLURM_JOB_UID --regid=100 --clear-groups" job=/run/daos-jobs/9000
        printf '%s\\n' {shlex.quote(settings)} >/etc/daos/client.env; trap 'epilog; rm /etc/daos/client.env' EXIT
        {script}""",
    )


def test_a_job_whose_namespace_lacks_the_mount_fails_at_its_start(site):
    """`job_container/tmpfs` makes such a namespace before the prolog runs."""
    script = """mkfifo /run/made /run/go
        unshare --mount sh -c "echo >/run/made; read _ </run/go
            $as_user task-prolog || echo fails; $as_user touch $job/tank/work/result 2>/dev/null || echo denied
            echo result >$job/tank/work/of-root" &
        read _ </run/made; prolog; echo >/run/go; wait
        $as_user task-prolog; epilog; cat $job/tank/work/of-root; rm -r $job /run/made /run/go"""
    said = by_hand(site, script).splitlines()
    assert "Shared=true" in said[0] and said[1:] == ["fails", "denied", "export DAOS_JOB_DIR=/run/daos-jobs/9000", "result"]
    await_cleanup(site)


def test_the_namespace_of_a_later_job_keeps_no_mount_alive(site):
    script = """prolog; mkfifo /run/made; unshare --mount sh -c 'echo >/run/made; exec sleep 100' >/dev/null &
        read _ </run/made; rm /run/made; epilog; grep -c dfuse /proc/$!/mounts || true; kill $!"""
    assert by_hand(site, script) == "0\n"
    await_cleanup(site)


def test_a_user_whom_the_node_cannot_look_up_gets_a_mount_with_all_settings(site):
    site.shell("srun daos container update-acl --entry A::41234@:rwt tank work", "alice")
    script = "prolog; cat $job/.errors 2>/dev/null || $as_user daos filesystem query -j $job/tank/work"
    script += "; pgrep -r S,R,D -x dfuse-server | xargs -I{} cat /proc/{}/environ; grep dfuse /proc/mounts"
    said = by_hand(site, script, user=41234)
    assert '"write_back": false' in said and "SLURM_JOB" not in said
    said = by_hand(site, script, "DAOS_SLURM_OPTIONS=write-back,noexec\nFI_LOG_LEVEL=warn\nDAOS_KEY_FILE=/etc/shadow", 41234)
    assert '"write_back": true' in said and "FI_LOG_LEVEL=warn" in said and ",noexec" in said and "DAOS_KEY_FILE" not in said
    await_cleanup(site)


def test_all_mounts_share_one_deadline(site):
    """Each of these waits for its engine. One after the other they would take 80 s."""
    comment = "daos=" + ",".join(f"tank/c{number}" for number in range(16))
    settings = "DAOS_SLURM_TIMEOUT=5\nDAOS_AGENT_FILE=/run/none.json"
    said = by_hand(site, "timeout 60 prolog; ! $as_user task-prolog", settings, comment=comment)
    assert said.count("no answer within 5 s") == 16
    await_cleanup(site)


def test_an_ordinary_job_does_not_ask_the_controller(site):
    script = "printf '#!/bin/sh\\ntouch /run/asked' >/usr/local/bin/squeue; chmod +x /usr/local/bin/squeue"
    by_hand(site, f"{script}; prolog; rm /usr/local/bin/squeue; test ! -e /run/asked", comment="")


def test_a_cancelled_job_leaves_nothing_and_spares_its_neighbour(site):
    script = "exec 3>$DAOS_JOB_DIR/tank/work/open-$SLURM_JOB_ID; echo kept >&3; sleep 100"
    submit = f"sbatch --parsable -w n1 --output=/dev/null --comment=daos=tank/work --wrap '{script}'"
    first, second = (site.shell(submit, "alice").stdout.strip() for _ in range(2))
    listing = ("daos", "filesystem", "ls", "daos://tank/work/")
    site.shell("srun -w n2 daos container update-acl --entry A::root@:rwtT tank work", "alice")
    wait_until("both run", lambda: all(f"open-{job}" in site.head.run(*listing).stdout for job in (first, second)))
    site.shell(f"scancel {first}", "alice")
    wait_until("its mount has gone", lambda: site.on("n1", "ls /run/daos-jobs").split() == [second])
    assert (
        site.shell(f"srun --jobid {second} --overlap cat /run/daos-jobs/{second}/tank/work/open-{first}", "alice").stdout
        == "kept\n"
    )
    site.shell(f"scancel {second}", "alice")
    await_cleanup(site)
    wait_until("no handle is left", lambda: site.head.json("daos", "container", "query", "tank", "work")["handles"] <= 1, 60)
