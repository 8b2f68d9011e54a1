//! The receiving side of anti-entropy: compares a key range of a local shard with a peer's checksum.
//!
//! A task on the core that owns the shard scans the range and computes its checksum. If the checksums are equal, the
//! reply says so. Otherwise it lists as many key hashes and versions as fit. Rows that the peer lacks are not sent
//! here, but in this node's own anti-entropy pass.
//!
//! Each core runs one such scan at a time, with a limited number of pages and a pause after each. A few more requests
//! may wait. Others are refused as busy, and their senders retry.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::Shards;
use crate::base::limits::{ANTI_ENTROPY_PAGE_BYTES_MAX, ANTI_ENTROPY_PAGES_MAX, TIME_QUANTUM};
use crate::base::time::Instant;
use crate::cluster::anti_entropy::PAUSE_MAX;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CompareRequest, CompareResult, CoreRequest, LocalRequest, Reply};
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;
use crate::rt::Rt;
use crate::rt::semaphore::Semaphore;
use crate::store::{ScanBuffers, Store};
use crate::wire::anti_entropy::{KeyVersion, RangeDigest};

/// A core admits this many requests at once, and keeps the buffers of as many scans.
const COMPARISONS_MAX: usize = 4;
/// A scan that has not continued for this long has ended.
const IDLE_MAX: Duration = PAUSE_MAX.saturating_mul(2);

impl Shards {
    /// Reports the timeline of a shard, on the core that owns it. The result is delivered later as a reply.
    pub(crate) fn report_timeline(&mut self, shard: u16, reply_to: ReplyTo) {
        let core = self.owners.core_of(shard);
        if core != self.rt.core() {
            return self.send_request(core, reply_to, CoreRequest::Local(LocalRequest::Timeline { shard }));
        }
        let timeline = self.local(shard).map(|store| store.report_timeline());
        self.reply_soon(reply_to, Reply::Timeline(timeline.ok_or(Failure::Closed)));
    }

    /// Compares a range of a shard, on the core that owns it. The result is delivered later as a reply.
    pub(crate) fn compare(&mut self, request: CompareRequest, reply_to: ReplyTo) {
        let core = self.owners.core_of(request.shard);
        if core != self.rt.core() {
            let local_request = LocalRequest::Compare(Box::new(request));
            return self.send_request(core, reply_to, CoreRequest::Local(local_request));
        }
        let mailbox = Rc::clone(&self.mailbox);
        let refuse = |why| mailbox.push((reply_to, Reply::Compared(Err(why))));
        let Some(store) = self.local(request.shard).map(Rc::clone) else {
            return refuse(Failure::Closed);
        };
        let comparisons = Rc::clone(&self.comparisons);
        if comparisons.admitted.get() >= COMPARISONS_MAX {
            return refuse(Failure::Busy);
        }
        comparisons.admitted.set(comparisons.admitted.get() + 1);
        let comparer = RangeComparer { rt: self.rt.clone(), store, logger: self.logger.clone() };
        self.rt.spawn(async move {
            let compared = comparisons.run_in_turn(&comparer, request).await;
            comparisons.admitted.set(comparisons.admitted.get() - 1);
            mailbox.push((reply_to, Reply::Compared(compared)));
        });
    }

    /// Returns the memory of the scans that peers may continue.
    pub(crate) fn comparison_bytes(&self) -> u64 {
        self.comparisons.paused.borrow().iter().map(|scan| scan.buffers.memory_bytes()).sum()
    }

    /// Frees the buffers of the scans that no peer has continued.
    pub(crate) fn free_idle_comparisons(&self) {
        let now = self.rt.now();
        self.comparisons.paused.borrow_mut().retain(|scan| now.since(scan.paused_at) < IDLE_MAX);
    }
}

/// The comparisons that one core serves.
pub(super) struct Comparisons {
    /// The number of requests that run or wait for their turn.
    admitted: Cell<usize>,
    turn: Semaphore,
    /// The scans that peers may continue, least recently used first.
    paused: RefCell<Vec<PausedScan>>,
}

/// What a comparison has read beyond its range.
struct PausedScan {
    shard: u16,
    /// The last key that was compared.
    upto: Option<Box<[u8]>>,
    paused_at: Instant,
    buffers: Rc<ScanBuffers>,
}

impl Comparisons {
    pub(super) fn new() -> Comparisons {
        Comparisons { admitted: Cell::new(0), turn: Semaphore::new(1), paused: RefCell::default() }
    }

    async fn run_in_turn(&self, comparer: &RangeComparer, request: CompareRequest) -> Result<CompareResult, Failure> {
        let _turn = self.turn.acquire(1).await;
        let shard = request.shard;
        let to = request.range.to.clone();
        let buffers = self.take_buffers(&request).unwrap_or_default();
        let result = comparer.compare(request, &buffers).await?;
        let upto = match &result {
            CompareResult::Differs { resume: Some(key), .. } => Some(key.clone()),
            _ => to,
        };
        let mut paused = self.paused.borrow_mut();
        if paused.len() == COMPARISONS_MAX {
            paused.remove(0);
        }
        paused.push(PausedScan { shard, upto, paused_at: comparer.rt.now(), buffers });
        Ok(result)
    }

