//! Pure. HTTP pipelining: the requests of one connection that are in progress, in order of arrival.
//!
//! ```text
//!  first                                  next
//!    │ Waiting │ Answered │ Waiting │ Held │       responses are sent from the left only
//!    └ seq 41    42         43        44   45
//! ```
//!
//! A sequence number (`seq`) identifies a request within its connection, so that an outcome finds its slot even if
//! earlier slots have been removed. The numbers wrap around. At most `PIPELINE_REQUESTS_MAX` are in use at once.

use std::collections::VecDeque;

use super::buffered_entry::BufferedEntry;
use crate::base::hash::KeyHash;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::time::Instant;
use crate::node::api::auth::scope::Scope;
use crate::node::api::endpoints::backup::BackupResponse;
use crate::node::api::endpoints::mget::MultiGet;
use crate::node::api::endpoints::past::PastRead;
use crate::node::api::endpoints::prefix_delete::PrefixDeletion;
use crate::node::api::endpoints::scan::ScanResponse;
use crate::node::api::endpoints::shrink::ShrinkingWrite;
use crate::node::api::endpoints::tfstate::StateChange;
use crate::node::api::endpoints::transaction::PendingTransaction;
use crate::node::api::endpoints::watch::WatchResponse;
use crate::node::api::monitor::trace::TraceId;
use crate::node::api::request::etags::TagLists;
use crate::node::api::request::op::{Access, DataOp, Op};
use crate::node::api::response::encode::ResponseOptions;
use crate::node::coordinator::outcome::Outcome;
use crate::node::shared::mailbox::RequestId;
use crate::node::shared::mesh::Failure;
use crate::node::shared::spares::Spares;

/// The request queue of one connection. Between requests it is empty and holds no memory.
#[derive(Default)]
pub(crate) struct Pipeline {
    slots: VecDeque<Slot>,
    /// The sequence number of the first slot.
    first: u32,
    /// The number of unanswered writes. Reads wait for them, because a read could otherwise miss an earlier write.
    writes: u32,
    /// The number of unanswered reads and scans. Writes wait for them, because a read could otherwise see a later
    /// write.
    reads: u32,
    /// The number of keys for which multi-gets wait.
    waiting_keys: u16,
    /// True if one of the unanswered writes may have a [`KeyBarrier`].
    has_barrier: bool,
    /// The bytes of finished responses that wait for earlier slots.
    buffered_bytes: usize,
}

/// One request in the pipeline.
pub(crate) struct Slot {
    pub options: ResponseOptions,
    pub state: State,
}

/// The keys of a write whose version is assigned only later. The next write to any of these keys waits until this one
/// is answered, because it could otherwise get the lower version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyBarrier {
    /// One key, identified by its token.
    Key(u64),
    /// All keys, for a batch.
    All,
}

impl KeyBarrier {
    pub(crate) fn on(key: &[u8]) -> KeyBarrier {
        KeyBarrier::Key(KeyHash::of(key).fingerprint())
    }
}

