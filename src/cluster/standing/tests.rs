//! Tests of the failure detector: golden scenarios, and random events checked against its rules.

use super::super::tests::node;
use super::*;
use crate::base::golden;
use std::fmt::Write;

const ME: NodeId = NodeId(0);

fn ms(time: u64) -> Instant {
    Instant(time * 1_000_000)
}

fn in_ms(time: Instant) -> u64 {
    time.0 / 1_000_000
}

/// A detector with a simulated clock, and the transcript of its state changes.
struct Scenario {
    detector: FailureDetector,
    members: u16,
    now: u64,
    transcript: String,
}

impl Scenario {
    fn new(members: u16) -> Scenario {
        Scenario {
            detector: FailureDetector::new(usize::from(members), ME, ms(0)),
            members,
            now: 0,
            transcript: String::new(),
        }
    }

    fn tick(&mut self) {
        for change in self.detector.tick(ms(self.now)) {
            let Change { node, from, to, cause, lasted } = change;
            let cause = if *to == PeerState::Down { format!("{cause:?} ") } else { String::new() };
            writeln!(self.transcript, "{} {node} {from:?} -> {to:?}, {cause}{}", self.now, lasted.as_millis())
                .expect("a string takes all");
        }
    }

    /// Advances the time to `until`, with a tick whenever one is due. The nodes in `answering` send a pong every half
    /// second, but not at the starting time.
    fn run(&mut self, until: u64, answering: &[NodeId]) {
        while self.now < until {
            let ping = (self.now / 500 + 1) * 500;
            let due = in_ms(self.detector.wake_at()).max(self.now);
            self.now = until.min(ping).min(due);
            if self.now == ping {
                for node in answering {
                    self.detector.on(ms(ping), *node, Event::Pong);
                }
            }
            if self.now == due {
                self.tick();
                assert!(self.detector.wake_at() > ms(self.now), "it would spin");
            }
        }
    }

    fn line(&mut self, line: &str) {
        let mut words = line.split(' ');
        let verb = words.next().expect("a verb");
        let mut time = || words.next().expect("a time").parse().expect("ms");
        let event = match verb {
            "until" => {
                let until = time();
                let answering: Vec<NodeId> = words.map(node).collect();
                return self.run(until, &answering);
            }
            "pause" => {
                self.now = time();
                return;
            }
            "heard" => Event::Heard,
            "pong" => Event::Pong,
            "refused" => Event::Refused,
            "lost" => Event::Lost,
            _ => panic!("{line}"),
        };
        for word in words {
            self.detector.on(ms(self.now), node(word), event);
        }
    }

    fn end(mut self) -> String {
        write!(self.transcript, "{}:", self.now).expect("a string takes all");
        for node in (1..self.members).map(NodeId) {
            write!(self.transcript, " {node} {:?},", self.detector.state(node)).expect("a string takes all");
        }
        let due = in_ms(self.detector.wake_at());
        writeln!(self.transcript, " tick due at {due}").expect("a string takes all");
        self.transcript
    }
}

#[test]
fn golden_scenarios() {
    golden::check_cases("health", |lines| {
        let members = lines[0].strip_prefix("members ").expect("members");
        let mut scenario = Scenario::new(members.parse().expect("a number"));
        lines[1..].iter().for_each(|line| scenario.line(line));
        scenario.end()
    });
}

/// The history of one peer, recorded independently of the detector in order to check it against the rules.
#[derive(Clone, Default)]
struct PeerHistory {
    /// The `Refused` and `Lost` events since the peer's last message, in order.
    failures: Vec<Event>,
    last_message: Option<u64>,
    /// The number of pongs since the peer last went Down.
    pongs: usize,
    downs: Vec<u64>,
}

impl PeerHistory {
    fn record(&mut self, now: u64, event: Event, was_paused: bool) {
        match event {
            Event::Heard | Event::Pong => {
                self.failures.clear();
                self.last_message = Some(now);
                self.pongs += usize::from(event == Event::Pong);
            }
            Event::Refused if was_paused => {}
            _ => self.failures.push(event),
        }
    }

