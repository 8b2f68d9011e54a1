//! The task that reads for the size samples: it scans prefixes, and looks up the keys that have entered a sample.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use super::sample::Sample;
use super::{SampledPrefix, Scan, SizeSamples};
use crate::base::hash::KeyHash;
use crate::base::limits::{SCAN_PAGE_BYTES, SIZE_READ_PERCENT_MAX};
use crate::base::scan::{Projection, ScanRange};
use crate::base::time::{DutyCycle, Instant};
use crate::rt::Rt;
use crate::store::shared::Shared;

const ROWS_PER_STEP: usize = 1024;
const LOOKUPS_PER_STEP: usize = 64;
/// The bounds of the pause after a step. A step only seems to need a longer one if the process was suspended.
const PAUSE_MIN: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_secs(1);

impl Shared {
    /// Starts the task if it has work and is not running. It may take more time until `startup_ends`.
    pub(crate) fn read_for_sizes(self: &Rc<Self>, rt: &Rt, startup_ends: Instant) {
        if self.sizes.next_with_work("").is_some() && !self.sizes.has_reader.replace(true) {
            rt.spawn(run(rt.clone(), Rc::clone(self), startup_ends));
        }
    }
}

async fn run(rt: Rt, shared: Rc<Shared>, startup_ends: Instant) {
    let mut next = shared.sizes.next_with_work("");
    while let Some(sampled) = next.filter(|_| !rt.stop().is_raised()) {
        let busy = busy_time(&rt, sampled.step(&shared, shared.sizes.now_ms.get())).await;
        let pause_per_work = if rt.now() < startup_ends { 1 } else { 100 / SIZE_READ_PERCENT_MAX - 1 };
        rt.sleep(DutyCycle { pause_per_work, pause_min: PAUSE_MIN, pause_max: PAUSE_MAX }.pause_after(busy)).await;
        next = shared.sizes.next_with_work(&sampled.prefix);
    }
    shared.sizes.has_reader.set(false);
}

/// Runs `work`, and returns the time that it took apart from waiting for the disk.
async fn busy_time(rt: &Rt, work: impl Future<Output = ()>) -> Duration {
    let mut work = pin!(work);
    let mut busy = Duration::ZERO;
    poll_fn(|cx| {
        let began = rt.now();
        let polled = work.as_mut().poll(cx);
        busy += rt.now().since(began);
        polled
    })
    .await;
    busy
}

impl SizeSamples {
    /// Returns the next prefix that needs a read, in round-robin order.
    fn next_with_work(&self, last: &str) -> Option<Rc<SampledPrefix>> {
        let prefixes = self.prefixes.borrow();
        let (before, after) = prefixes.split_at(prefixes.partition_point(|(sampled, _)| *sampled.prefix <= *last));
        after.iter().chain(before).map(|(sampled, _)| sampled).find(|sampled| sampled.has_work()).cloned()
    }
}

impl SampledPrefix {
    fn has_work(&self) -> bool {
        let sample = self.sample.borrow();
        self.needs_scan.get() || self.scan.borrow().is_some() || sample.has_unverified() || sample.is_too_sparse()
    }

    async fn step(&self, shared: &Shared, wall_ms: u64) {
        if self.scan.borrow().is_none() && (self.needs_scan.take() || self.sample.borrow().is_too_sparse()) {
            let replacement = self.is_complete.get().then(|| Sample::new(self.sample.borrow().max_bytes));
            self.scan.replace(Some(Scan { replacement, shard: 0, after: None }));
        }
        // Most rows that the first scan adds are dropped again as the threshold rises.
        if self.is_complete.get() {
            self.verify_rows(shared).await;
        }
        self.scan_page(shared, wall_ms).await;
    }

    async fn verify_rows(&self, shared: &Shared) {
        for _ in 0..LOOKUPS_PER_STEP {
            let Some(checked) = self.sample.borrow_mut().take_unverified() else { return };
            let shard = checked.row.shard;
            if let Some(store) = shared.first_store_from(shard).filter(|store| store.options.shard == shard)
                && let Ok(stored) = store.version_from_disk(&checked.key, KeyHash::of(&checked.key)).await
            {
                self.sample.borrow_mut().verify(&checked, stored);
            }
        }
    }

    /// Reads the next page, if a scan is in progress. Unreadable rows count once repair has written them again.
    async fn scan_page(&self, shared: &Shared, wall_ms: u64) {
        let Some((shard, after)) = self.scan.borrow_mut().as_mut().map(|scan| (scan.shard, scan.after.take())) else {
            return;
        };
        let Some(store) = shared.first_store_from(shard) else { return self.end_scan() };
        let range = ScanRange {
            from: Some(self.prefix.as_bytes().into()),
            after: after.filter(|_| store.options.shard == shard),
            // Keys are UTF-8, in which the byte 0xff never occurs.
            to: Some([self.prefix.as_bytes(), b"\xff"].concat().into()),
            is_background: true,
            skips_gaps: true,
            live_at_ms: Some(wall_ms),
            projection: Projection::Sizes,
            ..ScanRange::default()
        };
        let resume = match store.scan_page(&range, ROWS_PER_STEP, SCAN_PAGE_BYTES).await {
            Ok(page) => {
                page.rows.iter().for_each(|row| self.add(&store, row, row.entry.projected_size()));
                page.resume
            }
            // An I/O error has no range to skip, so the page is read again.
            Err(error) if error.upto.is_none() => {
                store.rt.sleep(PAUSE_MAX).await;
                Some(range.after.unwrap_or_default())
            }
            Err(error) => error.upto,
        };
        if let Some(scan) = &mut *self.scan.borrow_mut() {
            scan.shard = store.options.shard + u16::from(resume.is_none());
            scan.after = resume;
        }
    }

    fn end_scan(&self) {
        debug_assert!(self.scan.borrow().is_some(), "only one task reads for the samples");
        let mut sample = self.sample.borrow_mut();
        if let Some(mut replacement) = self.scan.take().and_then(|scan| scan.replacement) {
            replacement.max_bytes = sample.max_bytes;
            *sample = replacement;
        }
        sample.mark_outdated();
        self.is_complete.set(true);
    }
}
