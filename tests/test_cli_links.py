"""`daos filesystem` and symbolic links: a command on a link leaves the link's target alone."""

import pytest

HOME = "daos://tank/home"


@pytest.fixture
def home(engine, folder):
    """Runs `daos filesystem` on a container with a folder `run42` and links to it."""
    tree = folder / "tree"
    (tree / "run42").mkdir(parents=True)
    (tree / "run42/model").write_text("weights")
    (tree / "work/old").mkdir(parents=True)
    links = {"latest": "run42", "model": "run42/model", "work/run": "../run42", "work/up": "..", "work/loop": "loop"}
    for name, target in links.items():
        (tree / name).symlink_to(target)
    engine.run("daos", "container", "create", "tank", "home", "--type", "POSIX")
    engine.run("daos", "filesystem", "copy", tree, HOME)
    return lambda *words, **options: engine.run("daos", "filesystem", *words, **options)


def test_the_target_of_a_link_survives(home, folder):
    for refused in (
        ["remove", "-r", f"{HOME}/latest/"],
        ["remove", "-r", f"{HOME}/latest/."],
        # Both used to replace the file with a link to itself.
        ["move", f"{HOME}/model", f"{HOME}/run42"],
        ["copy", f"{HOME}/model", f"{HOME}/run42"],
    ):
        assert home(*refused, check=False).returncode == 1, refused
    home("copy", f"{HOME}/work", f"{HOME}/again")
    home("copy", f"{HOME}/again", folder / "out")
    assert sorted(path.name for path in (folder / "out").iterdir() if path.is_symlink()) == ["loop", "run", "up"]
    home("remove", "-r", *(f"{HOME}/{name}" for name in ("latest", "model", "work", "again")))
    assert home("list", HOME).stdout == "run42\n"
    assert home("cat", f"{HOME}/run42/model").stdout == "weights"


def test_diff_does_not_follow_a_link_that_replaces_a_folder(home, engine):
    engine.run("daos", "container", "create-snap", "tank", "home", "--snap", "before")
    home("remove", f"{HOME}/work/old")
    home("move", f"{HOME}/work/run", f"{HOME}/work/old")
    assert home("diff", HOME, "before").stdout == "~ /work/old\n- /work/run\n"
