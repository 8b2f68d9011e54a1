//! The largest and the longest requests that a node takes must also pass the proxies.

use kvstore::base::limits::{KEY_BYTES_MAX, POLL_WAIT_MAX, VALUE_BYTES_MAX};

use super::proxy::{Program, Proxy};
use super::{send, send_expecting_response, single_node};

#[test]
fn large_values_and_odd_keys_reach_the_node_unchanged() {
    let (_dir, node) = single_node();
    let bytes: Vec<u8> = (0..=255).cycle().take(VALUE_BYTES_MAX).collect();
    let long = "%C3%BC".repeat(KEY_BYTES_MAX / 2);
    for proxy in Proxy::all([node.port; 3]) {
        for (key, same, value) in [
            ("text", "text", "grüße\n".as_bytes()),
            ("bytes", "bytes", &bytes),
            ("a/b+c%25%C3%BC", "a%2Fb%2Bc%25%c3%bc", b"spelt plainly"),
            ("a%2Fb%2Bc%25%C3%BC", "a/b+c%25%C3%BC", b"spelt in full"),
            ("a//b/../c", "a%2F%2Fb%2F..%2Fc", b"not a file name"),
            (&long, &long, b"long"),
        ] {
            let what = format!("{:?}: {key:.20}", proxy.program);
            let through = |method: &str, body: &[u8]| {
                send_expecting_response(proxy.port, &format!("{method} /kv/{key}"), "", body)
            };
            let direct = || send_expecting_response(node.port, &format!("GET /kv/{same}"), "", b"");
            assert_eq!(through("PUT", value).text(), "OK", "{what}");
            for got in [through("GET", b""), direct()] {
                assert!(got.status == 200 && got.body == value, "{what}");
            }
            assert_eq!(through("DELETE", b"").status, 200, "{what}");
            assert_eq!(direct().status, 404, "{what}");
        }
    }
}

/// The next page's start is in the answer's headers, and then in the request.
#[test]
fn a_client_pages_through_the_longest_keys() {
    let (_dir, node) = single_node();
    let stem = "%C3%BC".repeat(KEY_BYTES_MAX / 2 - 1);
    for last in ["a", "b"] {
        let put = send_expecting_response(node.port, &format!("PUT /kv/{stem}{last}"), "", b"1");
        assert_eq!(put.status, 200);
    }
    let cookie = format!("Cookie: a={}\r\n", "b".repeat(8000));
    for proxy in Proxy::all([node.port; 3]) {
        let first = send_expecting_response(proxy.port, "GET /scan?limit=1", "", b"");
        assert_eq!(first.status, 200, "{:?}", proxy.program);
        let next = first.field("x-kv-next").expect("there is a second page");
        let second = send_expecting_response(proxy.port, &format!("GET /scan?start={next}"), &cookie, b"");
        let text = second.text();
        assert!(text.ends_with("b\":\"1\"}\n"), "{:?}", proxy.program);
    }
}

/// Returns the shipped file with a second for each minute of its timeouts, and the longest of them.
fn with_seconds_for_minutes(program: Program) -> (String, Option<u64>) {
    let mut text = String::new();
    let mut longest = None;
    if program == Program::Nginx {
        // This is the default, which the shipped file must override.
        text += "proxy_read_timeout 1s;\n";
    }
    for line in program.shipped_file().lines() {
        let last = line.trim_end_matches(';').rsplit(' ').next();
        let minutes = last.and_then(|word| word.strip_suffix('m')?.parse::<u64>().ok());
        match minutes.filter(|_| line.contains("timeout")) {
            Some(minutes) => {
                text += &line.replace(&format!("{minutes}m"), &format!("{minutes}s"));
                longest = longest.max(Some(minutes));
            }
            None => text += line,
        }
        text += "\n";
    }
    (text, longest)
}

#[test]
fn long_polls_outlast_the_default_timeouts_and_take_no_node_out_of_service() {
    let (_dir, node) = single_node();
    let start = |program| {
        let (text, longest) = with_seconds_for_minutes(program);
        let is_enough = longest.is_none_or(|minutes| minutes * 60 > POLL_WAIT_MAX.as_secs());
        assert!(is_enough, "{program:?}: {longest:?} minutes");
        Proxy::start(program, &text, [node.port; 3])
    };
    let proxies: Vec<Proxy> = Program::installed().into_iter().map(start).collect();
    let thrice = proxies.iter().flat_map(|proxy| [proxy; 3]);
    let polls = thrice.map(|proxy| (proxy, send(proxy.port, "GET /kv/k?wait=3s", "", b"")));
    for (proxy, poll) in polls.collect::<Vec<_>>() {
        let answer = poll.and_then(|mut client| client.answer()).expect("an answer");
        assert_eq!(answer.status, 404, "{:?}", proxy.program);
        let next = send_expecting_response(proxy.port, "GET /kv/k", "", b"");
        assert_eq!(next.status, 404, "{:?}", proxy.program);
    }
}
