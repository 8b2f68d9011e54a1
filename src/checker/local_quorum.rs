//! Pure. What the clients of the simulator and of `kvstore verify` need for `local_quorum` requests.

use super::history::Record;
use super::response::Reply;

/// The end of the target of a `local_quorum` request.
pub(crate) const PARAMETER: &str = "&consistency=local_quorum";

/// Marks records as those of a `local_quorum` request, which has a quorum of 0 among all replicas.
pub(crate) fn marked(mut records: Vec<Record>) -> Vec<Record> {
    records.iter_mut().for_each(|record| record.quorum = 0);
    records
}

/// If a `local_quorum` request was refused because its zone has no replica of a key, or none yet, returns a reply with
/// the same effect. A batch may have been applied in part if the membership changed while it ran.
pub(crate) fn without_local_replica(reply: &Reply) -> Option<Reply> {
    let Reply::Answer {
        status: 400 | 503,
        body,
        ..
    } = reply
    else {
        return None;
    };
    match String::from_utf8_lossy(body).find("local_quorum needs a replica")? {
        0 => Some(Reply::Unasked),
        _ => Some(Reply::Lost),
    }
}
