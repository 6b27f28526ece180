# Finds the other pods of the cluster, for start.sh and found.sh.
# shellcheck shell=sh

others='' addresses=''
for ordinal in $(seq 0 $((REPLICAS - 1))); do
    pod=${POD_NAME%-*}-$ordinal
    [ "$pod" != "$POD_NAME" ] || continue
    others="$others $pod.$DOMAIN"
    addresses=${addresses:+$addresses,}$pod.$DOMAIN:$CLIENT_PORT
done

another_node_runs() {
    for host in $others; do
        if nc -w 2 "$host" "$CLIENT_PORT" -e true 2>/dev/null; then return 0; fi
    done
    return 1
}

has_cluster() { [ -e "$DATA_DIR/identity" ] || [ -e "$DATA_DIR/founding" ]; }
