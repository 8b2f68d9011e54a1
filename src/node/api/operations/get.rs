//! The read of one key.

use crate::node::api::conn::context::Context;
use crate::node::api::conn::ready_response::ReadyResponse;
use crate::node::api::conn::slot::State;
use crate::node::api::request::etags::TagLists;
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::ResponseOptions;
use crate::node::coordinator::read::ReadOptions;
use crate::node::messages::address::RequestId;
use crate::node::shared::counters::ReadKind;
use crate::node::shared::failure::Failure;

/// Reads a key. Returns `None` if the response is in the out buffer, which only the first request of a connection may
/// use. After an error, nothing has been answered and `tags` is unchanged.
#[inline(always)] // Saves a copy of the state.
pub(in crate::node::api) fn start(
    context: &mut Context<'_>,
    options: ResponseOptions,
    request_id: RequestId,
    is_first: bool,
    key: &[u8],
    read_options: ReadOptions,
    tags: &mut Option<Box<TagLists>>,
) -> Result<Option<State>, Failure> {
    let encoder = context.encoder;
    // Most reads finish within this loop iteration, so their latency cannot be measured with the iteration's cached
    // time.
    let since = encoder.counters.should_time_read().then(|| context.core.now());
    let mut encoded = None;
    let found = context.coordinator.get(context.core, key, read_options, request_id, |entry| {
        let out = if is_first {
            &mut *context.out
        } else {
            encoded.insert(ResponseBuffer::new(context.spare_buffers.take()))
        };
        match &tags {
            Some(tags) => encoder.found(out, tags.select(options, entry), entry),
            None => encoder.found(out, options, entry),
        }
    });
    if let (Some(since), Some(Ok(()))) = (since, &found) {
        encoder.counters.add_read(ReadKind::Get, context.core.now().since(since));
    }
    match found.transpose()? {
        Some(()) => Ok(encoded.map(|encoded| State::Ready(ReadyResponse::Encoded(encoded)))),
        None => Ok(Some(tags.take().map_or(State::Read(since), State::ReadWithTagLists))),
    }
}
