//! Tests of the ring: golden tokens and replica lists, and properties of every topology.

use super::*;

const GOLDEN: &str = include_str!("../../../tests/golden/ring/ring.txt");

/// Parses a list of members. In `a b/east`, a has no zone, and b is in the zone east.
fn members(text: &str) -> Vec<Member> {
    text.split_whitespace()
        .map(|word| {
            let (name, zone) = word.split_once('/').unwrap_or((word, ""));
            Member { name: name.to_string(), zone: zone.to_string() }
        })
        .collect()
}

fn topology(text: &str, replication_factor: usize, virtual_nodes: u32) -> Topology {
    Topology::new(members(text), replication_factor, virtual_nodes).expect("a good topology")
}

/// Returns `count` members named `<stem>0:8081` and so on, spread over `zones` zones, or without zones if that is 0.
fn many(stem: &str, count: usize, zones: usize) -> String {
    (0..count)
        .map(|i| match zones {
            0 => format!("{stem}{i}:8081 "),
            _ => format!("{stem}{i}:8081/z{} ", i % zones),
        })
        .collect()
}

fn names<'a>(topology: &'a Topology, nodes: &[NodeId]) -> Vec<&'a str> {
    nodes.iter().map(|node| topology.members()[node.index()].name.as_str()).collect()
}

/// Returns the value of the named part of [`Topology::fields`].
fn value<'a>(fields: &'a str, name: &str) -> &'a str {
    let mut pairs = fields.split(';').filter_map(|pair| pair.split_once('='));
    pairs.find(|(found, _)| *found == name).expect("four fields").1
}

/// Returns the topology that a text of [`Topology::fields`] describes, built from its members in reverse order.
fn of_fields(fields: &str) -> Topology {
    let read = Topology::of_fields(fields).expect("a good topology");
    let members = read.members.into_iter().rev().collect();
    Topology::new(members, read.replication_factor, read.virtual_nodes).expect("the same")
}

/// The golden file was made with python-xxhash and a literal implementation of the two passes, not with this code.
#[test]
fn tokens_digests_and_replicas_match_the_golden_file() {
    let mut now = topology("x", 1, 1);
    let mut ring = Ring::new(&now);
    let mut seen = [0; 5];
    for line in GOLDEN.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let hex = |word: &str| u64::from_str_radix(word, 16).expect("hex digits");
        let kind = match words[0] {
            "token" => {
                let i = words[2].parse().expect("a number");
                assert_eq!(token(words[1], i), hex(words[3]), "{line}");
                0
            }
            "topology" => {
                now = of_fields(words[1]);
                ring = Ring::new(&now);
                assert_eq!(now.fields(), words[1]);
                1
            }
            "digest" => {
                assert_eq!(now.digest(), hex(words[1]), "{}", now.fields());
                2
            }
            "slice" => {
                let index: usize = words[1].parse().expect("a number");
                let slice = Slice::all().nth(index).expect("a slice");
                assert_eq!(names(&now, ring.replicas(slice)), words[2..], "{line}");
                3
            }
            "table" => {
                let bytes: Vec<u8> = ring.replicas.iter().flat_map(|node| node.0.to_le_bytes()).collect();
                assert_eq!(xxh3_64(&bytes), hex(words[1]), "{}", now.fields());
                4
            }
            _ => panic!("{line}"),
        };
        seen[kind] += 1;
    }
    assert!(seen[0] >= 10 && seen[1..].iter().all(|&n| n >= 5), "{seen:?}");
}

#[test]
fn malformed_topology_texts_are_rejected() {
    let good = topology("a b", 2, 10).fields();
    assert_eq!(Topology::of_fields(&good).expect("good").fields(), good);
    for bad in ["", "members=a", &good[1..], &good.replace("a,b", "b,a"), &good.replace("=2", "=3")] {
        assert_eq!(Topology::of_fields(bad), None, "{bad}");
    }
}

