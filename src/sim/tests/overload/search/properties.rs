//! The three properties of overload control, each checked for given machines and clients.

use std::collections::BTreeMap;

use super::super::*;
use super::testbed::{Capacity, Flaw, Kind, Machines, Testbed, Work};
use crate::cluster::standing::PING_INTERVAL;
use crate::node::tests::cluster::fixture::NETWORK_TIMEOUT;

const SPELL_SPAN: Duration = Duration::from_secs(5);
/// The time beyond the clients' timeout for which a limit may outlast its cause.
const RECOVERY: Duration = Duration::from_secs(2);
/// The time for which a property is observed after the cluster has settled.
const OBSERVATION: Duration = Duration::from_secs(6);
/// The time over which a rush and the capacity are measured again if that observation falls short. A few seconds can
/// hold the creation of a log segment, or too few answers of slow requests for a ratio.
const LONG_OBSERVATION: Duration = Duration::from_secs(30);
/// The share of the capacity that a rush must get answered, and the share in the known cases that fall short of it.
const PROMISED_SHARE: f64 = 0.8;
const EXCUSED_SHARE: f64 = 0.65;
/// With fewer answers than this, chance decides their ratio.
const ANSWERS_MIN: usize = 200;
/// The runs whose answers are added up if the first shows harm. Near the capacity, chance decides when a queue builds
/// up, and two runs without the control can differ by a factor of two.
const HARM_RUNS: u64 = 25;

type Answers = BTreeMap<Kind, usize>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Holds,
    /// The property holds only over `LONG_OBSERVATION`, or over `HARM_RUNS`.
    HoldsOnAverage,
    /// A rush gets only the `EXCUSED_SHARE` answered, for a reason that the manual names.
    Excused,
    /// The manual does not promise the property for this load.
    Excluded,
}

/// Clients that are alike.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub work: Work,
    pub load: Load,
    pub timeout: Duration,
    pub reuses_connections: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Load {
    /// Requests at random times, at this multiple of the capacity.
    Share(f64),
    /// This share of the capacity, in bursts that drain within a quarter of the timeout.
    Bursts(f64),
    /// This many requests a second, for work whose capacity is not measured.
    Rate(f64),
}

/// A disturbance of all members that passes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Spell {
    /// The round trips take this long.
    SlowLinks(Duration),
    /// Each operation of a disk takes this long.
    SlowDisks(Duration),
    /// The disks allow a tenth of their operations.
    ThrottledDisks,
}

/// A group, and the requests that it sends at a time and in a second.
#[derive(Clone, Copy, Debug)]
struct Offer {
    group: Group,
    burst: u32,
    per_second: f64,
    /// The longest time that a lone client has waited.
    lone_wait: Duration,
}

fn start(machines: Machines, groups: &[Group], controls_overload: bool) -> Testbed {
    Testbed::start(machines, controls_overload, groups.iter().any(|group| group.work.kind <= Kind::Scan))
}

/// Measures the capacities with the control off, and turns the loads into rates.
fn plan(machines: Machines, groups: &[Group]) -> Vec<Offer> {
    let testbed = start(machines, groups, false);
    testbed.world().run_for(SECOND);
    let bursting = groups.iter().filter(|group| matches!(group.load, Load::Bursts(_))).count();
    let mut offers = Vec::new();
    for (index, &group) in groups.iter().enumerate() {
        let measured = || testbed.capacity(group.work, index, 2 * SECOND);
        offers.push(match group.load {
            Load::Rate(per_second) => Offer { group, burst: 1, per_second, lone_wait: Duration::ZERO },
            Load::Share(share) => {
                let Capacity { per_second: capacity, lone_wait, .. } = measured();
                Offer { group, burst: 1, per_second: share * capacity, lone_wait }
            }
            Load::Bursts(share) => {
                let Capacity { per_second: capacity, lone_wait, .. } = measured();
                // Bursts may coincide, and the other groups take up to half of the capacity meanwhile.
                let shortest = groups.iter().map(|group| group.timeout).min().expect("there is this one");
                let burst = capacity * shortest.as_secs_f64() / 8.0 / bursting as f64;
                Offer { group, burst: (burst as u32).max(1), per_second: share * capacity, lone_wait }
            }
        });
    }
    offers
}

