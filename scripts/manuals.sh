#!/usr/bin/env bash
# Manual pages and completions of the programs, as they explain themselves: scripts/manuals.sh PROGRAMS ROOT
#
# PROGRAMS is the folder that they are in. Below ROOT each file gets the place that Debian has for it.
set -euo pipefail
if [ $# != 2 ]; then sed -n '2,4s/^# \{0,1\}//p' "$0" && exit 2; fi
programs=$1 root=$2
"$(dirname "$0")/install.sh" help2man
PATH="$programs:$PATH"
unset DAOS_DIR DAOS_AGENT_FILE
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
manuals=$root/usr/share/man/man1
mkdir -p "$manuals"

manual() { # WORD ...: of a command, and of all below it
    local name=$* help word
    name=${name// /-}
    help=$("$@" --help)
    # help2man asks a program of the manual's name.
    printf '#!/bin/sh\nexec %s "$@"\n' "$*" >"$folder/$name"
    chmod +x "$folder/$name"
    help2man --no-info --name "$(head -n 1 <<<"$help")" --version-string "$("$1" --version | cut -d' ' -f2)" "$folder/$name" |
        gzip -9n >"$manuals/$name.1.gz"
    # Its commands, but for the one that only explains the others.
    for word in $(sed -n '/^Commands:$/,/^$/s/^  \([a-z-]*\) .*/\1/p' <<<"$help"); do
        [ "$word" = help ] || manual "$@" "$word"
    done
}
for program in daos dmg dfuse daos_engine daos_s3 ddb; do
    if [ -x "$programs/$program" ]; then manual $program; fi
done

complete() { # SHELL FILE PROGRAM
    mkdir -p "$root/usr/share/$(dirname "$2")"
    "$3" completion "$1" >"$root/usr/share/$2"
}
for program in daos dmg; do
    [ -x "$programs/$program" ] || continue
    complete bash "bash-completion/completions/$program" $program
    complete zsh "zsh/vendor-completions/_$program" $program
    complete fish "fish/vendor_completions.d/$program.fish" $program
done
