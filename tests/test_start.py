"""What holds from the moment when an engine answers."""

import shutil
import signal
import subprocess

from cluster import Engine, wait_until


def test_the_address_file_is_there_when_the_services_answer(folder):
    """The client has an older copy of the file. Its request waits at the first xstream while the others start."""
    engine = Engine(folder / "engine", "--targets", "8", "--size", "2GiB")
    published, copy = engine.folder / "daos.json", folder / "copy.json"
    engine.start()
    try:
        engine.run("dmg", "pool", "create", "tank")
        shutil.copy(published, copy)
        for _ in range(3):
            engine.stop(signal.SIGKILL)
            published.unlink()
            command = ["daos_engine", "--dev", *engine.arguments]
            engine.process = subprocess.Popen(command, env=engine.environment, stderr=subprocess.DEVNULL)
            wait_until("it answers", lambda: engine.run("dmg", "--dir", copy, "pool", "list", check=False).returncode == 0)
            assert published.exists()
    finally:
        engine.stop()
