//! Tests of hinted handoff: golden scenarios, and a randomized model which checks that no missed write is forgotten.

use super::*;
use crate::base::golden;
use crate::base::planted::HANDOFF_BUGS;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

const BYTES_MAX: u64 = 100_000;

fn slice(number: usize) -> Slice {
    Slice::all().nth(number).expect("a slice below 4096")
}

fn at(seconds: f64) -> Instant {
    Instant((seconds * 1e9).round() as u64)
}

fn spell(step: Step) -> String {
    match step {
        Step::Idle { until: None } => "idle".into(),
        Step::Idle { until: Some(until) } => format!("idle until {}", until.0 as f64 / 1e9),
        Step::Replay { bytes_max } => format!("replay {bytes_max}"),
        Step::Page { bytes_max } => format!("page {bytes_max}"),
    }
}

/// Applies a line `SECONDS WORD [NUMBER..]` to the handoff, and returns the result as text.
fn tell(handoff: &mut Handoff, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().expect("a number");
    let now = at(words[0].parse().expect("seconds"));
    let event = match words[1] {
        // `relay` offers a hint for a slice that this node does not replicate.
        "offer" | "relay" => {
            let held = words[1] == "offer";
            let verdict = handoff.offer(now, slice(number(2) as usize), number(3), held);
            return format!("{verdict:?}").to_lowercase();
        }
        "restore" => {
            let mut dirty = Slices::NONE;
            (3..words.len()).for_each(|at| dirty.insert(slice(number(at) as usize)));
            handoff.restore(number(2), &dirty);
            return "restored".into();
        }
        "up" => Event::Up,
        "down" => Event::Down,
        "acked" => Event::Acked { bytes: number(2) },
        "failed" => Event::Failed,
        "empty" => Event::Empty,
        "page" | "end" => Event::PageDone {
            empty: words.get(2) == Some(&"empty"),
            last: words[1] == "end",
        },
        "damage" => Event::Unreadable {
            last: words.get(2) == Some(&"end"),
        },
        "tick" => Event::Tick,
        other => panic!("no such event: {other}"),
    };
    spell(handoff.on(now, event))
}

fn answer(lines: &[&str]) -> String {
    let mut handoff = Handoff::new(BYTES_MAX);
    let mut out = String::new();
    for line in lines {
        let answer = tell(&mut handoff, line);
        let numbers = |slices: &Slices| slices.iter().map(Slice::index).collect::<Vec<_>>();
        let (pending, dirty) = (handoff.pending(), numbers(handoff.marked()));
        write!(
            out,
            "{line:<20} {answer:<20} pending {pending} dirty {dirty:?}"
        )
        .expect("a string takes all");
        if let Some(pass) = handoff.pass() {
            write!(out, " pass {:?}", numbers(pass)).expect("a string takes all");
        }
        out.push('\n');
    }
    out
}

#[test]
fn golden_stories() {
    golden::check_stories("hints", answer);
}

const KEYS: u16 = 40;

/// A model of a shard with its hint log and its driver, and of a target that fails at random.
struct World {
    rng: fastrand::Rng,
    handoff: Handoff,
    now: Instant,
    up: bool,
    gone_since: Option<Instant>,
    /// The newest version of each key on this node. The next field has the same for the target.
    rows: BTreeMap<u16, u32>,
    target: BTreeMap<u16, u32>,
    log: VecDeque<Hint>,
    /// The slices of the driver's current pass, and the key after which it continues.
    walk: Option<(Slices, Option<u16>)>,
    /// The request that the last step has started.
    flight: Option<Flight>,
    /// True if rows are occasionally unreadable.
    rots: bool,
    /// The longest time for which work may be delayed.
    patience: Duration,
    passes: usize,
    examined: usize,
}

#[derive(Clone, Copy)]
struct Hint {
    key: u16,
    version: u32,
    bytes: u64,
}

enum Flight {
    Batch(Vec<Hint>),
    Page {
        rows: Vec<(u16, u32)>,
        resume: Option<u16>,
        damaged: bool,
    },
}

