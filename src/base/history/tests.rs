//! Tests of times, windows and the begin of a row.

use std::collections::BTreeMap;
use std::time::Duration;

use super::key_times::KeyTimes;
use super::read_time::{ReadTime, show_read_time};
use super::retention::Retention;
use super::windows::Windows;
use crate::base::codec::Cursor;
use crate::base::condition::record::record_key;
use crate::base::limits::{CLOCK_SPREAD_MS, TOMBSTONE_AGE_MIN};
use crate::base::record::State;
use crate::base::row_meta::Metadata;
use crate::base::time::millis;
use crate::base::version::Version;

#[test]
fn every_form_of_a_time_names_the_same_moment() {
    let at = Version::end_of_ms(1_772_357_400_000);
    let parse = |text: &str| ReadTime::parse(text.as_bytes())?.fixed(at.wall_ms() + 24 * 3_600_000);
    let dates =
        ["2026-03-01T09:30:00Z", "2026-03-01t10:30:00+01:00", "2026-03-01T10:30:00 01:00", "2026-03-01 04:30-05"];
    for text in dates.into_iter().chain(["1772357400000", "-1d", "-24h", &show_read_time(at)]) {
        assert_eq!(parse(text), Some(at), "{text}");
    }
    assert_eq!(parse(&show_read_time(at.predecessor())), Some(at.predecessor()));
    for text in ["", "2026-03-01", "2026-03-01T09:30:00", "2026-03-01 09:30", "10m", "-10", "ffffffffffffffff.00000000"]
    {
        assert_eq!(ReadTime::parse(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn the_longest_prefix_gives_the_window_and_records_have_the_longest_of_all() {
    let rules = [("a/", 70), ("a/tmp/", 0)].map(|(prefix, ms)| (prefix.to_owned(), Duration::from_millis(ms)));
    let windows = Windows::new(Duration::from_millis(10), &BTreeMap::from(rules));
    let keys: [&[u8]; 6] = [b"a", b"a/1", b"a/tmp/1", b"a/z", b"a0", &record_key(7)];
    assert_eq!(keys.map(|key| windows.ms.of_key(key)), [10, 70, 0, 70, 10, 70]);
    let of_prefix: Vec<u64> = windows.ms.of_range(Some(b"a/"), Some(b"a/\xff")).map(|(_, ms)| ms).collect();
    assert_eq!(of_prefix, [70, 0, 70]);
    assert!(windows.is_on() && !Windows::default().is_on());
}

#[test]
fn the_tombstone_of_an_expired_value_begins_at_the_expiry_also_if_it_is_stored_again() {
    let value = Metadata { expiry_ms: Some(50), ..Metadata::default() }.wrap(Version::at_ms(10), State::text("v"));
    let tombstone = value.as_entry().tombstone_if_expired(90).unwrap();
    let (meta, state) = tombstone.as_entry().metadata();
    let lineage = Metadata::rewritten(value.version).lineage;
    let again = Metadata { lineage, ..meta }.wrap(Version::at_ms(99), state);
    assert_eq!([value, tombstone, again].map(|row| row.as_entry().begin().wall_ms()), [10, 50, 50]);
}

#[test]
fn a_round_on_an_absent_key_hides_a_recent_proposal_but_no_purged_tombstone() {
    let ballot_ms = 100_000;
    let absent = Metadata::rewritten(Version::ZERO).wrap(Version::at_ms(ballot_ms), State::Deleted);
    let purged_before_ms = ballot_ms + CLOCK_SPREAD_MS - millis(TOMBSTONE_AGE_MIN);
    assert!((purged_before_ms..ballot_ms - 3000).contains(&absent.as_entry().begin().wall_ms()));
}

const HOUR_MS: u64 = 3_600_000;

/// Parses windows in hours, such as `HISTORY=1 a/=0`.
fn settings(text: &str) -> Windows {
    let pairs = text.split(' ').filter_map(|word| word.split_once('='));
    let hours = |text: &str| Duration::from_millis(HOUR_MS * text.parse::<u64>().unwrap());
    let mut rules: BTreeMap<_, _> = pairs.map(|(name, window)| (name.to_owned(), hours(window))).collect();
    let default = rules.remove("HISTORY");
    Windows::new(default.unwrap_or_default(), &rules).with_default_off(default == Some(Duration::ZERO))
}

#[test]
fn only_a_newly_set_off_or_a_whole_day_ends_a_window() {
    // Each step is new settings, or a number of hours that pass. The result is the window that is kept for `a/b/k`.
    for (steps, hours) in [
        ("HISTORY=7;;23", 7),
        ("HISTORY=7;;23;;1", 0),
        ("HISTORY=7;HISTORY=2;24", 2),
        ("HISTORY=7;HISTORY=2;23;;23", 7),
        ("HISTORY=7;;23;HISTORY=7;;23", 7),
        ("a/=7 z/=7;a/=7;23;;23", 7),
        ("HISTORY=7;HISTORY=0", 0),
        ("HISTORY=7;;HISTORY=0", 0),
        ("HISTORY=7;HISTORY=7 a/=0", 0),
        ("HISTORY=7;z/=0", 7),
        ("HISTORY=0 a/=7;HISTORY=0", 7),
        ("HISTORY=0 =7;HISTORY=0", 7),
        ("a/=0 a/b/=7;a/=0", 7),
        ("a/=0 a/b/=7;;a/=0", 7),
        ("a/=0 a/b/=7;a/=0;a/=0 a/b/=0", 0),
        ("HISTORY=7 a/=0;HISTORY=7;HISTORY=2;HISTORY=2 a/=0", 0),
        ("a/=7 a/b/=0;a/=5;a/=2;a/=2 a/b/=0", 0),
        ("a/=7 a/b/=0;a/=5;;a/b/=0", 0),
        ("a/=7 a/b/=0;;a/=5;a/=2;a/=2 a/b/=0", 0),
        ("HISTORY=1 a/=0 a/b/=7;HISTORY=1;HISTORY=1 a/=0 a/b/=7", 7),
    ] {
        let mut retention = Retention::default();
        for step in steps.split(';') {
            match step.parse::<u64>() {
                Ok(hours) => retention.pass(hours * HOUR_MS),
                Err(_) => retention.change(&settings(step)),
            };
            let mut bytes = Vec::new();
            retention.put(&mut bytes);
            assert_eq!(Retention::read(&mut Cursor::new(&bytes)).ok().as_ref(), Some(&retention));
        }
        assert_eq!(retention.kept().of_key(b"a/b/k"), hours * HOUR_MS, "{steps}");
    }
}

#[test]
fn a_slip_just_after_an_upgrade_is_announced_even_without_a_fingerprint() {
    let mut retention = Retention::of_unknown_windows(&KeyTimes::uniform(1), None, &settings("HISTORY=7"));
    for (text, ranges) in [("HISTORY=7", 0), ("HISTORY=1", 1), ("HISTORY=7", 0)] {
        retention.change(&settings(text));
        assert_eq!(retention.shortened_ranges().len(), ranges, "{text}");
        assert!(retention.kept().of_key(b"k") >= 7 * HOUR_MS);
    }
}
