//! Tests of the handshake: the golden handshake, what each node refuses, and corrupt heads.

use super::*;
use crate::base::limits::HEAD_BYTES_MAX;

const GOLDEN: &str = include_str!("../../../tests/golden/wire/hello.txt");

fn secret() -> Secret {
    Secret::new(b"correct horse battery").unwrap()
}

fn initiator() -> Hello<'static> {
    Hello {
        from: "a:8081",
        to: "b:8081",
        node: 0x9f86_d081_884c_7d65_9a2f_eaa0_c55a_d015,
        core: 3,
        topology: 0x00c0_ffee_0000_0001,
        fields: "n=3;vnodes=10;members=a:8081,b:8081,c:8081",
        nonce: 0x51ee_0000_dead_beef,
        secret: true,
        protocol_version: PROTOCOL_VERSION,
        epoch: 5,
        seen_generation: Some(Generation::first(1).next()),
        purged_ms: 1_700_000_000_000,
        partitioner: Partitioner::UNGROUPED,
    }
}

fn responder() -> Hello<'static> {
    Hello {
        from: "b:8081",
        to: "a:8081",
        node: 0x18c7_0000_0000_0000_0000_0000_0000_0002,
        nonce: 0x77aa_0000_0000_0004,
        ..initiator()
    }
}

