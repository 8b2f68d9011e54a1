//! A seeded search for requests that fail because one member is silent (docs/simulator.md#one-silent-member).

mod judge;
mod plan;
mod testbed;

use self::judge::{Totals, judge};
use self::plan::{Cause, Kind, Plan, Silence, ms};
use self::testbed::Testbed;
use super::seeds;
use crate::base::bugs::{self, Bug};
use crate::node::tests::cluster::fixture::{A, C, ip_of};
use crate::sim::rush::{Patience, Rush, is_overloaded};

#[test]
fn one_silent_member_fails_no_request() {
    let mut totals = Totals::default();
    let mut failed = Vec::new();
    for seed in seeds(20) {
        let testbed = Testbed::start(Plan::draw(seed));
        if let Err(why) = judge(&testbed, &testbed.run(), &mut totals) {
            eprintln!("SEED={seed}: {:?}: {why}", testbed.plan);
            failed.push(seed);
        }
    }
    eprintln!("{totals:?}");
    assert!(failed.is_empty(), "SEED=n cargo test --lib one_silent_member repeats one of {failed:?}");
    assert!(totals.excused_distance <= 10 + totals.required / 2000, "{totals:?}");
    assert!(totals.excused_turns <= 10 + totals.required / 2000, "{totals:?}");
}

#[test]
#[ignore = "long run"]
fn suspecting_everybody_at_once_is_caught_without_any_silence() {
    let plan = Plan { distances: vec![ms(5); 3], per_second: 40, kinds: vec![Kind::Increment], ..Plan::draw(0) };
    assert!(plan.silences.is_empty());
    for bug in [None, Some(Bug::EverybodySuspected)] {
        let testbed = Testbed::start(plan.clone());
        bugs::inject(bug);
        let exchanges = testbed.run();
        bugs::inject(None);
        let found = judge(&testbed, &exchanges, &mut Totals::default());
        assert_eq!(found.as_ref().is_err_and(|why| why.contains("outcome: unknown")), bug.is_some(), "{found:?}");
    }
}

/// The put comes 0.32 s after a freeze. Its coordinator may not have pinged the frozen member since it last heard it.
#[test]
#[ignore = "long run"]
fn a_put_in_an_idle_cluster_does_not_rely_on_a_member_that_has_gone_quiet() {
    let run = |seed, bug| {
        let plan = Plan {
            distances: vec![ms(8); 3],
            per_second: 1,
            kinds: vec![Kind::Overwrite],
            silences: vec![Silence { member: A, cause: Cause::Frozen, from: ms(680), until: ms(3000) }],
            span: ms(2000),
            ..Plan::draw(seed)
        };
        let mut testbed = Testbed::start(plan);
        // The seeds begin at different points between two pings.
        testbed.cluster.world.run_for(ms(seed * 50 % 500));
        testbed.began = testbed.cluster.world.now();
        bugs::inject(bug);
        let exchanges = testbed.run();
        bugs::inject(None);
        judge(&testbed, &exchanges, &mut Totals::default())
    };
    let is_unknown = |seed: &u64| run(*seed, Some(Bug::QuietPeerAsked)).is_err_and(|why| why.contains("unknown"));
    let seed = (0..200).find(is_unknown).expect("some put is declined by the member that answers");
    assert_eq!(run(seed, None), Ok(()), "SEED={seed}");
}

#[test]
#[ignore = "long run"]
fn a_frozen_proposer_is_not_taken_for_overload() {
    for seed in seeds(6) {
        let length = ms([2200, 900, 1400][seed as usize % 3]);
        let freeze = |from| Silence { member: C, cause: Cause::Frozen, from, until: from + length };
        let plan = Plan {
            distances: vec![ms(seed % 2); 3],
            kinds: vec![Kind::Create],
            silences: [1000, 5100, 9200].map(ms).map(freeze).into(),
            ..Plan::draw(seed)
        };
        let testbed = Testbed::start(plan.clone());
        let rush = Rush::new(&testbed.cluster.client, ip_of(A)..=ip_of(C - 1));
        rush.offer(200, ms(13_000), move |number| (vec![plan.request(number).into_bytes()], Patience::Closes(ms(500))));
        testbed.follow_silences();
        testbed.cluster.world.run_for(ms(4000));
        let refused = rush.exchanges.take().into_iter().filter(|exchange| is_overloaded(&exchange.replies[0].0));
        assert_eq!(refused.count(), 0, "SEED={seed}");
    }
}
