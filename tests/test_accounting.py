"""Sizes and quotas within a container: the job, mounts with several users, and S3."""

import errno
import json
import os
import shutil
import subprocess
from contextlib import ExitStack

import pytest
from cluster import wait_until
from gateways import MIB, Bucket, client, new_key, refused
from mounts import Home

ALICE, BOB, NOBODY = 2001, 2002, 65534


@pytest.fixture
def home(shared_engine):
    with ExitStack() as mounts:
        yield Home(shared_engine, mounts, writes_back=True)


def account(engine, label, *options):
    return engine.json("daos", "filesystem", "account", f"tank/{label}", *options)


def size(engine, path):
    (found,) = engine.json("daos", "filesystem", "size", path)["sizes"]
    return found["bytes"], found["files"], found["folders"]


def quotas(response):
    (report,) = response["containers"]
    return {(row["kind"], row["path"] or row["id"]): row for row in report["quotas"]}


def is_over(home, folder, script, user):
    done = home.shell(folder, script, user)
    assert done.returncode == 0 or "quota exceeded" in done.stderr, done.stderr
    return done.returncode != 0


def snapshots(home):
    return home.engine.json("daos", "container", "list-snaps", "tank", home.label)["snapshots"]


def test_folders_show_their_sizes(home):
    engine, root = home.engine, home.mount()
    home.output(root, "mkdir -p a/b c; head -c 10000 /dev/zero >a/b/file; echo text >c/small; ln a/b/file c/link")
    assert "not counted" in engine.run("daos", "filesystem", "size", root, check=False).stderr
    assert account(engine, home.label)["counted"] == "everything"
    assert size(engine, root) == size(engine, f"daos://tank/{home.label}") == (10005, 2, 3)
    assert [os.getxattr(root / "a", f"user.daos.{name}") for name in ("rbytes", "rfiles", "rsubdirs")] == [b"10000", b"1", b"1"]
    assert os.listxattr(root / "a") == os.listdir(root / ".snapshots") == []
    with pytest.raises(OSError, match="not supported"):
        os.setxattr(root / "a", "user.daos.rbytes", b"0")

    (root / "a/b").rename(root / "c/b")
    with (root / "a/log").open("wb", buffering=0) as log:
        for length in (20000, 40000):
            log.write(bytes(20000))
            assert account(engine, home.label)["counted"] == "changes"
            assert (size(engine, root / "a"), size(engine, root / "c")) == ((length, 1, 0), (10005, 2, 1))
    wait_until("the container is idle", lambda: account(engine, home.label)["counted"] == "unchanged")
    assert len(snapshots(home)) == 1
    assert account(engine, home.label, "--recount")["counted"] == "everything"
    assert size(engine, root) == (50005, 3, 3)
    account(engine, home.label, "--stop")
    assert snapshots(home) == []
    with pytest.raises(OSError, match="No data"):
        os.getxattr(root, "user.daos.rbytes")


def test_a_user_at_a_quota_can_only_tidy_up(home, folder):
    engine, root = home.engine, home.mount("--multi-user")
    root.chmod(0o1777)
    engine.run("daos", "filesystem", "set-quota", root, "--default-user", "--size", "100KiB", "--files", "4")
    engine.run("daos", "filesystem", "set-quota", root, "--user", BOB, "--size", "none")
    for user in (ALICE, BOB):
        home.output(root, f"mkdir {user}; head -c 200000 /dev/zero >{user}/large", user)
    account(engine, home.label)
    own = root / str(ALICE)
    wait_until("the mount knows", lambda: is_over(home, own, "truncate -s +1 large", ALICE))
    for script in ["echo more | cat >>large", "fallocate -l 1M large", "echo text | cat >new"]:
        assert is_over(home, own, script, ALICE), script
    home.output(own, "echo same | dd of=large conv=notrunc; mv large old; truncate -s 150000 old; touch last", ALICE)
    home.output(root / str(BOB), "echo more >>large; touch one two", BOB)

    # She has no way to the engine.
    program = shutil.copy(engine.programs / "daos", folder)
    shown = f"env -u DAOS_DIR {program} -j filesystem quota ."
    account(engine, home.label)
    engine.run("dmg", "pool", "set-quota", "tank", "--container", home.label, "64MiB")
    response = json.loads(home.output(own, shown, ALICE))["response"]
    assert [hard["bytes"]["limit"] for hard in response["containers"][0]["hard_quotas"]] == [64 * MIB]
    (row,) = quotas(response).values()
    assert (row["id"], row["bytes"], row["files"], row["bytes_limit"], row["exceeded"]) == (ALICE, 150000, 3, 102400, True)
    assert "EXCEEDED" in home.output(folder, f"env -u DAOS_DIR {program} filesystem quota", ALICE)
    assert home.shell(own, f"{program} filesystem set-quota . --user {ALICE} --size none", ALICE).returncode != 0
    every = quotas(engine.json("daos", "filesystem", "quota", root, "--all"))
    assert (every["user", BOB]["bytes_limit"], every["user", BOB]["files_limit"]) == (None, 4)
    assert every["group", BOB]["bytes"] == 200005
    wait_until("the mount knows", lambda: is_over(home, own, "mkdir more; rmdir more", ALICE))
    home.output(own, "rm old new", ALICE)
    account(engine, home.label)
    wait_until("she may write again", lambda: not is_over(home, own, "echo text | cat >new", ALICE))


