//! `POST /delete?prefix=`: deletes the keys with a prefix in rounds, and answers with their number.
//!
//! A round scans a majority of the replicas for the next keys, and deletes those keys with a batch. Replicas, watches
//! and conditional writes therefore see ordinary deletions, and only the keys of one round are in memory. With
//! `local_quorum`, both steps count only the replicas in this node's zone, and with `all` both need every replica.
//! While the core runs as many scans as it may, a round waits in the same queue as other scans.
//!
//! The request ends early, with `"more":true`, at its limit, after `PREFIX_DELETE_TIME_MAX`, during a shutdown, and
//! when the client has closed its side. It always runs one round, so a client that repeats it makes progress.

use std::borrow::Cow;

use super::call::{Advanced, Call, Progress};
use super::scan::put_unchunked;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{BULK_BYTES_MIN, PREFIX_DELETE_TIME_MAX};
use crate::base::scan::{Direction, Projection};
use crate::base::time::Instant;
use crate::cluster::live_merge::Isolation;
use crate::cluster::quorum::Required;
use crate::http::server::response::ContentType;
use crate::node::api::conn::context::Context;
use crate::node::api::request::op::PrefixDeleteRequest;
use crate::node::api::response::error::ApiError;
use crate::node::api::response::scan_cursor;
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::coordinator::readers::Readers;
use crate::node::coordinator::scan::ScanChunk;
use crate::node::coordinator::scan::merge::{RowWriter, ScanQuery};
use crate::node::core::admission::{Admission, Denied};
use crate::node::messages::outcome::Outcome;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;

/// Writes each key after its length, for [`deletions`].
const KEY_WRITER: RowWriter = RowWriter {
    row: |out, row, _| {
        out.extend((row.key.len() as u16).to_le_bytes());
        out.extend_from_slice(row.key);
    },
    end: |_, _, _| {},
    growth: 3,
    projection: Projection::Keys,
};

/// The state of the deletion of a prefix.
pub(crate) struct PrefixDeletion {
    request: PrefixDeleteRequest,
    /// The time from which no further round begins.
    deadline: Instant,
    step: Step,
    /// The key at which the next round begins, or `None` if the prefix has no further keys.
    next: Option<Vec<u8>>,
    /// True once a round has found a key beyond the limit.
    is_at_limit: bool,
    /// The number of keys whose deletion is durable.
    deleted: u64,
}

/// What the current round waits for.
#[derive(Clone, Copy)]
enum Step {
    /// A place among the core's scans. The request may end instead of beginning any round but the first.
    Idle { is_first: bool },
    /// The scan with this ticket.
    Listing(u64),
    /// The batch that deletes this many keys.
    Deleting(usize),
}

impl PrefixDeletion {
    /// Validates the request. The first round begins with [`PrefixDeletion::advance`].
    pub(super) fn start(context: &Context<'_>, mut request: PrefixDeleteRequest) -> Result<PrefixDeletion, ApiError> {
        write_quorum(context.core.admission(), request.level)?;
        context.encoder.counters.count(Metric::Deletes);
        Ok(PrefixDeletion {
            next: Some(std::mem::take(&mut request.from)),
            request,
            deadline: context.now + PREFIX_DELETE_TIME_MAX,
            step: Step::Idle { is_first: true },
            is_at_limit: false,
            deleted: 0,
        })
    }

    /// The ticket of the scan that must be ended if the connection closes.
    pub(super) fn scan_ticket(&self) -> Option<u64> {
        match self.step {
            Step::Listing(ticket) => Some(ticket),
            Step::Idle { .. } | Step::Deleting(_) => None,
        }
    }

