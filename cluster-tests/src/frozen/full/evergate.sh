#!/bin/sh
# Runs evergate by a shifted calendar. The harness replaces the words in braces.
cd '{work}' || exit
# The audit log has the path of a member's file, which must not be one of this machine.
if [ "$1 $2" = 'run --config' ]; then
    cd "${3%/*}" || exit
    shift 3
    set -- run --config evergate.toml "$@"
fi
exec env {variables} '{program}' "$@"
