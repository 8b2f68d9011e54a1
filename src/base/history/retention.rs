//! Pure. The windows under which a shard keeps history: those of its settings and, for a day of grace, those that have
//! been removed or shortened (docs/decisions/0045-history-grace.md).
//!
//! ```text
//! retention    = set: key times, grace, fingerprint u64, off settings, earlier off settings
//! grace        = windows: key times, milliseconds left: key times
//! off settings = count varint, (00 for HISTORY | 01, prefix: varint length and bytes)*
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use super::NEVER;
use super::key_times::KeyTimes;
use super::windows::{OffSetting, Windows};
use crate::base::codec::{Cursor, Short, put_prefixed, put_varint};
use crate::base::limits::{HISTORY_GRACE, HISTORY_WINDOWS};
use crate::base::time::millis;

/// Stands for a window that was not stored. It is longer than any that can be set.
const UNKNOWN_WINDOW_MS: u64 = HISTORY_WINDOWS.end().as_millis() as u64 + 1;

/// The former windows that are still kept. Both times are zero for a key without one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Grace {
    windows: KeyTimes,
    /// The running time until each window is given up.
    left_ms: KeyTimes,
}

impl Grace {
    /// Keeps the keys of clients that have both a window and time left.
    fn new(windows: &KeyTimes, left_ms: &KeyTimes) -> Grace {
        let if_both = |ms: u64, other: u64| if other == 0 { 0 } else { ms };
        let windows = windows.with_records(0).combined(left_ms, if_both);
        Grace { left_ms: left_ms.combined(&windows, if_both), windows }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.windows.max() == 0
    }

