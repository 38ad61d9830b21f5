"""Each collector of surface/ notices planted breaks, and lets additions pass."""

import http.server
import shutil
import threading
from contextlib import closing

import pytest
from cluster import REPOSITORY, System, programs
from surface import answers, c, commands, facts, python, s3, scenarios, server_file, telemetry


def expect(old, new, *noticed):
    """Every text in `noticed` is in a reported break. Without any, nothing is reported."""
    broken = facts.breaks(old, new)
    assert [text for text in noticed if not any(text in line for line in broken)] == [], broken
    assert noticed or (not broken and new != old)


def replaced(text, *pairs):
    for old, new in pairs:
        assert old in text
        text = text.replace(old, new)
    return text


def edit(path, *pairs):
    path.write_text(replaced(path.read_text(), *pairs))


def wrap(folder, program, script):
    """A changed program in `folder`: a script around the real one, which it calls as `real`."""
    (folder / program).write_text(f'#!/bin/bash\nset -o pipefail\nreal() {{ "{programs() / program}" "$@"; }}\n{script}\n')
    (folder / program).chmod(0o755)


@pytest.mark.parametrize(
    ("script", "noticed"),
    [
        ("real \"$@\" | sed 's/-r, --read-only/    --read-only/'", ["dfuse: flag -r"]),
        ("real \"$@\" | sed 's/default: 60/default: 30/; s/DAOS_DIR/DIR/; s/.alias: --snap.//'", ["60", "DAOS_DIR", "--snap"]),
        ("real \"$@\" | sed 's/^Usage: dfuse/& --key <KEY>/'", ["new requirement: dfuse: requires --key"]),
        ("real \"$@\" | sed 's/^  .PLACE.*/&\\n  <MORE>  More/'", ["new requirement: dfuse: requires argument 2"]),
        ('real "${@/--disable-caching/--gone}"', ["flag --disable-caching"]),
        ("real \"$@\" | sed 's/^Options:/&\\n      --new <NEW>  New/; s/^  .PLACE.*/&\\n  [MORE]  More/'", []),
    ],
)
def test_flags(folder, script, noticed):
    wrap(folder, "dfuse", script)
    expect(
        facts.released("commands-dfuse"), commands.CommandLines(folder, {"--disable-caching", "--serve"}).facts("dfuse"), *noticed
    )


def test_commands_and_hidden_aliases(folder):
    wrap(folder, "ddb", 'real "${@/#check/verify}"')
    old = commands.CommandLines(folder, {"check"}).facts("ddb")
    wrap(folder, "ddb", "real \"$@\" | sed '/^  upgrade/d'")
    expect(old, commands.CommandLines(folder, {"check"}).facts("ddb"), "ddb upgrade: is a command", "ddb verify: alias check")


def test_hidden_names_are_found_in_sources(folder):
    (folder / "engine/src").mkdir(parents=True)
    source = '#[command(alias = "chk", visible_alias = "shown")]\nCheck,\n#[arg(long, hide = true)]\npub dry_run: bool'
    (folder / "engine/src/arguments.rs").write_text(source)
    assert commands.hidden_names(folder) == {"chk", "--chk", "dry-run", "--dry-run"}


@pytest.mark.parametrize(
    ("script", "noticed"),
    [
        ('real "$@" | sed \'s/"error"/"message"/\'', [".error string"]),
        ('real "$@" | sed \'s/: 111/: "111"/\'', [".status integer"]),
        ("real \"$@\" | sed 's/: 111/: 2/'", [".status = 111"]),
        ('real "$@"; exit 4', ["exit 1"]),
        ('real "$@" | sed \'s/"error"/"new": [1], &/\'', []),
    ],
)
def test_answers(folder, script, noticed):
    wrap(folder, "daos", script)
    line = "daos -j --dir {here}/absent pool list"
    said = answers.Transcript(System(folder / "absent", folder))
    said.ask(line)
    expect({fact for fact in facts.released("answers-containers") if fact.startswith(line)}, said.facts, *noticed)


@pytest.mark.slow
def test_server_file(folder):
    with closing(scenarios.Isolated(folder / "engine")) as system:
        system.programs = folder
        wrap(folder, "daos_engine", 'grep -q first_core "$2" || exit 1\nreal "$@" 2> >(sed s/scrub_rate/rate/ >&2)')
        expect(facts.released("server-file"), server_file.ServerFiles(system).facts(), "requires first_core", "key scrub_rate")
        wrap(folder, "daos_engine", 'sed -i s/fault_path/place/ "$2"\nreal "$@"')
        with pytest.raises(AssertionError, match="is refused"):
            server_file.ServerFiles(system).facts()


