//! Pure. The state machine of a pending read, which is replaced if full disks refuse the read's write-back.

use crate::base::record::OwnedEntry;
use crate::cluster::read::median::MedianRead;
use crate::cluster::read::{Action, Event, Read};
use crate::node::messages::mesh::PromiseCheck;

pub(super) enum ReadMachine {
    /// Every read begins by looking for the newest row.
    Newest(Read),
    Median(Box<MedianRead>),
}

impl ReadMachine {
    #[inline]
    pub(super) fn on(&mut self, event: Event, actions: &mut Vec<Action>) {
        match self {
            ReadMachine::Newest(read) => read.on(event, actions),
            ReadMachine::Median(read) => read.on(event, actions),
        }
    }

    /// Returns the row that repairs carry.
    pub(super) fn row(&self) -> Option<&OwnedEntry> {
        match self {
            ReadMachine::Newest(read) => read.newest(),
            ReadMachine::Median(read) => read.row(),
        }
    }

    #[inline]
    pub(super) fn take_answer(&mut self) -> Option<OwnedEntry> {
        match self {
            ReadMachine::Newest(read) => read.take_answer(),
            ReadMachine::Median(read) => read.take_answer(),
        }
    }

    /// Returns the check that a request for a row needs, given the one of the whole read.
    #[inline]
    pub(super) fn row_check(&self, promise_check: PromiseCheck) -> PromiseCheck {
        match self {
            ReadMachine::Median(read) if promise_check == PromiseCheck::Enforce => PromiseCheck::Fence(read.fence()),
            _ => promise_check,
        }
    }
}