#[test]
fn equal_tokens_go_to_the_smaller_name_and_the_walk_wraps() {
    let topology = topology("c b a", 2, 1);
    let [a, b, c] = ["a", "b", "c"].map(|name| topology.find(name).expect("a member"));
    let ring = Ring::from_tokens(&topology, vec![(7 << 52, c), (7 << 52, a), (1 << 52, b)]);
    let at = |slice: usize| ring.replicas(Slice::all().nth(slice).expect("a slice"));
    assert_eq!((at(0), at(1)), (&[b, a][..], &[b, a][..]), "up to its token");
    assert_eq!((at(2), at(7)), (&[a, c][..], &[a, c][..]));
    assert_eq!((at(8), at(4095)), (&[b, a][..], &[b, a][..]), "past the end");
}

#[test]
fn invalid_topologies_are_rejected_with_a_reason() {
    let too_many = many("n", MEMBERS_MAX + 1, 0);
    let too_long = many(&"n".repeat(80), MEMBERS_MAX, 0);
    for (text, replication_factor, virtual_nodes, why) in [
        ("", 3, 10, "1 to 256 members, not 0"),
        (&too_many, 3, 10, "1 to 256 members, not 257"),
        ("a b a", 3, 10, "member a is listed twice"),
        ("a b", 0, 10, "at least 1 replica"),
        ("a b", 3, 0, "1 to 1024 virtual nodes, not 0"),
        ("a b", 3, 1025, "1 to 1024 virtual nodes, not 1025"),
        ("a b;c", 3, 10, "member name \"b;c\" holds ';'"),
        ("a b/x=y", 3, 10, "zone \"x=y\" holds '='"),
        ("a,b", 3, 10, "holds ','"),
        ("a \u{e9}", 3, 10, "holds '\u{e9}'"),
        ("a /east", 3, 10, "empty name"),
        (&"n".repeat(260), 3, 10, "name has more than 259 bytes"),
        (&too_long, 3, 10, "more than 16384"),
    ] {
        let refused = Topology::new(members(text), replication_factor, virtual_nodes);
        let error = refused.expect_err(why);
        assert!(error.contains(why), "{error}");
    }
    let most = topology(&many("node-with-a-long-name.example", MEMBERS_MAX, 3), 3, 10);
    assert_eq!(most.members().len(), MEMBERS_MAX);
    assert_eq!(topology("[::1]:8081 a:1/rack-2", 3, 1024).replication_factor(), 2);
}

#[test]
fn members_are_found_by_name_in_sorted_order() {
    let topology = topology("b:2 c:3 a:10 a:1", 3, 10);
    let nodes: Vec<NodeId> = (0..4).map(NodeId).collect();
    assert_eq!(names(&topology, &nodes), ["a:1", "a:10", "b:2", "c:3"]);
    assert_eq!(topology.find("a:10"), Some(NodeId(1)));
    assert_eq!(topology.find("a"), None);
    assert_eq!(topology.virtual_nodes(), 10);
}

#[test]
fn the_digest_ignores_member_order_and_covers_every_field() {
    let plain = topology("a b c/east d e", 3, 16);
    let mut shuffled = members("a b c/east d e");
    fastrand::Rng::with_seed(7).shuffle(&mut shuffled);
    assert_ne!(shuffled, plain.members(), "the shuffle shuffled");
    let other = Topology::new(shuffled, 3, 16).expect("a good topology");
    assert_eq!(other.digest(), plain.digest());
    assert_eq!(Ring::new(&other), Ring::new(&plain));
    for (changed, field) in [
        (topology("a b c/east d f", 3, 16), "members"),
        (topology("a b/east c d e", 3, 16), "zones"),
        (topology("a b c/east d e", 2, 16), "n"),
        (topology("a b c/east d e", 3, 17), "vnodes"),
    ] {
        assert_ne!(changed.digest(), plain.digest(), "{field}");
        let value = |topology: &Topology| value(&topology.fields(), field).to_owned();
        assert_ne!(value(&changed), value(&plain), "{field}");
    }
}

