//! Pure. What an operation acts on, as the logs and `/top` show it.

use crate::base::hash::partitioner::Partitioner;
use crate::base::quote::quoted;
use crate::http::fields;
use crate::node::api::request::op::{KeyWrite, Op};
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::shared::backup_files::{BackupPart, BackupRequest, HoldStep, Holder};

/// The header field that marks a batch as a part of the deletion of a prefix, whose length in bytes it holds.
pub(crate) const PREFIX_LENGTH_FIELD: &str = "X-KV-Prefix-Length";

/// The keys of an operation.
#[derive(Clone, Copy)]
pub(in crate::node::api) enum Subject<'o> {
    None,
    Key(&'o [u8]),
    /// This many keys, which [`access_at`] returns.
    Keys(usize),
    Prefix(&'o [u8]),
    /// The first and the last key, each of which is empty if there is no bound.
    Range(&'o [u8], &'o [u8]),
}

impl<'o> Subject<'o> {
    /// The match has no wildcard, so a new operation does not compile until it is logged and counted.
    #[inline]
    pub(in crate::node::api) fn of(op: &'o Op<'_>) -> Subject<'o> {
        match op {
            Op::Get { key, .. } | Op::Write(KeyWrite { key, .. }) => Subject::Key(key),
            Op::Batch(items, _) => Subject::Keys(items.len()),
            Op::Transaction(request) => Subject::Keys(request.items.len()),
            Op::TerraformState(request) => Subject::Key(request.key.as_bytes()),
            Op::MultiGet { keys, .. } => Subject::Keys(keys.len()),
            Op::DeletePrefix(request) => Subject::Prefix(&request.prefix),
            Op::Past(request) => Subject::of_past(&request.read),
            Op::Collection(prefix) => Subject::Prefix(prefix),
            Op::Watch(watch) if watch.keys.exact => Subject::Key(&watch.keys.prefix),
            Op::Watch(watch) => Subject::Prefix(&watch.keys.prefix),
            Op::Scan { from, to, .. } => match to.as_deref().unwrap_or_default() {
                [prefix @ .., 0xff] => Subject::Prefix(prefix),
                to => Subject::Range(from.as_deref().unwrap_or_default(), to),
            },
            Op::Backup(_)
            | Op::Compaction { .. }
            | Op::Repair { .. }
            | Op::Reconfigure(_)
            | Op::Metrics { .. }
            | Op::Top { .. }
            | Op::Cluster
            | Op::Health
            | Op::Ready
            | Op::OpenApi
            | Op::Page(_)
            | Op::Root { .. }
            | Op::Options { .. }
            | Op::Peer => Subject::None,
        }
    }

    /// Keeps the recursion out of [`Subject::of`], which could not be inlined with it.
    #[inline(never)]
    fn of_past(read: &'o Op<'_>) -> Subject<'o> {
        Subject::of(read)
    }

    /// The number of accesses that `/top` counts.
    #[inline]
    pub(in crate::node::api) fn accesses(self) -> usize {
        match self {
            Subject::None => 0,
            Subject::Keys(count) => count,
            Subject::Key(_) | Subject::Prefix(_) | Subject::Range(..) => 1,
        }
    }
}

/// Returns the key of one access of an operation, unless that is a range, and whether the access writes.
pub(in crate::node::api) fn access_at<'o>(op: &'o Op<'_>, at: usize) -> (Option<&'o [u8]>, bool) {
    match op {
        Op::Get { key, .. } => (Some(key), false),
        Op::Write(write) => (Some(&write.key), true),
        Op::Batch(items, _) => (Some(items[at].key.as_bytes()), true),
        Op::Transaction(request) => {
            let item = &request.items[at];
            (Some(item.key.as_bytes()), item.write.is_some())
        }
        Op::TerraformState(request) => (Some(request.key.as_bytes()), true),
        Op::MultiGet { keys, .. } => (Some(&keys[at]), false),
        Op::Watch(watch) => (watch.keys.exact.then_some(&watch.keys.prefix[..]), false),
        Op::Past(request) => access_at(&request.read, at),
        Op::DeletePrefix(_) => (None, true),
        Op::Scan { .. }
        | Op::Backup(_)
        | Op::Compaction { .. }
        | Op::Repair { .. }
        | Op::OpenApi
        | Op::Collection(_)
        | Op::Page(_)
        | Op::Peer
        | Op::Metrics { .. }
        | Op::Cluster
        | Op::Top { .. }
        | Op::Reconfigure(_)
        | Op::Health
        | Op::Ready
        | Op::Root { .. }
        | Op::Options { .. } => (None, false),
    }
}

