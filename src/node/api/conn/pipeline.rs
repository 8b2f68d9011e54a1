//! Pure. HTTP pipelining: the requests of one connection that are in progress, in order of arrival.
//!
//! ```text
//!  first                                  next
//!    │ Waiting │ Ready    │ Waiting │ Held │       responses are sent from the left only
//!    └ seq 41    42         43        44   45
//! ```
//!
//! A sequence number (`seq`) identifies a request within its connection, so that an outcome finds its slot even if
//! earlier slots have been removed. The numbers wrap around. At most `PIPELINE_REQUESTS_MAX` are in use at once.

use std::collections::VecDeque;

use super::ready_response::ReadyResponse;
use super::slot::{KeyBarrier, Slot, State};
use crate::base::record::{Entry, OwnedEntry};
use crate::base::time::Instant;
use crate::node::api::monitor::trace::TraceId;
use crate::node::api::operations::running::Running;
use crate::node::api::request::op::{Access, DataOp, Op};
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::messages::address::RequestId;
use crate::node::messages::outcome::Outcome;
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
    /// The number of keys for which operations wait.
    waiting_keys: u16,
    /// True if one of the unanswered writes may have a [`KeyBarrier`].
    has_barrier: bool,
    /// The bytes of finished responses that wait for earlier slots.
    buffered_bytes: usize,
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

    /// Returns the number of keys for which operations wait; see [`Running::waiting_keys`].
    pub(crate) fn waiting_keys(&self) -> usize {
        self.waiting_keys.into()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    pub(crate) fn first_seq(&self) -> u32 {
        self.first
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
            if write.options.condition.is_some());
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
        match &slot.state {
            State::Write(..) => self.writes += 1,
            State::Read(_) | State::ReadWithTagLists(_) | State::Admin(_) => self.reads += 1,
            State::Running(running) => {
                self.reads += 1;
                self.writes += u32::from(running.is_exclusive());
                self.waiting_keys += running.waiting_keys();
            }
            State::Held(_) | State::Ready(_) => {}
        }
        self.buffered_bytes += slot.state.bytes();
        self.slots.push_back(slot);
    }

    /// Puts encoded responses back before the first request. Their traces have ended, so they need no status.
    pub(super) fn push_front(&mut self, encoded: Vec<u8>) {
        let state = State::Ready(ReadyResponse::Encoded(ResponseBuffer::new(encoded)));
        self.buffered_bytes += state.bytes();
        self.first = self.first.wrapping_sub(1);
        // The options have no effect on bytes that are already encoded.
        self.slots.push_front(Slot { options: ResponseOptions::CLOSE, state });
    }

    /// Returns true if the first request is finished, or reads a single key.
    pub(super) fn begins_with_plain_response(&self) -> bool {
        self.slots
            .front()
            .is_some_and(|slot| matches!(slot.state, State::Ready(_) | State::Read(_) | State::ReadWithTagLists(_)))
    }

    /// Returns when request `seq` started, if it is still unanswered. Only sampled reads have a start time.
    #[inline]
    pub(crate) fn since(&self, seq: u32) -> Option<Instant> {
        let index = seq.wrapping_sub(self.first) as usize;
        match self.slots.get(index)?.state {
            State::Write(since, _) => Some(since),
            State::Read(since) => since,
            State::Running(ref running) => running.writes_since(),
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
            State::Running(_) => return self.update(id.seq, |running| running.on_outcome(id.part, outcome)).is_some(),
            State::Held(_) | State::Ready(_) => return false,
        }
        slot.state = State::Ready(ReadyResponse::Outcome(outcome));
        self.buffered_bytes += slot.state.bytes();
        true
    }

    /// Like [`Pipeline::fill`], for a read whose entry is borrowed. Its value is copied into one of `spares`.
    #[inline(always)] // Saves a copy of the entry.
    pub(crate) fn fill_entry(&mut self, id: RequestId, entry: Option<Entry<'_>>, spares: &mut Spares<Vec<u8>>) -> bool {
        match self.slots.get_mut(id.seq.wrapping_sub(self.first) as usize) {
            Some(Slot { state: state @ State::Read(_), .. }) => {
                let response = ReadyResponse::of_entry(entry, spares);
                self.reads -= 1;
                self.buffered_bytes += response.memory_bytes();
                *state = State::Ready(response);
                true
            }
            Some(Slot { state: State::Running(_), .. }) => {
                self.update(id.seq, |running| running.on_entry(id.part, entry)).is_some()
            }
            _ => self.fill(id, Outcome::Found(entry.map(|entry| entry.to_owned()))),
        }
    }

    /// Calls `change` if request `seq` is a running operation, and accounts for what that holds and awaits afterwards.
    #[inline(always)] // Lets the caller's search for the slot be reused.
    pub(super) fn update<R>(&mut self, seq: u32, change: impl FnOnce(&mut Running) -> R) -> Option<R> {
        let State::Running(running) = &mut self.slots.get_mut(seq.wrapping_sub(self.first) as usize)?.state else {
            return None;
        };
        self.buffered_bytes -= running.bytes();
        self.waiting_keys -= running.waiting_keys();
        let result = change(running);
        self.buffered_bytes += running.bytes();
        self.waiting_keys += running.waiting_keys();
        Some(result)
    }

    pub(crate) fn front(&mut self) -> Option<&mut Slot> {
        self.slots.front_mut()
    }

    #[inline(always)] // Saves a copy of the slot.
    pub(crate) fn pop(&mut self) -> Option<Slot> {
        let state = &self.slots.front()?.state;
        if let State::Running(running) = state {
            self.reads -= 1;
            self.writes -= u32::from(running.is_exclusive());
        }
        self.buffered_bytes -= state.bytes();
        self.first = self.first.wrapping_add(1);
        self.slots.pop_front()
    }

    /// Returns true if no request may follow the last one yet.
    pub(crate) fn must_stay_last(&self) -> bool {
        self.slots.back().is_some_and(|slot| match &slot.state {
            State::Held(_) => true,
            State::Running(running) => running.must_stay_last(),
            _ => false,
        })
    }

    /// Removes and returns the held request if it can start now. It gets the same sequence number when it is pushed
    /// again. `waits` returns true if the request must wait for something other than earlier requests.
    #[inline(always)]
    pub(crate) fn take_startable(
        &mut self,
        waits: impl FnOnce(&Op<'_>) -> bool,
    ) -> Option<(ResponseOptions, Box<Op<'static>>)> {
        let State::Held(op) = &self.slots.back()?.state else {
            return None;
        };
        if self.must_wait(op) || waits(op) {
            return None;
        }
        match self.slots.pop_back()? {
            Slot { options, state: State::Held(op) } => Some((options, op)),
            _ => unreachable!("the last request is held"),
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

    pub(super) fn running(&self) -> impl Iterator<Item = &Running> {
        self.slots.iter().filter_map(|slot| match &slot.state {
            State::Running(running) => Some(&**running),
            _ => None,
        })
    }

    /// Returns true if a request will begin further reads or writes without checking its token again.
    pub(super) fn has_unstarted_work(&self) -> bool {
        self.slots.iter().any(|slot| match &slot.state {
            State::Held(_) => true,
            State::Running(running) => running.has_unstarted_work(),
            State::Write(..) | State::Read(_) | State::ReadWithTagLists(_) | State::Admin(_) | State::Ready(_) => false,
        })
    }

    /// Returns true if a request for keys has started and will end by itself, so that a leaving node waits for it.
    pub(crate) fn delays_drain(&self) -> bool {
        self.slots.iter().any(|slot| match &slot.state {
            State::Admin(_) | State::Held(_) | State::Ready(_) => false,
            State::Running(running) => running.delays_drain(),
            State::Write(..) | State::Read(_) | State::ReadWithTagLists(_) => true,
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
    use crate::base::record;
    use crate::base::version::Version;
    use crate::node::api::operations::backup::BackupResponse;
    use crate::node::api::operations::running::Operation;
    use crate::node::api::request::op::NodeOp;
    use crate::node::coordinator::batch::Content;
    use crate::node::shared::memory::MemoryUsage;
    use crate::rt::memory_pool::MemoryPool;
    use crate::rt::net::Token;
    use std::borrow::Cow;
    use std::rc::Rc;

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
        assert!(matches!(pipeline.front(), Some(slot) if matches!(slot.state, State::Ready(_))));
    }

    #[test]
    fn a_value_that_waits_for_its_turn_counts_until_its_slot_is_removed() {
        let mut spares = Spares::new(&Rc::new(MemoryUsage::new(&MemoryPool::default())), 1, usize::MAX);
        let mut pipeline = Pipeline::default();
        pipeline.push(slot(State::Read(None)));
        let state = record::State::Live { value: &[0; 5000], text: false };
        let entry = Entry { version: Version::ZERO, state };
        assert!(pipeline.fill_entry(id(0), Some(entry), &mut spares));
        assert!(pipeline.buffered_bytes() >= 5000 && pipeline.reads() == 0);
        assert!(pipeline.pop().is_some());
        assert_eq!(pipeline.buffered_bytes(), 0);
    }

    #[test]
    fn a_held_write_starts_after_the_last_read() {
        let mut pipeline = Pipeline::default();
        let read = pipeline.next_seq();
        pipeline.push(slot(State::Read(None)));
        pipeline.push(slot(State::running(Operation::Backup(BackupResponse { stream: None }))));
        let key = Cow::Owned(b"k".to_vec());
        let write_options = Default::default();
        let delete = Op::write(key, Content::Deleted, write_options);
        assert!(pipeline.must_wait(&delete) && !pipeline.must_wait(&Op::Node(NodeOp::Health)));
        pipeline.push(slot(State::Held(Box::new(delete))));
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
        pipeline.push(slot(State::held(&mut Op::Data(DataOp::Get { key, level, after, tags: None }))));
        assert!(pipeline.must_stay_last() && pipeline.take_startable(|_| false).is_none());
        assert!(pipeline.fill(id(write), Outcome::Found(None)));
        assert!(pipeline.take_startable(|_| false).is_some());
        assert!(!pipeline.must_stay_last());
        assert_eq!(pipeline.next_seq(), held, "it keeps its number");
    }
}
