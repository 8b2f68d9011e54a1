#!/usr/bin/env bash
# Compares kvstore with other servers in one run, and prints tables in Markdown. The servers take turns at the same
# work on one core, and the load generator runs on another. A server that is not installed is skipped with a message.
# docs/performance.md describes the method, and -publish writes its figures.
#
# CPU time is utime + stime of the server's processes (/proc/PID/stat), divided by the requests that the load generator
# counted. Each figure is the median of the rounds. A ratio is the median of the rounds' ratios, not the ratio of two
# medians. A measurement with a failed request gives no figure, and the exit code is then 1.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
    cat >&2 <<'USAGE'
usage: benches/compare.sh [flags]
  -only get64,put64  rows or groups of rows to run; all by default
  -publish .         run the rows of docs/performance.md, and write the page, its chart and the README below this
                     folder; needs Valkey, etcd and db_bench
  -rounds 3          repetitions of each measurement
  -seconds 3         length of one measurement
  -bin PATH          the kvstore to measure, which is also the load generator; built by default
  -old PATH          a second kvstore, measured beside the first
  -bare PATH         a build of benches/bare.rs; built by default
  -jobs 1000000      queue, newest: keys, of which all but one in a thousand are deleted
  -wait 60           queue: seconds from the deletions to the later scans
  -large-mb 2048     large: MiB of values that each store is given
  -memtable-mb 64    large: MiB of the memtable of kvstore and RocksDB
  -large-rounds 1    large: repetitions, in place of -rounds
  -timeout 60        queue, newest, large, mixed: seconds after which a request has failed
groups:
  queue      queue1, queue3
  newest     newest1, newest3
  large      large4k, large32k, large64k, large1m
  mixed      mixscan, mixbatch, mixlargest
  history    histput, histbatch, histget
  counter    counter1, counter3
  txn        txn3, txn3one, transfer3
  hot        get64, put64, get16x
  workloads  all of these but history, counter and txn
USAGE
    exit 2
}

rounds=3 seconds=3 only= kvstore= old_kvstore= bare_server= status=0 publish=''
jobs=1000000 wait=60 large_mb=2048 memtable_mb=64 large_rounds=1 timeout=60
arguments=$*
while [ $# -gt 0 ]; do
    [ $# -ge 2 ] || usage
    case $1 in
        -rounds) rounds=$2 ;;
        -seconds) seconds=$2 ;;
        -only) only=,$2, ;;
        -publish) publish=$(realpath -e "$2") ;;
        -bin) kvstore=$(realpath -e "$2") ;;
        -old) old_kvstore=$(realpath -e "$2") ;;
        -bare) bare_server=$(realpath -e "$2") ;;
        -jobs | -wait | -large-mb | -memtable-mb | -large-rounds | -timeout)
            [[ $2 =~ ^[1-9][0-9]*$ ]] || usage
            name=${1#-}
            printf -v "${name//-/_}" %s "$2" ;;
        *) usage ;;
    esac
    shift 2
done
[ "$jobs" -ge 100 ] || { echo "error: -jobs must be at least 100" >&2; exit 2; }
if [ -n "$publish" ]; then
    [ -z "$only$old_kvstore" ] || { echo "error: -publish excludes -only and -old" >&2; exit 2; }
    [ -w "$publish/docs/performance.md" ] || { echo "error: cannot write $publish/docs/performance.md" >&2; exit 2; }
    hash python3 valkey-server valkey-cli valkey-benchmark etcd db_bench
    only=,hot,put512,put1,if1,counter1,batch,scan,history,lz4get,get3,put3,if3,txn,large32k,queue1,newest1,mixed,
fi
only=${only/,workloads,/,queue,newest,large,mixed,hot,}
only=${only/,queue,/,queue1,queue3,}
only=${only/,newest,/,newest1,newest3,}
only=${only/,large,/,large4k,large32k,large64k,large1m,}
only=${only/,mixed,/,mixscan,mixbatch,mixlargest,}
only=${only/,history,/,histput,histbatch,histget,}
only=${only/,counter,/,counter1,counter3,}
only=${only/,txn,/,txn3,txn3one,transfer3,}
only=${only/,hot,/,get64,put64,get16x,}
[ "$(nproc)" -ge 2 ] || { echo "error: needs a core for the server and one for the client" >&2; exit 1; }