def test_metrics():
    text = '# TYPE used gauge\nused{rank="0",tier="log"} 1\n'
    old = telemetry.metrics(text)
    expect(old, telemetry.metrics(replaced(text, ("gauge", "counter"), ("rank", "engine"))), "used: gauge", "label rank")
    expect(old, telemetry.metrics(replaced(text, ("log", "wal"))), "tier=log")
    expect(old, telemetry.metrics(replaced(text, ("used", "taken"))), "used: gauge")
    expect(old, telemetry.metrics(text + 'used{rank="1",tier="new"} 2\n'))


def test_routes():
    def served(status, content_type, body):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.wfile.write(f"HTTP/1.0 {status} X\r\nContent-Type: {content_type}\r\n\r\n{body}".encode())

        with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
            threading.Thread(target=server.handle_request, daemon=True).start()
            return telemetry.route(server.server_port, "/state.json")

    old = served(200, "application/json", '{"pools": [{"bytes": 1}]}')
    expect(old, served(404, "text/plain", ""), "status 200", "content type")
    expect(old, served(200, "application/json", '{"pools": [{"size": 1}]}'), ".pools[].bytes")
    expect(old, served(200, "application/json", '{"pools": [{"bytes": 2, "size": 1}]}'))


def test_s3_answers():
    def answered(status=404, body="<Error><Code>NoSuchKey</Code><Message>gone</Message></Error>", **headers):
        headers = {"content-type": "application/xml", "content-length": str(len(body)), "etag": '"1"', **headers}
        return {f"GET /box/key: {fact}" for fact in s3.answer_facts(status, headers, body.encode())}

    old = answered()
    expect(old, answered(403, etag='"2"'), "status 404", 'header etag = "1"')
    expect(old, answered(body="<Error><Code>NotFound</Code></Error>"), "Code = NoSuchKey", "/Error/Message")
    expect(old, answered(body="<Error><Code>NoSuchKey</Code><Key>key</Key><Message>other words</Message></Error>"))


def test_flags_below_another_title_are_found():
    text = (
        "Arguments:\n  <PATH>  A path\n\nOptions:\n  -l, --long  Long\n\nConditions, all of them:\n      --name <NAME>  A name\n"
    )
    assert [head for head, _ in commands.options(text)] == ["-l, --long", "--name <NAME>"]


@pytest.mark.slow
def test_c_headers(folder):
    headers = shutil.copytree(REPOSITORY / "client/capi/include", folder / "include")
    old = c.Headers(headers).facts()
    edit(headers / "daos_types.h", ("#endif", "enum { NEW = 1 };\nint daos_new(void);\n#endif"))
    expect(old, c.Headers(headers).facts())
    edit(
        headers / "daos_types.h",
        ("space[20]", "space[21]"),
        ("DAOS_PC_EX = 4", "DAOS_PC_EX = 8"),
        ("int ev_error", "float ev_error"),
    )
    edit(headers / "daos_pool.h", ("unsigned int flags", "long flags"))
    edit(headers / "daos_fs.h", ("(~0ULL)", "(1ULL << 40)"))
    noticed = ["daos_event: size", "ev_debug at", "ev_error at 0, int", "DAOS_PC_EX", "daos_pool_connect2", "DFS_MAX_FSIZE"]
    expect(old, c.Headers(headers).facts(), *noticed)


def test_c_library(folder):
    def built(soname, source):
        facts.output("clang", "-shared", f"-Wl,-soname,{soname}", "-o", folder / "lib.so", "-x", "c", "-", text=source)
        return c.library(folder / "lib.so")

    expect(built("lib.so.2", "void f() {}"), built("lib.so.3", "void g() {}"), "soname lib.so.2", "f: exported")


def test_python(folder):
    def collected(source):
        (folder / "sample").mkdir(exist_ok=True)
        (folder / "sample/__init__.py").touch()
        (folder / "sample/inner.py").write_text(source)
        return python.package(folder, "sample")

    source = "class Error(OSError):\n def get(self, key, size=1): ...\n def put(self, a, b): ...\ndef connect(path): ...\n"
    old = collected(source)
    expect(old, collected(replaced(source, ("size=1", "size=1, *, new=2"), ("(path)", "(path=None)")) + "def new(a): ..."))
    changed = replaced(source, ("OSError", "Exception"), ("size=1", "size=2, *, new"), ("a, b", "b, a"), ("connect", "_connect"))
    expect(old, collected(changed), "derives from OSError", "size = 1", "requires new", "position 1 is a", "inner.connect")
