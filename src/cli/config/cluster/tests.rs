//! Tests of the validation of members, quorums and authentication, and of the error messages.

use super::*;

fn validate_with(change: impl FnOnce(&mut Settings)) -> Result<MemberSetup, StartError> {
    let mut settings = Settings::defaults();
    change(&mut settings);
    validate_member(&settings, false)
}

fn peers(list: &[&str]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

fn names(setup: &MemberSetup) -> Vec<&str> {
    let members = setup.cluster.iter().flat_map(|cluster| cluster.topology.members());
    members.map(|member| member.name.as_str()).collect()
}

#[test]
fn a_standalone_node_has_one_replica() {
    for own in [&[][..], &["localhost:8081"], &["127.0.0.1:8081", "[::1]:8081"], &["me.example:8081"]] {
        let setup = validate_with(|settings| {
            settings.peers = peers(own);
            settings.host_names = peers(&["me.example"]);
        })
        .unwrap();
        let replication = setup.replication;
        let got = (replication.replication_factor, replication.write_quorum, replication.read_quorum);
        assert_eq!(got, (1, 1, 1), "{own:?}");
        assert!(setup.cluster.is_none(), "{own:?}");
    }
}

/// Covers the three startup commands of the original implementation, also with the node itself in the list.
#[test]
fn members_are_the_peers_and_this_node_in_any_spelling() {
    let want = ["localhost:8081", "localhost:8082", "localhost:8083"];
    for list in [
        &["localhost:8082", "localhost:8083"][..],
        &["localhost:8081", "localhost:8082", "localhost:8083"],
        &["127.0.0.1:8083", "LOCALHOST:8082", "[::1]:8081", "localhost:8083"],
    ] {
        let setup = validate_with(|settings| settings.peers = peers(list)).unwrap();
        assert_eq!(names(&setup), want, "{list:?}");
        let cluster = setup.cluster.unwrap();
        assert_eq!((cluster.me, cluster.topology.replication_factor()), (NodeId(0), 3));
        assert_eq!(cluster.quorums(3), (2, 2));
    }
    let second = validate_with(|settings| {
        settings.port = 8082;
        settings.peers = peers(&["localhost:8081", "localhost:8083"]);
    })
    .unwrap();
    assert_eq!(names(&second), want);
    assert_eq!(second.cluster.unwrap().me, NodeId(1));
}

#[test]
fn a_node_with_remote_peers_needs_a_reachable_name() {
    let remote = peers(&["10.0.0.2:8081", "10.0.0.3:8081"]);
    let error = validate_with(|settings| settings.peers = remote.clone()).unwrap_err();
    assert!(error.error.contains("10.0.0.2:8081 is on another machine"), "{error:?}");
    assert!(error.hint.contains("-advertise"), "{error:?}");
    let setup = validate_with(|settings| {
        settings.peers = remote.clone();
        settings.advertise = Some("10.0.0.1:8081".to_string());
    });
    let setup = setup.unwrap();
    assert_eq!(names(&setup)[0], "10.0.0.1:8081");
    let listed = validate_with(|settings| {
        settings.peers = peers(&["10.0.0.1:8081", "10.0.0.2:8081"]);
        settings.listen = vec!["10.0.0.1".parse().unwrap()];
        settings.insecure_no_auth = true;
    });
    assert_eq!(listed.unwrap().cluster.unwrap().me, NodeId(0));
}

#[test]
fn an_explicit_unreachable_quorum_is_rejected() {
    for name in ["CLUSTER_WRITE_QUORUM", "CLUSTER_READ_QUORUM"] {
        let with_quorum = |quorum: u16, list: &[&str]| {
            validate_with(|settings| {
                settings.peers = peers(list);
                settings.quorums = ChosenQuorums { write: Some(quorum), read: Some(quorum) };
                settings.sources.insert(name, Source::Environment);
            })
        };
        let error = with_quorum(2, &[]).unwrap_err();
        assert!(error.error.contains(&format!("{name} (environment)")), "{error:?}");
        assert!(with_quorum(2, &["localhost:8082"]).is_ok());
        assert!(with_quorum(3, &["localhost:8082"]).is_err());
    }
    let many: Vec<String> = (1..20).map(|n| format!("localhost:{n}")).collect();
    let error = validate_with(|settings| {
        settings.peers = many;
        settings.replication_factor = 9;
    });
    let error = error.unwrap_err();
    assert!(error.error.contains("CLUSTER_REPLICATION_FACTOR"), "{error:?}");
}

/// Each of N, W and R must reach the cluster configuration independently of the others.
#[test]
fn n_w_and_r_are_those_of_the_environment() {
    for (n, w, r) in [(1, 1, 1), (2, 1, 2), (3, 3, 1), (3, 1, 3), (4, 2, 3), (5, 4, 1)] {
        let setup = validate_with(|settings| {
            settings.peers = (1..=5).map(|n| format!("localhost:808{n}")).collect();
            let pairs = [("CLUSTER_REPLICATION_FACTOR", n), ("CLUSTER_WRITE_QUORUM", w), ("CLUSTER_READ_QUORUM", r)];
            let pairs = pairs.map(|(name, number): (_, u16)| (name.into(), number.to_string().into()));
            settings.apply_environment(pairs.into_iter()).unwrap();
        });
        let cluster = setup.unwrap().cluster.unwrap();
        assert_eq!((cluster.topology.replication_factor(), cluster.quorums(n)), (usize::from(n), (w, r)));
    }
}

#[test]
fn w_and_r_are_majorities_unless_they_are_set() {
    for (members, variable, expected) in [
        (1, ("CLUSTER_REPLICATION_FACTOR", "3"), (1, 1)),
        (2, ("CLUSTER_REPLICATION_FACTOR", "3"), (2, 2)),
        (5, ("CLUSTER_REPLICATION_FACTOR", "3"), (2, 2)),
        (5, ("CLUSTER_REPLICATION_FACTOR", "5"), (3, 3)),
        (3, ("CLUSTER_REPLICATION_FACTOR", "5"), (2, 2)),
        (3, ("CLUSTER_WRITE_QUORUM", "3"), (3, 2)),
        (3, ("CLUSTER_READ_QUORUM", "1"), (2, 1)),
        (3, ("CLUSTER_CONSISTENCY", "one"), (1, 1)),
    ] {
        let setup = validate_with(|settings| {
            settings.peers = (1..=members).map(|n| format!("localhost:808{n}")).collect();
            settings.apply_environment([(variable.0.into(), variable.1.into())].into_iter()).unwrap();
        });
        let replication = setup.unwrap().replication;
        assert_eq!((replication.write_quorum, replication.read_quorum), expected, "{members} with {variable:?}");
    }
}

#[test]
fn zones_must_name_members_and_change_the_topology_digest() {
    let zoned = |zones: &[(&str, &str)]| {
        validate_with(|settings| {
            settings.peers = peers(&["localhost:8082", "localhost:8083"]);
            let owned = |(member, zone): &(&str, &str)| (member.to_string(), zone.to_string());
            settings.zones = zones.iter().map(owned).collect();
        })
    };
    let topology = |zones: &[(&str, &str)]| zoned(zones).unwrap().cluster.unwrap().topology;
    let plain = topology(&[]);
    let spread = topology(&[("127.0.0.1:8081", "a"), ("LOCALHOST:8083", "b")]);
    let zones: Vec<&str> = spread.members().iter().map(|member| member.zone.as_str()).collect();
    assert_eq!(zones, ["a", "", "b"]);
    assert_ne!(spread.digest(), plain.digest());
    assert!(spread.fields().contains("zones=a,,b;"), "{}", spread.fields());
    for (zones, expected) in [
        (&[("localhost:8084", "a")][..], "localhost:8084 is no member"),
        (&[("localhost:8082", "a"), ("127.0.0.1:8082", "b")], "127.0.0.1:8082 is listed twice"),
    ] {
        let refused = zoned(zones).unwrap_err();
        assert!(refused.error.contains("CLUSTER_ZONES"), "{refused:?}");
        assert!(refused.error.contains(expected), "{refused:?}");
    }
    // A standalone node does not use zones, but an unknown member is still an error.
    assert!(validate_with(|settings| settings.zones = vec![("other:1".into(), "a".into())]).is_err());
}

#[test]
fn a_short_secret_is_refused_and_never_shown() {
    let short = validate_with(|settings| {
        settings.peers = peers(&["localhost:8082"]);
        settings.cluster_secret = Some("hush".to_string());
    });
    let error = short.unwrap_err();
    assert!(error.error.contains("CLUSTER_SECRET"), "{error:?}");
    assert!(!format!("{error:?}").contains("hush"));
}

#[test]
fn few_virtual_nodes_cause_a_note() {
    let five = ["localhost:8082", "localhost:8083", "localhost:8084", "localhost:8085"];
    let setup = validate_with(|settings| settings.peers = peers(&five)).unwrap();
    assert!(setup.notes[0].contains("CLUSTER_VIRTUAL_NODES=128"), "{:?}", setup.notes);
    let three = validate_with(|settings| settings.peers = peers(&five[..2])).unwrap();
    assert!(three.notes.is_empty());
}

/// Covers every combination of a non-loopback address, a token, a secret, other members and `-insecure-no-auth`.
#[test]
fn unauthenticated_access_needs_an_explicit_flag() {
    let refused = |open: bool, token: bool, secret: bool, members: bool, insecure: bool| {
        let setup = validate_with(|settings| {
            if open {
                settings.listen = vec!["0.0.0.0".parse().unwrap()];
            }
            if members {
                settings.peers = peers(&["localhost:8082"]);
            }
            settings.token.value = token.then(|| "0123456789abcdef".to_string());
            settings.cluster_secret = secret.then(|| "0123456789abcdef".to_string());
            settings.insecure_no_auth = insecure;
        });
        setup.err().map(|error| error.error)
    };
    for case in 0..32 {
        let is = |bit: u32| case >> bit & 1 == 1;
        let open = is(0);
        let token = is(1);
        let secret = is(2);
        let members = is(3);
        let insecure = is(4);
        let found = refused(open, token, secret, members, insecure);
        let expected = match (open, token, secret, members, insecure) {
            (_, _, _, _, true) => None,
            (true, false, ..) => Some("NET_LISTEN (default): 0.0.0.0 is reachable"),
            (_, true, false, true, _) => Some("CLIENT_TOKEN is set and CLUSTER_SECRET is not"),
            _ => None,
        };
        let case = (open, token, secret, members, insecure);
        assert_eq!(found.is_some(), expected.is_some(), "{case:?}: {found:?}");
        if let (Some(found), Some(expected)) = (found, expected) {
            assert!(found.starts_with(expected), "{case:?}: {found}");
        }
    }
}

#[test]
fn quorums_that_the_default_level_overrides_are_named() {
    let mut settings = Settings::defaults();
    settings.sources.insert("CLUSTER_READ_QUORUM", Source::Environment);
    assert_eq!(overridden_quorums_note(&settings), None);
    settings.default_level = crate::base::consistency::ConsistencyLevel::One;
    let note = "CLUSTER_CONSISTENCY=one applies instead of CLUSTER_READ_QUORUM";
    assert_eq!(overridden_quorums_note(&settings).as_deref(), Some(note));
}
