# shellcheck shell=bash
# Functions for the scripts that prepare and undo recipes. They run in a sandbox, which ends what waits for too long.

retry() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }

# start_node NUMBER FLAG..: starts a node on port 808NUMBER with its data in data/nodeNUMBER.
start_node() {
    local number=$1
    shift
    # A redirection of the background job could empty the file only after grep has found an earlier node's line.
    : >"node$number.out"
    kvstore -port "808$number" -dir "data/node$number" "$@" >>"node$number.out" 2>&1 &
    retry grep 'running on port' "node$number.out"
}

start_member() {
    start_node "$1" -peers localhost:8081,localhost:8082,localhost:8083
}

# stop_port PORT: stops the process that listens on this port, if there is one.
stop_port() {
    local pid
    pid=$(ss -Hltnp "sport = :$1" | sed -n '1s/.*pid=\([0-9]*\).*/\1/p')
    [ -n "$pid" ] || return 0
    kill "$pid"
    retry test ! -e "/proc/$pid"
}

# is_settled PORT: the node is ready, and reaches all members.
is_settled() { curl -f "localhost:$1/ready" && curl -f "localhost:$1/health" | grep '"status":"ok"'; }

# serve_until TEXT COMMAND..: runs a command until it prints the text, and then stops it. Fails if it ends before that.
serve_until() {
    local text=$1 pid
    shift
    : >served.out
    setsid "$@" >>served.out 2>&1 &
    pid=$!
    until grep -qF -- "$text" served.out; do
        kill -0 "$pid" || { cat served.out && return 1; }
        sleep 0.05
    done
    stop_group "$pid"
    cat served.out
}

# stop_group ID: stops all processes of a process group.
stop_group() {
    kill -- "-$1" 2>/dev/null || true
    while kill -0 -- "-$1" 2>/dev/null; do sleep 0.05; done
}

# Stops the servers that the last run of a recipe has started.
stop_started() { stop_group "$(cat ~/group)"; }

# These replace steps that the reader does by hand.
export -f retry stop_port is_settled