    fn is_dead_by_failures(&self) -> bool {
        let refused = self.failures.iter().filter(|event| **event == Event::Refused);
        let lost_at = self.failures.iter().position(|event| *event == Event::Lost);
        refused.count() >= 2 || lost_at.is_some_and(|at| self.failures[at..].contains(&Event::Refused))
    }

    /// Checks one transition. `silent_from` is the start of the current silence: the peer's last message, the end of a
    /// local pause, or startup.
    fn check(&mut self, now: u64, from: PeerState, to: PeerState, silent_from: u64) {
        let silent = now - silent_from;
        let flapping = self.downs.len() >= 3 && {
            let last = &self.downs[self.downs.len() - 3..];
            last[2] - last[0] <= 30_000
        };
        match (from, to) {
            (PeerState::Up, PeerState::Up) => {
                assert!(!self.is_dead_by_failures());
                assert!(silent < if self.last_message.is_some() { 1500 } else { 3000 });
            }
            (PeerState::Suspect, PeerState::Suspect) => {
                assert!(!self.is_dead_by_failures() && silent < 3000);
            }
            (PeerState::Up, PeerState::Suspect) => {
                assert!(self.last_message.is_some() && (1500..3000).contains(&silent));
            }
            (PeerState::Suspect, PeerState::Up) => assert_eq!(self.last_message, Some(silent_from)),
            (PeerState::Up | PeerState::Suspect, PeerState::Down) => {
                assert!(self.is_dead_by_failures() || silent >= 3000);
            }
            (PeerState::Down, PeerState::Up) => {
                assert!(self.pongs >= if flapping { 4 } else { 2 });
                assert_eq!(self.last_message, Some(silent_from));
            }
            (PeerState::Down, PeerState::Down) => {}
            (PeerState::Down, PeerState::Suspect) => panic!("Down is left by pongs alone"),
        }
        if to == PeerState::Down && from != to {
            self.downs.push(now);
            self.pongs = 0;
        }
    }
}

/// With random events at random times, including late ticks, every transition is allowed by the rules, and none is
/// missed.
#[test]
fn random_events_cause_only_allowed_transitions() {
    let mut transitions = [[0u32; 3]; 3];
    for seed in 0..300 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let members = rng.usize(2..6);
        let me = NodeId(rng.u16(..members as u16));
        let mut detector = FailureDetector::new(members, me, ms(0));
        let mut history = vec![PeerHistory::default(); members];
        let mut now = 0;
        let mut last_tick = 0;
        let mut pause_ended = 0;
        let mut message_percent = rng.u32(1..100);
        for _ in 0..2000 {
            if rng.u32(..50) == 0 {
                message_percent = rng.u32(1..100);
            }
            now += rng.u64(..100);
            let node = NodeId(rng.u16(..members as u16));
            let event = match rng.u32(..100) {
                n if n < message_percent => [Event::Heard, Event::Pong][rng.usize(..2)],
                n if n % 8 == 0 => [Event::Refused, Event::Lost][rng.usize(..2)],
                _ => {
                    now = (now + rng.u64(..400)).min(in_ms(detector.wake_at()).max(now));
                    if rng.u32(..100) == 0 {
                        now += rng.u64(..5000);
                    }
                    if now - last_tick >= 900 {
                        pause_ended = now;
                    }
                    last_tick = now;
                    let before: Vec<PeerState> = states(&detector, members);
                    detector.tick(ms(now));
                    assert!(detector.wake_at() > ms(now));
                    assert!(detector.wake_at() <= ms(now + 500));
                    for node in (0..members).filter(|node| *node != me.index()) {
                        let (from, to) = (before[node], detector.state(NodeId(node as u16)));
                        let silent_from = history[node].last_message.unwrap_or(0).max(pause_ended);
                        history[node].check(now, from, to, silent_from);
                        transitions[from as usize][to as usize] += 1;
                    }
                    continue;
                }
            };
            let before = states(&detector, members);
            detector.on(ms(now), node, event);
            let after = states(&detector, members);
            for other in (0..members).filter(|other| *other != node.index()) {
                assert_eq!(before[other], after[other], "seed {seed}: not its event");
            }
            assert_eq!(after[me.index()], PeerState::Up, "seed {seed}");
            if node != me {
                let (from, to) = (before[node.index()], after[node.index()]);
                let history = &mut history[node.index()];
                history.record(now, event, now - last_tick >= 900);
                transitions[from as usize][to as usize] += 1;
                // Only ticks evaluate silence, so an event is checked as if there had been no silence.
                history.check(now, from, to, now);
            }
        }
    }
    for (from, row) in transitions.iter().enumerate() {
        for (to, count) in row.iter().enumerate() {
            let forbidden = (from, to) == (2, 1);
            assert!(forbidden || *count > 100, "{from} -> {to} happened {count} times");
        }
    }
}