#[test]
fn every_slice_has_n_distinct_replicas_or_all_members() {
    for (count, zones, replication_factor) in [(1, 0, 3), (3, 0, 3), (3, 2, 3), (5, 0, 3), (9, 4, 5), (6, 3, 1)] {
        let topology = topology(&many("n", count, zones), replication_factor, 10);
        let ring = Ring::new(&topology);
        for slice in Slice::all() {
            let replicas = ring.replicas(slice);
            let distinct: BTreeSet<NodeId> = replicas.iter().copied().collect();
            assert_eq!(distinct.len(), replication_factor.min(count));
            assert_eq!(replicas.len(), distinct.len());
            for node in (0..count).map(node) {
                let listed = distinct.contains(&node);
                assert_eq!(ring.is_replica(slice, node), listed || replication_factor >= count);
            }
        }
    }
}

#[test]
fn replicas_are_spread_over_as_many_zones_as_possible() {
    for (text, replication_factor) in [
        (many("n", 9, 3), 3),
        (many("n", 9, 2), 3),
        (many("n", 12, 5), 3),
        ("a/x b/x c/x d/x e/x f/y".to_string(), 2),
        ("a/x b/x c/x d e".to_string(), 3),
    ] {
        let topology = topology(&text, replication_factor, 10);
        let ring = Ring::new(&topology);
        let zone = |node: &NodeId| topology.members()[node.index()].zone.as_str();
        let all: BTreeSet<&str> = topology.members().iter().map(|member| member.zone.as_str()).collect();
        for slice in Slice::all() {
            let used: BTreeSet<&str> = ring.replicas(slice).iter().map(zone).collect();
            assert_eq!(used.len(), replication_factor.min(all.len()), "{text}");
        }
    }
}

/// In reverse, this also shows what changes when a member leaves.
#[test]
fn a_member_that_joins_takes_slices_and_moves_nothing_else() {
    for (count, zones, virtual_nodes) in [(3, 0, 10), (5, 0, 128), (8, 3, 10), (6, 2, 16), (9, 4, 64)] {
        let before = topology(&many("n", count, zones), 3, virtual_nodes);
        let zone = if zones == 0 { "" } else { "/z1" };
        let joined = format!("{} m:8081{zone}", many("n", count, zones));
        let after = topology(&joined, 3, virtual_nodes);
        let new = after.find("m:8081").expect("it joined");
        let (old_ring, new_ring) = (Ring::new(&before), Ring::new(&after));
        let mut gained = 0;
        for slice in Slice::all() {
            let old = names(&before, old_ring.replicas(slice));
            let now = names(&after, new_ring.replicas(slice));
            if !new_ring.is_replica(slice, new) {
                assert_eq!(old, now, "not gained, so not touched");
                continue;
            }
            gained += 1;
            let lost = old.iter().filter(|name| !now.contains(name)).count();
            assert_eq!(lost, 1, "{old:?} -> {now:?}");
        }
        assert!(gained > 0 && gained < SLICES, "{gained}");
        assert_eq!(gained, new_ring.load().slices[new.index()]);
    }
}

/// Compares the average imbalance of several clusters of one size with loose bounds around a simulation that used other
/// names.
#[test]
fn load_is_as_uneven_as_simulated() {
    for (count, virtual_nodes, simulated) in
        [(3, 10, 1.0), (5, 10, 1.23), (5, 128, 1.06), (10, 10, 1.29), (10, 128, 1.08), (30, 10, 1.42), (30, 128, 1.11)]
    {
        let clusters = ["node", "10.0.0.", "kv-", "localhost:80", "s", "host"];
        let sum: f64 = clusters
            .iter()
            .map(|stem| {
                let topology = topology(&many(stem, count, 0), 3, virtual_nodes);
                let load = Ring::new(&topology).load();
                assert_eq!(load.slices.iter().sum::<usize>(), SLICES * 3);
                load.max_over_mean
            })
            .sum();
        let over = sum / clusters.len() as f64 - 1.0;
        let expected = simulated - 1.0;
        assert!(
            (expected * 0.7..=expected * 1.3).contains(&over),
            "{count} members, {virtual_nodes} tokens: {over:.3} over the mean, simulated {expected:.3}"
        );
    }
}
