#!/usr/bin/env bash
# The guide as a site: scripts/guide.sh FOLDER     then open FOLDER/index.html
#
# Pages are those of docs/SUMMARY.md. Two of them are made from the code. GUIDE_PROFILE=dev asks programs that were built without optimisation.
set -euo pipefail
if [ $# != 1 ] || [ "$1" = "-h" ] || [ "$1" = "--help" ]; then sed -n '2,4s/^# \{0,1\}//p' "$0" && exit; fi
mkdir -p "$1"
site=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
scripts/install.sh
[ -f "$HOME/.cargo/env" ] && . "$HOME/.cargo/env"
if ! command -v mdbook >/dev/null; then
    echo "installing mdbook; that takes some minutes"
    cargo install --quiet --locked mdbook
fi
programs=$(scripts/build.sh "${GUIDE_PROFILE:-release}" daos-engine daos-cli dfuse daos-ddb daos-s3)
book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT
mkdir "$book/src"
cp -r docs/*.md docs/*.svg docs/pictures "$book/src"
scripts/reference.py commands "$programs" >"$book/src/commands.md"
scripts/reference.py server-file >"$book/src/server-file.md"
# What is for developers stays in the repository.
pages=$(sed -n 's/.*(\(.*\.md\))/\1/p' docs/SUMMARY.md) perl -pi -e '
    BEGIN { %page = map { $_ => 1 } split " ", $ENV{pages} }
    s{(?<!!)\[([^\]]*)\]\(([^):#\s]+)(#[^)]*)?\)}{$page{$2} ? $& : $1}ge' "$book"/src/*.md
cat >"$book/book.toml" <<'TOML'
[book]
title = "DAOS"
language = "en"
[output.html]
default-theme = "light"
preferred-dark-theme = "navy"
no-section-label = true
TOML
mdbook build "$book" --dest-dir "$site" >/dev/null 2>"$book/log" || { cat "$book/log" >&2 && exit 1; }
echo "open $site/index.html"
