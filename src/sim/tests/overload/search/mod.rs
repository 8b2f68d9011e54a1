//! A seeded search for loads that overload control handles badly (docs/simulator.md#overload).
//!
//! Each seed draws machines and clients for one of the three `properties`.

mod properties;
mod testbed;

use std::collections::BTreeMap;

use fastrand::Rng;

use self::properties::{Group, Load, Spell, Verdict, it_works, no_harm, no_needless_refusal};
use self::testbed::{Flaw, Kind, Machines, PATIENT, Work};
use super::*;
use crate::base::bugs::{self, Bug};
use crate::sim::tests::seeds;

const KINDS: [Kind; 8] =
    [Kind::Get, Kind::MultiGet, Kind::Scan, Kind::Put, Kind::Batch, Kind::Conditional, Kind::Transaction, Kind::Order];

const FAST_DISK_OPERATIONS: u64 = 20_000;

const THREE_MEMBERS: Machines = Machines {
    seed: 1,
    members: 3,
    cores: 1,
    disk_operations: 1000,
    distance: Duration::ZERO,
    flaw: Flaw::None,
    resets: false,
};

fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn draw_machines(rng: &mut Rng, seed: u64, distances_ms: &[u64]) -> Machines {
    let members = pick(rng, &[1, 3, 3, 5]);
    let flaws = [Flaw::Distant(ms(rng.u64(300..1300))), Flaw::SlowDisk(ms(rng.u64(100..3000)))];
    Machines {
        seed,
        members,
        cores: rng.usize(1..=2),
        disk_operations: rng.u64(100..300),
        distance: if members > 1 { ms(pick(rng, distances_ms)) } else { Duration::ZERO },
        flaw: if members > 1 && rng.u8(..3) == 0 { pick(rng, &flaws) } else { Flaw::None },
        resets: rng.u8(..4) == 0,
    }
}

/// Draws work that does not need the slow member, if there is one.
fn draw_work(rng: &mut Rng, machines: Machines) -> Work {
    let kind = pick(rng, &KINDS);
    let first = usize::from(kind >= Kind::Conditional);
    let levels = if machines.flaw == Flaw::None { &["one", "quorum", "all"][first..] } else { &["quorum"] };
    Work { kind, level: pick(rng, levels), is_cached: false }
}

/// Draws up to three groups that share `load`. They often do the same work.
fn draw_groups(rng: &mut Rng, machines: Machines, load: f64, timeouts_ms: &[u64]) -> Vec<Group> {
    let weights: Vec<f64> = (0..rng.u8(1..=3)).map(|_| 0.2 + rng.f64()).collect();
    let mut work = draw_work(rng, machines);
    let mut groups = Vec::new();
    for weight in &weights {
        if rng.bool() {
            work = draw_work(rng, machines);
        }
        let load = Load::Share(load * weight / weights.iter().sum::<f64>());
        groups.push(Group { work, load, timeout: ms(pick(rng, timeouts_ms)), reuses_connections: rng.bool() });
    }
    groups
}

/// Sometimes adds reads from memory to the first group, if that reads.
fn add_cache_hits(rng: &mut Rng, machines: Machines, groups: &mut Vec<Group>) {
    let first = groups[0];
    if first.work.kind <= Kind::MultiGet && rng.bool() {
        let load = Load::Rate(machines.disk_operations as f64 * pick(rng, &[0.5, 2.0, 8.0]));
        groups.push(Group { work: Work { is_cached: true, ..first.work }, load, reuses_connections: true, ..first });
    }
}

/// Often gives fast disks to a cluster that serves only a popular key. Its groups then take as long whatever their
/// size. Any other work would be too quick to simulate on such disks.
fn vary_for_orders(rng: &mut Rng, machines: Machines, groups: &[Group]) -> Machines {
    if groups.iter().all(|group| group.work.kind == Kind::Order) && machines.members > 1 && rng.bool() {
        return Machines { disk_operations: FAST_DISK_OPERATIONS, distance: ms(rng.u64(5..40)), ..machines };
    }
    machines
}