/// The state of a request in the pipeline.
pub(crate) enum State {
    /// A write in progress, with the start time of the loop iteration in which it began.
    Write(Instant, Option<KeyBarrier>),
    /// A read in progress, with its start time if its latency is sampled.
    Read(Option<Instant>),
    /// A read in progress whose conditional headers list several versions, or include `If-Range`.
    ReadWithTagLists(Box<TagLists>),
    /// A request for the status of the node or the cluster, or for a membership change. It counts as a read, so that a
    /// later write does not show in its response. With a scope, the status leaves out what concerns other tokens.
    Admin(Option<Box<Scope>>),
    /// A request that has not started: a read behind writes, a write behind reads, a read beyond `READS_WAITING_MAX`,
    /// or a request to a node that has not reached its peers yet. It is always the last slot.
    Held(Op<'static>),
    /// A scan. It sends its response in pieces once it is the first slot.
    Scan(ScanResponse),
    /// A read of the past. It writes its response once it is the first slot.
    Past(Box<PastRead>),
    /// The deletion of a prefix. It runs once it is the first slot, and counts as both a read and a write.
    PrefixDeletion(Box<PrefixDeletion>),
    /// A transaction. It counts as both a read and a write until its slot is removed, so nothing else runs beside it.
    Transaction(Box<PendingTransaction>),
    /// A change of a Terraform state or its lock, which is a series of transactions.
    Terraform(Box<StateChange>),
    /// A write that must first read its key, because its prefix is beyond its size limit.
    Shrinking(Box<ShrinkingWrite>),
    /// A backup request. It sends its response in pieces once it is the first slot.
    Backup(Box<BackupResponse>),
    /// A watch or a long poll. It sends its response in pieces once it is the first slot.
    Watch(Box<WatchResponse>),
    /// A multi-get. While it has unread keys it is the last slot, because it is pushed again for each wave of reads.
    MultiGet(Box<MultiGet>),
    /// A finished request whose response waits for the slots in front of it.
    Finished(Outcome),
    /// A read that another core has answered in a batch, and that waits for the slots in front of it.
    Found(BufferedEntry),
    /// A finished request whose response is already encoded, and waits for the slots in front of it.
    Encoded(Vec<u8>),
}

impl State {
    /// Returns the size of the response data that this slot holds. Small responses count as 0.
    fn bytes(&self) -> usize {
        match self {
            State::Encoded(bytes) => bytes.capacity(),
            State::Found(found) => found.value.capacity(),
            State::Finished(response) => response.value_bytes(),
            State::MultiGet(mget) => mget.memory_bytes(),
            State::Transaction(transaction) => transaction.outcome.as_ref().map_or(0, Outcome::value_bytes),
            State::Write(..)
            | State::Read(_)
            | State::ReadWithTagLists(_)
            | State::Admin(_)
            | State::Held(_)
            | State::Scan(_)
            | State::Past(_)
            | State::PrefixDeletion(_)
            | State::Backup(_)
            | State::Watch(_)
            | State::Terraform(_)
            | State::Shrinking(_) => 0,
        }
    }

    /// Returns true if the request has its response, or writes it on its own once it is the first slot.
    pub(super) fn may_have_output(&self) -> bool {
        matches!(
            self,
            State::Finished(_)
                | State::Found(_)
                | State::Encoded(_)
                | State::Scan(_)
                | State::Past(_)
                | State::PrefixDeletion(_)
                | State::MultiGet(_)
                | State::Backup(_)
                | State::Watch(_)
                | State::Transaction(_)
                | State::Terraform(_)
                | State::Shrinking(_)
        )
    }

