//! Tests of `/tfstate`.

use super::*;
use crate::base::limits::KEY_BYTES_MAX;

const ADA: &str = r#"{"ID":"ada","Who":"ada@host"}"#;
const BOB: &str = r#"{"ID":"bob"}"#;

fn send(method: &str, rest: &str, body: &str) -> String {
    post(&format!("/tfstate/{rest}"), body).replacen("POST", method, 1)
}

#[test]
fn only_the_holder_of_a_lock_changes_the_state() {
    let locked = &*format!("423 {ADA}");
    TestNode::new(0, 2, 4).assert_pipelined(&[
        (get("/tfstate/a/b"), "404 "),
        (send("POST", "a/b", "1"), "200 "),
        (send("POST", "a/b?ID=ada", "2"), "409 "),
        (send("LOCK", "a/b", ADA), "200 "),
        (send("LOCK", "a%2Fb", ADA), "200 "),
        (get("/kv/a/b.lock"), &format!("200 {ADA}")),
        (send("LOCK", "a/b", BOB), locked),
        (send("UNLOCK", "a/b", BOB), locked),
        (send("POST", "a/b", "3"), locked),
        (send("POST", "a/b?ID=bob", "4"), locked),
        (send("DELETE", "a/b", ""), locked),
        (get("/tfstate/a/b"), "200 1"),
        (send("POST", "a/b?ID=ada", "5"), "200 "),
        (send("UNLOCK", "a/b", ADA), "200 "),
        (send("UNLOCK", "a/b", ADA), "200 "),
        (send("LOCK", "a/b", BOB), "200 "),
        (send("UNLOCK", "a/b", ""), "200 "),
        (send("DELETE", "a/b?ID=bob", ""), "409 "),
        (get("/kv/a/b"), "200 5"),
        (send("DELETE", "a/b", ""), "200 "),
        (get("/scan"), "200 {}"),
    ]);
}

#[test]
fn a_lock_without_an_id_belongs_to_nobody_and_can_be_forced() {
    TestNode::new(0, 1, 1).assert_pipelined(&[
        (put("s.lock", "frozen"), "200 "),
        (send("POST", "s", "1"), "423 frozen"),
        (send("LOCK", "s", ADA), "423 frozen"),
        (send("UNLOCK", "s", ""), "200 "),
        (send("LOCK", "s", ADA), "200 "),
    ]);
}

#[test]
fn an_invalid_request_is_refused() {
    let longest = "k".repeat(KEY_BYTES_MAX - ".lock".len());
    TestNode::new(0, 1, 1).assert_pipelined(&[
        (send("LOCK", "", ADA), "400 missing key"),
        (send("LOCK", "%ff", ADA), "400 a key must be UTF-8"),
        (send("LOCK", &longest, ADA), "200 "),
        (send("LOCK", &format!("{longest}k"), ADA), "400 the lock of a state"),
        (send("POST", "s.lock", "1"), "400 the lock of a state"),
        (send("LOCK", "s", ""), "400 expected the description"),
        (send("UNLOCK", "s", r#"{"ID":""}"#), "400 expected the description"),
        (send("UNLOCK", "s?ID=ada", ""), "400 unknown parameter"),
        (send("POST", "s?w=1", "1"), "400 unknown parameter"),
        (send("POST", "s", ""), "400 empty body"),
        (send("PUT", "s", "1"), "405 "),
    ]);
}

#[test]
fn one_of_several_simultaneous_clients_gets_the_lock() {
    for seed in seeds(3) {
        let node = TestNode::new(seed, 2, 2);
        node.world.widen_sockets();
        node.client(async |observer: &mut Client| {
            let mut clients = [0; 4].map(|_| Client::connect(&node.client, node.server(), seed));
            observer.rt.sleep(Duration::from_secs(1)).await;
            node.world.pause(SERVER);
            let lock = |id| format!(r#"{{"ID":"{id}"}}"#);
            for (id, client) in clients.iter_mut().enumerate() {
                client.send(send("LOCK", "s", &lock(id)).as_bytes()).await;
            }
            observer.rt.sleep(Duration::from_secs(1)).await;
            node.world.resume(SERVER);
            let mut responses = Vec::new();
            for client in &mut clients {
                responses.push(client.read_response(Method::Post).await);
            }
            let winner = responses.iter().position(|response| response == "200 OK").expect("a holder");
            responses.remove(winner);
            assert_eq!(responses, vec![format!("423 {}", lock(winner)); 3], "SEED={seed}");
        });
    }
}