fn states(detector: &FailureDetector, members: usize) -> Vec<PeerState> {
    (0..members as u16).map(|node| detector.state(NodeId(node))).collect()
}

/// After any history, silence makes all peers Down, and two to four pongs make them Up again.
#[test]
fn any_peer_can_go_down_and_come_back() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut scenario = Scenario::new(4);
        for _ in 0..rng.u32(..60) {
            let event = [Event::Heard, Event::Pong, Event::Refused, Event::Lost][rng.usize(..4)];
            scenario.detector.on(ms(scenario.now), NodeId(rng.u16(..4)), event);
            let until = scenario.now + rng.u64(..900);
            scenario.run(until, &[]);
        }
        let silence = scenario.now + 3000;
        scenario.run(silence, &[]);
        let peers = [1, 2, 3].map(NodeId);
        for node in peers {
            assert_eq!(scenario.detector.state(node), PeerState::Down, "seed {seed}");
        }
        scenario.run(silence + 2000, &peers);
        for node in peers {
            assert_eq!(scenario.detector.state(node), PeerState::Up, "seed {seed}");
        }
    }
}

#[test]
fn a_peer_that_stops_answering_passes_through_all_standings() {
    let mut scenario = Scenario::new(2);
    scenario.run(1000, &[NodeId(1)]);
    for (time, expected) in [
        (1189, Standing::Responsive),
        (1190, Standing::Quiet),
        (1500, Standing::Quiet),
        (1690, Standing::Silent),
        (2500, Standing::Suspect),
        (4000, Standing::Down),
    ] {
        scenario.run(time, &[]);
        let detector = &mut scenario.detector;
        if time >= 1500 {
            assert_eq!(detector.on_ping(ms(time), NodeId(1)), time == 1500);
        }
        let round_trip = || Duration::from_millis(10);
        assert_eq!(detector.standing(ms(time), NodeId(1), round_trip), expected, "at {time}");
        assert_eq!(detector.standing(ms(time), ME, round_trip), Standing::Responsive);
    }
}

#[test]
fn a_replica_is_hung_only_while_it_stores_nothing() {
    let mut detector = FailureDetector::new(2, ME, ms(0));
    detector.on_stored(ms(150), ME);
    assert!(!detector.on_late(ms(300), ME) && !detector.is_hung(ME));
    assert!(detector.on_late(ms(600), ME) && detector.is_hung(ME));
    detector.on_stored(ms(2700), ME);
    assert!(!detector.is_hung(ME));
}

#[test]
fn an_absence_is_remembered_for_a_while() {
    let [one, other] = [NodeId(1), NodeId(2)];
    let mut scenario = Scenario::new(3);
    scenario.run(1000, &[one, other]);
    scenario.run(1950, &[other]);
    scenario.run(6500, &[one, other]);
    let detector = &scenario.detector;
    assert!(detector.was_absent(ms(6500), one) && !detector.was_absent(ms(6500), other));
    assert!(!detector.was_absent(ms(7000), one));
    assert_eq!(detector.own_absence(ms(6500)), None);
}

#[test]
fn a_node_is_absent_itself_if_it_is_paused_or_hears_nobody() {
    let peers = [NodeId(1), NodeId(2)];
    let mut scenario = Scenario::new(3);
    scenario.run(1000, &peers);
    scenario.run(1950, &[]);
    scenario.run(6500, &peers);
    assert_eq!(scenario.detector.own_absence(ms(6500)), Some(ms(1900)));
    assert_eq!(scenario.detector.own_absence(ms(7000)), None);
    scenario.detector.on(ms(8000), peers[0], Event::Pong);
    assert_eq!(scenario.detector.own_absence(ms(8000)), Some(ms(8000)));
}
