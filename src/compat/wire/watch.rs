//! The released messages for cluster status and for watches.

use std::borrow::Cow;

use crate::base::changefeed::durable::{ChangesRequest, ChangesResponse};
use crate::base::changefeed::{FeedRequest, FeedResponse};
use crate::wire::protocol::watch::WatchMessage as Current;

/// A status or change feed message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchMessage<'a> {
    Tell,
    Told { vitals: &'a [u8] },
    Follow(Box<FeedRequest>),
    Followed(Cow<'a, FeedResponse>),
}

impl<'a> WatchMessage<'a> {
    pub(super) fn to_current(&self) -> Current<'a> {
        match self.clone() {
            Self::Tell => Current::StatusRequest,
            Self::Told { vitals } => Current::Status { json: vitals },
            Self::Follow(request) => Current::FeedRequest(Box::new(ChangesRequest { feed: *request, durable: None })),
            Self::Followed(response) => {
                Current::FeedResponse(Cow::Owned(ChangesResponse { feed: response.into_owned(), durable: None }))
            }
        }
    }

    pub(super) fn from_current(message: Current<'a>) -> Option<Self> {
        Some(match message {
            Current::StatusRequest => Self::Tell,
            Current::Status { json: vitals } => Self::Told { vitals },
            Current::FeedRequest(request) if request.durable.is_none() => Self::Follow(Box::new(request.feed)),
            Current::FeedResponse(response) if response.durable.is_none() => {
                Self::Followed(Cow::Owned(response.into_owned().feed))
            }
            _ => return None,
        })
    }
}