    /// Takes the buffers of the scan that ended closest before the requested range. A request does not name its pass,
    /// and a wrong guess only costs a read.
    fn take_buffers(&self, request: &CompareRequest) -> Option<Rc<ScanBuffers>> {
        let mut paused = self.paused.borrow_mut();
        let precedes = |at: &usize| paused[*at].shard == request.shard && paused[*at].upto <= request.range.after;
        let closest = (0..paused.len()).filter(precedes).max_by_key(|at| &paused[*at].upto)?;
        Some(paused.remove(closest).buffers)
    }
}

/// The resources of one comparison task.
struct RangeComparer {
    rt: Rt,
    store: Rc<Store>,
    logger: Logger,
}

impl RangeComparer {
    async fn compare(&self, request: CompareRequest, buffers: &Rc<ScanBuffers>) -> Result<CompareResult, Failure> {
        let CompareRequest { mut range, shard_filter, row_filter, page_rows, versions_max, .. } = request;
        let to = range.to.clone();
        let mut digest = RangeDigest::default();
        let mut versions = Vec::new();
        for _ in 0..ANTI_ENTROPY_PAGES_MAX {
            let page = self.store.scan_without_blobs(&range, buffers, page_rows, ANTI_ENTROPY_PAGE_BYTES_MAX).await;
            let page = page.map_err(|error| self.logger.unreadable(&error))?;
            for row in page.rows.iter() {
                let hash = self.store.partitioner().hash(row.key);
                if shard_filter.contains(hash) {
                    let key_version = KeyVersion::of(hash.whole_key(), row.entry.version);
                    if row_filter.includes(&row.entry) {
                        digest.add(key_version);
                    }
                    versions.push(key_version);
                }
            }
            // A full page may end with the last key of the range.
            let resume = page.resume;
            let resume = resume.filter(|key| to.as_ref().is_none_or(|to| key < to));
            if resume.is_none() && digest == request.digest {
                return Ok(CompareResult::Same);
            }
            range.after = resume;
            if range.after.is_none() || versions.len() >= versions_max {
                break;
            }
            if self.rt.stop().is_raised() {
                return Err(Failure::Closed);
            }
            self.rt.sleep(TIME_QUANTUM).await;
        }
        let resume = range.after;
        Ok(CompareResult::Differs { versions, resume })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::KeyHash;
    use crate::base::record::{Entry, Row, State};
    use crate::base::scan::ScanRange;
    use crate::base::slices::Slices;
    use crate::base::version::Version;
    use crate::node::messages::mesh::ShardFilter;
    use crate::node::shared::logging::LogHandler;
    use crate::rt::sim::World;
    use crate::store::format::initial_current;
    use crate::store::shared::{Shared, SharedConfig};
    use crate::wire::anti_entropy::RepairFilter;

    /// A full page that ends with the last key of the range completes the comparison.
    #[test]
    fn a_range_that_exactly_fills_a_page_is_scanned_once() {
        let world = World::new(1);
        let rt = world.boot(1, 1).remove(0);
        let options = crate::node::tests::boot::config(1).store;
        let (path, bytes) = initial_current(0);
        world.disk(1).write(&options.dir.join(path), &bytes);
        let log_handler: LogHandler = Rc::new(|_: &str| {}).into();
        let compared = world.run(&rt, async {
            let shared = Shared::new(&rt, SharedConfig::with_cache(0), Rc::clone(&log_handler.warn));
            let (store, _) = Store::open(&rt, options, &shared).await.expect("it opens");
            let version = Version::at_ms(5);
            let state = State::Deleted;
            let entry = Entry { version, state };
            let ops = [b"a", b"b", b"c", b"d"].map(|key| Row { key, entry });
            store.write(&ops, 1).expect("there is room");
            rt.sleep(Duration::from_secs(1)).await;
            let mut digest = RangeDigest::default();
            for key in [b"a", b"b", b"c"] {
                digest.add(KeyVersion::of(KeyHash::of(key), version));
            }
            let comparer = RangeComparer { rt: rt.clone(), store, logger: Logger::new(&rt, log_handler) };
            let row_filter = RepairFilter { recent_from: u64::MAX, recent_to: u64::MAX, tombstones_from: 0 };
            let range = ScanRange {
                to: Some((*b"c").into()),
                with_tombstones: true,
                is_background: true,
                slices: Some(Box::new(Slices::ALL)),
                ..ScanRange::default()
            };
            let request = CompareRequest {
                shard: 0,
                shard_filter: ShardFilter { shard_count: 1, shard: 0 },
                row_filter,
                digest,
                range,
                page_rows: 3,
                // A second page would exceed the number of versions that a reply may list.
                versions_max: 3,
            };
            comparer.compare(request, &Rc::default()).await
        });
        assert!(matches!(compared, Ok(CompareResult::Same)), "{compared:?}");
    }
}
