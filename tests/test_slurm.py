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


def test_a_new_group_counts_in_the_next_job(site):
    site.shell("groupadd --gid 41100 physics")
    site.shell("srun daos container update-acl --entry A:G:41100@:rw tank work", "alice")
    job = "srun --comment=daos=tank/work sh -c 'daos filesystem ls daos://tank/work/ && ls $DAOS_JOB_DIR/tank/work'"
    denied = site.shell(job, "bob", check=False)
    assert denied.returncode != 0 and "tank/work is not mounted on n" in denied.stdout and "access denied" in denied.stderr
    site.shell("usermod --append --groups physics bob; sleep 2")
    site.shell(job, "bob")
    await_cleanup(site)


@pytest.mark.parametrize(
    "request_", ["tank/none", "tank/../../etc", "tank/a b", "tank/$(touch /run/ran)", "-o/work", "", "tank/work\nx"]
)
def test_a_wrong_request_leaves_a_message_and_the_node_up(site, request_):
    done = site.shell(f"srun --comment={shlex.quote('daos=' + request_)} sh -c 'find $DAOS_JOB_DIR -mindepth 2'", "alice")
    assert done.stdout.startswith("daos: ") and len(done.stdout.splitlines()) == 1
    await_cleanup(site)
    assert all(site.on(node, "ls /run").split().count("ran") == 0 for node in NODES)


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
