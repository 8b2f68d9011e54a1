//! Closes a connection whose unfinished requests were allowed by a token that has been revoked since.
//!
//! A token is checked when its request arrives. But a client can stretch a scan or a download by reading slowly, and
//! can park a write behind a long poll.

use super::Conn;
use super::context::ConnAction;
use crate::node::api::auth::tokens::TokenId;

/// The tokens of the requests in a pipeline. Behind a proxy, each request may have another.
#[derive(Clone, Copy, Default)]
pub(super) enum TokensInUse {
    #[default]
    None,
    One(TokenId),
    Several,
}

impl TokensInUse {
    /// Notes the token of a new request. `is_first` is true if all earlier requests are answered.
    #[inline]
    pub(super) fn add(&mut self, id: TokenId, is_first: bool) {
        *self = match *self {
            TokensInUse::One(earlier) if earlier != id && !is_first => TokensInUse::Several,
            TokensInUse::Several if !is_first => TokensInUse::Several,
            _ => TokensInUse::One(id),
        };
    }
}

impl Conn {
    /// Decides whether the connection may stay after the `revoked` tokens, at least one, have lost a right.
    pub(crate) fn on_revocation(&self, revoked: &[TokenId]) -> ConnAction {
        let is_affected = match self.responder.tokens_in_use {
            TokensInUse::None => false,
            TokensInUse::One(id) => revoked.contains(&id),
            TokensInUse::Several => true,
        };
        if is_affected && self.responder.pipeline.has_unstarted_work() { ConnAction::Close } else { ConnAction::Keep }
    }
}
