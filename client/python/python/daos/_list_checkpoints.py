"""The command `daos-checkpoints`, also `python -m daos.checkpoint`. Output and exit codes follow docs/scripting.md."""

import argparse
import errno
import json
import os
import re
import signal
import sys
from datetime import UTC, datetime
from typing import NoReturn

from daos.checkpoint import Summary, _View

DESCRIPTION = """\
Lists the checkpoints that daos.checkpoint or daos.torch_checkpoint has stored
in a container, oldest first. A checkpoint shows once it is committed.
"""
EPILOG = """\
TIME is that of the commit, in UTC, or - if it was not recorded. SIZE counts the
data of all ranks. The table escapes names; for exact names, use --json.

examples:
  daos-checkpoints tank/steps
  daos-checkpoints tank/steps -j | jq -r '.response[-1].name'    # the newest
"""
# Characters that a terminal acts on, as in vos/types/src/text.rs, and Python's stand-ins for bytes that are not UTF-8.
UNSAFE = re.compile(r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\udc80-\udcff]")
REMEDIES: dict[int | None, str] = {
    errno.ECONNREFUSED: "start the engine, or name the system with --system, DAOS_DIR or DAOS_AGENT_FILE",
    errno.EACCES: "ask the owner of the pool or container for access",
    errno.EPERM: "ask the owner of the pool or container for access",
}


class UsageError(Exception):
    """The command line is wrong."""


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise UsageError(f"{message}; see --help")


def escape(text: str) -> str:
    def replacement(match: re.Match[str]) -> str:
        code = ord(match[0])
        if code >= 0xDC80:
            return f"\\x{code - 0xDC00:02x}"
        return repr(match[0])[1:-1] if code < 0x80 else f"\\u{{{code:x}}}"

    return UNSAFE.sub(replacement, text)


def show_size(size: int) -> str:
    if size < 1024:
        return f"{size} B"
    power = min((size.bit_length() - 1) // 10, 6)
    value = size / 1024**power
    return f"{value:.{2 if value < 10 else 1 if value < 100 else 0}f} {'KMGTPE'[power - 1]}iB"


def show_time(seconds: float | None) -> str:
    return "-" if seconds is None else datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def table(summaries: list[Summary]) -> str:
    """The name is the last column, because its width on a terminal is unknown."""
    rows = [(show_time(summary.time), show_size(summary.size), escape(summary.name)) for summary in summaries]
    return "\n".join(f"{time:<20}  {size:>8}  {name}" for time, size, name in [("TIME", "SIZE", "NAME"), *rows])


def parse(words: list[str]) -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = Parser("daos-checkpoints", description=DESCRIPTION, epilog=EPILOG, formatter_class=formatter, allow_abbrev=False)
    parser.add_argument("where", metavar="POOL/CONTAINER", help="a transactional container, such as tank/steps")
    parser.add_argument("-j", "--json", action="store_true", help="print JSON, with seconds since 1970 and bytes")
    parser.add_argument(
        "--system", metavar="PATH", help="an engine's folder or an agent file (default: DAOS_DIR or DAOS_AGENT_FILE)"
    )
    return parser.parse_args(words)


def fail(message: str, status: int, as_json: bool) -> None:
    if as_json:
        print(json.dumps({"response": None, "error": message, "status": status}))
    else:
        print(f"daos-checkpoints: {escape(message)}", file=sys.stderr)


def run(words: list[str]) -> int:
    as_json = "-j" in words or "--json" in words
    try:
        arguments = parse(words)
        with _View(arguments.where, arguments.system) as view:
            summaries = view.summaries()
    except UsageError as error:
        fail(str(error), errno.EINVAL, as_json)
        return 2
    except ValueError as error:
        fail(str(error), errno.EINVAL, as_json)
        return 1
    except OSError as error:
        message = error.strerror or str(error)
        if error.errno in REMEDIES and ";" not in message:
            message += f"; {REMEDIES[error.errno]}"
        fail(message, error.errno or errno.EIO, as_json)
        return 1
    if as_json:
        print(json.dumps({"response": [summary._asdict() for summary in summaries], "error": None, "status": 0}))
    else:
        text = table(summaries) if summaries else "no checkpoints"
        print(text.encode(sys.stdout.encoding, "backslashreplace").decode(sys.stdout.encoding))
    return 0


def main() -> int:
    try:
        code = run(sys.argv[1:])
        sys.stdout.flush()
        return code
    except BrokenPipeError:
        # Python flushes once more at its exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
