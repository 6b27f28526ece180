#!/usr/bin/env bash
# The demo: starts three nodes, uploads a typed machine at one and uses it at the others, kills the leader with
# SIGKILL while the others continue, restarts it, and checks that all three are equal. Prints every command
# before it runs it, and fails if an answer is not the expected one.
#
#   tests/demo.sh [STATEHOUSE]        the binary; target/debug/statehouse by default
set -euo pipefail
cd "$(dirname "$0")/.."

binary=$(realpath "${1:-target/debug/statehouse}")
place=$(mktemp -d)
declare -A process=() client=() peer=() http=()

statehouse() { "$binary" "$@"; }

end() {
    local code=$? name
    for name in "${!process[@]}"; do kill -KILL "${process[$name]}" 2>/dev/null || true; done
    if [ $code != 0 ]; then
        for name in "$place"/*.log; do
            [ -f "$name" ] || continue
            printf '\nThe demo failed. The end of %s:\n' "$(basename "$name")" >&2
            tail -n 20 "$name" >&2
        done
    fi
    rm -rf "$place"
}
trap end EXIT

title() { printf '\n# %s\n' "$*"; }

# Prints a command and runs it; its output is also in $answer.
run() {
    local word line='$'
    for word in "$@"; do
        [[ $word =~ ^[A-Za-z0-9_./:=-]+$ ]] || word="'$word'"
        line+=" $word"
    done
    printf '%s\n' "$line"
    answer=$("$@")
    printf '%s\n' "$answer"
}

expect() {
    if [ "$answer" != "$1" ]; then
        printf 'expected: %s\n' "$1" >&2
        exit 1
    fi
}

# Waits until a command succeeds. WHAT names the condition in the error.
until_true() {
    local what=$1 deadline=$((SECONDS + 60))
    shift
    until "$@"; do
        if [ $SECONDS -gt $deadline ]; then
            printf 'not within 60 seconds: %s\n' "$what" >&2
            exit 1
        fi
        sleep 0.1
    done
}

# Starts a node, and waits until it reports that it is ready. It gets free ports the first time, and keeps
# them.
start() {
    local name=$1 how=$2 ready
    local arguments=(--data-dir "$name" --name "$name" --client "${client[$name]:-127.0.0.1:0}"
        --peer "${peer[$name]:-127.0.0.1:0}" --http "${http[$name]:-127.0.0.1:0}")
    if [ -n "$how" ]; then read -ra how <<<"$how" && arguments+=("${how[@]}"); fi
    echo "\$ statehouse serve ${arguments[*]} &"
    : >"$place/$name.ready"
    (cd "$place" && exec "$binary" serve "${arguments[@]}" --json >"$name.ready" 2>>"$name.log") &
    process[$name]=$!
    until_true "node $name is ready" answers_or_ended "$name"
    ready=$(<"$place/$name.ready")
    client[$name]=$(grep -o '"client":"[^"]*"' <<<"$ready" | cut -d '"' -f 4)
    peer[$name]=$(grep -o '"peer":"[^"]*"' <<<"$ready" | cut -d '"' -f 4)
    http[$name]=$(grep -o '"http":"[^"]*"' <<<"$ready" | cut -d '"' -f 4)
    echo "node $name is ready: clients at ${client[$name]}, HTTP at ${http[$name]}, other nodes at ${peer[$name]}"
}

answers_or_ended() {
    grep -q '"peer":"' "$place/$1.ready" && return
    if ! kill -0 "${process[$1]}" 2>/dev/null; then
        echo "node $1 did not start" >&2
        exit 1
    fi
    return 1
}

# Sends later commands to these nodes, to the first that answers.
use() {
    local name addresses=()
    for name in "$@"; do addresses+=("${client[$name]}"); done
    STATEHOUSE_ENDPOINTS=$(IFS=, && echo "${addresses[*]}")
    export STATEHOUSE_ENDPOINTS
    echo "\$ export STATEHOUSE_ENDPOINTS=$STATEHOUSE_ENDPOINTS        # node $*"
}

# A field of `machine show --json` for the replica on a node.
of_replica() {
    STATEHOUSE_ENDPOINTS=${client[$1]} statehouse --json machine show "$2" |
        tr '{},' '\n' | grep "^\"$3\":" | cut -d ':' -f 2- | tr -d '"'
}

# Whether all three replicas have the same applied index and the same hash.
equal() {
    local name first='' found
    for name in a b c; do
        found="$(of_replica "$name" "$1" applied_index) $(of_replica "$name" "$1" state_hash)" || return 1
        if [ -n "$first" ] && [ "$found" != "$first" ]; then return 1; fi
        first=$found
    done
}

title 'Three nodes: the first starts a cluster, the others join it'
echo '$ statehouse init --data-dir a'
(cd "$place" && "$binary" init --data-dir a --json >/dev/null)
start a ''
start b "--join ${client[a]}"
start c "--join ${client[a]}"
use a b c
run statehouse member list
if [ "$(grep -c yes <<<"$answer")" != 3 ]; then echo 'expected three nodes' >&2; exit 1; fi

# Moves 30 from ann to bob over HTTP, at a node. The key is always the same.
transfer_at() {
    run curl --silent --show-error --noproxy 127.0.0.1 -H 'Content-Type: application/json' -H 'Idempotency-Key: 4711' \
        --data '{"source":"ann","target":"bob","amount":30}' "${http[$1]}/v1/machines/bank/transfer"
}

title 'Upload a typed machine at one of them: the bank of `module new --typed`, in Rust'
use a
run statehouse machine create bank --module guests/bank/bank.component.wasm
run statehouse machine describe bank

title 'Call it at the others, from the command line and with curl'
use b
run statehouse call bank deposit ann 200
expect 200
transfer_at c
expect '"170"'
run statehouse call bank balance bob
expect 30

title 'The built-in machine: a key-value store with the data model of etcd'
run statehouse machine create kv --module builtin:kv
run statehouse kv put colour green
use b
run statehouse kv put colour blue
use c
run statehouse kv get colour
expect blue

title 'Kill the leader of the bank with SIGKILL'
leader_id=$(of_replica a bank leader)
leader=
for name in a b c; do
    if [ "$(STATEHOUSE_ENDPOINTS=${client[$name]} statehouse --json status | grep -o "\"node\":\"$leader_id\"")" ]; then
        leader=$name
    fi
done
[ -n "$leader" ] || { echo "no node has the id $leader_id" >&2; exit 1; }
rest=()
for name in a b c; do [ "$name" = "$leader" ] || rest+=("$name"); done
echo "\$ kill -KILL ${process[$leader]}        # node $leader"
kill -KILL "${process[$leader]}"
wait "${process[$leader]}" 2>/dev/null || true
unset "process[$leader]"

title 'The other two elect a new leader and continue: a hundred transfers, with all three nodes as endpoints'
use "${rest[0]}" "$leader" "${rest[1]}"
echo '$ for i in $(seq 100); do statehouse call bank transfer ann bob 1; done'
for _ in $(seq 100); do statehouse call bank transfer ann bob 1 >/dev/null; done
run statehouse member list

title 'The request with the same key receives its first answer, and moves no money'
transfer_at "${rest[0]}"
expect '"170"'
run statehouse call bank balance ann
expect 70

title 'Start the killed node again: it catches up'
start "$leader" ''
use "$leader"
run statehouse call bank balance bob
expect 130
run statehouse kv get colour
expect blue

title 'All three replicas have the same applied index and the same state hash'
until_true 'the replicas of the bank are equal' equal bank
for name in a b c; do
    use "$name"
    run statehouse machine show bank
done
use a b c
run statehouse member list

title 'Stop them cleanly'
for name in a b c; do
    echo "\$ kill -TERM ${process[$name]}        # node $name"
    kill -TERM "${process[$name]}"
done
for name in a b c; do
    wait "${process[$name]}"
    unset "process[$name]"
done
echo 'stopped'
