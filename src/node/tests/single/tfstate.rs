//! Tests of `/tfstate`.

use super::*;
use crate::base::limits::{KEY_BYTES_MAX, TFSTATE_LOCK_BYTES_MAX};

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
fn the_description_of_a_lock_locks_and_unlocks_with_any_method() {
    let locked = &*format!("423 {ADA}");
    let with_new_field = r#"{"ID":"bob","Operation":"","Who":"","New":1}"#;
    let too_long = format!(r#"{{"ID":"ada","Info":"{}"}}"#, "x".repeat(TFSTATE_LOCK_BYTES_MAX));
    let state = r#"{"ID":"ada","serial":2}"#;
    TestNode::new(0, 1, 1).assert_pipelined(&[
        (send("PUT", "s", "1"), "200 "),
        (send("POST", "s", ADA), "200 "),
        (send("PUT", "s", with_new_field), locked),
        (send("DELETE", "s", BOB), locked),
        (send("DELETE", "s", ADA), "200 "),
        (send("DELETE", "s", ADA), "200 "),
        (send("DELETE", "s", "{}"), "400 expected the description"),
        (send("POST", "s", &too_long), "400 expected the description"),
        (get("/scan"), r#"200 {"s":"1"}"#),
        (send("POST", "s", state), "200 "),
        (get("/tfstate/s"), &format!("200 {state}")),
    ]);
}

#[test]
fn a_state_has_one_lock_at_its_own_address_and_at_its_lock_address() {
    let locked = &*format!("423 {ADA}");
    for (taken, other) in [("s/lock", "s"), ("s", "s/lock")] {
        TestNode::new(0, 2, 4).assert_pipelined(&[
            (send("POST", taken, ADA), "200 "),
            (send("LOCK", other, BOB), locked),
            (send("POST", "s", "1"), locked),
            (send("DELETE", "s", ""), locked),
            (send("PUT", "s?ID=ada", "2"), "200 "),
            (send("DELETE", other, ADA), "200 "),
            (send("LOCK", taken, BOB), "200 "),
            (send("DELETE", "s/lock", ""), "200 "),
            (send("POST", "s?ID=bob", "3"), "409 "),
            (get("/scan"), r#"200 {"s":"2"}"#),
        ]);
    }
}

#[test]
fn a_forced_unlock_spares_the_lock_at_the_other_address() {
    for (taken, other) in [("s/lock", "s"), ("s", "s/lock")] {
        TestNode::new(0, 1, 1).assert_pipelined(&[
            (send("LOCK", taken, ADA), "200 "),
            (send("UNLOCK", other, ""), "200 "),
            (get(&format!("/kv/{taken}.lock")), &format!("200 {ADA}")),
            (send("UNLOCK", taken, ""), "200 "),
            (get("/scan"), "200 {}"),
        ]);
    }
}

#[test]
fn a_state_whose_name_ends_in_lock_has_a_lock_of_its_own() {
    TestNode::new(0, 2, 4).assert_pipelined(&[
        (send("LOCK", "s/lock", ADA), "200 "),
        (send("POST", "s/lock?ID=ada", "1"), "200 "),
        (send("LOCK", "s", BOB), "200 "),
        (send("POST", "s?ID=ada", "2"), "423 "),
        (send("POST", "s?ID=bob", "3"), "200 "),
        (send("UNLOCK", "s", ""), "200 "),
        (send("UNLOCK", "s", ""), "200 "),
        (send("DELETE", "s/lock", ""), &format!("423 {ADA}")),
        (send("POST", "s?ID=ada", "4"), "200 "),
        (send("UNLOCK", "s/lock", ADA), "200 "),
        (get("/tfstate/s/lock"), "200 1"),
        (send("DELETE", "s/lock", ""), "200 "),
        (get("/scan"), r#"200 {"s":"4"}"#),
    ]);
}

#[test]
fn a_body_that_does_not_match_its_md5_is_refused_on_every_route() {
    let with_md5 = |target, body, md5| post(target, body).replacen("\r\n", &format!("\r\ncontent-md5: {md5}\r\n"), 1);
    let of_abc = "kAFQmDzST7DWlj99KOF/cg==";
    let items = r#"{"items":[{"key":"s","value":"1"}]}"#;
    let refused = "400 Content-MD5 does not match";
    TestNode::new(0, 1, 1).assert_pipelined(&[
        (with_md5("/tfstate/s", "abd", of_abc), refused),
        (with_md5("/kv/s", "abd", of_abc), refused),
        (with_md5("/kv/s", "abc", "nonsense"), refused),
        (with_md5("/put", r#"{"key":"s","value":"1"}"#, of_abc), refused),
        (with_md5("/batch", items, of_abc), refused),
        (with_md5("/txn", items, of_abc), refused),
        (get("/scan"), "200 {}"),
        (with_md5("/tfstate/s", "abc", of_abc), "200 "),
        (with_md5("/kv/s", "abc", "900150983CD24FB0D6963F7D28E17F72"), "200 "),
        (with_md5("/kv/s", "abc", ""), "200 "),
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
        (send("PATCH", "s", "1"), "405 "),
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
                client.send(send("LOCK", ["s", "s/lock"][id % 2], &lock(id)).as_bytes()).await;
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