@pytest.mark.parametrize("save", ["cat >notes", "(: >notes; cat >>notes)", "(truncate -s 0 notes; dd of=notes conv=notrunc)"])
def test_a_user_over_a_limit_can_save_a_shorter_text(home, save):
    """The truncation succeeded and the write was refused, so the file was left empty."""
    engine, root = home.engine, home.mount("--multi-user")
    root.chmod(0o1777)
    engine.run("daos", "filesystem", "set-quota", root, "--user", ALICE, "--size", "100KiB")
    home.output(root, "head -c 200000 /dev/zero >notes; touch other", ALICE)
    account(engine, home.label)
    wait_until("the mount knows", lambda: is_over(home, root, "truncate -s +1 other", ALICE))
    home.output(root, f"echo worth keeping | {save}", ALICE)
    assert (root / "notes").read_text() == "worth keeping\n"
    home.output(root, "truncate -s 200000 notes", ALICE)
    assert is_over(home, root, "echo more | cat >>notes", ALICE) and is_over(home, root, "truncate -s +1 notes", ALICE)


@pytest.mark.slow
def test_the_quota_of_a_folder_moves_with_it(home):
    engine, root = home.engine, home.mount()
    home.output(root, "mkdir -p project/deep other; head -c 5000 /dev/zero >project/deep/file; echo text >outside")
    account(engine, home.label)
    engine.run("daos", "filesystem", "set-quota", root / "project", "--size", "4KiB")
    (root / "project").rename(root / "other/moved")
    wait_until("the mount knows", lambda: is_over(home, root, "truncate -s +1 other/moved/deep/file", 0))
    for bring in (os.rename, os.link):
        with pytest.raises(OSError, match="quota") as refusal:
            bring(root / "outside", root / "other/moved/deep/inside")
        assert refusal.value.errno == errno.EDQUOT
    home.output(root, "echo more >>outside; mv other/moved/deep/file other/moved")
    for place in (root / "other/moved/deep", f"daos://tank/{home.label}/other/moved/deep"):
        assert quotas(engine.json("daos", "filesystem", "quota", place))["folder", "/other/moved"]["exceeded"]
    engine.run("daos", "filesystem", "set-quota", root / "other/moved", "--remove")
    wait_until("it has room again", lambda: not is_over(home, root, "truncate -s +1 other/moved/file", 0))


def test_the_limit_of_a_user_is_for_a_whole_container_and_shows_no_use_before_a_count(home):
    engine, place = home.engine, f"daos://tank/{home.label}"
    engine.run("daos", "filesystem", "mkdir", f"{place}/folder")
    limit = ("--user", BOB, "--size", "1MiB")
    assert "whole container" in engine.run("daos", "filesystem", "set-quota", f"{place}/folder", *limit, check=False).stderr
    shown = engine.run("daos", "filesystem", "set-quota", place, *limit).stdout
    assert "not counted" in shown and "1.00 MiB" in shown and "0 B" not in shown, shown


def test_a_hard_link_is_no_way_round_the_quota_of_a_folder(home):
    engine, root = home.engine, home.mount()
    home.output(
        root, "mkdir -p project/deep; mkdir new; head -c 5000 /dev/zero >project/deep/file; ln project/deep/file new/link"
    )
    account(engine, home.label)
    engine.run("daos", "filesystem", "set-quota", root / "project", "--size", "4KiB")
    wait_until("the mount knows", lambda: is_over(home, root, "truncate -s +1 project/deep/file", 0))
    assert is_over(home, home.mount(), "truncate -s +1 new/link", 0)