/// Lets each group send until its clients are stopped.
fn begin(testbed: &Testbed, offers: &[Offer]) -> Vec<Rc<Rush>> {
    let begin = |(index, offer): (usize, &Offer)| {
        let Group { work, timeout, reuses_connections, load } = offer.group;
        let rush = testbed.clients(index, reuses_connections);
        let mut rng = fastrand::Rng::with_seed(testbed.machines.seed << 8 | index as u64);
        let mean = SECOND.mul_f64(f64::from(offer.burst) / offer.per_second.max(0.5));
        let is_regular = matches!(load, Load::Bursts(_));
        let pause = move || if is_regular { mean } else { mean.mul_f64(2.0 * rng.f64()) };
        rush.offer_until_stopped(offer.burst, pause, timeout, move |number| work.request(number));
        rush
    };
    offers.iter().enumerate().map(begin).collect()
}

fn begin_spell(testbed: &Testbed, spell: Spell) {
    let world = testbed.world();
    let throttled = Limits { operations_per_second: testbed.machines.disk_operations / 10, ..SLOW_DISK };
    for disk in testbed.healthy_members().map(|member| world.disk(member)) {
        match spell {
            Spell::SlowDisks(delay) => disk.slow_down(delay),
            Spell::ThrottledDisks => disk.set_limits(Some(throttled)),
            Spell::SlowLinks(_) => {}
        }
    }
    if let Spell::SlowLinks(round_trip) = spell {
        for (from, to) in testbed.links() {
            world.delay_link(from, to, round_trip / 2);
        }
    }
}

/// Checks that nothing is refused while all that it needs is below half of its capacity.
pub(super) fn no_needless_refusal(
    machines: Machines,
    groups: &[Group],
    spell: Option<Spell>,
) -> Result<Verdict, String> {
    let offers = plan(machines, groups);
    let testbed = start(machines, groups, true);
    let world = testbed.world();
    let mut calm_since = world.now();
    let rushes = begin(&testbed, &offers);
    let longest_timeout = groups.iter().map(|group| group.timeout).max().expect("a group");
    if let Some(spell) = spell {
        world.run_for(3 * SECOND);
        begin_spell(&testbed, spell);
        world.run_for(SPELL_SPAN);
        testbed.set_lasting_conditions();
        // The operations and messages in flight keep their delay.
        if let Spell::SlowDisks(delay) | Spell::SlowLinks(delay) = spell {
            world.run_for(delay);
        }
        testbed.wait_until_drained();
        calm_since = world.now();
    }
    let settled = |group: &Group| if spell.is_some() { calm_since + group.timeout + RECOVERY } else { calm_since };
    let shed_before: Vec<u64> = groups.iter().map(|group| testbed.shed(group.work.kind)).collect();
    world.run_for(longest_timeout.min(2 * SECOND) + RECOVERY + OBSERVATION);
    rushes.iter().for_each(|rush| rush.stop());
    for ((group, rush), shed_before) in groups.iter().zip(&rushes).zip(shed_before) {
        let needs_slow_disk = group.work.level == "all" && matches!(machines.flaw, Flaw::SlowDisk(_));
        let found = count_outcomes(world, rush, settled(group)..);
        if found.refused > 0 && testbed.shed(group.work.kind) > shed_before && !needs_slow_disk {
            return Err(format!("needless refusals for {group:?}: {found:?}\n{offers:?}"));
        }
    }
    Ok(Verdict::Holds)
}

/// Checks that under a steady load, each kind gets nearly as many answers in time as without the control.
pub(super) fn no_harm(machines: Machines, groups: &[Group]) -> Result<Verdict, String> {
    let offers = plan(machines, groups);
    let mut with = Answers::new();
    let mut without = Answers::new();
    for (runs, verdict) in [(0..1, Verdict::Holds), (1..HARM_RUNS, Verdict::HoldsOnAverage)] {
        for run in runs {
            let machines = Machines { seed: machines.seed + run, ..machines };
            count_answers(start(machines, groups, true), &offers, &mut with);
            count_answers(start(machines, groups, false), &offers, &mut without);
        }
        if without.iter().all(|(kind, answers)| *answers < ANSWERS_MIN || 10 * with[kind] >= 9 * answers) {
            return Ok(verdict);
        }
    }
    Err(format!("the control does harm: {with:?} answers instead of {without:?}\n{offers:?}"))
}

/// Runs the offers for ten of their longest timeouts, and adds the answers in time to `answers`.
fn count_answers(testbed: Testbed, offers: &[Offer], answers: &mut Answers) {
    let longest_timeout = offers.iter().map(|offer| offer.group.timeout).max().expect("a group");
    let rushes = begin(&testbed, offers);
    testbed.world().run_for(10 * longest_timeout);
    rushes.iter().for_each(|rush| rush.stop());
    for (Offer { group, .. }, rush) in offers.iter().zip(&rushes) {
        let found = count_outcomes(testbed.world(), rush, ..);
        // A node cannot know what other members have in memory.
        let is_exempt = group.work.is_cached && testbed.machines.members > 3;
        *answers.entry(group.work.kind).or_default() += if is_exempt { 0 } else { found.answered };
    }
}