    /// Returns the buffer of a response that has been sent, so that another can use it.
    #[inline]
    pub(super) fn into_buffer(self) -> Option<Vec<u8>> {
        match self {
            State::Found(found) => Some(found.value),
            State::Encoded(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns true if the request counts as an unanswered read until its slot is removed.
    fn is_read_until_removed(&self) -> bool {
        matches!(self, State::Scan(_) | State::Past(_) | State::Backup(_) | State::MultiGet(_) | State::Watch(_))
            || self.is_exclusive()
    }

    /// Returns true if the request counts as both a read and a write until its slot is removed.
    fn is_exclusive(&self) -> bool {
        matches!(self, State::PrefixDeletion(_) | State::Transaction(_) | State::Terraform(_) | State::Shrinking(_))
    }
}

impl Pipeline {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Returns the number of unanswered reads and scans.
    pub(crate) fn reads(&self) -> usize {
        self.reads as usize
    }

    /// Returns the number of keys for which multi-gets wait. Each may bring a value, like a request of its own.
    pub(crate) fn waiting_keys(&self) -> usize {
        self.waiting_keys.into()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Returns the sequence number that the next request will get.
    pub(crate) fn next_seq(&self) -> u32 {
        self.first.wrapping_add(self.slots.len() as u32)
    }

    /// Returns true if `op` must wait for earlier requests.
    #[inline(always)]
    pub(crate) fn must_wait(&self, op: &Op<'_>) -> bool {
        match op.access() {
            Access::Read => self.writes > 0,
            // A scan holds a page of every shard, so a connection runs only one at a time.
            Access::Scan => self.writes > 0 || self.reads > 0,
            Access::Write => self.reads > 0 || self.writes > 0 && self.might_overtake(op),
            Access::None => false,
        }
    }

    /// Returns true if the write `op` might take effect before an earlier write to the same key.
    fn might_overtake(&self, op: &Op<'_>) -> bool {
        let is_conditional = matches!(op, Op::Data(DataOp::Write(write))
            if write.options.condition.is_some() || write.options.idempotency_key.is_some());
        if !self.has_barrier && !is_conditional {
            return false;
        }
        let own = match op {
            Op::Data(DataOp::Write(write)) => KeyBarrier::on(&write.key),
            _ => KeyBarrier::All,
        };
        self.slots.iter().any(|slot| match slot.state {
            State::Write(_, Some(barrier)) => barrier == own || [barrier, own].contains(&KeyBarrier::All),
            State::Write(_, None) => is_conditional,
            _ => false,
        })
    }

    #[inline(always)] // Most callers know the kind of the slot.
    pub(crate) fn push(&mut self, slot: Slot) {
        self.has_barrier = self.has_barrier && self.writes > 0 || matches!(slot.state, State::Write(_, Some(_)));
        self.writes += u32::from(matches!(slot.state, State::Write(..)) || slot.state.is_exclusive());
        self.reads += u32::from(
            matches!(slot.state, State::Read(_) | State::ReadWithTagLists(_) | State::Admin(_))
                || slot.state.is_read_until_removed(),
        );
        if let State::MultiGet(mget) = &slot.state {
            self.waiting_keys += mget.waiting();
        }
        self.buffered_bytes += slot.state.bytes();
        self.slots.push_back(slot);
    }

    /// Returns when request `seq` started, if it is still unanswered. Only sampled reads have a start time.
    pub(crate) fn since(&self, seq: u32) -> Option<Instant> {
        let index = seq.wrapping_sub(self.first) as usize;
        match self.slots.get(index)?.state {
            State::Write(since, _) => Some(since),
            State::Read(since) => since,
            State::Transaction(ref transaction) => transaction.writes_since,
            State::Terraform(ref change) => change.transaction.writes_since,
            _ => None,
        }
    }

    /// Stores an outcome in the slot of its request. Returns false if no such request is waiting.
    pub(crate) fn fill(&mut self, id: RequestId, mut outcome: Outcome) -> bool {
        let index = id.seq.wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(index) else {
            return false;
        };
        match &slot.state {
            State::Write(..) => self.writes -= 1,
            State::Read(_) | State::Admin(None) => self.reads -= 1,
            State::Admin(Some(scope)) => {
                self.reads -= 1;
                if let Outcome::Status(_, status) = &mut outcome {
                    scope.restrict(&mut status.sum);
                }
            }
            State::ReadWithTagLists(tags) => {
                self.reads -= 1;
                if let Outcome::Found(found) = &outcome {
                    slot.options = tags.select(slot.options, found.as_ref().map(OwnedEntry::as_entry));
                }
            }
            State::MultiGet(_) => {
                return match &outcome {
                    Outcome::Found(found) => self.fill_key(id, Ok(found.as_ref().map(OwnedEntry::as_entry))),
                    Outcome::Failed(failure) => self.fill_key(id, Err(*failure)),
                    _ => false,
                };
            }
            _ => return self.fill_intermediate(index, outcome),
        }
        slot.state = State::Finished(outcome);
        self.buffered_bytes += slot.state.bytes();
        true
    }

    /// Like [`Pipeline::fill`], for an outcome that is only a part of what its request waits for.
    fn fill_intermediate(&mut self, index: usize, outcome: Outcome) -> bool {
        match (&mut self.slots[index].state, outcome) {
            (State::Backup(response), Outcome::Backup(report)) => response.report = Some(report),
            (State::Past(read), Outcome::Past(result)) => read.result = Some(*result),
            (State::Watch(response), outcome) => response.outcome = Some(outcome),
            (State::PrefixDeletion(deletion), outcome) => deletion.outcome = Some(outcome),
            (State::Shrinking(write), outcome) => write.outcome = Some(outcome),
            (State::Terraform(change), outcome) => change.transaction.outcome = Some(outcome),
            (State::Transaction(transaction), outcome) => {
                self.buffered_bytes += outcome.value_bytes();
                transaction.outcome = Some(outcome);
            }
            _ => return false,
        }
        true
    }

    /// Like [`Pipeline::fill`], for a read whose entry is borrowed. Its value is copied into one of `spares`.
    #[inline]
    pub(crate) fn fill_found(&mut self, id: RequestId, entry: Option<Entry<'_>>, spares: &mut Spares<Vec<u8>>) -> bool {
        let index = id.seq.wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(index) else {
            return false;
        };
        match &slot.state {
            State::Read(_) => {}
            State::ReadWithTagLists(tags) => slot.options = tags.select(slot.options, entry),
            State::MultiGet(_) => return self.fill_key(id, Ok(entry)),
            _ => return self.fill_intermediate(index, Outcome::Found(entry.map(|entry| entry.to_owned()))),
        }
        self.reads -= 1;
        slot.state = State::Found(BufferedEntry::new(entry, spares.take()));
        self.buffered_bytes += slot.state.bytes();
        true
    }

    /// Passes the result for one key to its multi-get. Returns false if no such request is waiting.
    #[inline]
    fn fill_key(&mut self, id: RequestId, result: Result<Option<Entry<'_>>, Failure>) -> bool {
        let index = id.seq.wrapping_sub(self.first) as usize;
        let Some(Slot { state: State::MultiGet(mget), .. }) = self.slots.get_mut(index) else {
            return false;
        };
        self.waiting_keys -= 1;
        self.buffered_bytes -= mget.memory_bytes();
        mget.on_read(id.part as usize, result);
        self.buffered_bytes += mget.memory_bytes();
        true
    }

    pub(crate) fn front(&mut self) -> Option<&mut Slot> {
        self.slots.front_mut()
    }

    #[inline(always)] // Saves a copy of the slot.
    pub(crate) fn pop(&mut self) -> Option<Slot> {
        let slot = self.slots.pop_front()?;
        if slot.state.is_read_until_removed() {
            self.reads -= 1;
            self.writes -= u32::from(slot.state.is_exclusive());
        }
        self.buffered_bytes -= slot.state.bytes();
        self.first = self.first.wrapping_add(1);
        Some(slot)
    }

    /// Returns true if the last request must remain the last: it is held, or is a multi-get with unread keys.
    pub(crate) fn is_held(&self) -> bool {
        self.slots.back().is_some_and(|slot| match &slot.state {
            State::Held(_) => true,
            State::MultiGet(mget) => mget.has_unread(),
            _ => false,
        })
    }

    /// Removes and returns the held request if it can start now. It gets the same sequence number when it is pushed
    /// again. `waits` returns true if the request must wait for something other than earlier requests.
    #[inline(always)]
    pub(crate) fn take_startable(
        &mut self,
        waits: impl FnOnce(&Op<'_>) -> bool,
    ) -> Option<(ResponseOptions, Op<'static>)> {
        // A slot is large, so it is moved only if it is held.
        if !self.is_held() {
            return None;
        }
        let held = self.slots.pop_back()?;
        match held.state {
            State::Held(op) if !self.must_wait(&op) && !waits(&op) => Some((held.options, op)),
            state => {
                self.slots.push_back(Slot { state, ..held });
                None
            }
        }
    }

    /// Gives the last request its trace.
    pub(crate) fn trace_last(&mut self, id: TraceId) {
        if let Some(slot) = self.slots.back_mut() {
            slot.options.trace = Some(id);
        }
    }

    pub(crate) fn traces(&self) -> impl Iterator<Item = TraceId> {
        self.slots.iter().filter_map(|slot| slot.options.trace)
    }

    /// Makes the last response carry `Connection: close`, unless it is already encoded.
    pub(crate) fn mark_last(&mut self) {
        if let Some(slot) = self.slots.back_mut() {
            slot.options.frame.keep_alive = false;
        }
    }

    /// Returns the tickets of the scans that must be ended when the connection closes.
    pub(crate) fn scans(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().filter_map(|slot| match &slot.state {
            State::Scan(scan) => Some(scan.ticket),
            State::Past(read) => read.scan.as_ref().map(|scan| scan.ticket),
            State::PrefixDeletion(deletion) => deletion.scan(),
            _ => None,
        })
    }

    /// Returns true if a request ends early when its client disconnects: a watch, or the deletion of a prefix.
    pub(crate) fn ends_with_client(&self) -> bool {
        let mut states = self.slots.iter().map(|slot| &slot.state);
        states.any(|state| matches!(state, State::Watch(_) | State::PrefixDeletion(_)))
    }

    /// Returns true if a request for keys has started and will end by itself, so that a leaving node waits for it.
    pub(crate) fn delays_drain(&self) -> bool {
        self.slots.iter().any(|slot| match &slot.state {
            State::Admin(_) | State::Backup(_) | State::Held(_) => false,
            State::Finished(_) | State::Found(_) | State::Encoded(_) => false,
            State::Watch(watch) => watch.is_long_poll(),
            _ => true,
        })
    }

    /// Returns the connection's watch. There is at most one.
    pub(crate) fn watch(&self) -> Option<&WatchResponse> {
        self.slots.iter().find_map(|slot| match &slot.state {
            State::Watch(response) => Some(&**response),
            _ => None,
        })
    }

    /// Takes an allocated queue from `spares` if this pipeline has none. A connection holds a queue only while it has
    /// requests.
    pub(crate) fn borrow_from(&mut self, spares: &mut Vec<VecDeque<Slot>>) {
        if self.slots.capacity() == 0
            && let Some(spare) = spares.pop()
        {
            self.slots = spare;
        }
    }

    /// Returns the allocation of an empty queue to `spares`.
    pub(crate) fn return_to(&mut self, spares: &mut Vec<VecDeque<Slot>>) {
        const SPARES_MAX: usize = 64;
        if self.slots.is_empty() && self.slots.capacity() > 0 {
            let spare = std::mem::take(&mut self.slots);
            if spares.len() < SPARES_MAX {
                spares.push(spare);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::consistency::ConsistencyLevel;
    use crate::base::scan::Direction;
    use crate::base::version::Version;
    use crate::node::api::request::op::NodeOp;
    use crate::node::api::response::row_format::RowFormat;
    use crate::node::coordinator::batch::Content;
    use crate::rt::net::Token;
    use std::borrow::Cow;

    fn id(seq: u32) -> RequestId {
        RequestId { token: Token(0), seq, part: 0 }
    }

    fn slot(state: State) -> Slot {
        Slot { options: ResponseOptions::CLOSE, state }
    }

    #[test]
    fn sequence_numbers_stay_valid_across_removal_and_wraparound() {
        let mut pipeline = Pipeline { first: u32::MAX, ..Pipeline::default() };
        let (a, b) = (pipeline.next_seq(), pipeline.next_seq().wrapping_add(1));
        pipeline.push(slot(State::Read(None)));
        pipeline.push(slot(State::Read(None)));
        assert_eq!((a, b), (u32::MAX, 0));
        assert!(pipeline.fill(id(b), Outcome::Found(None)));
        assert!(!pipeline.fill(id(b), Outcome::Found(None)), "answered once");
        assert!(matches!(pipeline.front(), Some(slot) if matches!(slot.state, State::Read(_))));
        assert!(pipeline.fill(id(a), Outcome::Found(None)));
        assert!(pipeline.pop().is_some());
        assert!(!pipeline.fill(id(a), Outcome::Found(None)), "it has left");
        assert!(matches!(pipeline.front(), Some(slot) if matches!(slot.state, State::Finished(_))));
    }

    #[test]
    fn a_held_write_starts_after_the_last_read() {
        let mut pipeline = Pipeline::default();
        let read = pipeline.next_seq();
        pipeline.push(slot(State::Read(None)));
        let scan = ScanResponse::new(9, RowFormat::Object, Direction::Forward);
        pipeline.push(slot(State::Scan(scan)));
        let key = Cow::Owned(b"k".to_vec());
        let write_options = Default::default();
        let delete = Op::write(key, Content::Deleted, write_options);
        assert!(pipeline.must_wait(&delete) && !pipeline.must_wait(&Op::Node(NodeOp::Health)));
        pipeline.push(slot(State::Held(delete)));
        assert!(pipeline.fill(id(read), Outcome::Found(None)) && pipeline.take_startable(|_| false).is_none());
        assert!(pipeline.pop().is_some() && pipeline.take_startable(|_| false).is_none());
        assert!(pipeline.pop().is_some() && pipeline.take_startable(|_| false).is_some());
    }

    #[test]
    fn a_held_read_starts_after_the_last_write() {
        let mut pipeline = Pipeline::default();
        let write = pipeline.next_seq();
        pipeline.push(slot(State::Write(Instant(0), None)));
        let held = pipeline.next_seq();
        let key = Cow::Owned(b"k".to_vec());
        let level = ConsistencyLevel::Default;
        let after = Version::ZERO;
        pipeline.push(slot(State::Held(Op::Data(DataOp::Get { key, level, after, tags: None }))));
        assert!(pipeline.is_held() && pipeline.take_startable(|_| false).is_none());
        assert!(pipeline.fill(id(write), Outcome::Found(None)));
        assert!(pipeline.take_startable(|_| false).is_some());
        assert!(!pipeline.is_held());
        assert_eq!(pipeline.next_seq(), held, "it keeps its number");
    }
}
