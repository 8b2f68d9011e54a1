//! Pure. What the clients of the simulator and of `kvstore verify` need for `local_quorum` requests.

use super::response::Reply;

/// If a `local_quorum` request was refused because its zone has no replica of a key, or none yet, returns a reply with
/// the same effect. A batch may have been applied in part if the membership changed while it ran.
pub(crate) fn without_local_replica(reply: &Reply) -> Option<Reply> {
    let Reply::Answer { status: 400 | 503, body, .. } = reply else {
        return None;
    };
    match String::from_utf8_lossy(body).find("local_quorum needs a replica")? {
        0 => Some(Reply::Unasked),
        _ => Some(Reply::Lost),
    }
}
