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
fn an_idempotency_key_alone_is_honoured_or_refused() {
    let cluster = ThreeNodes::start(&[("CLUSTER_WRITE_QUORUM", "1")]);
    let write = |at, target| put(&cluster, at, target, "Idempotency-Key: one");
    let first = tag(&write(0, "k"));
    assert_eq!([tag(&write(1, "k")), tag(&write(2, "k?w=2"))], [&*first; 2]);
    let refused = write(0, "k?w=1");
    assert!(refused.status == 400 && refused.text().contains("Idempotency-Key"), "{refused:?}");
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
