#!/bin/sh
# Founds the cluster in this pod, or with RESTORE_FROM restores it, and prints the token with which the other
# pods join. An operator runs it once, with `kubectl exec`.
set -eu
# shellcheck source=deploy/helm/statehouse/pods.sh
. "$(dirname "$0")/pods.sh"

if has_cluster || another_node_runs; then
    echo "there is a cluster already: a pod joins it with the token in $DATA_DIR/admin-token of a running one" >&2
    exit 1
fi

# Beside the data directory, so that start.sh sees only a complete one, and a failure leaves the volume empty.
[ ! -e "$DATA_DIR" ] || rmdir "$DATA_DIR"
rm -rf "$DATA_DIR.new"
if [ -n "${RESTORE_FROM:-}" ]; then
    statehouse restore "$RESTORE_FROM" --data-dir="$DATA_DIR.new" --name="$POD_NAME" \
        ${RESTORE_CLUSTER:+"--cluster=$RESTORE_CLUSTER"} ${RESTORE_ID:+"--id=$RESTORE_ID"} \
        ${RESTORE_TO:+"--to=$RESTORE_TO"} ${RESTORE_KEY_FILE:+"--key-file=$RESTORE_KEY_FILE"} >&2
else
    statehouse init --data-dir="$DATA_DIR.new" --json >/dev/null
fi
mv "$DATA_DIR.new" "$DATA_DIR"
sync

[ -z "${INSECURE:-}" ] || exit 0
echo "waiting for the node's first start" >&2
until [ -s "$DATA_DIR/admin-token" ]; do sleep 1; done
cat "$DATA_DIR/admin-token"