if [ -z "$kvstore" ]; then
    cargo build --release --quiet
    kvstore=$PWD/target/release/kvstore
fi
# On the disk of the sources, not in /tmp: that may be memory, and durable writes are what is measured.
mkdir -p target
dir=$(mktemp -d "$PWD/target/compare.XXXXXX")
results=$dir/results.tsv
: >"$results"
started=()
end() {
    [ ${#started[@]} = 0 ] || kill "${started[@]}" 2>/dev/null || true
    wait
    rm -rf "$dir"
}
trap end EXIT
trap 'exit 130' INT TERM

say() { printf '%s\n' "$*" >&2; }
have() { command -v "$1" >/dev/null || { say "skipped: $1 is not installed"; return 1; }; }
on_core_0() { taskset -c 0 "$@" >"$dir/log.${#started[@]}.${1##*/}" 2>&1 & started+=($!); last=$!; }

until_open() { # port
    local tries=0
    until (: >"/dev/tcp/127.0.0.1/$1") 2>/dev/null; do
        [ $((++tries)) -lt 200 ] || { say "error: nothing listens on port $1"; tail -v -n 3 "$dir"/log.* >&2; exit 1; }
        sleep 0.05
    done
}

# --- The servers. Ports of their own, so that nothing that runs already is disturbed. ---

start_kvstore() { # [port] [name of its directory] [program]
    local port=${1-28081}
    on_core_0 "${3-$kvstore}" -port "$port" -dir "$dir/${2-kvstore}" -cores 1
    kv=$last
    until_open "$port"
    value=$(printf 'v%.0s' $(seq 100))
    curl -sf -X POST "localhost:$port/put" -d "{\"key\":\"hot\",\"value\":\"$value\"}" >/dev/null
    "$kvstore" bench -quiet -load -n 1 -workload get "localhost:$port" >/dev/null
}

start_old() {
    [ -n "$old_kvstore" ] || return 0
    local kv
    start_kvstore 28083 old "$old_kvstore"
    old=$kv
}

start_bare() {
    wanted get1 get64 get512 put1 put64 put512 || return 0
    if [ -z "$bare_server" ]; then
        have cargo || return 0
        bare_server=$(cargo bench --quiet --no-run --bench bare --message-format json |
            sed -n '/"kind":\["bench"\]/s/.*"executable":"\([^"]*\)".*/\1/p')
    fi
    on_core_0 "$bare_server" 28079
    bare=$last
    until_open 28079
}

start_nginx() { # [more words for listen] [more directives]
    have nginx || return 0
    cat >"$dir/nginx.conf" <<CONF
daemon off; worker_processes 1; pid $dir/nginx.pid; error_log $dir/nginx.err;
events { worker_connections 2048; }
http { access_log off; keepalive_requests 1000000000; client_body_temp_path $dir/nginx.tmp;
  server { listen 127.0.0.1:28080 backlog=4096 ${1-}; ${2-} location / { return 200 "$value"; } } }
CONF
    on_core_0 nginx -c "$dir/nginx.conf"
    until_open 28080
    nginx_master=$last
    until nginx=$(pgrep -P "$last"); do kill -0 "$last"; sleep 0.05; done
}

# Valkey if it is installed, and otherwise Redis.
start_redis() {
    if command -v valkey-server >/dev/null; then redis_name=valkey; else redis_name=redis; fi
    have $redis_name-server && have $redis_name-benchmark || return 0
    # A server that loads the log of earlier rows refuses requests meanwhile.
    rm -rf "$dir/redis"
    mkdir "$dir/redis"
    on_core_0 $redis_name-server --port 28379 --bind 127.0.0.1 --save '' --appendonly yes --appendfsync always --dir "$dir/redis"
    redis=$last
    until_open 28379
    # The one key that redis-benchmark reads unless it is told to read at random.
    $redis_name-benchmark -p 28379 -n 1 -c 1 -d 100 -t set >/dev/null 2>&1
}

start_etcd() {
    have etcd || return 0
    on_core_0 etcd --data-dir "$dir/etcd" --log-level error \
        --listen-client-urls http://127.0.0.1:28479 --advertise-client-urls http://127.0.0.1:28479 \
        --listen-peer-urls http://127.0.0.1:28480
    etcd=$last
    until_open 28479
    curl -sf --retry 5 -X POST http://127.0.0.1:28479/v3/kv/put -d "$etcd_hot" >/dev/null
}

# Starts three nodes on the ports PREFIX1 to PREFIX3, and fills the array NAME with their process ids.
kvstore_trio() { # name prefix program
    local -n pids=$1
    local peers=127.0.0.1:${2}1,127.0.0.1:${2}2,127.0.0.1:${2}3
    pids=()
    for at in 1 2 3; do
        taskset -c 0 "$3" -port "$2$at" -peers "$peers" -dir "$dir/$1$at" -cores 1 >"$dir/log.$1$at" 2>&1 &
        started+=($!) pids+=($!)
    done
    for at in 1 2 3; do until_open "$2$at"; done
}

etcd_trio() {
    have etcd || return 0
    local members=a1=http://127.0.0.1:28391,a2=http://127.0.0.1:28392,a3=http://127.0.0.1:28393
    etcds=()
    for at in 1 2 3; do
        etcd --name a$at --data-dir "$dir/etcd$at" --log-level error \
            --listen-client-urls http://127.0.0.1:2838$at --advertise-client-urls http://127.0.0.1:2838$at \
            --listen-peer-urls http://127.0.0.1:2839$at --initial-advertise-peer-urls http://127.0.0.1:2839$at \
            --initial-cluster $members --initial-cluster-state new >"$dir/log.etcd$at" 2>&1 &
        started+=($!) etcds+=($!)
    done
    until_open 28381; until_open 28382; until_open 28383
    # The leader answers without a hop: the best case for it.
    leader=28381
    for at in 1 2 3; do
        state=$(curl -sf -X POST http://127.0.0.1:2838$at/v3/maintenance/status -d '{}' || true)
        own=$(grep -o '"member_id":"[0-9]*"' <<<"$state" | grep -o '[0-9]*') || continue
        if grep -q "\"leader\":\"$own\"" <<<"$state"; then leader=2838$at; fi
    done
}

stop() { # pids
    kill "$@" 2>/dev/null || true
    wait "$@" 2>/dev/null || true
}

# --- One measurement. ---

ticks() { # pids -> utime + stime of all of them, in ticks
    local sum=0 pid fields
    for pid in "$@"; do
        fields=$(sed 's/.*) //' "/proc/$pid/stat")
        set -- $fields
        sum=$((sum + ${12} + ${13}))
    done
    echo "$sum"
}

# What the writes of the round before have left behind, compaction above all, is not charged to the next.
rest() { # pids
    local before now
    now=$(ticks "$@")
    while before=$now; sleep 0.2; now=$(ticks "$@"); [ $((now - before)) -gt 1 ]; do :; done
}

wanted() { # rows -> whether any of them is to be run
    local row
    for row in "$@"; do
        if [ -z "$only" ] || [[ $only = *,$row,* ]]; then return 0; fi
    done
    return 1
}

# Records that a measurement gives no figure.
failed() { # row server
    say "error: $1, $2: a request failed, or the run did not complete"
    printf '%s\t%s\tfailed\n' "$1" "$2" >>"$results"
}

# A line of results: row, server, requests, requests/s, p50, p99, p99.9 in µs, CPU µs per request.
keep() { # row server ticks requests rate p50 p99 p999
    local hz
    [ $# = 8 ] || { failed "$1" "$2"; return; }
    hz=$(getconf CLK_TCK)
    awk -v OFS='\t' -v row="$1" -v server="$2" -v ticks="$3" -v n="$4" -v rate="$5" -v p50="$6" -v p99="$7" -v p999="$8" \
        -v hz="$hz" 'BEGIN { print row, server, n, rate, p50, p99, p999, ticks * 1e6 / hz / n }' >>"$results"
}

# The load generator of this repository, at any HTTP server. `pin` empties where the server has more than one core.
pin="taskset -c 1" cpus=1
http() { # row server "pids" [bench arguments]
    local row=$1 server=$2 pids=$3 before after
    shift 3
    before=$(ticks $pids)
    $pin "$kvstore" bench -quiet -cpus $cpus -z "${seconds}s" -o json "$@" >"$dir/one.json" || { failed "$row" "$server"; return; }
    after=$(ticks $pids)
    keep "$row" "$server" $((after - before)) $(awk '
        /"totals":/ { inside = 1 }
        inside && /"(requests|requests_per_s|p50_ns|p99_ns|p999_ns)":/ {
            gsub(/[",:]/, ""); if (!($1 in seen)) seen[$1] = $2
        }
        /"response":/ { inside = 0 }
        END {
            print seen["requests"], seen["requests_per_s"], seen["p50_ns"] / 1000, seen["p99_ns"] / 1000, seen["p999_ns"] / 1000
        }' "$dir/one.json")
}

# Redis has its own protocol, and so its own load generator, which reports no p99.9.
redis() { # row connections pipeline command requests
    local before after random=
    if [ "$4" = set ]; then random="-r 100000"; fi
    before=$(ticks "$redis")
    $pin $redis_name-benchmark -p 28379 -c "$2" -P "$3" -n "$5" -d 100 $random -t "$4" --csv >"$dir/redis.csv" 2>/dev/null ||
        { failed "$1" redis; return; }
    after=$(ticks "$redis")
    keep "$1" redis $((after - before)) "$5" $(awk -F'","|"' -v name="${4^^}" '$2 == name {
        print $3, $6 * 1000, $8 * 1000, "-" }' "$dir/redis.csv")
}

base64_of() { printf '%s' "$1" | base64 -w0; }

# Requests for redis: about as many as the others get in their seconds.
few=$((50000 * seconds)) many=$((60000 * seconds))

gets() { # row connections pipeline
    wanted "$1" || return 0
    local at="-c $2 -pipeline $3"
    http "$1" kvstore "$kv" $at "http://127.0.0.1:28081/get?key=hot"
    [ -z "${old-}" ] || http "$1" old "$old" $at "http://127.0.0.1:28083/get?key=hot"
    # The bare server sends one response for each recv, so it cannot serve pipelined requests.
    [ -z "${bare-}" ] || [ "$3" != 1 ] || http "$1" bare "$bare" $at "http://127.0.0.1:28079/get?key=hot"
    [ -z "${nginx-}" ] || http "$1" nginx "$nginx" $at http://127.0.0.1:28080/
    [ -z "${redis-}" ] || redis "$1" "$2" "$3" get $((many * $3))
    [ -z "${etcd-}" ] || [ "$3" != 1 ] || http "$1" etcd "$etcd" $at -m POST -d "$etcd_get" http://127.0.0.1:28479/v3/kv/range
}

# One durable overwrite of 4 KiB after the other, by fio. Its CPU time is not told.
disk() { # row
    command -v fio >/dev/null || return 0
    taskset -c 0 fio --name=disk --filename="$dir/fio" --size=4m --rw=write --overwrite=1 --bs=4k --direct=1 --sync=dsync \
        --ioengine=psync --time_based --runtime="$seconds" --output-format=json >"$dir/fio.json"
    awk -v OFS='\t' -v row="$1" '
        /"write" :/ { inside = 1 }
        inside && /"(iops|total_ios|50.000000|99.000000|99.900000)" :/ {
            gsub(/[",:]/, ""); if (!($1 in seen)) seen[$1] = $2
        }
        END {
            print row, "fio", seen["total_ios"], seen["iops"], seen["50.000000"] / 1000, seen["99.000000"] / 1000,
                seen["99.900000"] / 1000, "-"
        }' "$dir/fio.json" >>"$results"
}

puts() { # row connections
    wanted "$1" || return 0
    local body="{\"key\":\"bench:{{rand 100000}}\",\"value\":\"$value\"}"
    http "$1" kvstore "$kv" -c "$2" -m POST -d "$body" http://127.0.0.1:28081/put
    rest "$kv"
    if [ -n "${old-}" ]; then
        http "$1" old "$old" -c "$2" -m POST -d "$body" http://127.0.0.1:28083/put
        rest "$old"
    fi
    [ -z "${bare-}" ] || http "$1" bare "$bare" -c "$2" -m POST -d "$body" http://127.0.0.1:28079/put
    [ -z "${nginx-}" ] || http "$1" nginx "$nginx" -c "$2" -m POST -d "$body" http://127.0.0.1:28080/
    if [ "$1" = put1 ] && [ -z "$publish" ]; then
        # A client that does not sleep: what is left is the server and the disk. And the disk alone.
        http put1a kvstore "$kv" -awake -c 1 -m POST -d "$body" http://127.0.0.1:28081/put
        [ -z "${nginx-}" ] || http put1a nginx "$nginx" -awake -c 1 -m POST -d "$body" http://127.0.0.1:28080/
        disk put1a
    fi
    [ -z "${redis-}" ] || redis "$1" "$2" 1 set $([ "$2" = 1 ] && echo $((4000 * seconds)) || echo "$few")
    [ -z "${etcd-}" ] || http "$1" etcd "$etcd" -c "$2" -m POST $etcd_keys -d "$etcd_put" http://127.0.0.1:28479/v3/kv/put
}

own() { # row [bench arguments]
    wanted "$1" || return 0
    local row=$1
    shift
    http "$row" kvstore "$kv" "$@" 127.0.0.1:28081
    if [ -n "${old-}" ]; then
        rest "$kv"
        http "$row" old "$old" "$@" 127.0.0.1:28083
    fi
}

scan1() {
    wanted scan1 || return 0
    http scan1 kvstore "$kv" -awake -c 16 "http://127.0.0.1:28081/scan?start=bench:00050000&limit=100"
}

hey() { # row connections
    wanted "$1" && command -v hey >/dev/null || return 0
    local server url pids before after
    for server in kvstore ${nginx:+nginx}; do
        case $server in
            kvstore) url="http://127.0.0.1:28081/get?key=hot" pids=$kv ;;
            nginx) url=http://127.0.0.1:28080/ pids=$nginx ;;
        esac
        before=$(ticks $pids)
        $pin hey -z "${seconds}s" -c "$2" -cpus 1 "$url" >"$dir/hey.txt"
        after=$(ticks $pids)
        keep "$1" $server $((after - before)) $(awk '
            /Requests\/sec/ { rate = $2 }
            /50% in/ { p50 = $3 } /99% in/ { p99 = $3 }
            /\[200\]/ { n = $2 }
            /^Error distribution/ || /\[[0-9]+\].*responses/ && !/\[200\]/ { failed = 1 }
            END { if (n && !failed) print n, rate, p50 * 1e6, p99 * 1e6, "-" }' "$dir/hey.txt")
    done
}

# A server on one core and one on two, where half of the requests hop to the other core. Only a client that wants more
# than one core keeps two busy, so all three share both.
hops() {
    local cpus=2
    for cores in 1 2; do
        wanted any$cores || continue
        http any$cores kvstore "${spread[$cores]}" -c 64 -workload get 127.0.0.1:2819$cores
    done
}

kvstore_spread() {
    spread=()
    for cores in 1 2; do
        $([ $cores = 1 ] && echo taskset -c 0) "$kvstore" -port 2819$cores -dir "$dir/spread$cores" -cores $cores \
            >"$dir/log.spread$cores" 2>&1 &
        started+=($!) spread[cores]=$!
        until_open 2819$cores
        "$kvstore" bench -quiet -load -n 1 -workload get localhost:2819$cores >/dev/null
    done
}

three() { # row
    wanted "$1" || return 0
    local body="{\"key\":\"bench:{{rand 100000}}\",\"value\":\"$value\"}"
    case $1 in
        put3)
            http "$1" kvstore "${trio[*]}" -c 64 -m POST -d "$body" "http://127.0.0.1:28181/put?w=2"
            [ -z "$old_kvstore" ] || http "$1" old "${old_trio[*]}" -c 64 -m POST -d "$body" "http://127.0.0.1:28171/put?w=2"
            [ -z "${leader-}" ] || http "$1" etcd "${etcds[*]}" -c 64 -m POST $etcd_keys -d "$etcd_put" http://127.0.0.1:$leader/v3/kv/put ;;
        get3)
            http "$1" kvstore "${trio[*]}" -c 64 "http://127.0.0.1:28181/get?key=hot&r=2"
            [ -z "$old_kvstore" ] || http "$1" old "${old_trio[*]}" -c 64 "http://127.0.0.1:28171/get?key=hot&r=2"
            [ -z "${leader-}" ] || http "$1" etcd "${etcds[*]}" -c 64 -m POST -d "$etcd_get" http://127.0.0.1:$leader/v3/kv/range ;;
    esac
}

# A write whose condition holds, and a plain one of the same keys in turn.
conditional() { # row "pids" port w
    wanted "$1" || return 0
    local put=(-c 64 -keys 100000 -m PUT -d "$value") url="http://127.0.0.1:$3/kv/{{key}}?w=$4"
    "$kvstore" bench -quiet -load -n 1 -workload get -consistency all "127.0.0.1:$3" >/dev/null
    for round in $(seq "$rounds"); do
        rest $2
        http "$1" kvstore "$2" "${put[@]}" "$url&if=present"
        rest $2
        http "$1" plain "$2" "${put[@]}" "$url"
    done
}

# Transactions that write two keys on three nodes, and in turn conditional writes of one key and etcd's transactions.
transactions() { # row connections
    wanted "$1" || return 0
    local flags=(-c "$2" -keys 100000 -key-format '{seq:08}') url=http://127.0.0.1:28181 encoded ours theirs
    encoded=$(base64_of "$value")
    printf -v ours '{"key":"%s{{key}}","value":"%s"},' from "$value" into "$value"
    printf -v theirs '{"requestPut":{"key":"%s{{key}}","value":"%s"}},' from "$encoded" into "$encoded"
    for round in $(seq "$rounds"); do
        rest "${trio[@]}"
        http "$1" kvstore "${trio[*]}" "${flags[@]}" -m POST -d "{\"items\":[${ours%,}]}" "$url/txn"
        rest "${trio[@]}"
        if [ -n "$old_kvstore" ]; then
            http "$1" old "${old_trio[*]}" "${flags[@]}" -m POST -d "{\"items\":[${ours%,}]}" http://127.0.0.1:28171/txn
            rest "${old_trio[@]}"
        fi
        http "$1" conditional "${trio[*]}" "${flags[@]}" -m PUT -d "$value" "$url/kv/{{key}}?if=any"
        rest "${trio[@]}"
        [ -z "${leader-}" ] || http "$1" etcd "${etcds[*]}" "${flags[@]}" -m POST -d "{\"success\":[${theirs%,}]}" \
            "http://127.0.0.1:$leader/v3/kv/txn"
    done
}

# Transfers between a few accounts through all three nodes. Up to 1 % of them may end as contended.
transfers() {
    wanted transfer3 || return 0
    local flags=(-workload transfer -keys 10 -c 16 -max-errors 1)
    for round in $(seq "$rounds"); do
        rest "${trio[@]}"
        http transfer3 kvstore "${trio[*]}" "${flags[@]}" 127.0.0.1:2818{1,2,3}
        if [ -n "$old_kvstore" ]; then
            rest "${trio[@]}"
            http transfer3 old "${old_trio[*]}" "${flags[@]}" 127.0.0.1:2817{1,2,3}
            rest "${old_trio[@]}"
        fi
    done
}

# Increments of one key, and in turn plain writes of many keys and the INCR of a single Redis.
counter() { # row "pids" port w
    wanted "$1" || return 0
    [ -n "${redis-}" ] || start_redis
    for round in $(seq "$rounds"); do
        rest $2
        http "$1" kvstore "$2" -c 64 -m POST "http://127.0.0.1:$3/incr?key=counter&w=$4"
        rest $2
        http "$1" plain "$2" -c 64 -keys 100000 -m PUT -d "$value" "http://127.0.0.1:$3/kv/{{key}}?w=$4"
        rest $2
        [ -z "${redis-}" ] || redis "$1" 64 1 incr "$few"
    done
}

# A node that keeps history, and in turn the same work on one that does not.
with_history() {
    wanted histput histbatch histget || return 0
    local plain=$kv kv row flags url at
    HISTORY=1h start_kvstore 28084 history
    for round in $(seq "$rounds"); do
        at=$(date +%s%3N)
        for row in histput histbatch histget; do
            wanted $row || continue
            case $row in
                histput) flags="-c 64 -workload put" url='' ;;
                histbatch) flags="-awake -c 16 -workload batch" url='' ;;
                histget) flags="-c 64 -keys 100000" url="kv/{{key}}?at=$at" ;;
            esac
            rest "$kv" "$plain"
            http $row kvstore "$kv" $flags "http://127.0.0.1:28084/$url"
            rest "$kv"
            [ $row = histget ] || http $row plain "$plain" $flags http://127.0.0.1:28081/
        done
    done
    stop "$kv"
}

# GETs of any key from tables that are compacted, and thereby compressed, with a cache for a tenth of them.
compressed() {
    wanted lz4get || return 0
    local kv
    CACHE_SIZE=1MB start_kvstore 28085 compressed
    "$kvstore" bench -quiet -n 100000 -keys 100000 -dist sequential -m PUT -d "$value" "http://127.0.0.1:28085/kv/{{key}}" >/dev/null
    "$kvstore" compact -q 127.0.0.1:28085 >/dev/null
    for round in $(seq "$rounds"); do
        http lz4get kvstore "$kv" -c 64 -workload get 127.0.0.1:28085
    done
    stop "$kv"
}

# Both with the same certificate, TLS 1.3 and AES-256-GCM. The client resumes no session.
encrypted() {
    { wanted tls64 || wanted tlsnew; } && have openssl || return 0
    local pem=$dir/tls.pem key=$dir/tls.key row flags
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=compare \
        -addext subjectAltName=IP:127.0.0.1 -keyout "$key" -out "$pem" 2>"$dir/log.openssl"
    local -x TLS_CA_FILE=$pem
    TLS_MODE=offer TLS_CERT_FILE=$pem TLS_KEY_FILE=$key start_kvstore
    start_nginx ssl "ssl_protocols TLSv1.3; ssl_certificate $pem; ssl_certificate_key $key;"
    for round in $(seq "$rounds"); do
        rest "$kv"
        for row in tls64 tlsnew; do
            wanted $row || continue
            if [ $row = tls64 ]; then flags="-c 64"; else flags="-c 16 -disable-keepalive"; fi
            http $row kvstore "$kv" $flags "https://127.0.0.1:28081/get?key=hot"
            [ -z "${nginx-}" ] || http $row nginx "$nginx" $flags https://127.0.0.1:28080/
        done
    done
    stop "$kv" ${nginx:+"$nginx_master"}
    unset nginx
}

# The epoll backend, and beside it the io_uring backend of the same program.
backends() {
    wanted epollget || wanted epollput || return 0
    local uring=$kv kv epoll row port pid server
    if [[ $(curl -sf localhost:28081/metrics) != *'"io_uring":1'* ]]; then
        say "skipped: the rows of the epoll backend, because io_uring cannot be used beside it"
        return 0
    fi
    IO_BACKEND=epoll start_kvstore 28082 epoll
    epoll=$kv
    local body="{\"key\":\"bench:{{rand 100000}}\",\"value\":\"$value\"}"
    for round in $(seq "$rounds"); do
        for row in epollget epollput; do
            wanted $row || continue
            for server in "kvstore $epoll 28082" "io_uring $uring 28081"; do
                read -r server pid port <<<"$server"
                rest "$epoll" "$uring"
                case $row in
                    epollget) http $row "$server" "$pid" -c 64 "http://127.0.0.1:$port/get?key=hot" ;;
                    epollput) http $row "$server" "$pid" -c 64 -m POST -d "$body" "http://127.0.0.1:$port/put" ;;
                esac
            done
        done
    done
    stop "$epoll"
}

# The rows of benches/compare/main.py, which starts its own servers and prints its own tables.
workloads() {
    local row rows=()
    for row in queue1 queue3 newest1 newest3 large4k large32k large64k large1m mixscan mixbatch mixlargest; do
        if wanted $row; then rows+=("$row"); fi
        only=${only/,$row,/,}
    done
    [ ${#rows[@]} != 0 ] && have python3 || return 0
    # In the background, so that a signal to this script reaches it through `end`.
    python3 -B benches/compare/main.py -dir "$dir" -bin "$kvstore" -old "$old_kvstore" -rounds "$rounds" \
        -seconds "$seconds" -jobs "$jobs" -wait "$wait" -timeout "$timeout" -large-mb "$large_mb" \
        -large-rounds "$large_rounds" -memtable-mb "$memtable_mb" -rows "${rows[@]}" &
    started+=($!)
    wait $! || status=1
}

version_of() { "$1" --version 2>&1 | grep -Eo '[0-9]+\.[0-9]+\.[0-9]+' | sed -n 1p || true; }

publish_results() {
    local details
    details="kvstore $(version_of "$kvstore"), Valkey $(version_of valkey-server), etcd $(version_of etcd) and"
    details+=" RocksDB $(version_of db_bench) on $(df --output=fstype "$dir" | tail -n 1). The command was"
    details+=" \`benches/compare.sh -publish . -rounds $rounds -seconds $seconds -jobs $jobs -wait $wait"
    details+=" -large-mb $large_mb -memtable-mb $memtable_mb -large-rounds $large_rounds\`"
    python3 -B benches/compare/publish.py "$dir" "$publish" "$machine" "$details"
}

# --- The run. ---

cpu=$(awk -F': ' '/model name/ { print $2; exit }' /proc/cpuinfo)
machine="$cpu, $(nproc) cores, Linux $(uname -r), $(date -u +%Y-%m-%d)"
printf '%s. `benches/compare.sh%s`\n\n' "$machine" "${arguments:+ $arguments}"
workloads
# Stop here if -only has named no other row.
[ "$only" != , ] || exit "$status"

start_kvstore
# Eight digits are base64 too, so a key is a number as it is.
etcd_keys="-keys 100000 -key-format {seq:08}"
etcd_put="{\"key\":\"{{key}}\",\"value\":\"$(base64_of "$value")\"}"
etcd_get="{\"key\":\"$(base64_of hot)\"}"
etcd_hot="{\"key\":\"$(base64_of hot)\",\"value\":\"$(base64_of "$value")\"}"
backends
start_old
start_bare
if [ -n "$publish" ]; then start_etcd; else start_nginx; fi
start_redis
for round in $(seq "$rounds"); do
    say "round $round of $rounds"
    rest "$kv" ${old-}
    gets get1 1 1
    gets get64 64 1
    gets get512 512 1
    gets get16x 64 16
    hey hey50 50
    hey hey500 500
    # Scans and batches keep the server busier than the client, which would sleep and have to be woken by it. And scans come
    # before the writes, or they are charged with the compaction these leave behind.
    own scan -awake -c 16 -workload scan
    scan1
    puts put64 64
    puts put512 512
    puts put1 1
    own batch -awake -c 16 -workload batch
done
[ -z "${redis-}" ] || stop "$redis"
[ -z "${nginx-}" ] || stop "$nginx_master"
stop "$kv" ${old-} ${bare-}
unset redis nginx old bare
encrypted
[ -n "${etcd-}" ] || start_etcd
start_kvstore
if [ -n "${etcd-}" ]; then
    for round in $(seq "$rounds"); do
        puts put64e 64
        puts put1e 1
    done
    stop "$etcd"
    unset etcd
fi
conditional if1 "$kv" 28081 1
counter counter1 "$kv" 28081 1
with_history
compressed
stop "$kv"
pin=
if wanted any1 || wanted any2; then
    kvstore_spread
    for round in $(seq "$rounds"); do hops; done
    stop "${spread[@]}"
fi
if wanted put3 get3 if3 counter3 txn3 txn3one transfer3; then
    # The three nodes of kvstore share one core. The members of etcd and the client may use all cores.
    kvstore_trio trio 2818 "$kvstore"
    [ -z "$old_kvstore" ] || kvstore_trio old_trio 2817 "$old_kvstore"
    etcd_trio
    sleep 4 # the members find each other
    for port in 28181 ${old_kvstore:+28171}; do
        curl -sf -X POST "127.0.0.1:$port/put?w=3" -d "{\"key\":\"hot\",\"value\":\"$value\"}" >/dev/null
    done
    if [ -n "${leader-}" ]; then
        curl -sf -X POST http://127.0.0.1:$leader/v3/kv/put -d "$etcd_hot" >/dev/null
    fi
    for round in $(seq "$rounds"); do
        three put3
        three get3
    done
    conditional if3 "${trio[*]}" 28181 2
    counter counter3 "${trio[*]}" 28181 2
    transactions txn3 64
    transactions txn3one 1
    transfers
fi

awk -F'\t' -v redis="${redis_name:-redis}" -f benches/compare/table.awk "$results" || status=1
[ -z "$publish" ] || publish_results
exit "$status"
