//! The released request of the checker's clients, whose level is a [`GlobalLevel`].

use std::ops::Range;

use super::consistency::GlobalLevel;
use crate::base::time::Instant;
use crate::checker::client::{Client, OpMix};
use crate::checker::client_request;
use crate::checker::encoding::Encoding;
use crate::checker::record::Record;
use crate::checker::request::Operation;
use crate::checker::response::Reply;
use crate::remote::Request;

/// An operation together with its consistency level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest {
    /// The operation.
    pub ask: Operation,
    /// The consistency level.
    pub level: GlobalLevel,
}

impl ClientRequest {
    #[must_use]
    pub fn request(&self, encoding: &Encoding) -> Request {
        self.current().request(encoding)
    }

    fn current(&self) -> client_request::ClientRequest {
        client_request::ClientRequest { ask: self.ask.clone(), level: self.level.into() }
    }
}

impl Client {
    /// Draws the next request, for keys in the given range. `new_value` must return a unique number.
    pub fn next(&mut self, odds: &OpMix, keys: Range<u16>, new_value: impl FnMut() -> u64) -> ClientRequest {
        let drawn = self.draw(odds, keys, new_value);
        ClientRequest { ask: drawn.ask, level: GlobalLevel::of(drawn.level).unwrap_or_default() }
    }

    /// Turns a reply into history records. Fails if no correct server can give this reply.
    pub fn record_reply(
        &mut self,
        op: &ClientRequest,
        invoke: Instant,
        complete: Instant,
        reply: &Reply,
    ) -> Result<Vec<Record>, String> {
        self.record(&op.current(), invoke, complete, reply)
    }
}