def test_the_job_keeps_to_its_own_snapshot_and_no_undo_rests_on_that(home):
    engine, place = home.engine, f"daos://tank/{home.label}"
    engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "daos-account-2026")
    for name in ("first", "second"):
        engine.run("daos", "filesystem", "put", f"{place}/{name}", input="text")
        account(engine, home.label)
    users, jobs = (snapshot["name"] for snapshot in snapshots(home))
    assert users == "daos-account-2026"
    refusal = engine.run("daos", "container", "rollback", "tank", home.label, "--snap", jobs, check=False)
    assert "belongs to accounting" in refusal.stderr, refusal


def test_parts_of_uploads_count_for_their_user(gateway, bucket):
    engine = gateway.system
    engine.run("dmg", "pool", "update-acl", "--entry", "A::nobody@:rc", "tank")
    engine.run("daos", "container", "update-acl", "tank", bucket.name, "--entry", "A::nobody@:rwdt")
    bucket = Bucket(client(gateway.url, new_key(engine, "nobody")), bucket.name)
    upload = bucket.create_multipart_upload("parts")["UploadId"]
    place = f"daos://tank/{bucket.name}"

    def use():
        account(engine, bucket.name)
        own = quotas(engine.json("daos", "filesystem", "quota", place, "--user", NOBODY))["user", NOBODY]
        return own["bytes"], own["files"], size(engine, place)[:2]

    def send(number, length, **options):
        return bucket.upload_part("parts", UploadId=upload, PartNumber=number, Body=bytes(length), **options)["ETag"]

    # Part 2 is too large for its slot, and part 1000 leaves a hole of 5 GiB.
    etags = {number: send(number, length) for number, length in [(1, 5 * MIB), (2, 5 * MIB + 1), (1000, 7)]}
    with refused("BadDigest"):
        send(3, 5000, ChecksumCRC32="AAAAAA==")
    assert use() == (10 * MIB + 8, 1, (10 * MIB + 8, 1))
    parts = {"Parts": [{"PartNumber": 1, "ETag": etags[1]}]}
    bucket.complete_multipart_upload("parts", UploadId=upload, MultipartUpload=parts)
    wait_until("only the object counts", lambda: use() == (5 * MIB, 1, (5 * MIB, 1)))


def test_s3_refuses_a_user_at_a_quota(gateway, bucket):
    engine = gateway.system
    engine.run("dmg", "pool", "update-acl", "--entry", "A::nobody@:rc", "tank")
    engine.run("daos", "container", "update-acl", "tank", bucket.name, "--entry", "A::nobody@:rwdt")
    bucket = Bucket(client(gateway.url, new_key(engine, "nobody")), bucket.name)
    place = f"daos://tank/{bucket.name}"
    bucket.put("folder/large", bytes(5000))
    upload = bucket.create_multipart_upload("parts")["UploadId"]
    part = bucket.upload_part("parts", UploadId=upload, PartNumber=1, Body=bytes(700))["ETag"]
    account(engine, bucket.name)
    assert quotas(engine.json("daos", "filesystem", "quota", place, "--user", NOBODY))["user", NOBODY]["bytes"] == 5700

    def is_refused(key):
        try:
            with refused("QuotaExceeded", "has reached its quota"):
                bucket.put(key, b"more")
        except AssertionError:
            bucket.delete_object(key)
            return False
        return True

    engine.run("daos", "filesystem", "set-quota", place, "--user", NOBODY, "--size", "4KiB")
    wait_until("the gateway knows", lambda: is_refused("new/key"))
    for attempt in [
        lambda: bucket.put("long", bytes(2 * MIB)),
        lambda: bucket.copy_object("copy", CopySource=f"{bucket.name}/folder/large"),
        lambda: bucket.create_multipart_upload("more"),
        lambda: bucket.upload_part("parts", UploadId=upload, PartNumber=1, Body=b"part"),
    ]:
        with refused("QuotaExceeded", f"user {NOBODY}"):
            attempt()
    bucket.complete_multipart_upload("parts", UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part}]})
    bucket.put("folder/large", bytes(4500))
    assert "new" not in engine.run("daos", "filesystem", "list", place).stdout

    engine.run("daos", "filesystem", "set-quota", f"{place}/folder", "--files", "1")
    engine.run("daos", "filesystem", "set-quota", place, "--user", NOBODY, "--remove")
    wait_until("the gateway knows", lambda: not is_refused("beside"))
    assert is_refused("folder/below/key")
    bucket.delete_object("parts")
    bucket.delete_object("folder/large")
    bucket.delete_bucket()