    /// Runs the rounds as far as possible, and writes the response after the last. `outcome` is that of the round's
    /// batch. `OutputFull` asks for another call as bulk work.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, call: Call, outcome: Option<Outcome>) -> Advanced {
        let progress = self.run_rounds(context, call, outcome);
        let deleted = self.deleted;
        if let Some(id) = call.options.trace {
            context.monitor.note_deleted(id, deleted);
        }
        match progress {
            Ok(Progress::Done) => {
                let more = self.next.is_some();
                let body = format!("{{\"deleted\":{deleted},\"more\":{more}}}\n");
                let next = self.next.as_deref().map(|key| (key, scan_cursor::encode(key, false, None)));
                put_unchunked(
                    context.encoder,
                    context.out,
                    call.options.frame,
                    ContentType::Json,
                    body.as_bytes(),
                    next,
                );
                Ok(Progress::Done)
            }
            Ok(progress) => Ok(progress),
            Err(cause) => {
                if cause != ApiError::Store(Failure::NoLocalReplica) {
                    context.encoder.counters.count(Metric::WritesFailed);
                }
                Err(ApiError::PartialDeletion { deleted, cause: Box::new(cause) })
            }
        }
    }

    fn run_rounds(&mut self, context: &mut Context<'_>, call: Call, mut outcome: Option<Outcome>) -> Advanced {
        let must_end =
            call.has_client_closed || context.stopping || context.is_leaving() || context.now >= self.deadline;
        loop {
            self.step = match self.step {
                Step::Idle { is_first: false } if must_end => {
                    context.scan_queue.remove(call.id.token);
                    return Ok(Progress::Done);
                }
                Step::Idle { .. } => {
                    if !context.admit_scan(call.id.token, self.request.tenant) {
                        return Ok(Progress::Waiting);
                    }
                    Step::Listing(self.start_listing(context, call)?)
                }
                Step::Listing(ticket) => {
                    let listed = match context.coordinator.scans.next_chunk(context.core, ticket) {
                        ScanChunk::Waiting => return Ok(Progress::Waiting),
                        ScanChunk::Last { rows, .. } if rows.len() >= BULK_BYTES_MIN && !context.is_bulk_step => {
                            return Ok(Progress::OutputFull);
                        }
                        ScanChunk::Last { rows, next } => {
                            self.next = next.map(<[u8]>::to_vec);
                            Ok(rows.to_vec())
                        }
                        ScanChunk::Failed(failure) => Err(failure),
                        ScanChunk::Part(_) => unreachable!("a scan with a limit has one chunk"),
                    };
                    context.coordinator.scans.end(context.core, ticket);
                    Step::Deleting(self.start_batch(context, call, &listed?)?)
                }
                Step::Deleting(keys) => {
                    let Some(outcome) = outcome.take() else {
                        return Ok(Progress::Waiting);
                    };
                    self.count(keys, outcome)?;
                    if self.next.is_none() || self.is_at_limit {
                        return Ok(Progress::Done);
                    }
                    Step::Idle { is_first: false }
                }
            };
        }
    }

    fn keys_left(&self) -> u64 {
        self.request.keys_max - self.deleted
    }

    /// Starts the scan of a round. One key beyond the limit shows whether more remain.
    fn start_listing(&self, context: &mut Context<'_>, call: Call) -> Result<u64, ApiError> {
        let round_keys = context.core.shards.shared.tunables.prefix_delete_round_keys;
        let query = ScanQuery {
            from: self.next.as_deref().map(Box::from),
            to: Some(self.request.upper_bound().into()),
            direction: Direction::Forward,
            rows_max: Some(round_keys.min(self.keys_left().saturating_add(1))),
            writer: &KEY_WRITER,
            listing: None,
            expired_by_ms: 0,
        };
        let needed = match (write_quorum(context.core.admission(), self.request.level)?, self.request.level) {
            (Required::LocalQuorum, _) => Required::LocalQuorum,
            (_, ConsistencyLevel::All) => context.core.admission().read_quorum(ConsistencyLevel::All)?,
            _ => context.core.admission().read_quorum(ConsistencyLevel::Quorum)?,
        };
        let isolation = Isolation::of_present(needed.is_majority());
        let readers = Readers::fewest(needed);
        Ok(context.coordinator.scans.start(
            context.core,
            call.id.token,
            self.request.tenant,
            query,
            readers,
            isolation,
        )?)
    }

    /// Starts to delete the listed keys that are within the limit, and returns their number.
    fn start_batch(&mut self, context: &mut Context<'_>, call: Call, listed: &[u8]) -> Result<usize, ApiError> {
        let mut items = deletions(listed)?;
        if items.len() as u64 > self.keys_left() {
            self.is_at_limit = true;
            self.next = items.pop().map(|beyond| beyond.key.as_bytes().to_vec());
        }
        let needed = write_quorum(context.core.admission(), self.request.level)?;
        context.coordinator.write_batch(context.core, &items, needed, None, call.id);
        Ok(items.len())
    }

    /// Counts the keys that a batch for `keys` keys has deleted, and fails unless it has deleted all.
    fn count(&mut self, keys: usize, outcome: Outcome) -> Result<(), Failure> {
        let (deleted, result) = match outcome {
            Outcome::Written(..) => (keys, Ok(())),
            Outcome::PartialBatch(partly) => (keys - partly.failed.len(), Err(partly.failure)),
            Outcome::Failed(failure) => (0, Err(failure)),
            _ => unreachable!("a batch has no other outcome"),
        };
        self.deleted += deleted as u64;
        result
    }
}

/// Returns W for the deletions, which is at least a majority by default. The listing needs a majority anyway, and only
/// a write to a majority is certain to get a higher version than the listed row.
fn write_quorum(admission: Admission<'_>, level: ConsistencyLevel) -> Result<Required, Denied> {
    match admission.write_quorum(level)? {
        Required::LocalQuorum => Ok(Required::LocalQuorum),
        needed if level != ConsistencyLevel::Default || needed.is_majority() => Ok(needed),
        _ => admission.write_quorum(ConsistencyLevel::Quorum),
    }
}

/// Returns a deletion for each key that [`KEY_WRITER`] has written.
fn deletions(mut listed: &[u8]) -> Result<Vec<BatchItem<'_>>, Failure> {
    let mut items = Vec::new();
    while let Some((length, rest)) = listed.split_first_chunk() {
        let key;
        (key, listed) = rest.split_at(u16::from_le_bytes(*length).into());
        items.push(BatchItem {
            key: Cow::Borrowed(str::from_utf8(key).map_err(|_| Failure::Unreadable)?),
            content: Content::Deleted,
            expiry: None,
        });
    }
    Ok(items)
}
