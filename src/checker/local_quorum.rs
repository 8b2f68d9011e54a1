//! Pure. What the clients of the simulator and of `kvstore verify` need for `local_quorum` requests.

use super::response::Reply;

/// If a `local_quorum` request was refused because its zone has no replica of a key, or none yet, returns a reply with
/// the same effect. A batch may have been applied in part if the membership changed while it ran.
pub(crate) fn without_local_replica(reply: &Reply) -> Option<Reply> {
    let Reply::Answer { status: 400 | 503, body, .. } = reply else {
        return None;
    };
    let text = String::from_utf8_lossy(body);
    let lacks_replica = match reply.error_code() {
        Some(code) => code == "bad_consistency" || code == "joining",
        None => text.contains("local_quorum needs a replica"),
    };
    lacks_replica.then(|| if text.contains("items failed") { Reply::Lost } else { Reply::Unasked })
}