@pytest.mark.slow
def test_rollbacks_and_mirrors_keep_limits_and_get_new_sums(home):
    engine, place, copy = home.engine, f"daos://tank/{home.label}", f"{home.label}copy"
    engine.run("daos", "filesystem", "put", f"{place}/first", input="1234")
    account(engine, home.label)
    engine.run("daos", "container", "create-snap", "tank", home.label, "--snap", "monday")
    engine.run("daos", "filesystem", "put", f"{place}/second", input="56")
    engine.run("daos", "filesystem", "set-quota", place, "--files", "9")
    account(engine, home.label)
    engine.run("daos", "container", "mirror", "tank", home.label, "--to", f"tank/{copy}")
    engine.run("daos", "container", "rollback", "tank", home.label, "--snap", "monday")
    assert account(engine, home.label)["counted"] == "changes"
    assert (size(engine, place), size(engine, f"daos://tank/{copy}")) == ((4, 1, 0), (6, 2, 0))
    assert "read-only copy" in engine.run("daos", "filesystem", "account", f"tank/{copy}", check=False).stderr
    engine.run("daos", "container", "promote", "tank", copy)
    engine.run("daos", "filesystem", "remove", f"daos://tank/{copy}/first")
    assert account(engine, copy)["counted"] == "everything"
    assert size(engine, f"daos://tank/{copy}") == (2, 1, 0)
    for label in (home.label, copy):
        assert quotas(engine.json("daos", "filesystem", "quota", f"daos://tank/{label}"))["folder", "/"]["files_limit"] == 9
        engine.run("daos", "filesystem", "verify", f"tank/{label}")


@pytest.mark.slow
def test_df_counts_history_as_free_beside_the_snapshot_of_accounting(home):
    engine, root = home.engine, home.mount()
    engine.run("dmg", "pool", "set-quota", "tank", "--container", home.label, "16MiB")
    home.output(root, "head -c 12M /dev/zero >large; sync large; rm large")
    account(engine, home.label)
    home.output(root, "fallocate -l 8M next")


@pytest.mark.slow
@pytest.mark.parametrize("is_hard", [False, True])
def test_the_job_frees_a_full_container(home, is_hard):
    engine, place = home.engine, f"daos://tank/{home.label}"
    if is_hard:
        engine.run("dmg", "pool", "set-quota", "tank", "--container", home.label, "4MiB")
    else:
        engine.run("daos", "container", "set-prop", "tank", home.label, "--properties", "quota:4MiB")

    def put(name, length):
        return engine.run("daos", "filesystem", "put", f"{place}/{name}", input="x" * length, check=False).returncode == 0

    assert not put("large", 16 * MIB)
    assert not put("more", MIB)
    command = ["daos", "filesystem", "account", place, "--every", "1s", "--quiet"]
    with subprocess.Popen(command, env=engine.environment) as job:
        try:
            wait_until("it is counted", lambda: engine.run("daos", "filesystem", "size", place, check=False).returncode == 0)
            assert size(engine, place)[0] > MIB
            engine.run("daos", "filesystem", "remove", f"{place}/large")
            wait_until("the snapshot has gone that had the file", lambda: put("more", MIB))
            assert job.poll() is None
        finally:
            job.kill()


@pytest.mark.slow
def test_a_folder_that_has_spread_counts_its_parts(home, folder):
    engine, place = home.engine, f"daos://tank/{home.label}"
    for number in range(6000):
        (folder / str(number)).write_bytes(b"xy")
    account(engine, home.label)
    engine.run("daos", "filesystem", "mkdir", f"{place}/above")
    engine.run("daos", "filesystem", "copy", folder, f"{place}/large")
    engine.run("daos", "filesystem", "mkdir", "--parents", f"{place}/large/late/deep")
    engine.run("daos", "filesystem", "put", f"{place}/large/late/deep/file", input="z")
    assert account(engine, home.label)["counted"] == "changes"
    engine.run("daos", "filesystem", "move", f"{place}/large", f"{place}/above")
    assert account(engine, home.label)["records"] < 20
    assert size(engine, f"{place}/above") == (12001, 6001, 3)
    account(engine, home.label, "--recount")
    assert size(engine, f"{place}/above/large") == (12001, 6001, 2)
    engine.run("daos", "filesystem", "remove", "--recursive", f"{place}/above/large")
    assert account(engine, home.label)["counted"] == "changes"
    assert size(engine, place) == (0, 0, 1)