fn look_for_needless_refusals(rng: &mut Rng, seed: u64) -> Result<Verdict, String> {
    let machines = draw_machines(rng, seed, &[0, 2, 40, 200, 400]);
    let load = 0.1 + 0.3 * rng.f64();
    let mut groups = draw_groups(rng, machines, load, &[150, 300, 1000, 3000, 10_000]);
    for group in &mut groups {
        if let Load::Share(share) = group.load
            && rng.u8(..3) == 0
        {
            group.load = Load::Bursts(share);
        }
    }
    add_cache_hits(rng, machines, &mut groups);
    if machines.flaw != Flaw::None {
        let kind = if groups[0].work.kind == Kind::Get { Kind::Get } else { Kind::Put };
        let work = Work { kind, level: "all", is_cached: false };
        groups.push(Group { work, load: Load::Rate(10.0), ..groups[0] });
    }
    let delay = ms(rng.u64(200..900));
    let spells = [None, Some(Spell::SlowLinks(delay)), Some(Spell::SlowDisks(delay)), Some(Spell::ThrottledDisks)];
    let spell = pick(rng, &spells);
    let machines = vary_for_orders(rng, machines, &groups);
    no_needless_refusal(machines, &groups, spell).map_err(|why| format!("{machines:?}, {spell:?}: {why}"))
}

fn look_for_harm(rng: &mut Rng, seed: u64) -> Result<Verdict, String> {
    let machines = draw_machines(rng, seed, &[0, 2, 40, 200]);
    let load = pick(rng, &[0.6, 0.9, 1.1, 1.5, 3.0]);
    let mut groups = draw_groups(rng, machines, load, &[150, 300, 1000, 2000]);
    add_cache_hits(rng, machines, &mut groups);
    let machines = vary_for_orders(rng, machines, &groups);
    no_harm(machines, &groups).map_err(|why| format!("{machines:?}: {why}"))
}

fn look_for_collapse(rng: &mut Rng, seed: u64) -> Result<Verdict, String> {
    let mut machines = draw_machines(rng, seed, &[0, 2, 10]);
    let mut work = draw_work(rng, machines);
    if machines.members == 3 && rng.u8(..4) == 0 {
        machines.flaw = pick(rng, &[Flaw::NarrowLinks, Flaw::BusyCpu]);
        machines.disk_operations = 2000;
        work = Work { kind: Kind::LongPut, level: "all", is_cached: false };
    }
    let timeout = ms(pick(rng, &[500, 1000, 2000]));
    let mut groups = vec![Group { work, load: Load::Share(2.0), timeout, reuses_connections: rng.bool() }];
    add_cache_hits(rng, machines, &mut groups);
    let machines = vary_for_orders(rng, machines, &groups);
    it_works(machines, &groups).map_err(|why| format!("{machines:?}: {why}"))
}

fn run_seed(seed: u64) -> Result<Verdict, String> {
    let search = [look_for_needless_refusals, look_for_harm, look_for_collapse][seed as usize % 3];
    search(&mut Rng::with_seed(seed), seed)
}

#[test]
#[ignore = "long run"]
fn overload_control_helps_and_does_no_harm() {
    let mut failed = Vec::new();
    let mut verdicts = BTreeMap::<Verdict, u32>::new();
    for seed in seeds(30) {
        match run_seed(seed) {
            Ok(verdict) => *verdicts.entry(verdict).or_default() += 1,
            Err(why) => {
                eprintln!("SEED={seed}: {why}");
                failed.push(seed);
            }
        }
    }
    eprintln!("seeds by verdict: {verdicts:?}");
    assert!(failed.is_empty(), "SEED=n cargo long --lib -- --ignored overload_control repeats one of {failed:?}");
}

fn puts(level: &'static str, load: Load, timeout: Duration) -> Group {
    Group { work: Work { kind: Kind::Put, level, is_cached: false }, load, timeout, reuses_connections: true }
}

#[test]
#[ignore = "long run"]
fn bursts_are_answered_again_after_a_slow_spell() {
    for spell in [Spell::SlowLinks(ms(700)), Spell::SlowDisks(ms(700))] {
        let bursts = puts("quorum", Load::Bursts(0.09), SECOND);
        let reads = Group { work: Work { kind: Kind::Get, ..bursts.work }, load: Load::Rate(60.0), ..bursts };
        assert_eq!(no_needless_refusal(THREE_MEMBERS, &[bursts, reads], Some(spell)), Ok(Verdict::Holds));
    }
}

#[test]
#[ignore = "long run"]
fn distance_is_not_taken_for_a_queue() {
    let patient = Group { reuses_connections: false, ..puts("quorum", Load::Rate(10.0), PATIENT) };
    let groups = [puts("quorum", Load::Rate(100.0), ms(300)), patient];
    assert_eq!(no_needless_refusal(Machines { distance: ms(200), ..THREE_MEMBERS }, &groups, None), Ok(Verdict::Holds));
}