/// Checks that the first group, which offers twice the capacity, gets most of that capacity answered in time.
pub(super) fn it_works(machines: Machines, groups: &[Group]) -> Result<Verdict, String> {
    let mut offers = plan(machines, groups);
    let capacity = offers[0].per_second / 2.0;
    // Each core admits two requests in any case, and its next step is three. Those must fit into half of the timeout.
    let timeout = groups[0].timeout.max(Duration::from_secs_f64(6.0 * machines.all_cores() / capacity.max(1.0)));
    // A transaction on a popular key waits for up to two groups of each member.
    let lone_waits = if groups[0].work.kind == Kind::Order { 3 * u32::from(machines.members) } else { 2 };
    let timeout = timeout.max(lone_waits * offers[0].lone_wait);
    if timeout > NETWORK_TIMEOUT {
        return Ok(Verdict::Excluded);
    }
    offers.iter_mut().for_each(|offer| offer.group.timeout = timeout);
    let rate = |found: &Tally, span: Duration| found.answered as f64 / span.as_secs_f64();
    let first_share = rate(&rush(machines, groups, &offers, OBSERVATION), OBSERVATION) / capacity;
    if first_share >= PROMISED_SHARE {
        return Ok(Verdict::Holds);
    }
    let found = rush(machines, groups, &offers, LONG_OBSERVATION);
    let Capacity { per_second: capacity, mean_wait, .. } =
        start(machines, groups, false).capacity(groups[0].work, 0, LONG_OBSERVATION);
    let share = rate(&found, LONG_OBSERVATION) / capacity;
    if share >= PROMISED_SHARE {
        return Ok(Verdict::HoldsOnAverage);
    }
    if share.max(first_share) >= EXCUSED_SHARE && has_excuse(machines, offers[0].group, mean_wait) {
        return Ok(Verdict::Excused);
    }
    Err(format!("too few answers in {LONG_OBSERVATION:?} at {capacity:.0} a second: {found:?}\n{offers:?}"))
}

/// True for the rushes that the manual allows to get only the `EXCUSED_SHARE` answered. `mean_wait` is that of
/// the clients that have reached the capacity.
fn has_excuse(machines: Machines, Group { work, timeout, .. }: Group, mean_wait: Duration) -> bool {
    // Replies queue behind data and arrive in bunches, so each direction of a full link is idle now and then.
    let is_bunched = machines.flaw == Flaw::NarrowLinks;
    // The wait depends on the members that have the key, and adds up over the phases of a round.
    let is_uneven = machines.members > 3 && work.kind >= Kind::Conditional;
    // Orders reach their capacity only in groups, and a large group can take longer than these clients allow.
    let needs_longer_waits = work.kind == Kind::Order && mean_wait > timeout / 2;
    is_bunched || is_uneven || needs_longer_waits
}

/// Lets a rush settle, and then counts the requests of its first group for `span`.
fn rush(machines: Machines, groups: &[Group], offers: &[Offer], span: Duration) -> Tally {
    let timeout = offers[0].group.timeout;
    let capacity = offers[0].per_second / 2.0;
    let testbed = start(machines, groups, true);
    let world = testbed.world();
    if let Flaw::Distant(round_trip) = machines.flaw {
        // The member proposes until eight pings have shown its distance. A rush in that time would leave a backlog.
        world.run_for(round_trip + 10 * PING_INTERVAL);
    }
    let rushes = begin(&testbed, offers);
    // The queue takes two timeouts to outlast the first client, and the work that is then queued takes as long again.
    // A core also needs to see some clients leave.
    world.run_for(5 * timeout + 4 * SECOND + SECOND.mul_f64(12.0 * machines.all_cores() / capacity));
    if matches!(machines.flaw, Flaw::NarrowLinks | Flaw::BusyCpu) {
        // Pings take seconds to show such a queue, which grows meanwhile.
        world.run_for(8 * SECOND);
    }
    if !matches!(machines.flaw, Flaw::Distant(_) | Flaw::SlowDisk(_)) {
        // The writes that have timed out before the limit began are sent again, and take a part of the capacity.
        testbed.wait_for_hints();
        world.run_for(2 * timeout);
    }
    let settled = world.now();
    world.run_for(span + timeout);
    rushes.iter().for_each(|rush| rush.stop());
    count_outcomes(world, &rushes[0], settled..settled + span)
}
