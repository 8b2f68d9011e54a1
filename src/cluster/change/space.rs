//! Pure. Estimates whether the rows of a membership change fit on the disks of the members.

use super::{ChangeError, Planner, Transfer, refused};
use crate::base::limits::{HISTORY_FREE_DIVISOR, HISTORY_SMALL_DIVISOR};
use crate::base::member::NodeId;
use crate::base::slices::Slice;
use crate::base::units::show_bytes;
use crate::cluster::epoch_rpc::NodeReport;
use crate::cluster::placement::Placement;

/// The estimated bytes that a change adds to the disk of a receiver.
#[derive(Clone, Copy)]
pub(super) struct Received {
    /// The bytes of rows and history together.
    bytes: u64,
    history_bytes: u64,
    /// False if its senders have nothing to send.
    is_sent_rows: bool,
}

/// Returns the part of `bytes` that belongs to `slices` out of `all`.
pub(super) fn share(bytes: u64, slices: usize, all: usize) -> u64 {
    (bytes as f64 * slices as f64 / all.max(1) as f64) as u64
}

/// Refuses a change after which a receiver would refuse puts, or would give up history that it is sent.
pub(super) fn check_fits(name: &str, report: &NodeReport, received: Received) -> Result<(), ChangeError> {
    let Some(free_bytes) = report.free_bytes.filter(|_| received.is_sent_rows) else {
        return Ok(());
    };
    let mut headroom_bytes = report.headroom_bytes;
    let mut history = String::new();
    if received.history_bytes > report.disk_bytes / HISTORY_SMALL_DIVISOR {
        // History gives way once space is low, which begins at twice the headroom.
        headroom_bytes = headroom_bytes.saturating_mul(2).max(report.disk_bytes / HISTORY_FREE_DIVISOR);
        history = format!(", of which {} are history", show_bytes(received.history_bytes));
    }
    let missing_bytes = received.bytes.saturating_add(headroom_bytes).saturating_sub(free_bytes);
    if missing_bytes == 0 {
        return Ok(());
    }
    let [free, bytes, headroom, missing] = [free_bytes, received.bytes, headroom_bytes, missing_bytes].map(show_bytes);
    // A replica that gains no slice is still sent the rows of those that leave, because it may have missed some.
    let gain = if received.bytes == 0 { "the rows that it may have missed".to_owned() } else { bytes + &history };
    refused(format!(
        "{name} has {free} free and would get {gain}; {headroom} must stay free, so {missing} are missing; \
         enlarge its disk, or use -force to proceed anyway"
    ))
}

impl Planner<'_> {
    /// Estimates what a member stores of the `incoming` transfers, which give it `gained` slices.
    ///
    /// A slice that several members send is stored only once, so the estimate is the average size of a slice times the
    /// number of slices gained.
    pub(super) fn received<'a>(&self, incoming: impl Iterator<Item = &'a Transfer>, gained: usize) -> Received {
        let mut slices = 0;
        let mut bytes = 0u64;
        let mut history_bytes = 0u64;
        for transfer in incoming {
            let sender = self.member(&transfer.from).expect("each transfer was estimated from its sender's report");
            let stored_bytes = sender.data_bytes.saturating_add(sender.history_bytes);
            let history_share = sender.history_bytes as f64 / stored_bytes.max(1) as f64;
            slices += transfer.slices;
            bytes = bytes.saturating_add(transfer.bytes);
            history_bytes = history_bytes.saturating_add((transfer.bytes as f64 * history_share) as u64);
        }
        Received {
            bytes: share(bytes, gained, slices),
            history_bytes: share(history_bytes, gained, slices),
            is_sent_rows: bytes > 0,
        }
    }

    /// Returns the members that are full now or gain slices, and whose rows will not fit on their disks afterwards.
    ///
    /// A full member has missed writes, which it gets as soon as it has room. So slices count with the size that they
    /// have on the member where they are largest. History does not count, because it gives way to rows.
    pub(super) fn full_members(&self, placement: &Placement, names: &[&str]) -> Vec<String> {
        let nodes = || (0..).map(NodeId).zip(names.iter().copied());
        let slice_counts = |node| {
            [0, 1].map(|list| Slice::all().filter(|slice| placement.is_replica_in_each(*slice, node)[list]).count())
        };
        let counts: Vec<[usize; 2]> = nodes().map(|(node, _)| slice_counts(node)).collect();
        let bytes_of = |slices| {
            let replicas = nodes().filter(|(node, _)| counts[node.index()][0] > 0);
            let sizes = replicas
                .filter_map(|(node, name)| Some(share(self.member(name)?.data_bytes, slices, counts[node.index()][0])));
            sizes.max().unwrap_or(0)
        };
        let mut full = Vec::new();
        for (node, name) in nodes() {
            let [before, after] = counts[node.index()];
            let Some(report) = self.report(name).filter(|report| after > before || report.is_full && after > 0) else {
                continue;
            };
            let freed_bytes = report.data_bytes.saturating_add(report.history_bytes);
            let needed_bytes = bytes_of(after).saturating_add(report.headroom_bytes);
            let fits = report.free_bytes.is_none_or(|free| free.saturating_add(freed_bytes) >= needed_bytes);
            if !fits || report.is_full && after >= before {
                full.push(name.to_owned());
            }
        }
        full
    }
}
