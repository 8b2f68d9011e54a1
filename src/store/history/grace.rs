//! Applies the settings to a shard's history, counts the grace of former windows, and says what its end will erase.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::History;
use super::read::{Part, subject_of};
use crate::base::history::retention::Grace;
use crate::base::history::windows::Windows;
use crate::base::limits::HISTORY_GRACE;
use crate::base::quote::quoted;
use crate::base::record::RESERVED_KEY_BYTE;
use crate::base::scan::{Direction, ScanRange};
use crate::base::time::{Instant, millis, show_time};
use crate::base::units::show_bytes;
use crate::store::Store;
use crate::store::merge::{Merge, Source, TableFilter};
use crate::store::table::cursor::CacheUse;

/// How often the time left is stored, and the ranges without rows are examined again.
const REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// The most ranges of keys that a message names.
const NAMED_RANGES_MAX: usize = 4;

/// The part of a grace that is not stored.
#[derive(Default)]
pub(super) struct Countdown {
    /// `None` without a grace.
    counted_at: Option<Instant>,
    review_at: Instant,
    /// The ranges of keys of which the operator has been warned.
    announced: Vec<Range<Vec<u8>>>,
}

impl History {
    /// Applies the core's settings.
    pub(super) fn apply_settings(&self, store: &Store) {
        let before = self.retention.borrow().clone();
        let erased = self.retention.borrow_mut().change(&self.shared.history_windows());
        if !erased.is_empty() {
            self.log_erasure(store, &erased, "it has been turned off");
        }
        if *self.retention.borrow() != before {
            self.is_index_outdated.set(true);
        }
        self.apply_retention(store);
    }

    /// Returns what a receiver of this shard's rows must know to keep their past.
    pub(crate) fn grace_for_receiver(&self) -> Grace {
        self.retention.borrow().grace_for_receiver()
    }

    /// Gives a joining shard a grace for the windows of its first sender that its settings lack. After that it is too
    /// late, because the shard would have dropped rows that nobody sends again.
    pub(crate) fn adopt_grace(&self, store: &Rc<Store>, offered: &Grace) {
        if !self.awaits_first_sender.take() {
            return;
        }
        let adopted = Windows::of_keys(&self.retention.borrow_mut().adopt(offered, &self.shared.history_windows()));
        if adopted.is_on() {
            self.apply_retention(store);
            self.update_coverage(|coverage| {
                coverage.on_past_streamed();
                coverage.on_windows_adopted(&adopted.ms);
            });
            self.is_index_outdated.set(true);
            self.start_maintenance(store);
        }
    }

    /// Records that a page of the past has arrived, whether or not the shard keeps it.
    pub(crate) fn on_page_received(&self) {
        self.awaits_first_sender.set(false);
    }

    /// Keeps rows under the windows of the retention from now on, and gives up the others.
    fn apply_retention(&self, store: &Store) {
        let earlier = self.windows.replace(Windows::of_keys(&self.retention.borrow().kept()).into());
        self.update_coverage(|coverage| {
            // The WAL has been replayed with the earlier windows, if these have changed while the shard was opened.
            coverage.restrict_to(&earlier);
            coverage.restrict_to(&self.windows());
            coverage.expire(&self.windows(), self.clock.get());
        });
        store.state.borrow_mut().windows = self.windows_if_on();
        let mut countdown = self.countdown.borrow_mut();
        countdown.review_at = self.rt.now();
        if !self.has_grace() {
            *countdown = Countdown::default();
        }
    }

    fn has_grace(&self) -> bool {
        !self.retention.borrow().grace().is_empty()
    }

    /// Counts the time since the last call by the monotonic clock, so that a jump of the wall clock ends no grace.
    pub(super) async fn count_grace(&self, store: &Store) {
        if !self.has_grace() {
            return;
        }
        let now = self.rt.now();
        let counted_at = self.countdown.borrow_mut().counted_at.replace(now);
        self.pass_grace(store, now.since(counted_at.unwrap_or(now)), "its window was removed or shortened a day ago");
        if now >= self.countdown.borrow().review_at {
            self.countdown.borrow_mut().review_at = now + REVIEW_INTERVAL;
            self.is_index_outdated.set(true);
            self.announce_grace(store).await;
        }
    }