fn slice_of(key: u16) -> Slice {
    slice(usize::from(key) % 7 * 500)
}

impl World {
    fn new(seed: u64) -> World {
        World {
            rng: fastrand::Rng::with_seed(seed),
            handoff: Handoff::new(BYTES_MAX),
            now: Instant(0),
            up: false,
            gone_since: None,
            rows: BTreeMap::new(),
            target: BTreeMap::new(),
            log: VecDeque::new(),
            walk: None,
            flight: None,
            rots: false,
            patience: REPLAY_DELAY_MAX,
            passes: 0,
            examined: 0,
        }
    }

    fn pending(&self) -> u64 {
        self.log.iter().map(|hint| hint.bytes).sum()
    }

    /// Makes a write that reaches every replica except the target.
    fn miss(&mut self) {
        let key = self.rng.u16(..KEYS);
        let newest = self.rows.entry(key).or_default();
        *newest += 1;
        let version = *newest;
        let bytes = self.rng.u64(1..9000);
        let gone = !self.up && self.now - *self.gone_since.get_or_insert(self.now) > OUTAGE_MAX;
        let held = self.rng.u8(..4) > 0;
        let gone = gone && held;
        let fits = self.pending() + bytes <= BYTES_MAX;
        match self.handoff.offer(self.now, slice_of(key), bytes, held) {
            Verdict::Keep => {
                assert!(fits && !gone);
                self.log.push_back(Hint {
                    key,
                    version,
                    bytes,
                });
            }
            Verdict::Overflow => assert!(gone || !fits),
        }
    }

    /// Makes a write whose hint cannot be stored.
    fn lose(&mut self) {
        let key = self.rng.u16(..KEYS);
        *self.rows.entry(key).or_default() += 1;
        self.handoff.mark(slice_of(key));
    }

    fn store(&mut self, key: u16, version: u32) {
        let held = self.target.entry(key).or_default();
        *held = version.max(*held);
    }

    /// Reads one page of the pass, as the driver does.
    fn read_page(&mut self, rows_max: usize) {
        let begin = || (self.handoff.pass().expect("a pass").clone(), None);
        let (slices, after) = self.walk.clone().unwrap_or_else(|| {
            self.passes += 1;
            begin()
        });
        let mut rows = Vec::new();
        let mut resume = None;
        let from = after.map_or(0, |after| after + 1);
        for (&key, &version) in self.rows.range(from..) {
            self.examined += 1;
            if slices.contains(slice_of(key)) {
                rows.push((key, version));
            }
            if rows.len() >= rows_max {
                resume = Some(key);
                break;
            }
        }
        self.walk = Some((slices, after));
        let damaged = self.rots && self.rng.u8(..8) == 0;
        if damaged {
            rows.clear();
        }
        self.flight = Some(Flight::Page {
            rows,
            resume,
            damaged,
        });
    }

