//! The list of all shell blocks in the manual, and how each is tested.

use super::Page;
use super::recipe::Kind::{NotRun, Procedure, Serves, Stubbed, Tour};
use super::recipe::{Kind, Recipe, recipe};

const NODE: Kind = Serves("running on port");
const ROOT: &str = "changes the host, as root";
const KUBERNETES: &str = "needs Kubernetes; deploy/k8s-test tries the manifests";
const INTEGRATION: &str = "needs another program; tests/cluster/integrations.rs runs it";
const SOURCE: Kind = NotRun("needs a Redis; tests/node/export_backup/sources runs such commands");
const S3: &str = "needs an S3 server; tests/cluster/sharing/streams.rs runs it";
const TUTORIAL: Kind = NotRun("builds on the blocks before it; tutorial.rs runs them all");
const STOPPED_NODE: &str = "start_node 1; kvstore put a 1; stop_port 8081";

const fn page(path: &'static str, nodes: u16, recipes: &'static [Recipe]) -> Page {
    Page { path, nodes, recipes }
}

#[rustfmt::skip]
pub(super) const PAGES: &[Page] = &[
    page("deploy/README.md", 0, &[
        recipe("systemd-sysusers", Stubbed(ROOT)),
        recipe("enable --now", Stubbed(ROOT)),
        recipe("chrony-wait", Stubbed(ROOT)),
        recipe("docker build", Stubbed("needs a container engine; deploy/docker/try.sh tries the image")),
        recipe("docker compose", Stubbed("needs a container engine")),
        recipe("--security-opt", NotRun("is a list of options for another command")),
        recipe("kubectl apply -k deploy/k8s", Stubbed(KUBERNETES)),
        recipe("generic kvstore-tls", Stubbed(KUBERNETES)),
        recipe("rollout status", Stubbed(KUBERNETES)),
        recipe("cluster add", Stubbed(KUBERNETES)),
        recipe("cluster remove", Stubbed(KUBERNETES)),
        recipe("cluster replace", Stubbed(KUBERNETES)),
        recipe("k8s-test/cluster.sh", NotRun("needs root and the programs of Kubernetes, and takes 40 minutes")),
        recipe("nginx -s reload", NotRun("has two alternatives, whose files the tests in `proxies` run")),
        Recipe {
            needs: "prometheus",
            ..recipe("prometheus --config.file", Serves("Server is ready"))
        },
    ]),
    page("docs/api.md", 3, &[
        recipe("/kv/greeting", Procedure).prints(&["OK", "hello"]),
        recipe("8081/put -H", Procedure).prints(&["OK"]),
        recipe("8081/get?key=user:1001", Procedure).prints(&["Alice Smith"]),
        recipe("8081/mget", Procedure).prints(&["Alice Smith"]),
        recipe("/batch", Procedure).prints(&["Batch Processed"]),
        recipe("/scan?start=", Procedure).prints(&["Laptop", "Mouse", "Keyboard"]),
        recipe("/delete?key=", Procedure).prints(&["Deleted"]),
        recipe("/delete?prefix=", Procedure).prints(&["\"more\":false"]),
        recipe("sample.bin", Procedure).prints(&["OK", "Deleted"]),
        recipe("/incr?key=visits", Procedure),
        recipe("/expire?", Procedure),
        recipe("/put?w=2", Procedure).prints(&["OK", "Alice Smith"]),
        recipe("Idempotency-Key", Procedure).prints(&["55"]),
    ]),
    page("docs/clients.md", 1, &[
        Recipe { needs: "openapi-python-client", ..recipe("openapi-python-client generate", Procedure) },
    ]),
    page("docs/backup.md", 3, &[
        Recipe {
            prepare: "kvstore put user:7 ada",
            // The restore is meant for a new machine.
            edits: &[("monday data/node1", "monday restored")],
            undo: "rm -rf monday restored",
            repair: "rm -rf monday restored",
            ..recipe("kvstore restore monday", Procedure)
        },
        recipe("kvstore-backup.timer", Stubbed(ROOT)),
        recipe("backup -rm before-upgrade", Procedure).repaired_by("kvstore backup -rm before-upgrade localhost:808{1,2,3} || true"),
        recipe("| tar -x", Procedure),
        Recipe { prepare: "kvstore backup -to monday localhost:8081", ..recipe("-start user:7", Procedure) },
    ]),
    page("docs/import.md", 1, &[
        Recipe { prepare: "kvstore put a 1", edits: &[(":9081", ":8081")], ..recipe("< all.ndjson", Procedure) },
        recipe("-key id -prefix user:", Procedure).prints(&[r#"{"id":7,"name":"Ann"}"#]),
        Recipe {
            prepare: r#"echo '[{"id":1},{"id":2}]' >products.json"#,
            undo: r#"[ "$(kvstore scan product: | grep -c ends)" = 2 ]"#,
            ..recipe("-ttl 3d", Procedure)
        },
        Recipe {
            prepare: "kvstore put products products/0/; kvstore put products/0/3 dropped",
            edits: &[("sleep 120", "true")],
            undo: r#"[ "$(kvstore scan -count products/)" = 2 ] && kvstore get "$(kvstore get products)2""#,
            ..recipe("old=$(", Procedure)
        },
        Recipe {
            prepare: r#"echo '[{"key":"c/a","flags":0,"value":"aGk="},{"key":"c/b","value":""}]' >consul.json"#,
            undo: r#"[ "$(kvstore get c/a)" = hi ] && kvstore get c/b"#,
            ..recipe("consul.json", Procedure)
        },
        Recipe {
            prepare: r#"jq -n '[{key:"w/a",value:"aGk=",base64:true}, {key:"w/b",value:"",expiration_ttl:600},
                {key:"w/c",value:"",expiration:(now + 600 | floor)}]' >cloudflare.json"#,
            undo: r#"[ "$(kvstore get w/a)" = hi ] && [ "$(kvstore scan w/ | grep -c ends)" = 2 ]"#,
            ..recipe("cloudflare.json", Procedure)
        },
        Recipe { prepare: r#"echo '{"key":"a","value":"1"}' >rows.ndjson"#, ..recipe("-rejects", Procedure) },
        recipe("-from redis://", SOURCE),
    ]),
    page("docs/metrics.md", 1, &[recipe("8081/metrics", Procedure).prints(&["wal_syncs", "kvstore_ready 1"])]),
    page("docs/bench.md", 3, &[
        recipe("mixed -load -clean", Procedure),
        Recipe { edits: &[("-n 1000 ", "-n 2 -c 2 "), ("rand 1000", "rand 2")], ..recipe("# 1. Writes", Procedure) },
        Recipe { edits: &[("-z 10s", "-z 1s")], ..recipe("-workload queue", Procedure) },
        Recipe { edits: &[("-z 10s", "-n 20"), ("-c 16", "-c 2")], ..recipe("-workload transfer", Procedure) },
        // Short runs on a busy machine differ by chance.
        Recipe { edits: &[("p99>+10%", "p99>+1000000%")], ..recipe("bench compare", Procedure) },
    ]),
    page("docs/cluster.md", 0, &[
        recipe("kvstore dev", Serves("The cluster is running")),
        recipe("-dir ./data/node1", NODE),
        recipe("-dir ./data/node2", NODE),
        recipe("-dir ./data/node3\n", NODE),
        Recipe {
            prepare: "for last in 1 2 3; do ip address add 10.0.0.$last dev lo; done
                      umask 077; for name in secret token admin-token; do openssl rand -hex 32 >kvstore.$name; done",
            edits: &[("/etc/", "./"), ("/var/lib/", "./data/")],
            ..recipe("-advertise 10.0.0.1", NODE)
        },
    ]),
    page("docs/cluster.md", 3, &[recipe("8081/health", Tour).prints(&["\"status\":\"ok\""])]),
    page("docs/commands.md", 1, &[
        Recipe {
            prepare: "head -c 1000 /dev/urandom >photo.jpg",
            ..recipe("kvstore put greeting", Procedure).prints(&["hello", "photos/1.jpg", "1 key deleted"])
        },
        recipe("kvstore incr", Procedure),
        recipe("kvstore lock", Procedure).prints(&["my token is 0"]),
    ]),
    page("docs/conditions.md", 1, &[
        Recipe { undo: "kvstore del seats/12A", ..recipe("seats/12A", Procedure).prints(&["OK"]) },
        recipe("session?ttl=30m", Procedure).prints(&["OK", "OK", "X-KV-TTL: 1"]),
        recipe("add_one() {", Procedure),
        recipe("lock?if=absent", Procedure).prints(&["Deleted"]).repaired_by("kvstore del lock"),
        recipe("stand() {", Procedure).repaired_by("kvstore del leader"),
    ]),
    page("docs/configuration.md", 0, &[recipe("NET_PORT=8082", Serves("running on port 8082"))]),
    page("docs/configuration.md", 3, &[recipe("kvstore config", Procedure).prints(&["HISTORY"])]),
    page("docs/development.md", 0, &[
        recipe(".ci/run", NotRun("runs these tests")),
        recipe("cargo test --test tidy", NotRun("runs these tests")),
    ]),
    page("docs/errors.md", 1, &[Recipe { errors: &[404], ..recipe("/kv/nobody", Tour).prints(&["not_found"]) }]),
    page("docs/from-etcd-and-redis.md", 3, &[
        recipe("-dry-run", SOURCE),
        recipe("-follow", SOURCE),
        recipe("-compare", SOURCE),
        Recipe { undo: "kvstore get -json services/web/1 | grep ends", ..recipe("kvstore expire", Procedure) },
        Recipe {
            prepare: "kvstore put services/web/1 10.0.0.7:80",
            ..recipe("kvstore watch", Serves("\"state\":\"end\"")).prints(&["10.0.0.7:80"])
        },
        Recipe { undo: r#"[ "$(kvstore get claims/42)" = worker-1 ] && kvstore del claims/42"#, ..recipe("claims/42", Procedure) },
        recipe("/incr?", Procedure),
        Recipe {
            prepare: "kvstore put price/book 12; kvstore put stock/book 5",
            undo: "kvstore del order/17",
            ..recipe("kvstore txn", Procedure).prints(&["price/book", "order/17", "stock/book"])
        },
    ]),
    page("docs/guarantees.md", 3, &[recipe("kvstore verify", Procedure).prints(&["all promises kept"])]),
    page("docs/history.md", 0, &[
        Recipe {
            prepare: "HISTORY=24h start_node 1; kvstore put shop/1 book",
            ..recipe("kvstore history shop/price", Procedure).prints(&["10", "book", "\"value\":\"12\""])
        },
        Recipe { edits: &[("808{1,2,3}", "8081")], ..recipe("kvstore compact", Procedure) },
    ]),
    page("docs/undo.md", 0, &[
        Recipe {
            prepare: "HISTORY=24h start_node 1; kvstore put shop/1 book
                      kvstore put -version mark 1 >good; kvstore del -prefix shop/; kvstore put -version mark 2 >bad
                      kvstore put shop/2 pen",
            edits: &[("-15m", "$(<good)"), ("2026-03-01T09:30:00Z", "$(<good)"), ("2026-03-01T09:35:00Z", "$(<bad)")],
            ..recipe("revert -prefix", Procedure).prints(&["delete shop/2", "spare shop/2"])
        },
        Recipe {
            prepare: "kvstore put -version infra/prod '{}' >good; kvstore put infra/prod bad",
            edits: &[("2026-03-01T09:30:00.123Z", "$(<good)"), ("terraform state push -force", "kvstore put pushed <")],
            ..recipe("old.tfstate", Procedure).prints(&["bad"])
        },
    ]),
    page("docs/install.md", 0, &[
        recipe("cargo install", Stubbed("is a release build, which .ci/run makes")),
        recipe("systemctl enable", Stubbed(ROOT)),
        recipe("deploy/arm64.sh", NotRun("installs a cross compiler, as root")),
    ]),
    page("docs/integrations.md", 0, &[
        recipe("CCACHE_REMOTE", NotRun(INTEGRATION)),
        recipe("SCCACHE_WEBDAV", NotRun(INTEGRATION)),
        recipe("rclone copyto", NotRun(INTEGRATION)),
    ]),
    page("docs/key-groups.md", 0, &[recipe("-group-separator", NODE)]),
    page("docs/machines.md", 0, &[recipe("-memory-limit", NODE)]),
    page("docs/members.md", 3, &[
        Recipe { undo: WITHOUT_NODE_4, repair: WITHOUT_NODE_4, ..recipe("cluster add", Procedure).prints(&["4 members"]) },
        Recipe {
            prepare: "start_node 4 -join",
            ..recipe("dry_run", Procedure).prints(&["transfers"])
        },
        Recipe {
            prepare: "kvstore cluster add localhost:8084",
            undo: "stop_port 8084; rm -r data/node4; start_node 4 -join; kvstore cluster add localhost:8084",
            ..recipe("cluster remove", Procedure).prints(&["may be stopped"])
        },
    ]),
    page("docs/operating.md", 0, &[
        Recipe { undo: "rm -rf data", ..recipe("-host-names", NODE) },
        Recipe { prepare: STOPPED_NODE, undo: "rm -r data/salvaged", ..recipe("kvstore salvage", NODE) },
    ]),
    page("docs/operating.md", 3, &[
        Recipe { prepare: "retry kvstore status localhost:808{1,2,3}", ..recipe("kvstore status", Procedure) },
    ]),
    page("docs/reshard.md", 0, &[
        Recipe {
            prepare: "start_node 1 -dir old; kvstore put a 1; stop_port 8081",
            edits: &[("-shards 64", "-shards 3")],
            undo: "rm -r new old/RESHARDED",
            ..recipe("kvstore reshard", NODE)
        },
    ]),
    page("docs/security.md", 0, &[
        recipe("rclone rcat", NotRun(S3)),
        recipe("rclone cat", NotRun(S3)),
        Recipe {
            prepare: "umask 077; openssl rand -hex 32 >kvstore.token; CLIENT_TOKEN_FILE=kvstore.token start_node 1",
            ..recipe("Authorization: Bearer", Procedure).prints(&["hello"])
        },
    ]),
    page("docs/sizing.md", 3, &[
        Recipe {
            edits: &[("-keys 200000", "-keys 100"), ("-c 64 -warmup 5s -z 30s", "-c 3 -n 20")],
            ..recipe("catalogue() {", Procedure).prints(&["sstable_bytes", "Nodes (3 of 3)", "Limit:"])
        },
    ]),
    page("docs/status-page.md", 1, &[recipe("jq -r", Procedure).prints(&["up"])]),
    page("docs/tutorial.md", 0, &[
        recipe("kvstore dev", TUTORIAL),
        recipe("shop/pen 2", TUTORIAL),
        recipe("kvstore scan shop/", TUTORIAL),
        recipe("/kv/shop/pen", TUTORIAL),
        recipe("seen=", TUTORIAL),
        recipe("shop/book 9", TUTORIAL),
        recipe("kill -9", TUTORIAL),
        recipe("consistency=all", TUTORIAL),
        recipe("-consistency one", TUTORIAL),
        recipe("debit=", TUTORIAL),
        recipe("account/\n", TUTORIAL),
        recipe("before=", TUTORIAL),
        recipe("kvstore history", TUTORIAL),
        recipe("kvstore revert", TUTORIAL),
    ]),
    page("docs/tls.md", 0, &[
        Recipe { undo: "stop_started", repair: "stop_started", ..recipe("TLS_MODE=require", Procedure).prints(&["\"status\":\"ok\""]) },
        recipe("CN=kvstore-ca", Procedure),
    ]),
    page("docs/upgrading.md", 0, &[recipe("systemctl restart", Stubbed(ROOT))]),
    page("docs/watch.md", 1, &[
        Recipe { prepare: "kvstore put config/a 1", ..recipe("/watch?prefix=", Serves("\"state\":\"end\"")) },
        recipe("?wait=", Procedure),
    ]),
    page("docs/transactions.md", 3, &[
        recipe("8081/txn", Procedure).prints(&["account/a", "account/b"]),
        recipe("kvstore txn", Procedure).prints(&["account/a", "value", "account/b"]),
    ]),
];

const WITHOUT_NODE_4: &str = "if kvstore cluster | grep ^localhost:8084; then kvstore cluster remove localhost:8084; fi
                              stop_started; rm -rf data/node4";
