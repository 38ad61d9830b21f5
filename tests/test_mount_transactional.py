"""A transactional container can be mounted for reading."""


def test_closing_a_file_succeeds(engine):
    """`close` failed with "read-only file system", so `cat` and `cp` reported an error for each file."""
    engine.run("daos", "container", "create", "tank", "steps", "--type", "POSIX", "--transactional")
    engine.run("daos", "filesystem", "put", "daos://tank/steps/file", input="content")
    with engine.mounted("tank/steps", "--read-only") as root:
        assert (root / "file").read_text() == "content"