/// Returns the key group that contains the key or the range of one access of an operation.
pub(in crate::node::api) fn group_at<'o>(partitioner: Partitioner, op: &'o Op<'_>, at: usize) -> Option<&'o [u8]> {
    match Subject::of(op) {
        Subject::Prefix(prefix) => partitioner.group_of(prefix),
        Subject::Range(first, last) => partitioner.group_of_range(first, last),
        _ => partitioner.group_of(access_at(op, at).0?),
    }
}

/// Describes an operation that is audited in `node.log`.
pub(super) fn audited_action(op: &Op<'_>, header_fields: &[u8]) -> Option<String> {
    Some(match op {
        Op::DeletePrefix(request) => format!("delete prefix {}", quoted(&request.prefix)),
        Op::Batch(items, _) => {
            let prefix = quoted(deleted_prefix(items, header_fields)?);
            format!("delete prefix {prefix} by a batch of {} keys", items.len())
        }
        Op::Compaction { starts: true } => "start compaction".to_owned(),
        Op::Repair { starts: true } => "start repair".to_owned(),
        Op::Reconfigure(None) => "cancel membership change".to_owned(),
        Op::Reconfigure(Some(change)) if !change.dry_run => {
            let mut fields = serde_json::json!(change);
            let is_default = |value: &str| ["[]", "{}", "false"].contains(&value);
            fields.as_object_mut()?.retain(|_, value| !is_default(&value.to_string()));
            format!("change membership {fields}")
        }
        Op::Backup(request) => match &**request {
            BackupRequest::Create(name) => format!("create backup {name}"),
            BackupRequest::Hold(Holder::Client(name), HoldStep::Begin) => {
                format!("hold transactions for backup {name}")
            }
            BackupRequest::Remove(name) => format!("remove backup {name}"),
            BackupRequest::Download(name, BackupPart::All | BackupPart::Metadata) => {
                format!("download backup {name}")
            }
            BackupRequest::Download(name, BackupPart::Checksums) => {
                format!("download the checksums of backup {name}")
            }
            BackupRequest::Download(name, BackupPart::File(path)) => {
                format!("download {} of backup {name}", quoted(path.as_bytes()))
            }
            _ => return None,
        },
        Op::Compaction { starts: false } | Op::Repair { starts: false } | Op::Reconfigure(Some(_)) => return None,
        Op::Get { .. }
        | Op::Write(_)
        | Op::Transaction(_)
        | Op::TerraformState(_)
        | Op::Scan { .. }
        | Op::MultiGet { .. }
        | Op::Past(_)
        | Op::Watch(_)
        | Op::OpenApi
        | Op::Collection(_)
        | Op::Page(_)
        | Op::Peer
        | Op::Metrics { .. }
        | Op::Cluster
        | Op::Top { .. }
        | Op::Health
        | Op::Ready
        | Op::Root { .. }
        | Op::Options { .. } => return None,
    })
}

/// True if an operation downloads a single file of a backup.
pub(super) fn downloads_file(op: &Op<'_>) -> bool {
    matches!(op, Op::Backup(request) if matches!(**request, BackupRequest::Download(_, BackupPart::File(_))))
}

/// True if this item of a batch or a transaction is a deletion.
pub(super) fn deletes_at(op: &Op<'_>, at: usize) -> bool {
    match op {
        Op::Batch(items, _) => items[at].content == Content::Deleted,
        Op::Transaction(request) => matches!(request.items[at].write, Some((Content::Deleted, _))),
        _ => false,
    }
}

/// Returns the prefix that a batch claims to delete, if it indeed only deletes keys with that prefix.
fn deleted_prefix<'i>(items: &'i [BatchItem<'_>], header_fields: &[u8]) -> Option<&'i [u8]> {
    let first = items.first().filter(|item| item.content == Content::Deleted)?;
    let length = fields::values(header_fields, PREFIX_LENGTH_FIELD).next()?;
    let length: usize = str::from_utf8(length).ok()?.parse().ok()?;
    let prefix = first.key.as_bytes().get(..length)?;
    let is_inside = |item: &BatchItem<'_>| item.content == Content::Deleted && item.key.as_bytes().starts_with(prefix);
    items.iter().all(is_inside).then_some(prefix)
}