    /// Ends every grace for lack of disk space. Returns false if there is none.
    pub(super) fn give_up_grace(&self, store: &Store) -> bool {
        let has_grace = self.has_grace();
        self.pass_grace(store, HISTORY_GRACE, "its window was removed or shortened, and the disk is filling");
        has_grace
    }

    pub(in crate::store) fn pass_grace(&self, store: &Store, elapsed: Duration, cause: &str) {
        let ended = self.retention.borrow_mut().pass(millis(elapsed));
        if !ended.is_empty() {
            if !self.countdown.borrow().announced.is_empty() {
                self.log_erasure(store, &ended, cause);
            }
            self.is_index_outdated.set(true);
            self.apply_retention(store);
            self.retire_expired();
        }
    }

    /// Returns the time until the first grace ends of which the operator has been warned.
    pub(super) fn grace_left_ms(&self) -> Option<u64> {
        let retention = self.retention.borrow();
        let countdown = self.countdown.borrow();
        countdown.announced.iter().map(|range| retention.grace().left_ms(&range.start)).filter(|ms| *ms > 0).min()
    }

    /// Warns of the ranges that have rows. A mistyped prefix has none, so its correction raises no alert.
    async fn announce_grace(&self, store: &Store) {
        let shortened = self.retention.borrow().shortened_ranges();
        let mut with_rows = Vec::new();
        for range in shortened {
            let is_announced = self.countdown.borrow().announced.contains(&range);
            if is_announced || may_have_rows(store, &range).await {
                with_rows.push(range);
            }
        }
        let before = std::mem::replace(&mut self.countdown.borrow_mut().announced, with_rows.clone());
        if before != with_rows
            && let Some(left_ms) = self.grace_left_ms()
        {
            self.warn(&format!(
                "the window of {} has been removed or shortened; the past beyond it (up to {}) will be erased at {}, \
                 unless HISTORY or the rule in PREFIX_RULES_FILE is put back",
                show_ranges(&with_rows),
                show_bytes(self.bytes(store)),
                show_time(self.rt.wall_ms() + left_ms),
            ));
        }
    }

    fn log_erasure(&self, store: &Store, ranges: &[Range<Vec<u8>>], cause: &str) {
        let size = show_bytes(self.bytes(store));
        self.warn(&format!("history of {} is erased (up to {size}), because {cause}", show_ranges(ranges)));
    }
}

/// Returns false if neither the tree nor history has a row in the range.
async fn may_have_rows(store: &Store, range: &Range<Vec<u8>>) -> bool {
    let filter = TableFilter::up_to(Direction::Forward, None);
    let scan = ScanRange { from: Some(range.start[..].into()), is_background: true, ..ScanRange::default() };
    if may_have_key(store.sources_of_range(&scan, 1, &filter), range).await {
        return true;
    }
    let parts = Part::all(store, 0).iter().map(|part| part.source(&filter, 1, CacheUse::Bypass)).collect();
    may_have_key(parts, &(subject_of(&range.start)..subject_of(&range.end))).await
}

async fn may_have_key(sources: Vec<Source>, range: &Range<Vec<u8>>) -> bool {
    match Merge::seek(sources, &range.start).await {
        Ok(merge) => merge.head().is_some_and(|(key, _)| *key < *range.end),
        Err(_) => true,
    }
}

fn show_ranges(ranges: &[Range<Vec<u8>>]) -> String {
    let mut names: Vec<String> = ranges.iter().take(NAMED_RANGES_MAX).map(show_range).collect();
    if ranges.len() > NAMED_RANGES_MAX {
        names.push("others".to_owned());
    }
    names.join(" and ")
}

fn show_range(Range { start, end }: &Range<Vec<u8>>) -> String {
    match (&start[..], &end[..]) {
        ([], [RESERVED_KEY_BYTE]) => "all keys".to_owned(),
        ([], _) => format!("the keys before {}", quoted(end)),
        (_, [RESERVED_KEY_BYTE]) => format!("the keys from {} on", quoted(start)),
        ([stem @ .., last], [same @ .., next]) if stem == same && next - last == 1 => {
            format!("the prefix {}", quoted(start))
        }
        _ => format!("the keys from {} to {}", quoted(start), quoted(end)),
    }
}
