#!/bin/sh
# Stands in for `statehouse compile-module`, and keeps each result for the other nodes and tests. It is started through a
# link, beside which are the results and a link `program` to the program under test.
set -eu
PATH=/usr/bin:/bin
cd "${0%/*}"

cat >"$$.input"
key=$({ stat -L -c '%s %y' program; echo "$@"; cat "$$.input"; } | b2sum -l 128)
key=${key%% *}
exec <"$$.input"
rm "$$.input"

# The nodes of a cluster ask at the same time.
[ -e "$key.code" ] || { exec 9>"$key.lock"; flock 9; }
if [ ! -e "$key.code" ]; then
    status=0
    ./program "$@" >"$$.part" || status=$?
    # The node recognizes a limit by the signal.
    [ $status -le 128 ] || kill -$((status - 128)) $$
    [ $status = 0 ] || exit $status
    mv "$$.part" "$key.code"
fi
exec cat "$key.code" 9>&-
