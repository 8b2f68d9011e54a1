//! Tests of hinted handoff: golden scenarios, and a randomized model which checks that no missed write is forgotten.

use super::*;
use crate::base::bugs::Bug;
use crate::base::golden;
use crate::base::test_size::sized;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

const BYTES_MAX: u64 = 100_000;

fn slice(number: usize) -> Slice {
    Slice::all().nth(number).expect("a slice below 4096")
}

fn at(seconds: f64) -> Instant {
    Instant((seconds * 1e9).round() as u64)
}

fn format_step(step: Step) -> String {
    match step {
        Step::Idle { until: None } => "idle".into(),
        Step::Idle { until: Some(until) } => format!("idle until {}", until.0 as f64 / 1e9),
        Step::Replay { bytes_max } => format!("replay {bytes_max}"),
        Step::Page { bytes_max } => format!("page {bytes_max}"),
    }
}

/// Applies a line `SECONDS WORD [NUMBER..]` to the handoff, and returns the result as text.
fn apply_line(handoff: &mut Handoff, line: &str) -> String {
    let words: Vec<&str> = line.split_whitespace().collect();
    let number = |at: usize| words[at].parse::<u64>().expect("a number");
    let now = at(words[0].parse().expect("seconds"));
    let event = match words[1] {
        // `relay` offers a hint for a slice that this node does not replicate.
        "offer" | "relay" => {
            let held = words[1] == "offer";
            let decision = handoff.offer(now, slice(number(2) as usize), number(3), held);
            return format!("{decision:?}").to_lowercase();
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
        "page" | "end" => Event::PageDone { empty: words.get(2) == Some(&"empty"), last: words[1] == "end" },
        "damage" => Event::Unreadable { last: words.get(2) == Some(&"end") },
        "tick" => Event::Tick,
        other => panic!("no such event: {other}"),
    };
    format_step(handoff.on(now, event))
}

fn run_scenario(lines: &[&str]) -> String {
    let mut handoff = Handoff::new(BYTES_MAX);
    let mut out = String::new();
    for line in lines {
        let result = apply_line(&mut handoff, line);
        let numbers = |slices: &Slices| slices.iter().map(Slice::index).collect::<Vec<_>>();
        let pending = handoff.pending();
        let dirty = numbers(handoff.dirty_slices());
        write!(out, "{line:<20} {result:<20} pending {pending} dirty {dirty:?}").expect("a string takes all");
        if let Some(pass) = handoff.pass() {
            write!(out, " pass {:?}", numbers(pass)).expect("a string takes all");
        }
        out.push('\n');
    }
    out
}

#[test]
fn golden_scenarios() {
    golden::check_cases("hints", run_scenario);
}

const KEYS: u16 = 40;

/// A model of a shard with its hint log and its driver, and of a target that fails at random.
struct Model {
    rng: fastrand::Rng,
    handoff: Handoff,
    now: Instant,
    up: bool,
    down_since: Option<Instant>,
    /// The newest version of each key on this node. The next field has the same for the target.
    rows: BTreeMap<u16, u32>,
    target: BTreeMap<u16, u32>,
    log: VecDeque<Hint>,
    /// The slices of the driver's current pass, and the key after which it continues.
    scan: Option<(Slices, Option<u16>)>,
    /// The request that the last step has started.
    in_flight: Option<ModelRequest>,
    /// True if rows are occasionally unreadable.
    has_read_errors: bool,
    /// The longest time for which work may be delayed.
    delay_max: Duration,
    passes: usize,
    examined: usize,
}

#[derive(Clone, Copy)]
struct Hint {
    key: u16,
    version: u32,
    bytes: u64,
}

enum ModelRequest {
    Batch(Vec<Hint>),
    Page { rows: Vec<(u16, u32)>, resume: Option<u16>, damaged: bool },
}

fn slice_of(key: u16) -> Slice {
    slice(usize::from(key) % 7 * 500)
}

impl Model {
    fn new(seed: u64) -> Model {
        Model {
            rng: fastrand::Rng::with_seed(seed),
            handoff: Handoff::new(BYTES_MAX),
            now: Instant(0),
            up: false,
            down_since: None,
            rows: BTreeMap::new(),
            target: BTreeMap::new(),
            log: VecDeque::new(),
            scan: None,
            in_flight: None,
            has_read_errors: false,
            delay_max: REPLAY_DELAY_MAX,
            passes: 0,
            examined: 0,
        }
    }

    fn pending(&self) -> u64 {
        self.log.iter().map(|hint| hint.bytes).sum()
    }

    /// Makes a write that reaches every replica except the target.
    fn missed_write(&mut self) {
        let key = self.rng.u16(..KEYS);
        let newest = self.rows.entry(key).or_default();
        *newest += 1;
        let version = *newest;
        let bytes = self.rng.u64(1..9000);
        let gone = !self.up && self.now - *self.down_since.get_or_insert(self.now) > OUTAGE_MAX;
        let held = self.rng.u8(..4) > 0;
        let gone = gone && held;
        let fits = self.pending() + bytes <= BYTES_MAX;
        match self.handoff.offer(self.now, slice_of(key), bytes, held) {
            HintDecision::Keep => {
                assert!(fits && !gone);
                self.log.push_back(Hint { key, version, bytes });
            }
            HintDecision::Overflow => assert!(gone || !fits),
        }
    }

    /// Makes a write whose hint cannot be stored.
    fn write_with_lost_hint(&mut self) {
        let key = self.rng.u16(..KEYS);
        *self.rows.entry(key).or_default() += 1;
        self.handoff.mark_dirty(slice_of(key));
    }

    fn store(&mut self, key: u16, version: u32) {
        let held = self.target.entry(key).or_default();
        *held = version.max(*held);
    }

    /// Reads one page of the pass, as the driver does.
    fn read_page(&mut self, rows_max: usize) {
        let begin = || (self.handoff.pass().expect("a pass").clone(), None);
        let (slices, after) = self.scan.clone().unwrap_or_else(|| {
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
        self.scan = Some((slices, after));
        let damaged = self.has_read_errors && self.rng.u8(..8) == 0;
        if damaged {
            rows.clear();
        }
        self.in_flight = Some(ModelRequest::Page { rows, resume, damaged });
    }

    /// Returns the target's reply to the request in flight.
    fn reply(&mut self, fails: bool) -> Event {
        // A request that fails may have been applied in part.
        let is_applied = |rng: &mut fastrand::Rng| !fails || rng.bool();
        match self.in_flight.take() {
            None => Event::Tick,
            Some(ModelRequest::Batch(hints)) => {
                for hint in &hints {
                    if is_applied(&mut self.rng) {
                        self.store(hint.key, hint.version);
                    }
                }
                if fails {
                    return Event::Failed;
                }
                if hints.is_empty() {
                    Event::Empty
                } else {
                    Event::Acked { bytes: self.log.drain(..hints.len()).map(|hint| hint.bytes).sum() }
                }
            }
            Some(ModelRequest::Page { rows, resume, damaged }) => {
                // Unreadable rows are not sent, so there is no request that could fail.
                let fails = fails && !damaged;
                for &(key, version) in &rows {
                    if is_applied(&mut self.rng) {
                        self.store(key, version);
                    }
                }
                if fails {
                    return Event::Failed;
                }
                self.scan = match (self.scan.take(), resume) {
                    (Some((slices, _)), Some(_)) => Some((slices, resume)),
                    _ => None,
                };
                let last = resume.is_none();
                if damaged { Event::Unreadable { last } } else { Event::PageDone { empty: rows.is_empty(), last } }
            }
        }
    }

    fn on(&mut self, event: Event) {
        match event {
            Event::Up => {
                self.up = true;
                self.down_since = None;
            }
            Event::Down => {
                self.up = false;
                self.down_since.get_or_insert(self.now);
            }
            _ => {}
        }
        let step = self.handoff.on(self.now, event);
        if !matches!(step, Step::Idle { .. }) {
            assert!(self.up, "{step:?} to a target that is Down");
            assert!(self.in_flight.is_none(), "{step:?} beside another");
        }
        match step {
            Step::Idle { until } => {
                let work = !self.log.is_empty() || !self.handoff.dirty_slices().is_empty();
                if self.up && self.in_flight.is_none() && work {
                    let until = until.expect("work waits for a time");
                    let latest = self.now + self.delay_max;
                    assert!(until > self.now && until <= latest, "{until:?}");
                }
            }
            Step::Replay { bytes_max } => {
                assert!((WINDOW_BYTES_MIN..=WINDOW_BYTES_MAX).contains(&bytes_max));
                let mut bytes_left = u64::from(bytes_max);
                let fitting = self.log.iter().take_while(|hint| {
                    let fits = hint.bytes <= bytes_left;
                    bytes_left = bytes_left.saturating_sub(hint.bytes);
                    fits
                });
                let count = fitting.count().max(1).min(self.log.len());
                let hints = self.log.iter().take(count).copied().collect();
                self.in_flight = Some(ModelRequest::Batch(hints));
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
            let known =
                held == version || self.log.iter().any(hinted) || self.handoff.dirty_slices().contains(slice_of(key));
            assert!(known, "seed {seed}: key {key} version {version} is forgotten");
        }
    }

    /// Stops all failures, and checks that all work completes.
    fn finish(&mut self, seed: u64) {
        self.on(Event::Up);
        self.has_read_errors = false;
        // Slices with unreadable rows are retried after the delay.
        for pause in [Duration::ZERO, DAMAGE_RETRY_MAX] {
            self.now = self.now + pause;
            for _ in 0..400 {
                self.now = self.now + Duration::from_secs(1);
                let event = self.reply(false);
                self.on(event);
                self.check(seed);
            }
        }
        assert!(self.log.is_empty(), "seed {seed}");
        assert!(self.handoff.dirty_slices().is_empty(), "seed {seed}");
    }
}

/// With hints, lost hints, outages, failures and time in any order, at most one batch or page is in flight, no missed
/// write is forgotten, and all work completes in the end.
#[test]
#[ignore = "long run"]
fn no_missed_write_is_forgotten_and_all_work_completes() {
    let runs = sized(60, 2000);
    let counts = run_model(0..runs as u64);
    let (overflows, passes, resumed) = counts;
    assert!(overflows > runs / 2 && passes > runs / 2 && resumed > runs / 20, "{counts:?}");
}

#[test]
fn injected_bugs_are_caught() {
    for bug in [Bug::DirtySliceOverlooked, Bug::DirtySliceClearedEarly] {
        bugs::inject(Some(bug));
        let seen = (0..2000).find(|seed| std::panic::catch_unwind(|| run_model(*seed..seed + 1)).is_err());
        bugs::inject(None);
        assert!(seen.is_some(), "nobody sees {bug:?}");
    }
}

/// Runs the model for each seed. Returns how many slices were left dirty, how many passes ran, and how often a pass was
/// interrupted.
fn run_model(seeds: std::ops::Range<u64>) -> (usize, usize, usize) {
    let mut overflows = 0;
    let mut passes = 0;
    let mut resumed = 0;
    for seed in seeds {
        let mut model = Model::new(seed);
        if seed % 2 == 0 {
            model.has_read_errors = true;
            model.delay_max = DAMAGE_RETRY_MAX;
        }
        for _ in 0..model.rng.usize(1..300) {
            let far = if model.rng.u8(0..40) == 0 { 20_000 } else { 3 };
            let step = Duration::from_millis(model.rng.u64(0..far * 1000));
            model.now = model.now + step;
            match model.rng.u8(0..10) {
                0..3 => model.missed_write(),
                3 if model.rng.bool() => model.write_with_lost_hint(),
                4 => model.on(Event::Up),
                5 if model.rng.bool() => {
                    model.on(Event::Down);
                    let midway = matches!(&model.scan, Some((_, Some(_))));
                    resumed += usize::from(midway);
                }
                6 => model.on(Event::Tick),
                _ => {
                    let fails = !model.up || model.rng.u8(0..4) == 0;
                    let event = model.reply(fails);
                    model.on(event);
                }
            }
            model.check(seed);
        }
        overflows += model.handoff.dirty_slices().len();
        model.finish(seed);
        passes += model.passes;
    }
    (overflows, passes, resumed)
}

/// One scan of a shard covers all its dirty slices.
#[test]
fn a_pass_examines_each_row_once_however_many_slices_are_dirty() {
    let mut model = Model::new(1);
    model.rows = (0..10_000).map(|key| (key, 1)).collect();
    model.handoff.restore(0, &Slices::ALL);
    model.on(Event::Up);
    while model.in_flight.is_some() {
        assert_eq!(model.handoff.dirty_slices(), &Slices::ALL, "none before the end");
        let event = model.reply(false);
        model.on(event);
    }
    assert!(model.handoff.dirty_slices().is_empty());
    assert_eq!((model.passes, model.examined), (1, 10_000));
    assert_eq!(model.target, model.rows);
}

/// A pass resumes where it was interrupted, and slices that become dirty meanwhile wait for the next pass.
#[test]
#[ignore = "long run"]
fn a_pass_resumes_after_an_outage_of_the_target() {
    let mut model = Model::new(2);
    model.rows = (0..1000).map(|key| (key, 1)).collect();
    model.handoff.restore(0, &Slices::ALL);
    model.on(Event::Up);
    for _ in 0..50 {
        let event = model.reply(false);
        model.on(event);
    }
    let done = model.target.len();
    model.on(Event::Down);
    let event = model.reply(true);
    model.on(event);
    // Write a key that the pass has already covered.
    model.rows.insert(0, 2);
    model.handoff.mark_dirty(slice_of(0));
    model.check(2);
    model.finish(2);
    assert_eq!((done > 40, model.passes), (true, 2));
    let again = model.rows.keys().filter(|key| slice_of(**key) == slice_of(0));
    // The second pass scans all rows again, and each interruption costs a page.
    let expected = 1000 + 1000;
    assert!((expected..expected + 10).contains(&model.examined), "{}", model.examined);
    assert!(again.count() > 100);
    assert_eq!(model.target, model.rows);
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