fn link_request(hello: Hello<'_>) -> HelloRequest<'_> {
    HelloRequest { hello, purpose: Purpose::Link { initiator_core: 1 } }
}

/// Returns the response to `request` of a responder with this secret.
fn response(request: &Hello<'_>, secret: Option<&Secret>) -> HelloResponse<'static> {
    let hello = Hello { secret: secret.is_some(), fields: "", ..responder() };
    let proof = secret.map(|secret| secret.prove(Role::Answerer, &HandshakeContext::of(request, &hello)));
    HelloResponse { hello, cores: 8, shards: 16, proof }
}

fn answer_head() -> Vec<u8> {
    response(&initiator(), Some(&secret())).head()
}

/// Returns the blocks of the golden file, with HTTP line endings.
fn golden() -> Vec<String> {
    GOLDEN
        .split("# ")
        .skip(1)
        .map(|block| {
            let (_, text) = block.split_once('\n').unwrap();
            text.replace('\n', "\r\n")
        })
        .collect()
}

/// Returns the header fields of a head, as an HTTP parser would.
fn fields(head: &[u8]) -> Vec<(&str, &[u8])> {
    head.split(|&byte| byte == b'\n')
        .skip(1)
        .filter_map(|line| {
            let colon = line.iter().position(|&byte| byte == b':')?;
            Some((str::from_utf8(&line[..colon]).ok()?, &line[colon + 1..]))
        })
        .collect()
}

/// The golden file was made by tests/golden/wire/hello.py, with another implementation of HMAC.
#[test]
fn golden_handshake_both_ways() {
    let golden = golden();
    let request = link_request(initiator()).head("10.0.0.2:8081");
    assert_eq!(String::from_utf8(request.clone()).unwrap(), golden[0]);
    assert_eq!(HelloRequest::read(fields(&request)), Ok(link_request(initiator())));
    let head = answer_head();
    assert_eq!(String::from_utf8(head.clone()).unwrap(), golden[1]);
    let answer = HelloResponse::read(fields(&head)).unwrap();
    assert_eq!(answer, response(&initiator(), Some(&secret())));
    let mac = answer.accept(&initiator(), Some(&secret())).unwrap().unwrap();
    let digits: String = mac.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(format!("{digits}\r\n"), golden[2]);
    let context = HandshakeContext::of(&initiator(), &responder());
    assert!(secret().verify(Role::Dialler, &context, &mac));
}

#[test]
fn an_rpc_names_its_separator_and_omits_the_fields_that_have_their_defaults() {
    let partitioner = ";".parse().unwrap();
    let hello = Hello { epoch: 0, seen_generation: None, purged_ms: 0, partitioner, ..initiator() };
    let request = HelloRequest { hello, purpose: Purpose::Rpc };
    let head = String::from_utf8(request.head("b:8081")).unwrap();
    let end = format!("X-KV-Speaks: 15\r\nX-KV-Groups: %3b\r\nX-KV-Fields: {}\r\nX-KV-Call: yes\r\n\r\n", hello.fields);
    assert!(head.ends_with(&end), "{head}");
    assert_eq!(HelloRequest::read(fields(head.as_bytes())), Ok(request));
}

#[test]
fn only_versions_before_the_previous_release_are_refused() {
    let check = |protocol_version| Hello { protocol_version, ..initiator() }.check_version();
    assert_eq!([14, 15].map(check), [Ok(()), Ok(())]);
    let refusal = "b:8081 cannot work with the older release of a:8081: upgrade all members to 0.18.0 first, or stop all \
                   nodes and upgrade them together";
    assert_eq!(check(13), Err(refusal.to_owned()));
    // Release 0.1.0 sends neither of these fields.
    let head = link_request(initiator()).head("b:8081");
    let oldest = fields(&head).into_iter().filter(|(name, _)| ![SPEAKS, DIALLER].contains(name));
    assert_eq!(HelloRequest::read(oldest).unwrap().hello.check_version(), Err(refusal.to_owned()));
}

#[test]
fn without_a_secret_no_proof_is_sent() {
    let open = |hello: Hello<'static>| Hello { secret: false, ..hello };
    let head = response(&open(initiator()), None).head();
    assert!(!String::from_utf8(head.clone()).unwrap().contains(PROOF));
    let answer = HelloResponse::read(fields(&head)).unwrap();
    assert_eq!(answer.accept(&open(initiator()), None), Ok(None));
}

#[test]
fn a_node_with_a_secret_refuses_one_without_and_says_so() {
    let open = Hello { secret: false, ..initiator() };
    let refused = check_compatible(&responder(), &open).unwrap_err();
    assert_eq!(refused.field, Field::Secret);
    assert_eq!(refused.to_string(), "cluster secret: b:8081 has a secret, a:8081 has none");
    let refused = check_compatible(&open, &responder()).unwrap_err();
    assert_eq!(refused.to_string(), "cluster secret: a:8081 has none, b:8081 has a secret");
}

#[test]
fn the_initiator_sends_no_proof_to_an_unauthenticated_responder() {
    let accept = |head: &[u8]| HelloResponse::read(fields(head)).unwrap().accept(&initiator(), Some(&secret()));
    assert!(accept(&answer_head()).is_ok());
    let other = Secret::new(b"incorrect horse battery").unwrap();
    let refusal = accept(&response(&initiator(), Some(&other)).head());
    let unproven = Refusal::Unproven { from: "b:8081".to_string() };
    assert_eq!(refusal, Err(unproven.clone()));
    assert_eq!(unproven.to_string(), "b:8081 does not know our cluster secret");
    // Replay a proof from an earlier connection.
    let earlier = Hello { nonce: 1, ..initiator() };
    let replayed = response(&earlier, Some(&secret())).head();
    assert_eq!(accept(&replayed), Err(unproven));
}

/// Checks the text of each kind of mismatch between two hellos.
#[test]
fn each_mismatch_is_described() {
    let checked = |change: fn(&mut Hello<'static>)| {
        let mut theirs = initiator();
        change(&mut theirs);
        let checked = check_compatible(&responder(), &theirs);
        checked.map_err(|mismatch| mismatch.to_string())
    };
    let text = |change| checked(change).unwrap_err();
    assert_eq!(checked(|_| {}), Ok(()));
    assert_eq!(checked(|theirs| theirs.core = 9), Ok(()));
    assert_eq!(text(|theirs| theirs.to = "c:8081"), "a:8081 dialled c:8081 and reached b:8081");
    assert_eq!(text(|theirs| theirs.from = "c:8081"), "b:8081 dialled a:8081 and reached c:8081");
    assert_eq!(
        text(|theirs| theirs.node = responder().node),
        "b:8081 and a:8081 are one node, 18c70000000000000000000000000002: \
         it dialled itself, or its data directory was copied"
    );
    let with = |fields| {
        let theirs = Hello { fields, topology: 5, ..initiator() };
        check_compatible(&responder(), &theirs).unwrap_err().to_string()
    };
    assert_eq!(
        with("n=3;vnodes=128;members=a:8081,b:8081,c:8081"),
        "topology differs in vnodes: b:8081 has 10, a:8081 has 128"
    );
    assert_eq!(
        with("n=3;vnodes=10;members=a:8081,b:8081,d:8081"),
        "topology differs in members: b:8081 has c:8081, a:8081 has d:8081"
    );
    assert_eq!(
        with("n=3;vnodes=10;members=a:8081,b:8081"),
        "topology differs in members: b:8081 has c:8081, a:8081 has nothing more"
    );
    assert_eq!(
        with("n=3;vnodes=10;members=a:8081,c:8081,b:8081"),
        "topology differs in members: b:8081 has a:8081,b:8081,c:8081, a:8081 has a:8081,c:8081,b:8081"
    );
    assert_eq!(
        with("n=3;vnodes=10;members=a:8081,b:8081,c:8081;zone=x"),
        "topology differs in zone: b:8081 has nothing more, a:8081 has x"
    );
    for nothing_said in ["n=3;vnodes=10;members=a:8081,b:8081,c:8081", ""] {
        assert!(!with(nothing_said).is_empty());
    }
    assert_eq!(
        with(initiator().fields),
        "topology differs in digest: b:8081 has 00c0ffee00000001, a:8081 has 0000000000000005"
    );
}

#[test]
fn the_secret_is_checked_before_the_topology_is_revealed() {
    let theirs = Hello { secret: false, topology: 5, fields: "", ..initiator() };
    let refused = check_compatible(&responder(), &theirs).unwrap_err();
    assert_eq!(refused.field, Field::Secret);
    assert!(!refused.to_string().contains("c:8081"));
}

#[test]
fn bad_fields_are_named() {
    let head = answer_head();
    // Replaces the value of one field, or drops the field if the value is `None`.
    let with = |name: &str, value: Option<&str>| {
        let mut fields = fields(&head);
        fields.retain(|(known, _)| *known != name);
        fields.extend(value.map(|value| (name, value.as_bytes())));
        let read = HelloResponse::read(fields);
        read.map(|_| ()).map_err(|bad| bad.to_string())
    };
    for name in [FROM, TO, NODE, CORE, TOPOLOGY, NONCE, SECRET, CORES, SHARDS, PROOF] {
        let missing = match name {
            PROOF => "missing, although X-KV-Secret is yes",
            _ => "missing",
        };
        assert_eq!(with(name, None), Err(format!("{name}: {missing}")));
        let once_more = fields(&head).into_iter().chain([(name, &b"x"[..])]);
        let twice = bad(name, "occurs twice");
        assert_eq!(HelloResponse::read(once_more), Err(twice));
        assert!(with(name, Some("\u{e9}")).is_err(), "{name}");
    }
    let long = "f".repeat(TOPOLOGY_BYTES_MAX + 1);
    let rows = [
        (CONNECTION, "close", "does not say Upgrade"),
        (UPGRADE, "h2c, kvpeer/2", "does not name kvpeer/1"),
        (FROM, "a b", "not a ring name"),
        (TO, "", "not a ring name"),
        (NODE, "9f86", "wrong number of hex digits"),
        (TOPOLOGY, "+0c0ffee00000001", "not lower-case hex digits"),
        (NONCE, "00C0FFEE00000001", "not lower-case hex digits"),
        (CORE, "+3", "not a number in range"),
        (CORE, "", "not a number in range"),
        (CORE, "65536", "not a number in range"),
        (SPEAKS, "12.0", "not a number in range"),
        (EPOCH, "-1", "not a number in range"),
        (GROUPS, "%zz", "not a group separator"),
        (CORES, "0", "out of range"),
        (SHARDS, "1025", "out of range"),
        (SECRET, "YES", "neither yes nor no"),
        (SECRET, "no", ""),
        (FROM, "a\nb", "not printable ASCII"),
        (PROOF, "00", "wrong number of hex digits"),
        (FIELDS, &long, "too long"),
    ];
    for (name, value, problem) in rows {
        let expected = match problem {
            "" => "X-KV-Proof: present, although X-KV-Secret is no".to_string(),
            _ => format!("{name}: {problem}"),
        };
        assert_eq!(with(name, Some(value)), Err(expected), "{name} = {value}");
    }
    assert!(with("X-KV-Later", Some("anything")).is_ok());
    assert!(with(UPGRADE, Some("kvpeer/2, KVPEER/1")).is_ok());
    assert!(with(CONNECTION, Some("keep-alive, upgrade")).is_ok());
}

#[test]
fn a_truncated_topology_still_causes_a_mismatch() {
    let members: Vec<String> = (0..256).map(|at| format!("{at:0>250}.example:8081")).collect();
    let with = |n: u32| format!("n={n};vnodes=10;members={}", members.join(","));
    let (here, there) = (with(3), with(5));
    let mine = Hello { fields: &here, ..responder() };
    let theirs = Hello { fields: &there, topology: 5, ..initiator() };
    let head = link_request(theirs).head("b:8081");
    assert!(head.len() < HEAD_BYTES_MAX, "{}", head.len());
    let read = HelloRequest::read(fields(&head)).unwrap().hello;
    let refused = check_compatible(&mine, &read).unwrap_err();
    assert_eq!(refused.field, Field::Topology("n".to_string()));
    // The topologies differ only in the truncated part.
    let same_start = Hello { fields: &here, ..theirs };
    let head = link_request(same_start).head("b:8081");
    let read = HelloRequest::read(fields(&head)).unwrap().hello;
    let refused = check_compatible(&mine, &read).unwrap_err();
    assert_eq!(refused.field, Field::Topology("digest".to_string()));
}

/// A refusal is logged, so a peer must not be able to make it long.
#[test]
fn refusals_are_short_whatever_a_peer_sends() {
    let junk = [
        "x=".repeat(8000),
        format!("n={}", "9".repeat(16_000)),
        format!("{}=1", "k".repeat(16_000)),
        format!("n=3;vnodes=10;members={}", "z,".repeat(8000)),
        "a=;".repeat(5000),
    ];
    for fields in &junk {
        let theirs = Hello { fields, topology: 5, ..initiator() };
        let text = check_compatible(&responder(), &theirs).unwrap_err().to_string();
        assert!(text.len() < 800, "{text}");
    }
}

#[test]
fn ring_names_must_fit_into_lists_and_header_fields() {
    let longest = "n".repeat(RING_NAME_BYTES_MAX);
    for name in ["a", "10.0.0.1:8081", "[::1]:8081", "node_7=x", &longest] {
        assert!(is_ring_name(name), "{name}");
    }
    let longer = format!("{longest}n");
    for name in ["", "a b", "a,b", "a;b", "a\r\nX: y", "\u{e9}", &longer] {
        assert!(!is_ring_name(name), "{name}");
    }
}

/// A corrupt head either still parses or gives a `BadHandshake` error, and what is parsed obeys the limits.
#[test]
fn corrupt_heads_are_parsed_without_a_panic() {
    let seed = 5;
    let mut rng = fastrand::Rng::with_seed(seed);
    let heads = [link_request(initiator()).head("b:8081"), answer_head()];
    let (mut good, mut bad) = (0, 0);
    for round in 0..20_000 {
        let mut head = heads[round % 2].clone();
        for _ in 0..rng.usize(1..4) {
            let at = rng.usize(0..head.len());
            match rng.u8(0..4) {
                0 => head[at] = rng.u8(..),
                1 => head[at] ^= 1 << rng.u8(0..8),
                2 => head.truncate(at.max(8)),
                _ => drop(head.remove(at)),
            }
        }
        let hello = match round % 2 {
            0 => HelloRequest::read(fields(&head)).map(|request| request.hello),
            _ => HelloResponse::read(fields(&head)).map(|answer| answer.hello),
        };
        match hello {
            Ok(hello) => {
                good += 1;
                assert!(is_ring_name(hello.from) && is_ring_name(hello.to));
                assert!(is_text(hello.fields), "seed {seed} round {round}");
            }
            Err(_) => bad += 1,
        }
    }
    assert!(good > 1000 && bad > 1000, "{good} good, {bad} bad");
}
