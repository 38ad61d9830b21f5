#!/usr/bin/env python3
"""Prints what the pages of the guide say to type, as one script: bash <(ci/guide.py PAGE ...)

Blocks of sh and python are taken in their order. One after the line <!-- not run: REASON --> is left out. What stands in a comment
that begins with <!-- first: is typed, too, and readers do not see it.
"""
import re
import sys

if len(sys.argv) < 2:
    sys.exit(__doc__)
print("set -eE")
print("""trap 'echo "$place: the command has failed: $BASH_COMMAND" >&2; exit 1' ERR""")
left_out = 0
for page in sys.argv[1:]:
    text = open(page, encoding="utf-8").read()
    blocks = re.compile(r"^(<!-- not run: [^\n]*-->\n)?```(sh|python)\n(.*?)^```$|^<!-- first:\n(.*?)^-->$", re.M | re.S)
    for block in blocks.finditer(text):
        skipped, language, lines, hidden = block.groups()
        if skipped:
            left_out += 1
            continue
        print(f"place={page}:{text.count(chr(10), 0, block.start()) + 1}")
        if language == "python":
            print(f"python3 - <<'END_OF_PYTHON'\n{lines}END_OF_PYTHON")
        else:
            print(hidden or lines, end="")
print(f'echo "{len(sys.argv) - 1} pages, every command works; {left_out} blocks build something, and are left out"')
