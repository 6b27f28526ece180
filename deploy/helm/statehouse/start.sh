#!/bin/sh
# Runs the command in its arguments, with --join and the token for it added.
#
# It never founds a cluster: an empty volume may be a lost one, and silent pods may be down. A pod with an empty
# volume waits until it can join, or until an operator has run found.sh in it.
set -eu
# shellcheck source=deploy/helm/statehouse/pods.sh
. "$(dirname "$0")/pods.sh"
trap 'exit 0' TERM INT

# Keeps the node stopped, so that an operator can run `statehouse recover` in the pod.
pause=${DATA_DIR%/*}/pause
[ ! -e "$pause" ] || echo "the node starts when $pause is deleted" >&2
while [ -e "$pause" ]; do sleep 1; done

token=/etc/statehouse-join/token
can_join() { { [ -s $token ] || [ -n "${STATEHOUSE_TOKEN:-}${INSECURE:-}" ]; } && another_node_runs; }

has_cluster || echo "the volume is empty: waiting for a running node and a token in the Secret $JOIN_SECRET." \
    "For a new cluster, run /etc/statehouse/found.sh in one pod" >&2
until has_cluster || can_join; do sleep 1; done

# The variable names the node's own token, which is for `kubectl exec`.
unset STATEHOUSE_TOKEN_FILE
[ ! -e "$DATA_DIR/founding" ] || exec "$@"
if [ -s $token ]; then
    unset STATEHOUSE_TOKEN
    set -- "$@" --token-file=$token
fi
exec "$@" ${addresses:+"--join=$addresses"}
