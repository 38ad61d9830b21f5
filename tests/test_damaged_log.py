"""The newest change of a pool without copies is damaged in its log."""

import json
import signal
import time


def test_a_damaged_frame_is_an_error_until_the_log_is_cut(engine, folder):
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    for name in ("older", "newest"):
        (folder / name).write_text(f"the {name} text")
        engine.run("daos", "filesystem", "copy", folder / name, f"daos://tank/home/{name}")
    time.sleep(1)
    engine.stop(signal.SIGKILL)
    (log,) = (log for log in engine.folder.glob("pools/*/*/log") if b"the newest text" in log.read_bytes())
    cut = ("ddb", "-j", log.parent, "cut-log")
    assert not json.loads(engine.run(*cut, "--accept-loss").stdout)["changed"]
    damaged = log.read_bytes().replace(b"the newest text", b"the newest teXt", 1)
    log.write_bytes(damaged)
    assert "cut-log --help" in engine.run("ddb", log.parent, "verify", check=False).stderr

    assert "--accept-loss" in engine.run(*cut, check=False).stderr
    assert log.read_bytes() == damaged
    assert json.loads(engine.run(*cut, "--accept-loss").stdout)["lost_frames"] >= 2
    engine.run("ddb", log.parent, "verify")
    engine.start()
    engine.run("daos", "filesystem", "copy", "daos://tank/home/", folder / "back")
    assert {path.name: path.read_text() for path in (folder / "back").iterdir()} == {"older": "the older text"}
