//! Tests of the validation of members, quorums and authentication, and of the error messages.

use super::*;

fn with(change: impl FnOnce(&mut Settings)) -> Result<Judged, StartError> {
    let mut settings = Settings::defaults();
    change(&mut settings);
    judge(&settings)
}

fn peers(list: &[&str]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

fn names(judged: &Judged) -> Vec<&str> {
    let members = judged.cluster.iter().flat_map(|it| it.topology.members());
    members.map(|member| member.name.as_str()).collect()
}

#[test]
fn alone_defaults_are_capped_to_one_copy() {
    for own in [
        &[][..],
        &["localhost:8081"],
        &["127.0.0.1:8081", "[::1]:8081"],
        &["me.example:8081"],
    ] {
        let judged = with(|s| {
            s.peers = peers(own);
            s.host_names = peers(&["me.example"]);
        })
        .unwrap();
        let replication = judged.replication;
        let got = (
            replication.copies,
            replication.write_quorum,
            replication.read_quorum,
        );
        assert_eq!(got, (1, 1, 1), "{own:?}");
        assert!(judged.cluster.is_none(), "{own:?}");
    }
}

/// Covers the three startup commands of the original implementation, also with the node itself in the list.
#[test]
fn members_are_the_peers_and_oneself_however_they_are_listed() {
    let want = ["localhost:8081", "localhost:8082", "localhost:8083"];
    for list in [
        &["localhost:8082", "localhost:8083"][..],
        &["localhost:8081", "localhost:8082", "localhost:8083"],
        &[
            "127.0.0.1:8083",
            "LOCALHOST:8082",
            "[::1]:8081",
            "localhost:8083",
        ],
    ] {
        let judged = with(|s| s.peers = peers(list)).unwrap();
        assert_eq!(names(&judged), want, "{list:?}");
        let cluster = judged.cluster.unwrap();
        assert_eq!((cluster.me, cluster.topology.copies()), (NodeId(0), 3));
        assert_eq!((cluster.write_quorum, cluster.read_quorum), (1, 1));
    }
    let second = with(|s| {
        s.port = 8082;
        s.peers = peers(&["localhost:8081", "localhost:8083"]);
    })
    .unwrap();
    assert_eq!(names(&second), want);
    assert_eq!(second.cluster.unwrap().me, NodeId(1));
}

#[test]
fn a_node_that_others_cannot_name_must_say_its_name() {
    let far = peers(&["10.0.0.2:8081", "10.0.0.3:8081"]);
    let error = with(|s| s.peers = far.clone()).unwrap_err();
    assert!(
        error.error.contains("10.0.0.2:8081 is on another machine"),
        "{error:?}"
    );
    assert!(error.hint.contains("-advertise"), "{error:?}");
    let judged = with(|s| {
        s.peers = far.clone();
        s.advertise = Some("10.0.0.1:8081".to_string());
    });
    let judged = judged.unwrap();
    assert_eq!(names(&judged)[0], "10.0.0.1:8081");
    let listed = with(|s| {
        s.peers = peers(&["10.0.0.1:8081", "10.0.0.2:8081"]);
        s.listen = vec!["10.0.0.1".parse().unwrap()];
        s.insecure_no_auth = true;
    });
    assert_eq!(listed.unwrap().cluster.unwrap().me, NodeId(0));
}

#[test]
fn a_quorum_nobody_can_form_is_refused_when_asked_for() {
    for name in ["CLUSTER_WRITE_QUORUM", "CLUSTER_READ_QUORUM"] {
        let asked = |quorum: u32, list: &[&str]| {
            with(|s| {
                s.peers = peers(list);
                s.write_quorum = quorum;
                s.read_quorum = quorum;
                s.sources.insert(name, Source::Environment);
            })
        };
        let error = asked(2, &[]).unwrap_err();
        assert!(
            error.error.contains(&format!("{name} (environment)")),
            "{error:?}"
        );
        assert!(asked(2, &["localhost:8082"]).is_ok());
        assert!(asked(3, &["localhost:8082"]).is_err());
    }
    let many: Vec<String> = (1..20).map(|n| format!("localhost:{n}")).collect();
    let error = with(|s| {
        s.peers = many;
        s.replication_factor = 9;
    });
    let error = error.unwrap_err();
    assert!(
        error.error.contains("CLUSTER_REPLICATION_FACTOR"),
        "{error:?}"
    );
}

/// Each of N, W and R must reach the cluster configuration independently of the others.
#[test]
fn n_w_and_r_are_those_of_the_environment() {
    for (n, w, r) in [
        (1, 1, 1),
        (2, 1, 2),
        (3, 3, 1),
        (3, 1, 3),
        (4, 2, 3),
        (5, 4, 1),
    ] {
        let judged = with(|s| {
            s.peers = (1..=5).map(|n| format!("localhost:808{n}")).collect();
            let pairs = [
                ("CLUSTER_REPLICATION_FACTOR", n),
                ("CLUSTER_WRITE_QUORUM", w),
                ("CLUSTER_READ_QUORUM", r),
            ];
            let pairs =
                pairs.map(|(name, number): (_, u16)| (name.into(), number.to_string().into()));
            assert!(s.apply_environment(pairs.into_iter()).unwrap().is_empty());
        });
        let cluster = judged.unwrap().cluster.unwrap();
        let got = (
            cluster.topology.copies(),
            cluster.write_quorum,
            cluster.read_quorum,
        );
        assert_eq!(got, (usize::from(n), w, r));
    }
}

#[test]
fn only_another_member_can_be_accepted_anew() {
    let accepting = |name: &str| {
        with(|s| {
            s.peers = peers(&["localhost:8082", "localhost:8083"]);
            s.accept_member = peers(&[name]);
        })
    };
    let judged = accepting("127.0.0.1:8083").unwrap();
    let cluster = judged.cluster.unwrap();
    assert_eq!(
        cluster.accept,
        [cluster.topology.find("localhost:8083").unwrap()]
    );
    assert!(judged.notes[0].contains("next start"), "{:?}", judged.notes);
    for name in ["localhost:8081", "localhost:8084"] {
        let refused = accepting(name).unwrap_err();
        assert!(
            refused.error.contains("KVSTORE_ACCEPT_MEMBER"),
            "{refused:?}"
        );
    }
}

#[test]
fn zones_are_of_members_and_part_of_what_members_agree_on() {
    let zoned = |zones: &[(&str, &str)]| {
        with(|s| {
            s.peers = peers(&["localhost:8082", "localhost:8083"]);
            let owned = |(member, zone): &(&str, &str)| (member.to_string(), zone.to_string());
            s.zones = zones.iter().map(owned).collect();
        })
    };
    let topology = |zones: &[(&str, &str)]| zoned(zones).unwrap().cluster.unwrap().topology;
    let plain = topology(&[]);
    let spread = topology(&[("127.0.0.1:8081", "a"), ("LOCALHOST:8083", "b")]);
    let zones: Vec<&str> = spread.members().iter().map(|m| m.zone.as_str()).collect();
    assert_eq!(zones, ["a", "", "b"]);
    assert_ne!(spread.digest(), plain.digest());
    assert!(
        spread.fields().contains("zones=a,,b;"),
        "{}",
        spread.fields()
    );
    for (zones, told) in [
        (
            &[("localhost:8084", "a")][..],
            "localhost:8084 is no member",
        ),
        (
            &[("localhost:8082", "a"), ("127.0.0.1:8082", "b")],
            "127.0.0.1:8082 is listed twice",
        ),
    ] {
        let refused = zoned(zones).unwrap_err();
        assert!(refused.error.contains("CLUSTER_ZONES"), "{refused:?}");
        assert!(refused.error.contains(told), "{refused:?}");
    }
    // A standalone node does not use zones, but an unknown member is still an error.
    assert!(with(|s| s.zones = vec![("other:1".into(), "a".into())]).is_err());
}

#[test]
fn a_short_secret_is_refused_and_never_shown() {
    let short = with(|s| {
        s.peers = peers(&["localhost:8082"]);
        s.cluster_secret = Some("hush".to_string());
    });
    let error = short.unwrap_err();
    assert!(error.error.contains("CLUSTER_SECRET"), "{error:?}");
    assert!(!format!("{error:?}").contains("hush"));
}

#[test]
fn few_virtual_nodes_are_commented_upon() {
    let five = [
        "localhost:8082",
        "localhost:8083",
        "localhost:8084",
        "localhost:8085",
    ];
    let judged = with(|s| s.peers = peers(&five)).unwrap();
    assert!(
        judged.notes[0].contains("CLUSTER_VIRTUAL_NODES=128"),
        "{:?}",
        judged.notes
    );
    let three = with(|s| s.peers = peers(&five[..2])).unwrap();
    assert!(three.notes.is_empty());
}

/// Covers every combination of a non-loopback address, a token, a secret, other members and `-insecure-no-auth`.
#[test]
fn nobody_is_let_in_by_oversight() {
    let refused = |open: bool, token: bool, secret: bool, members: bool, loud: bool| {
        let judged = with(|s| {
            if open {
                s.listen = vec!["0.0.0.0".parse().unwrap()];
            }
            if members {
                s.peers = peers(&["localhost:8082"]);
            }
            s.token.value = token.then(|| "0123456789abcdef".to_string());
            s.cluster_secret = secret.then(|| "0123456789abcdef".to_string());
            s.insecure_no_auth = loud;
        });
        judged.err().map(|error| error.error)
    };
    for case in 0..32 {
        let is = |bit: u32| case >> bit & 1 == 1;
        let (open, token, secret, members, loud) = (is(0), is(1), is(2), is(3), is(4));
        let found = refused(open, token, secret, members, loud);
        let wanted = match (open, token, secret, members, loud) {
            (_, _, _, _, true) => None,
            (true, false, ..) => Some("NET_LISTEN (default): 0.0.0.0 is reachable"),
            (_, true, false, true, _) => Some("CLIENT_TOKEN is set and CLUSTER_SECRET is not"),
            _ => None,
        };
        let case = (open, token, secret, members, loud);
        assert_eq!(found.is_some(), wanted.is_some(), "{case:?}: {found:?}");
        if let (Some(found), Some(wanted)) = (found, wanted) {
            assert!(found.starts_with(wanted), "{case:?}: {found}");
        }
    }
}
