"""The docs are a manual: no dates of runs, no issue numbers, no dead links. No engine is needed."""

import os
import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
MONTH = "(?:January|February|March|April|May|June|July|August|September|October|November|December)"
DATE = re.compile(rf"\b20\d\d-\d\d-\d\d|\b{MONTH} (?:\d\d?,? )?20\d\d\b")
ISSUE = re.compile(r"\b(?:issues?|pull requests?|PRs?)\s+#?\d+|(?<![\w&])(?<!\]\()#\d+\b|/(?:issues|pull)/\d+", re.IGNORECASE)
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]]+\]: (\S+)", re.MULTILINE)
FENCED = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
PAGE = re.compile(r"(?<![\w/.-])(?:\.\./)*(docs/[\w/-]+\.(?:md|svg|png))(?:#([\w-]+))?")
BARE_PAGE = re.compile(r"`([\w/-]+\.md)`")
SOURCE = re.compile(r"`((?:client|dsm|dsp|dsr|engine|sim|vos|xstream)/[\w/-]+(?:\.rs|/))`")
# A version of three numbers that is no part of an IP address, a commit, or the same in words.
RELEASE = re.compile(
    r"(?<![\w.])0\.\d+\.\d+(?!\.?\d)|\b(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,40}\b|\b4756812\b"
    r"|\b(?:old|older|earlier|previous|last)\s+releases?\b|\bolder\s+versions?\b|\breleases?\s+\d",
    re.IGNORECASE,
)
USER_PAGES = sorted((ROOT / "docs").glob("*.md"))


def without_examples(text):
    """Blanks fenced blocks, and keeps the line numbers."""
    return FENCED.sub(lambda block: "\n" * block[0].count("\n"), text)


def anchors(page):
    """The anchors that GitHub and mdBook give the headings of a page."""
    found = set()
    for heading in re.findall(r"^#+ +(.*)", without_examples(page.read_text()), re.MULTILINE):
        name = re.sub(r"[^\w -]", "", re.sub(r"\]\([^)]*\)", "", heading).strip().lower()).replace(" ", "-")
        unique, count = name, 0
        while unique in found:
            count += 1
            unique = f"{name}-{count}"
        found.add(unique)
    return found


def exists(path, anchor=None):
    return path.exists() and (not anchor or path.suffix != ".md" or anchor in anchors(path))


def findings(root, name):
    """Yields the rule, and the place with the offending text, for each fault of one file."""
    path = root / name
    text = path.read_text(errors="replace")

    def place(match):
        line = match.string.count("\n", 0, match.start()) + 1
        return f"{name}:{line}: {match[0]}"

    for match in PAGE.finditer(text):
        if not exists(root / match[1], match[2]):
            yield "link", place(match)
    if path.suffix != ".md":
        return
    for match in DATE.finditer(text):
        yield "date", place(match)
    for match in ISSUE.finditer(text):
        yield "issue", place(match)
    prose = without_examples(text)
    for match in BARE_PAGE.finditer(prose):
        if not any((folder / match[1]).exists() for folder in (root, path.parent)):
            yield "link", place(match)
    for match in SOURCE.finditer(prose if name != "CHANGELOG.md" else ""):
        if not any((folder / match[1]).exists() for folder in (root, path.parent, path.parent / "src")):
            yield "link", place(match)
    for match in LINK.finditer(prose):
        target, _, anchor = (match[1] or match[2]).partition("#")
        is_external = re.match(r"[a-z]+:", target)
        # scripts/guide.sh makes these pages of the site from the code.
        is_generated = name == "docs/SUMMARY.md" and target in ("commands.md", "server-file.md")
        if is_external or is_generated:
            continue
        linked = (path.parent / target).resolve() if target else path
        if not linked.is_relative_to(root) or not exists(linked, anchor):
            yield "link", place(match)