    pub(crate) fn left_ms(&self, key: &[u8]) -> u64 {
        self.left_ms.of_key(key)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.windows.put(out);
        self.left_ms.put(out);
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Grace, Short> {
        let grace = Grace::new(&KeyTimes::read(cursor)?, &KeyTimes::read(cursor)?);
        if grace.left_ms.max() <= millis(HISTORY_GRACE) { Ok(grace) } else { Err(Short) }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Retention {
    /// The windows of the latest settings.
    set: KeyTimes,
    grace: Grace,
    /// The fingerprint of the windows that were not stored, if a run has it.
    unknown_fingerprint: Option<u64>,
    off: BTreeSet<OffSetting>,
    /// The settings that said `off` just before a grace began. If they vanished with it, their return does not end it.
    earlier_off: BTreeSet<OffSetting>,
}

impl Retention {
    /// Returns the retention of a shard that has history `since` these times, but has not stored its windows. It keeps
    /// everything until the day ends, or the settings have this `fingerprint`.
    pub(crate) fn of_unknown_windows(since: &KeyTimes, fingerprint: Option<u64>, settings: &Windows) -> Retention {
        let day = KeyTimes::uniform(millis(HISTORY_GRACE));
        let windows = since.map(|since| if since == NEVER { 0 } else { UNKNOWN_WINDOW_MS });
        Retention {
            set: settings.ms.clone(),
            grace: Grace::new(&windows, &day),
            unknown_fingerprint: fingerprint,
            off: settings.off_settings(),
            earlier_off: BTreeSet::new(),
        }
    }

    pub(crate) fn grace(&self) -> &Grace {
        &self.grace
    }

    /// Returns the window under which the rows of each key are kept.
    pub(crate) fn kept(&self) -> KeyTimes {
        self.set.combined(&self.grace.windows, u64::max)
    }

    /// Applies the settings. Returns the ranges of keys whose history a newly set `off` erases.
    pub(crate) fn change(&mut self, new: &Windows) -> Vec<Range<Vec<u8>>> {
        if self.unknown_fingerprint == Some(new.fingerprint) {
            let known = self.grace.windows.map(|ms| if ms == UNKNOWN_WINDOW_MS { 0 } else { ms });
            self.grace = Grace::new(&known, &self.grace.left_ms);
        }
        if self.grace.is_empty() {
            self.unknown_fingerprint = None;
            self.earlier_off.clear();
        }
        if self.unknown_fingerprint.is_none() {
            // A window that shrinks now is known, so its grace is announced like any other.
            let former = self.set.combined(&new.ms, |old, new| if new < old { old } else { UNKNOWN_WINDOW_MS });
            let known = |held: u64, former: u64| if held == UNKNOWN_WINDOW_MS { former } else { held };
            self.grace.windows = self.grace.windows.combined(&former, known);
        }
        let shrunk = self.kept().combined(&new.ms, |kept, new| if new < kept { kept } else { 0 });
        let starts = shrunk.starts().chain(new.starts()).chain(self.grace.windows.starts());
        let erased = KeyTimes::sampled(starts, |key| u64::from(shrunk.of_key(key) > 0 && self.is_newly_off(key, new)));
        let held = shrunk.combined(&erased, |window, erased| if erased == 0 { window } else { 0 });
        // Each shortening gets a whole day, also during an earlier one's.
        let new_days = self.set.combined(&new.ms, |old, new| if new < old { millis(HISTORY_GRACE) } else { 0 });
        if !Grace::new(&held, &new_days).is_empty() {
            self.earlier_off.append(&mut self.off);
        }
        // Keys that an `off` has left get a past from now on, which its return must erase.
        self.earlier_off.retain(|prefix| new.ms.of_key(prefix.as_deref().unwrap_or_default().as_bytes()) == 0);
        self.grace = Grace::new(&held, &self.grace.left_ms.combined(&new_days, u64::max));
        self.set = new.ms.clone();
        self.off = new.off_settings();
        nonzero_ranges(&erased)
    }

    fn is_newly_off(&self, key: &[u8], new: &Windows) -> bool {
        let Some(setting) = new.off_setting_of(key) else {
            return false;
        };
        let has_returned = self.grace.left_ms(key) > 0 && self.earlier_off.contains(&setting);
        !self.off.contains(&setting) && !has_returned
    }

    /// Returns the grace for a new member whose settings lack this shard's windows. One that is still set gets a day.
    pub(crate) fn grace_for_receiver(&self) -> Grace {
        Grace::new(&self.kept(), &self.grace.left_ms.map(|left| if left == 0 { millis(HISTORY_GRACE) } else { left }))
    }

    /// Takes over the windows of a sender that are longer than its own, and returns them.
    pub(crate) fn adopt(&mut self, offered: &Grace, settings: &Windows) -> KeyTimes {
        let longer = offered.windows.combined(&self.kept(), |theirs, own| if theirs > own { theirs } else { 0 });
        // An `off` is no slip, unless the sender's keys have fallen under it too, so that their day is running.
        let is_off =
            |key: &[u8]| offered.left_ms(key) == millis(HISTORY_GRACE) && settings.off_setting_of(key).is_some();
        let starts = longer.starts().chain(offered.left_ms.starts()).chain(settings.starts());
        let windows = KeyTimes::sampled(starts, |key| if is_off(key) { 0 } else { longer.of_key(key) });
        let adopted = Grace::new(&windows, &offered.left_ms);
        self.grace.windows = self.grace.windows.combined(&adopted.windows, u64::max);
        self.grace.left_ms = self.grace.left_ms.combined(&adopted.left_ms, u64::max);
        adopted.windows
    }

    /// Counts running time. Returns the ranges of keys whose grace has ended.
    pub(crate) fn pass(&mut self, elapsed_ms: u64) -> Vec<Range<Vec<u8>>> {
        let left_ms = &self.grace.left_ms;
        let ended = nonzero_ranges(&left_ms.map(|left| u64::from((1..=elapsed_ms).contains(&left))));
        self.grace = Grace::new(&self.grace.windows, &left_ms.map(|left| left.saturating_sub(elapsed_ms)));
        ended
    }

    /// Returns the ranges of keys that are known to lose history when their grace ends. Without a fingerprint, nothing
    /// suggests that an unknown window was longer than the one that is set.
    pub(crate) fn shortened_ranges(&self) -> Vec<Range<Vec<u8>>> {
        let is_known =
            |held: u64, set: u64| held != UNKNOWN_WINDOW_MS || set == 0 || self.unknown_fingerprint.is_some();
        let known = self.grace.windows.combined(&self.set, |held, set| if is_known(held, set) { held } else { 0 });
        nonzero_ranges(&Grace::new(&known, &self.grace.left_ms).left_ms)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.set.put(out);
        self.grace.put(out);
        out.extend(self.unknown_fingerprint.unwrap_or(0).to_le_bytes());
        for settings in [&self.off, &self.earlier_off] {
            put_varint(out, settings.len() as u64);
            for setting in settings {
                out.push(setting.is_some().into());
                if let Some(prefix) = setting {
                    put_prefixed(out, prefix.as_bytes());
                }
            }
        }
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Retention, Short> {
        Ok(Retention {
            set: KeyTimes::read(cursor)?,
            grace: Grace::read(cursor)?,
            unknown_fingerprint: Some(cursor.u64()?).filter(|fingerprint| *fingerprint != 0),
            off: read_off_settings(cursor)?,
            earlier_off: read_off_settings(cursor)?,
        })
    }
}

fn read_off_settings(cursor: &mut Cursor<'_>) -> Result<BTreeSet<OffSetting>, Short> {
    let mut settings = BTreeSet::new();
    for _ in 0..cursor.varint()? {
        settings.insert(match cursor.u8()? {
            0 => None,
            _ => Some(String::from_utf8(cursor.prefixed()?.to_vec()).map_err(|_| Short)?),
        });
    }
    Ok(settings)
}

/// Returns the intervals of clients' keys whose time is not zero.
fn nonzero_ranges(times: &KeyTimes) -> Vec<Range<Vec<u8>>> {
    // The last interval is then zero, so each of the others has an end.
    let times = times.with_records(0);
    let ranges = times.starts().zip(times.starts().skip(1)).map(|(start, end)| start..end);
    ranges.filter(|range| times.of_key(&range.start) > 0).collect()
}
