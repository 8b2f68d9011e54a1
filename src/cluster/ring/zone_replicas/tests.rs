//! Tests of the replicas per zone: their syntax, their placement, and the streams that keep a zone's quorums whole.

use super::*;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::cluster::epoch::{Configuration, Epoch};
use crate::cluster::placement::Placement;
use crate::cluster::ring::{Member, Ring, Topology};

/// Returns a topology whose member `n<i>` is in the zone that letter i of `zones` names. A dot leaves the member out.
fn topology(zones: &str, n: usize, replicas: Option<&str>) -> Result<Topology, String> {
    let members = zones.chars().enumerate().filter(|(_, zone)| *zone != '.');
    let members = members.map(|(at, zone)| Member { name: format!("n{at}"), zone: zone.to_string().trim().to_owned() });
    let replicas = replicas.map(ZoneReplicas::parse).transpose()?;
    Topology::new(members.collect(), n, 2)?.with_zone_replicas(replicas)
}

fn first_epoch(topology: &Topology) -> Epoch {
    Epoch::of(0, Configuration::of(topology, 0, |_| None))
}

fn joint(old: &Topology, new: Configuration) -> Placement {
    let epoch = Epoch { next: Some(new), ..first_epoch(old) };
    Placement::new(&epoch, |name| NodeId(name[1..].parse().unwrap()), 8).unwrap()
}

#[test]
fn lists_are_normalised_and_bad_ones_are_refused() {
    let parsed = ZoneReplicas::parse("west:3, eu:1:2").unwrap();
    assert_eq!((parsed.to_string().as_str(), parsed.total()), ("eu:1:2,west:3", 5));
    for bad in ["", "3", "a", "a:", ":1", "a:0", "a:-1", "a:1,", "a:1,a:2", "a:5,b:4", "a b:1", "a:65535,b:2"] {
        assert!(ZoneReplicas::parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn every_slice_has_the_chosen_replicas_in_each_zone() {
    let zones = "eeeewwwtx";
    let ring = Ring::new(&topology(zones, 3, Some("e:3,w:2,t:1")).unwrap());
    for slice in Slice::all() {
        let mut nodes = ring.replicas(slice).to_vec();
        nodes.sort_unstable();
        nodes.dedup();
        let found: String = nodes.iter().map(|node| &zones[node.index()..=node.index()]).collect();
        assert_eq!(found, "eeewwt");
    }
}

#[test]
fn members_that_do_not_suffice_are_named() {
    let refusal = |zones, replicas| topology(zones, 3, Some(replicas)).unwrap_err();
    assert!(refusal("eew", "e:2,w:2").ends_with("with 1 member in the zone w"));
    assert!(refusal("eew", "e:2,x:1").ends_with("with 0 members in the zone x"));
    assert!(refusal("ee ", "e:2").starts_with("n2 has no zone"));
}

#[test]
fn the_choice_survives_in_texts_and_epochs_and_changes_nothing_until_it_is_made() {
    let plain = topology("eewt", 3, None).unwrap();
    let fields = "members=n0,n1,n2,n3;zones=e,e,w,t;n=3;vnodes=2";
    assert_eq!(plain.fields(), fields);
    let chosen = topology("eewt", 1, Some("w:1,e:2")).unwrap();
    assert_eq!(chosen.fields(), format!("{fields};replicas=e:2,w:1"));
    assert_eq!(Topology::of_fields(&chosen.fields()), Some(chosen.clone()));
    let mut list = first_epoch(&chosen).list;
    assert_eq!(list.topology(), Ok(chosen));
    let mut contradicting = list.clone();
    contradicting.seats[0].place = "n0=1".to_owned();
    assert!(contradicting.topology().is_err());
    list.set_zone_replicas(None);
    assert_eq!(list, first_epoch(&plain).list);
}

#[test]
fn a_leaving_replica_streams_only_to_its_successor_in_the_zone() {
    let [old, new] = ["ew..", "..we"].map(|zones| topology(zones, 2, Some("e:1,w:1")).unwrap());
    let transfers = joint(&old, first_epoch(&new).list).transfers();
    let pairs: Vec<_> = transfers.iter().map(|transfer| (transfer.from.0, transfer.to.0)).collect();
    assert_eq!(pairs, [(0, 3), (1, 2)]);
}

/// Returns the first seed whose random change takes a row from half of a zone's replicas to fewer than half.
fn loses_rows_of_a_zone() -> Option<u64> {
    (0..100).find(|seed| {
        let mut rng = fastrand::Rng::with_seed(*seed);
        let [(old_zones, old), (new_zones, new)] = [(); 2].map(|()| {
            let others = (0..5).map(|_| ['e', 'e', 'w', '.'][rng.usize(..4)]);
            let zones: String = "ew".chars().chain(others).collect();
            let replicas = format!("e:{},w:1", rng.usize(1..=zones.matches('e').count()));
            let topology = topology(&zones, rng.usize(2..=5), rng.bool().then_some(&*replicas));
            (zones, topology.unwrap())
        });
        let placement = joint(&old, first_epoch(&new).list);
        Slice::all().step_by(256).any(|slice| {
            let in_east = |ring: &Ring, zones: &str| {
                let all = ring.replicas(slice).iter().copied();
                all.filter(|node| zones.as_bytes()[node.index()] == b'e').collect::<Vec<_>>()
            };
            let old = in_east(&placement.ring, &old_zones);
            let new = in_east(placement.next.as_ref().unwrap(), &new_zones);
            let sends = placement.stream_pairs(slice);
            let mut halves = (1..1u8 << old.len()).filter(|set| 2 * set.count_ones() as usize >= old.len());
            halves.any(|set| {
                let holds =
                    |node: NodeId| (0..).zip(&old).any(|(at, old_node)| *old_node == node && set >> at & 1 == 1);
                let gets = |node: NodeId| holds(node) || sends.iter().any(|send| send.1 == node && holds(send.0));
                2 * new.iter().filter(|node| gets(**node)).count() < new.len()
            })
        })
    })
}

#[test]
fn streaming_leaves_every_row_on_enough_replicas_of_its_zone() {
    assert_eq!(loses_rows_of_a_zone(), None);
    bugs::inject(Some(Bug::StreamsIgnoreZones));
    let caught = loses_rows_of_a_zone();
    bugs::inject(None);
    assert!(caught.is_some());
}
