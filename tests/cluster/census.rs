//! `GET /cluster`: any member reports the status of all members.

use serde_json::Value;

use crate::trio::{Trio, get, until};

/// Waits until the first node's report on the last node satisfies the predicate.
fn says(trio: &Trio, what: &str, is_so: impl Fn(&Value) -> bool) {
    let name = format!("localhost:{}", trio.port(2));
    until(what, || {
        let text = get(trio.node(0), "/cluster").1;
        let all: Value = serde_json::from_str(&text).expect("JSON");
        let members = all["members"].as_array().expect("a list");
        assert_eq!((members.len(), &all["n"]), (3, &3.into()));
        members
            .iter()
            .any(|it| it["name"] == name && is_so(it))
            .then_some(())
            .ok_or(text)
    });
}

#[test]
fn a_member_is_shown_in_its_own_words_and_with_the_last_ones_when_it_is_silent() {
    let mut trio = Trio::start(&[]);
    trio.put(2, "a", "1");
    says(&trio, "counted", |it| {
        it["state"] == "up" && it["requests"] == 1 && it["cores"] == 1 && it["copies"] == 4096
    });
    trio.node(2).signal("STOP");
    says(&trio, "silent", |it| it["age_ms"].as_u64() > Some(1400));
    trio.kill(2);
    says(&trio, "down", |it| {
        it["state"] == "down" && it["why"] != "" && it["requests"] == 1
    });
}
