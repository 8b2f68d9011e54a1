//! Pure. What an operation acts on, as the logs and `/top` show it.

use crate::base::hash::partitioner::Partitioner;
use crate::base::quote::quoted;
use crate::data_dir::backup::archive::BackupPart;
use crate::http::fields;
use crate::node::api::request::op::{DataOp, KeyWrite, NodeOp, Op, ScanRequest};
use crate::node::coordinator::batch::{BatchItem, Content};
use crate::node::messages::backup::{BackupRequest, HoldStep, Holder};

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
    #[inline]
    pub(in crate::node::api) fn of(op: &'o Op<'_>) -> Subject<'o> {
        match op {
            Op::Data(op) => Subject::of_data(op),
            Op::Node(NodeOp::Collection(prefix)) => Subject::Prefix(prefix),
            Op::Node(_) => Subject::None,
        }
    }

    /// The match has no wildcard, so a new operation does not compile until it is logged and counted.
    #[inline]
    fn of_data(op: &'o DataOp<'_>) -> Subject<'o> {
        match op {
            DataOp::Get { key, .. } | DataOp::Write(KeyWrite { key, .. }) => Subject::Key(key),
            DataOp::Batch(items, ..) => Subject::Keys(items.len()),
            DataOp::Transaction(request) => Subject::Keys(request.items.len()),
            DataOp::TerraformState(request) => Subject::Key(request.key.as_bytes()),
            DataOp::MultiGet { keys, .. } => Subject::Keys(keys.len()),
            DataOp::DeletePrefix(request) => Subject::Prefix(&request.prefix),
            DataOp::Past(request) => Subject::of_past(&request.read),
            DataOp::Watch(watch) if watch.keys.exact => Subject::Key(&watch.keys.prefix),
            DataOp::Watch(watch) => Subject::Prefix(&watch.keys.prefix),
            DataOp::Scan(ScanRequest { from, to, .. }) => match to.as_deref().unwrap_or_default() {
                [prefix @ .., 0xff] => Subject::Prefix(prefix),
                to => Subject::Range(from.as_deref().unwrap_or_default(), to),
            },
        }
    }

    /// Keeps the recursion out of [`Subject::of_data`], which could not be inlined with it.
    #[inline(never)]
    fn of_past(read: &'o DataOp<'_>) -> Subject<'o> {
        Subject::of_data(read)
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
    if let Op::Data(op) = op { data_access_at(op, at) } else { (None, false) }
}

fn data_access_at<'o>(op: &'o DataOp<'_>, at: usize) -> (Option<&'o [u8]>, bool) {
    match op {
        DataOp::Get { key, .. } => (Some(key), false),
        DataOp::Write(write) => (Some(&write.key), true),
        DataOp::Batch(items, ..) => (Some(items[at].key.as_bytes()), true),
        DataOp::Transaction(request) => {
            let item = &request.items[at];
            (Some(item.key.as_bytes()), item.write.is_some())
        }
        DataOp::TerraformState(request) => (Some(request.key.as_bytes()), true),
        DataOp::MultiGet { keys, .. } => (Some(&keys[at]), false),
        DataOp::Watch(watch) => (watch.keys.exact.then_some(&watch.keys.prefix[..]), false),
        DataOp::Past(request) => data_access_at(&request.read, at),
        DataOp::DeletePrefix(_) => (None, true),
        DataOp::Scan(_) => (None, false),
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
    match op {
        Op::Data(DataOp::DeletePrefix(request)) => {
            let mut action = format!("delete prefix {}", quoted(&request.prefix));
            if let Some(end) = &request.end {
                if request.from != request.prefix {
                    action += &format!(" from {}", quoted(&request.from));
                }
                action += &format!(" up to {}", quoted(end));
            }
            Some(action)
        }
        Op::Data(DataOp::Batch(items, ..)) => {
            let prefix = quoted(deleted_prefix(items, header_fields)?);
            Some(format!("delete prefix {prefix} by a batch of {} keys", items.len()))
        }
        Op::Data(_) => None,
        Op::Node(op) => audited_order(op),
    }
}

/// Describes an operator's order. The match has no wildcard, so a new order cannot go unaudited by mistake.
fn audited_order(op: &NodeOp) -> Option<String> {
    Some(match op {
        NodeOp::Compaction { starts: true } => "start compaction".to_owned(),
        NodeOp::Repair { starts: true } => "start repair".to_owned(),
        NodeOp::Reconfigure(None) => "cancel membership change".to_owned(),
        NodeOp::Reconfigure(Some(change)) if !change.dry_run => {
            let mut fields = serde_json::json!(change);
            let is_default = |value: &str| ["[]", "{}", "false"].contains(&value);
            fields.as_object_mut()?.retain(|_, value| !is_default(&value.to_string()));
            format!("change membership {fields}")
        }
        NodeOp::Backup(request) => match &**request {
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
        NodeOp::Compaction { .. } | NodeOp::Repair { .. } | NodeOp::Reconfigure(_) => return None,
        NodeOp::Metrics { .. } | NodeOp::Cluster | NodeOp::Top { .. } | NodeOp::Health | NodeOp::Ready => return None,
        NodeOp::Config | NodeOp::OpenApi | NodeOp::Page(_) | NodeOp::Root { .. } => return None,
        NodeOp::Collection(_) | NodeOp::Options { .. } | NodeOp::Peer => return None,
    })
}

/// True if an operation downloads a single file of a backup.
pub(super) fn downloads_file(op: &Op<'_>) -> bool {
    matches!(op, Op::Node(NodeOp::Backup(request)) if matches!(**request, BackupRequest::Download(_, BackupPart::File(_))))
}

/// True if this item of a batch or a transaction is a deletion.
pub(super) fn deletes_at(op: &Op<'_>, at: usize) -> bool {
    match op {
        Op::Data(DataOp::Batch(items, ..)) => items[at].content == Content::Deleted,
        Op::Data(DataOp::Transaction(request)) => matches!(request.items[at].write, Some((Content::Deleted, _))),
        _ => false,
    }
}

/// Returns the prefix that a batch claims to delete, if it indeed only deletes keys with that prefix.
fn deleted_prefix<'i>(items: &'i [BatchItem<'_>], header_fields: &[u8]) -> Option<&'i [u8]> {
    let first = items.first().filter(|item| item.content == Content::Deleted)?;
    let length = fields::values(header_fields, fields::PREFIX_LENGTH_FIELD).next()?;
    let length: usize = str::from_utf8(length).ok()?.parse().ok()?;
    let prefix = first.key.as_bytes().get(..length)?;
    let is_inside = |item: &BatchItem<'_>| item.content == Content::Deleted && item.key.as_bytes().starts_with(prefix);
    items.iter().all(is_inside).then_some(prefix)
}