#[test]
#[ignore = "long run"]
fn a_slow_member_does_not_get_the_requests_refused_that_do_not_need_it() {
    for flaw in [Flaw::Distant(ms(1200)), Flaw::SlowDisk(ms(1200))] {
        for kind in [Kind::Put, Kind::Get] {
            let groups = ["all", "quorum"].map(|level| Group {
                work: Work { kind, level, is_cached: false },
                ..puts(level, Load::Rate(10.0), SECOND)
            });
            assert_eq!(no_needless_refusal(Machines { flaw, ..THREE_MEMBERS }, &groups, None), Ok(Verdict::Holds));
        }
    }
}

#[test]
#[ignore = "long run"]
fn a_distant_proposer_is_not_taken_for_a_queue() {
    let work = Work { kind: Kind::Conditional, level: "quorum", is_cached: false };
    let groups = [Group { work, ..puts("quorum", Load::Rate(40.0), ms(300)) }];
    let machines = Machines { flaw: Flaw::Distant(ms(1200)), ..THREE_MEMBERS };
    assert_eq!(no_needless_refusal(machines, &groups, None), Ok(Verdict::Holds));
}

/// In 534, orders wait behind one that a distant member has held up. In 942, a slow disk lets that member propose.
#[test]
#[ignore = "long run"]
fn the_wait_behind_a_distant_proposer_is_not_taken_for_a_queue() {
    for seed in [534, 942] {
        assert_eq!(run_seed(seed), Ok(Verdict::Holds), "{seed}");
    }
}

#[test]
#[ignore = "long run"]
fn a_timeout_of_less_than_twice_the_distance_gets_no_request_refused_needlessly() {
    for seed in [2532, 2685, 2808] {
        assert_eq!(run_seed(seed), Ok(Verdict::Holds), "{seed}");
    }
}

/// Runs the machines and clients of a seed under several schedules, of which most must hold.
fn assert_mostly_holds(search: fn(&mut Rng, u64) -> Result<Verdict, String>, seed: u64, schedules: u64) {
    let mut held = 0;
    for schedule in seed..seed + schedules {
        let verdict = search(&mut Rng::with_seed(seed), schedule);
        eprintln!("schedule {schedule}: {verdict:?}");
        held += u64::from(matches!(verdict, Ok(Verdict::Holds | Verdict::HoldsOnAverage)));
    }
    assert!(2 * held > schedules, "seed {seed} holds under {held} of {schedules} schedules");
}

/// There are many reads from memory, and only one member's disk is slow.
#[test]
#[ignore = "long run"]
fn a_limit_allows_hedging_around_a_slow_member() {
    assert_mostly_holds(look_for_needless_refusals, 654, 7);
}

/// There are many reads from memory, and all disks are overloaded.
#[test]
#[ignore = "long run"]
fn a_limit_allows_no_hedging_among_overloaded_disks() {
    assert_mostly_holds(look_for_collapse, 3602, 3);
}

#[test]
#[ignore = "long run"]
fn groups_are_not_made_smaller_if_that_makes_them_no_quicker() {
    let work = Work { kind: Kind::Order, level: "quorum", is_cached: false };
    let groups = [Group { work, ..puts("quorum", Load::Rate(150.0), ms(700)) }];
    let machines = Machines { disk_operations: FAST_DISK_OPERATIONS, distance: ms(20), ..THREE_MEMBERS };
    let verdict = no_harm(machines, &groups);
    assert!(verdict.is_ok(), "{verdict:?}");
}

#[test]
#[ignore = "long run"]
fn the_promises_that_a_rush_leaves_open_do_not_keep_the_disks_overloaded() {
    let work = Work { kind: Kind::Conditional, level: "all", is_cached: false };
    let groups = [Group { work, ..puts("all", Load::Share(2.0), 2 * SECOND) }];
    assert_eq!(it_works(Machines { cores: 2, disk_operations: 117, ..THREE_MEMBERS }, &groups), Ok(Verdict::Holds));
}

#[test]
#[ignore = "long run"]
fn a_control_that_never_refuses_is_caught() {
    let groups = [puts("quorum", Load::Share(2.0), SECOND)];
    let machines = Machines { disk_operations: 100, ..THREE_MEMBERS };
    assert_eq!(it_works(machines, &groups), Ok(Verdict::Holds));
    bugs::inject(Some(Bug::OverloadNeverRefused));
    let found = it_works(machines, &groups);
    bugs::inject(None);
    assert!(found.is_err());
}
