//! Replays the golden scenarios through the sockets of the real binary.

use std::slice::Iter;

use kvstore::http::Method;

use crate::client::Connection;
use crate::http::scenarios::{Scenario, load};
use crate::http::server::{Received, Server, sent_or_closed};

/// Sends the pieces of a scenario. If the first event is `100 Continue`, consumes it and waits for it before the body.
fn send_pieces(connection: &mut Connection, scenario: &Scenario, events: &mut Iter<'_, String>) {
    let name = &scenario.name;
    for (n, piece) in scenario.pieces.iter().enumerate() {
        if n > 0 && scenario.want.first().is_some_and(|first| first == "continue") && n == 1 {
            assert!(matches!(connection.answer_to(Method::Post), Received::Interim), "{name}");
            events.next();
        }
        sent_or_closed(connection.send(piece));
    }
}

/// Replays one golden scenario. The parser's events determine what the server must do.
fn replay(server: &Server, scenario: &Scenario) {
    let name = &scenario.name;
    let mut connection = server.connect();
    let mut events = scenario.want.iter();
    let bytes: usize = scenario.pieces.iter().map(Vec::len).sum();
    send_pieces(&mut connection, scenario, &mut events);
    let unfinished = scenario.want.last().is_some_and(|last| last.starts_with("in ")) || scenario.want.len() == 1;
    let rejected = scenario.want.last().is_some_and(|last| last.starts_with("reject"));
    if unfinished && !rejected {
        sent_or_closed(connection.finish_sending());
    }
    let mut closes = rejected;
    for event in events.filter(|event| *event != "idle" && !event.starts_with("in ")) {
        let method = if event.starts_with("HEAD ") { Method::Head } else { Method::Get };
        let reply = match connection.answer_to(method) {
            Received::Answer(reply) => reply,
            // More unread bytes than the server drains before it closes: the reset may overtake the answer.
            Received::Closed { reset: true } if bytes > 200_000 => return,
            other => panic!("{name}: {event}: {other:?}"),
        };
        closes |= event.ends_with(" close");
        match event.strip_prefix("reject ").and_then(|rest| rest.split_once(' ')) {
            Some((status, text)) => {
                assert_eq!(reply.status.to_string(), status, "{name}");
                // The node adds the limit of the endpoint to the parser's text.
                let body = String::from_utf8_lossy(&reply.body);
                let names_limit = body.starts_with(&format!("{text}: this endpoint takes up to "));
                let is_plain = body == format!("{text}\n");
                assert!(is_plain || status == "413" && names_limit, "{name}: {body}");
                assert!(!reply.keeps_alive(), "{name}");
            }
            None => assert!((200..500).contains(&reply.status), "{name}: {event}: {reply:?}"),
        }
    }
    if unfinished && !rejected {
        assert!(
            matches!(connection.answer_to(Method::Get), Received::Closed { .. }),
            "{name}: an answer to half a request"
        );
    } else {
        assert_eq!(connection.is_kept_alive(), !closes, "{name}");
    }
    server.assert_serves(name);
}

#[test]
pub(crate) fn golden_scenarios_pass_over_sockets() {
    let server = Server::start();
    let scenarios: Vec<Scenario> = load().into_iter().flat_map(|(_, _, scenarios)| scenarios).collect();
    let mut told = 0;
    for scenario in &scenarios {
        // The scenarios assume small limits for bodies, so only an overflowing length is too large for a real node.
        let ours = |event: &String| event.starts_with("reject 413");
        if scenario.want.iter().any(ours) && !scenario.name.starts_with("# an overflowing length") {
            continue;
        }
        replay(&server, scenario);
        told += 1;
    }
    assert!(told > 150, "{told} stories");
}