def text_files():
    """The repository's text files, including new ones. Without git, as in a source archive, all but the build folders."""
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT, capture_output=True, check=False
    )
    names = os.fsdecode(listed.stdout).split("\0")
    if listed.returncode != 0:
        names = []
        for folder, folders, files in os.walk(ROOT):
            folders[:] = [name for name in folders if name not in ("target", ".git")]
            names += [str((Path(folder) / name).relative_to(ROOT)) for name in files]
    # This file holds the canaries.
    paths = {ROOT / name for name in names} - {Path(__file__).resolve()}
    return sorted(str(path.relative_to(ROOT)) for path in paths if path.is_file() and b"\0" not in path.read_bytes())


def test_the_docs_are_tidy():
    names = text_files()
    assert {"README.md", "docs/limits.md", "engine/src/arguments.rs"} <= set(names)
    found = [f"{rule}: {place}" for name in names for rule, place in findings(ROOT, name)]
    assert not found, "Docs state the present and link to what exists:\n" + "\n".join(found)


def test_every_page_can_be_found_from_the_readme():
    linked = set(re.findall(r"\((docs/[\w/-]+\.md)", (ROOT / "README.md").read_text()))
    pages = [*USER_PAGES, *(ROOT / "docs/dev").glob("*.md")]
    assert {str(page.relative_to(ROOT)) for page in pages} - linked == {"docs/SUMMARY.md"}


def test_only_the_upgrade_page_mentions_older_releases():
    mentions = {page.name: found for page in USER_PAGES if (found := RELEASE.findall(page.read_text()))}
    assert mentions.pop("upgrading.md")
    assert not mentions, "Describe today's product, and move the rest to docs/upgrading.md."


@pytest.mark.parametrize(
    "text", ["Pools of 0.1.0.", "since release 0.2", "beside `b1f01b69`", "Older\nreleases", "an older version"]
)
def test_a_mention_of_a_release_is_noticed(text):
    assert RELEASE.search(text)


def test_other_numbers_are_no_releases():
    assert not RELEASE.search("127.0.0.1, 0.0.0.0 and 192.0.2.7 take 0.25 s for 1048576 bytes on Linux 5.15, with --release.")


def broken_rules(root, name, text):
    (root / "docs").mkdir()
    (root / "docs/there.md").write_text("# There\n\n## A `full` pool, again\n\n```sh\n# comment\n```\n\n## There\n")
    (root / name).write_text(text)
    return {rule for rule, _ in findings(root.resolve(), name)}


@pytest.mark.parametrize(
    ("rule", "name", "text"),
    [
        ("date", "page.md", "Measured on 2026-11-29."),
        ("date", "page.md", "Measured on 29 November 2026."),
        ("date", "page.md", "Measured on November 29, 2026."),
        ("issue", "page.md", "Decided (issue 15)."),
        ("issue", "page.md", "Issue\n15 decided it."),
        ("issue", "page.md", "Fixed by #15."),
        ("issue", "page.md", "Fixed (#15)."),
        ("issue", "page.md", "See <https://example.org/project/issues/15>."),
        ("link", "page.md", "[page](gone.md)"),
        ("link", "page.md", "![picture](gone.png)"),
        ("link", "page.md", "[page]: gone.md"),
        ("link", "page.md", "[outside](..)"),
        ("link", "page.md", "[section](#gone)"),
        ("link", "docs/page.md", "[section](there.md#gone)"),
        ("link", "docs/page.md", "[no heading](there.md#comment)"),
        ("link", "page.md", "The design (`schedules.md`) says so."),
        ("link", "page.md", "The code is in `dsm/gone/mod.rs`."),
        ("link", "code.rs", "// See `docs/gone.md`."),
        ("link", "code.rs", 'include_str!("../../docs/gone.md")'),
        ("link", "script.sh", "# See docs/there.md#gone"),
    ],
)
def test_each_rule_notices_its_canary(tmp_path, rule, name, text):
    assert broken_rules(tmp_path, name, text) == {rule}


def test_good_text_passes(tmp_path):
    text = """# 5 Page
[a](docs/there.md#a-full-pool-again), [b](docs/there.md#there-1), [c](#5-page), [d](https://example.org/x), [e](docs)
`docs/there.md` has 2,026 bytes and issues a warning.
```rust
let value = table[0](argument);
```
"""
    assert broken_rules(tmp_path, "page.md", text) == set()
