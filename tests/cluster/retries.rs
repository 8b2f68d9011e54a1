//! Retried writes and lists in `If-Match`, sent through different members.

use crate::client::Answer;
use crate::three_nodes::ThreeNodes;

fn put(cluster: &ThreeNodes, at: usize, target: &str, field: &str) -> Answer {
    cluster.node(at).request(&format!("PUT /kv/{target}"), field, "v")
}

fn tag(answer: &Answer) -> String {
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.field("etag").expect("a tag").to_owned()
}

#[test]
#[ignore = "long run"]
fn an_idempotency_key_alone_counts_only_with_a_majority() {
    let mut cluster = ThreeNodes::start(&[]);
    let write = |cluster: &ThreeNodes, at, target| tag(&put(cluster, at, target, "Idempotency-Key: one"));
    let first = write(&cluster, 0, "k?w=2");
    assert_eq!([1, 2].map(|at| write(&cluster, at, "k?w=2")), [&*first; 2]);
    // A write with W = 1 must not come to need a majority.
    cluster.stop(1);
    cluster.stop(2);
    assert_ne!(write(&cluster, 0, "other"), write(&cluster, 0, "other"));
}

#[test]
fn exactly_one_of_the_clients_with_the_same_etag_list_writes() {
    let cluster = ThreeNodes::start(&[]);
    for key in 0..10 {
        let current = tag(&put(&cluster, 0, &key.to_string(), "If-None-Match: *"));
        let field = format!("If-Match: \"other\", {current}, \"7fffffffffffffff.00000001\"");
        let cluster = &cluster;
        let field = &field;
        let mut statuses = std::thread::scope(|scope| {
            let write = |at| scope.spawn(move || put(cluster, at, &key.to_string(), field).status);
            let clients = [0, 0, 1, 1, 2, 2].map(write);
            clients.map(|client| client.join().expect("the client ends"))
        });
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 412, 412, 412, 412, 412]);
    }
}