    /// Returns the target's reply to the request in flight.
    fn answer(&mut self, fails: bool) -> Event {
        // A request that fails may have been applied in part.
        let kept = |rng: &mut fastrand::Rng| !fails || rng.bool();
        match self.flight.take() {
            None => Event::Tick,
            Some(Flight::Batch(hints)) => {
                for hint in &hints {
                    if kept(&mut self.rng) {
                        self.store(hint.key, hint.version);
                    }
                }
                if fails {
                    return Event::Failed;
                }
                match hints.is_empty() {
                    true => Event::Empty,
                    false => Event::Acked {
                        bytes: self.log.drain(..hints.len()).map(|h| h.bytes).sum(),
                    },
                }
            }
            Some(Flight::Page {
                rows,
                resume,
                damaged,
            }) => {
                // Unreadable rows are not sent, so there is no request that could fail.
                let fails = fails && !damaged;
                for &(key, version) in &rows {
                    if kept(&mut self.rng) {
                        self.store(key, version);
                    }
                }
                if fails {
                    return Event::Failed;
                }
                self.walk = match (self.walk.take(), resume) {
                    (Some((slices, _)), Some(_)) => Some((slices, resume)),
                    _ => None,
                };
                let last = resume.is_none();
                match damaged {
                    true => Event::Unreadable { last },
                    false => Event::PageDone {
                        empty: rows.is_empty(),
                        last,
                    },
                }
            }
        }
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Up => (self.up, self.gone_since) = (true, None),
            Event::Down => {
                self.up = false;
                self.gone_since.get_or_insert(self.now);
            }
            _ => {}
        }
        let step = self.handoff.on(self.now, event);
        if !matches!(step, Step::Idle { .. }) {
            assert!(self.up, "{step:?} to a target that is Down");
            assert!(self.flight.is_none(), "{step:?} beside another");
        }
        match step {
            Step::Idle { until } => {
                let work = !self.log.is_empty() || !self.handoff.marked().is_empty();
                if self.up && self.flight.is_none() && work {
                    let until = until.expect("work waits for a time");
                    let latest = self.now + self.patience;
                    assert!(until > self.now && until <= latest, "{until:?}");
                }
            }
            Step::Replay { bytes_max } => {
                assert!((WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX).contains(&bytes_max));
                let mut room = u64::from(bytes_max);
                let fitting = self.log.iter().take_while(|hint| {
                    let fits = hint.bytes <= room;
                    room = room.saturating_sub(hint.bytes);
                    fits
                });
                let count = fitting.count().max(1).min(self.log.len());
                let hints = self.log.iter().take(count).copied().collect();
                self.flight = Some(Flight::Batch(hints));
            }
            Step::Page { bytes_max } => {
                assert!((WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX).contains(&bytes_max));
                assert!(self.log.is_empty(), "the log goes first");
                let rows_max = self.rng.usize(1..6);
                self.read_page(rows_max);
            }
        }
    }

    /// Checks that every row that the target lacks is in the hint log or in a dirty slice.
    fn check(&self, seed: u64) {
        assert_eq!(self.handoff.pending(), self.pending(), "seed {seed}");
        for (&key, &version) in &self.rows {
            let held = self.target.get(&key).copied().unwrap_or(0);
            let hinted = |hint: &Hint| hint.key == key && hint.version == version;
            let known = held == version
                || self.log.iter().any(hinted)
                || self.handoff.marked().contains(slice_of(key));
            assert!(
                known,
                "seed {seed}: key {key} version {version} is forgotten"
            );
        }
    }

    /// Stops all failures, and checks that all work completes.
    fn finish(&mut self, seed: u64) {
        self.on(Event::Up);
        self.rots = false;
        // Slices with unreadable rows are retried after the delay.
        for pause in [Duration::ZERO, DAMAGE_RETRY_MAX] {
            self.now = self.now + pause;
            for _ in 0..400 {
                self.now = self.now + Duration::from_secs(1);
                let event = self.answer(false);
                self.on(event);
                self.check(seed);
            }
        }
        assert!(self.log.is_empty(), "seed {seed}");
        assert!(self.handoff.marked().is_empty(), "seed {seed}");
    }
}

/// With hints, lost hints, outages, failures and time in any order, at most one batch or page is in flight, no missed
/// write is forgotten, and all work completes in the end.
#[test]
fn nothing_is_forgotten_and_everything_ends() {
    let counts = anything_goes(0..2000);
    let (overflows, passes, resumed) = counts;
    assert!(
        overflows > 1000 && passes > 1000 && resumed > 100,
        "{counts:?}"
    );
}

#[test]
fn planted_bugs_are_caught() {
    for bug in HANDOFF_BUGS {
        planted::plant(Some(bug));
        let seen = (0..2000)
            .find(|seed| std::panic::catch_unwind(|| anything_goes(*seed..seed + 1)).is_err());
        planted::plant(None);
        assert!(seen.is_some(), "nobody sees {bug:?}");
    }
}

