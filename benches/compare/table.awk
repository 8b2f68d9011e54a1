# Prints the Markdown table of benches/compare.sh, and exits with 1 if a measurement has failed.
#
# Each input line is one measurement: row, server, requests, requests/s, p50, p99 and p99.9 in µs, and CPU µs per
# request. A failed one has only row, server and "failed". The variable `redis` names the Redis-compatible server.
function median(key, field,    n, at, to, list, moved) {
    n = split(all[key, field], list, " ")
    for (at = 2; at <= n; at++)
        for (to = at; to > 1 && list[to - 1] + 0 > list[to] + 0; to--) {
            moved = list[to]; list[to] = list[to - 1]; list[to - 1] = moved
        }
    if (n % 2) return list[(n + 1) / 2]
    return (list[n / 2] + list[n / 2 + 1]) / 2
}
function shown(x) { return x == "-" ? "–" : x >= 100 ? sprintf("%.0f", x) : x >= 10 ? sprintf("%.1f", x) : sprintf("%.2f", x) }
function beside(row, server, field) {
    if ((row, server) in failed) return ""
    return (row SUBSEP server, field) in all ? median(row SUBSEP server, field) : ""
}
# Returns one target of a row, as "requests/s / redis >= 1.2: 1.39, met", or "" if the other server has no figure.
function target_text(row, kind, server, wanted,    got, what, name) {
    name = server == "redis" ? redis : server
    # The kind "figure" has no bound, and shows the rate of the other server.
    if (kind == "figure") {
        got = beside(row, server, 4)
        return got == "" ? "" : sprintf("%s: %.0f requests/s", name, got)
    }
    if (kind == "cpu") { got = beside(row, server, 9); what = "CPU / " name }
    if (kind == "rate") { got = beside(row, server, 10); what = "requests/s / " name }
    if (kind == "p50") { got = beside(row, server, 11); what = "p50 / " name }
    if (kind == "us") { got = median(row SUBSEP "kvstore", 8); what = "CPU in µs" }
    if (kind == "hop" && (server, "kvstore") in known && !((server, "kvstore") in failed)) {
        # Half of the requests hop.
        got = 2 * (median(row SUBSEP "kvstore", 8) - median(server SUBSEP "kvstore", 8)); what = "CPU in µs per hop"
    }
    if (got == "") return ""
    return sprintf("%s %s %s: %s, %s", what, kind == "rate" ? "≥" : "≤", wanted, shown(got),
        (kind == "rate" ? got >= wanted : got <= wanted) ? "met" : "not met")
}
BEGIN {
    split("get1 GET,_one_key,_1_connection|get64 GET,_64_connections|get512 GET,_512_connections|get16x GET,_64_connections,_16_requests_pipelined|" \
          "epollget epoll_backend,_GET,_64_connections|epollput epoll_backend,_durable_PUT,_64_connections|" \
          "tls64 GET_through_TLS,_64_connections|tlsnew GET_through_TLS,_a_handshake_for_each|" \
          "hey50 GET_by_hey_-c_50|hey500 GET_by_hey_-c_500|put64 durable_PUT,_64_connections|put512 durable_PUT,_512_connections|" \
          "put1 durable_PUT,_1_connection|put1a the_same,_client_always_awake|batch batch_of_100,_16_connections|scan scan_of_100_rows_from_anywhere,_16_connections|scan1 the_same_100_rows_each_time|" \
          "put64e durable_PUT,_64_connections,_beside_etcd|put1e durable_PUT,_1_connection,_beside_etcd|" \
          "any1 GET_of_any_key,_64_connections,_one_core|any2 the_same,_two_cores:_half_of_the_requests_hop|" \
          "put3 three_nodes,_PUT_w=2,_64_connections|get3 three_nodes,_GET_r=2,_64_connections|" \
          "if1 conditional_PUT,_64_connections|if3 three_nodes,_conditional_PUT,_64_connections|" \
          "txn3 three_nodes,_transaction_of_two_keys,_64_connections|txn3one the_same,_1_connection|" \
          "histput with_history,_durable_PUT|histbatch with_history,_batch_of_100|histget GET_of_an_earlier_time|" \
          "lz4get GET_from_compressed_tables_on_disk|" \
          "transfer3 three_nodes,_transfers_between_10_accounts,_16_connections|" \
          "counter1 increments_of_one_key,_64_connections|counter3 three_nodes,_increments_of_one_key,_64_connections", rows, "|")
    # Each target has a row, a kind of figure, the server to compare with, and a bound.
    count = split("get64 cpu bare 1.2|get512 cpu bare 1.2|get16x cpu redis 1.2|get16x us - 1.0|hey50 rate nginx 1|hey500 rate nginx 1|" \
          "put64 cpu bare 1.55|put64 rate redis 1.2|put512 cpu bare 1.55|put512 rate redis 1|put1a p50 fio 1.3|batch us - 100|" \
          "scan1 us - 25|put64e rate etcd 15|any2 hop any1 2.5|put3 us - 40|get3 us - 30|if1 cpu plain 1.3|if3 cpu plain 4|" \
          "counter1 rate plain 0.5|counter1 figure redis|counter3 rate plain 0.5|counter3 figure redis|" \
          "txn3 rate conditional 0.143|txn3 figure etcd|txn3one p50 conditional 4.5|txn3one figure etcd|" \
          "put1 cpu redis 1.3|put1 p50 redis 1|counter1 cpu redis 1|histput cpu plain 1.4|histbatch cpu plain 1.4|" \
          "epollget cpu io_uring 1.15|epollput cpu io_uring 1.5", targets, "|")
    print "| Work | requests/s | p50 µs | p99 µs | p99.9 µs | CPU µs | CPU / bare | / nginx | / " redis " | / etcd | / old | Target |"
    print "|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---|"
}
{
    key = $1 SUBSEP $2
    known[key] = 1
    if ($3 == "failed") { failed[key] = 1; failures[$1] = failures[$1] " " $2; status = 1; next }
    for (field = 4; field <= 8; field++) all[key, field] = all[key, field] " " $field
    # kvstore is always measured first in its row and round.
    if ($2 == "kvstore") { cpu = $8; rate = $4; p50 = $5; next }
    if ($8 > 0) all[key, 9] = all[key, 9] " " cpu / $8
    all[key, 10] = all[key, 10] " " rate / $4
    all[key, 11] = all[key, 11] " " p50 / $5
}
END {
    for (at = 1; at in rows; at++) {
        split(rows[at], words, " ")
        row = words[1]; title = words[2]; gsub(/_/, " ", title)
        key = row SUBSEP "kvstore"
        if (!(key in known)) continue
        if (key in failed) { print "| " title " | failed | | | | | | | | | | |"; continue }
        list = row in failures ? "failed:" failures[row] : ""
        for (one = 1; one <= count; one++) {
            split(targets[one], target, " ")
            line = target[1] == row ? target_text(row, target[2], target[3], target[4] + 0) : ""
            if (line != "") list = list (list == "" ? "" : "; ") line
        }
        printf "| %s | %.0f | %s | %s | %s | %s |", title, median(key, 4), shown(median(key, 5)), shown(median(key, 6)),
            shown(median(key, 7)), shown(median(key, 8))
        split("bare nginx redis etcd old", others, " ")
        for (one = 1; one in others; one++) {
            ratio = beside(row, others[one], 9)
            printf " %s |", ratio == "" ? "" : shown(ratio)
        }
        print " " list " |"
    }
    exit status
}