/// Runs the model for each seed. Returns how many slices were left dirty, how many passes ran, and how often a pass was
/// interrupted.
fn anything_goes(seeds: std::ops::Range<u64>) -> (usize, usize, usize) {
    let (mut overflows, mut passes, mut resumed) = (0, 0, 0);
    for seed in seeds {
        let mut world = World::new(seed);
        if seed % 2 == 0 {
            (world.rots, world.patience) = (true, DAMAGE_RETRY_MAX);
        }
        for _ in 0..world.rng.usize(1..300) {
            let far = if world.rng.u8(0..40) == 0 { 20_000 } else { 3 };
            let step = Duration::from_millis(world.rng.u64(0..far * 1000));
            world.now = world.now + step;
            match world.rng.u8(0..10) {
                0..3 => world.miss(),
                3 if world.rng.bool() => world.lose(),
                4 => world.on(Event::Up),
                5 if world.rng.bool() => {
                    world.on(Event::Down);
                    let midway = matches!(&world.walk, Some((_, Some(_))));
                    resumed += usize::from(midway);
                }
                6 => world.on(Event::Tick),
                _ => {
                    let fails = !world.up || world.rng.u8(0..4) == 0;
                    let event = world.answer(fails);
                    world.on(event);
                }
            }
            world.check(seed);
        }
        overflows += world.handoff.marked().len();
        world.finish(seed);
        passes += world.passes;
    }
    (overflows, passes, resumed)
}

/// One scan of a shard covers all its dirty slices.
#[test]
fn a_pass_examines_each_row_once_however_many_slices_are_dirty() {
    let mut world = World::new(1);
    world.rows = (0..10_000).map(|key| (key, 1)).collect();
    world.handoff.restore(0, &Slices::ALL);
    world.on(Event::Up);
    while world.flight.is_some() {
        assert_eq!(world.handoff.marked(), &Slices::ALL, "none before the end");
        let event = world.answer(false);
        world.on(event);
    }
    assert!(world.handoff.marked().is_empty());
    assert_eq!((world.passes, world.examined), (1, 10_000));
    assert_eq!(world.target, world.rows);
}

/// A pass resumes where it was interrupted, and slices that become dirty meanwhile wait for the next pass.
#[test]
fn a_pass_outlives_the_targets_absence() {
    let mut world = World::new(2);
    world.rows = (0..1000).map(|key| (key, 1)).collect();
    world.handoff.restore(0, &Slices::ALL);
    world.on(Event::Up);
    for _ in 0..50 {
        let event = world.answer(false);
        world.on(event);
    }
    let done = world.target.len();
    world.on(Event::Down);
    let event = world.answer(true);
    world.on(event);
    // Write a key that the pass has already covered.
    world.rows.insert(0, 2);
    world.handoff.mark(slice_of(0));
    world.check(2);
    world.finish(2);
    assert_eq!((done > 40, world.passes), (true, 2));
    let again = world
        .rows
        .keys()
        .filter(|key| slice_of(**key) == slice_of(0));
    // The second pass scans all rows again, and each interruption costs a page.
    let expected = 1000 + 1000;
    assert!(
        (expected..expected + 10).contains(&world.examined),
        "{}",
        world.examined
    );
    assert!(again.count() > 100);
    assert_eq!(world.target, world.rows);
}

#[test]
fn the_window_stays_within_its_bounds() {
    let mut handoff = Handoff::new(u64::MAX);
    handoff.restore(u64::MAX / 2, &Slices::NONE);
    let mut step = handoff.on(at(0.0), Event::Up);
    for _ in 0..40 {
        assert!(matches!(step, Step::Replay { .. }));
        step = handoff.on(at(0.0), Event::Acked { bytes: 1 });
    }
    let bytes_max = WINDOW_BYTES_MAX;
    assert_eq!(step, Step::Replay { bytes_max });
    for failure in 1..20 {
        let now = at(f64::from(failure) * 10.0);
        handoff.on(now, Event::Failed);
        step = handoff.on(now + PAUSE_MAX, Event::Tick);
    }
    let bytes_max = WINDOW_BYTES_MIN;
    assert_eq!(step, Step::Replay { bytes_max });
}
