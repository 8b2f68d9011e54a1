//! Pulls the pages of one local shard from all its senders, and merges them by key.
//!
//! A key is passed on only when every source has a row at or beyond it, or has ended. No sender is ever skipped.

use std::rc::Rc;

use super::{Interruption, Pulling};
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::overlapping_shards;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::{Direction, Page};
use crate::base::slices::Slices;
use crate::node::core::ClusterState;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::PeerResponse;
use crate::node::reconfig::transfer::{Delay, PAGE_BYTES};
use crate::node::shared::task::Oneshot;
use crate::wire::protocol::RefusalReason;
use crate::wire::protocol::moving::{MoveRequest, Pull, ShardOf};

/// Each shard that pulls makes a sender read its own once more. Beyond this many reads, one push is faster.
const READS_PER_SHARD_MAX: usize = 8;
/// This many pages may be requested ahead with any amount of memory.
const PAGES_AHEAD_MIN: usize = 2;

/// A member that has rows for this node.
#[derive(Clone)]
pub(super) struct Sender {
    node: NodeId,
    name: String,
    slices: Slices,
    /// The number of members to which it sends.
    receivers: usize,
}

/// One shard of a sender.
struct Source {
    sender: Sender,
    shard: ShardOf,
    rows: Rc<Rows>,
    /// The number of `rows` that have been merged.
    at: usize,
    /// The key after which the next page begins, or `None` if there is no further page.
    after: Option<Vec<u8>>,
    /// The response to the request for that page, if it has been sent ahead.
    ahead: Option<Oneshot<Oneshot<PeerResponse>>>,
}

/// The merge of all sources of one local shard.
pub(super) struct Sources<'a> {
    pulling: &'a Pulling,
    pub part: ShardOf,
    list: Vec<Source>,
    /// The sources that had the last key, the one with the newest row first.
    current: Vec<usize>,
}

impl Sender {
    pub(super) fn all(cluster: &ClusterState) -> Vec<Sender> {
        let transfers = cluster.members.placement.transfers();
        let mut senders = Vec::new();
        for transfer in transfers.iter().filter(|transfer| transfer.to == cluster.members.config.me) {
            senders.push(Sender {
                node: transfer.from,
                name: cluster.peers.member_table.name(transfer.from).to_owned(),
                slices: transfer.slices.clone(),
                receivers: transfers.iter().filter(|other| other.from == transfer.from).count(),
            });
        }
        if bugs::is_active(Bug::MergeSkipsSender) {
            senders.truncate(1);
        }
        senders
    }

    /// Returns the shards of this sender that may have rows of `part`.
    fn shards_for(&self, peers: &Peers, part: ShardOf) -> Result<impl Iterator<Item = ShardOf>, Interruption> {
        let shards = peers.shards(self.node);
        if shards == 0 || !peers.is_reachable(self.node) {
            return Err(Interruption::Failed(format!("{} cannot be reached", self.name)));
        }
        if self.receivers * usize::from(part.shards.div_ceil(shards)) > READS_PER_SHARD_MAX {
            return Err(Interruption::Declined(format!("{} would have to read its rows too often", self.name)));
        }
        Ok(overlapping_shards(part.shard, part.shards, shards).map(move |shard| ShardOf { shard, shards }))
    }
}

impl Source {
    fn head(&self) -> Option<Row<'_>> {
        self.rows.get(self.at)
    }

    fn needs_page(&self) -> bool {
        self.at == self.rows.len() && self.after.is_some()
    }
}

impl<'a> Sources<'a> {
    /// Finds the sources of `part`. Their rows begin after the key `after`.
    pub(super) async fn open(pulling: &'a Pulling, part: ShardOf, after: Vec<u8>) -> Result<Sources<'a>, Interruption> {
        let senders = pulling.senders.clone();
        let list = pulling.calls.call(move |(_, parts)| -> Result<Vec<Source>, Interruption> {
            let peers = &parts.cluster.peers;
            let mut list = Vec::new();
            for sender in senders {
                for shard in sender.shards_for(peers, part)? {
                    let after = Some(after.clone());
                    list.push(Source { sender: sender.clone(), shard, rows: Rc::default(), at: 0, after, ahead: None });
                }
            }
            Ok(list)
        });
        Ok(Sources { pulling, part, list: list.await?, current: Vec::new() })
    }

    /// True if [`Sources::fetch_pages`] must precede the next key.
    pub(super) fn needs_page(&self) -> bool {
        self.list.iter().any(Source::needs_page)
    }

    /// Returns the newest row of the next key and its other rows, or `None` at the end.
    pub(super) fn next_key(&mut self) -> Option<(Row<'_>, impl Iterator<Item = Row<'_>>)> {
        debug_assert!(!self.needs_page(), "a source without a row might have the next key");
        self.current.clear();
        let mut newest: Option<Row<'_>> = None;
        for (at, source) in self.list.iter().enumerate() {
            let Some(row) = source.head().filter(|row| newest.is_none_or(|newest| row.key <= newest.key)) else {
                continue;
            };
            if newest.is_some_and(|newest| row.key < newest.key) {
                self.current.clear();
                newest = None;
            }
            if newest.is_none_or(|newest| row.entry.order(&newest.entry).is_gt()) {
                newest = Some(row);
                self.current.insert(0, at);
            } else {
                self.current.push(at);
            }
        }
        for at in &self.current {
            self.list[*at].at += 1;
        }
        let mut rows = self.current.iter().filter_map(|at| self.list[*at].rows.get(self.list[*at].at - 1));
        Some((rows.next()?, rows))
    }

    /// Waits until every source has a row or has ended.
    ///
    /// Half of the memory is for the pages that are being merged, and half for those that are requested ahead. Any page
    /// may turn out to hold a value of the largest size.
    pub(super) async fn fetch_pages(&mut self) -> Result<(), Interruption> {
        let half = self.pulling.memory_bytes / 2;
        let ahead_max = (half / VALUE_BYTES_MAX).max(PAGES_AHEAD_MIN);
        while let Some(at) = self.list.iter().position(Source::needs_page) {
            self.list[at].rows = Rc::default();
            let page = self.receive_page(at).await?;
            let source = &mut self.list[at];
            if !page.rows.is_page_after(source.after.as_deref(), page.resume.as_deref(), Direction::Forward) {
                return Err(Interruption::Failed(format!("{} has sent rows out of order", source.sender.name)));
            }
            source.rows = Rc::new(page.rows);
            source.at = 0;
            source.after = page.resume.map(Vec::from);
            let rows = Rc::clone(&source.rows);
            // The next write to any of these keys gets its version on this core, and that version must be higher.
            let calls = &self.pulling.calls;
            calls.push(move |(_, parts)| rows.iter().for_each(|row| parts.shards.observe(row.entry.version)));
            if self.list.iter().map(|source| source.rows.byte_len()).sum::<usize>() > half {
                return Err(Interruption::Declined("its senders' values are too large to merge in memory".to_owned()));
            }
            let ahead = self.list.iter().filter(|source| source.ahead.is_some()).count();
            if ahead < ahead_max && self.list[at].after.is_some() {
                self.list[at].ahead = Some(self.request_page(at));
            }
        }
        Ok(())
    }

    fn request_page(&self, at: usize) -> Oneshot<Oneshot<PeerResponse>> {
        let source = &self.list[at];
        let pull = Pull {
            part: self.part,
            bytes_max: (self.pulling.memory_bytes / 4 / self.list.len()).min(PAGE_BYTES) as u32,
            slices: source.sender.slices.clone(),
            after: source.after.clone().expect("the source has a further page"),
        };
        let request = MoveRequest { epoch: self.pulling.transfer.epoch, shard: source.shard, pull: Some(pull) };
        let node = source.sender.node;
        self.pulling.calls.call(move |(_, parts)| parts.cluster.peers.ask_shard(node, request))
    }

    /// Returns the next page of a source. It waits for a sender that is not ready, or has lost rows to corruption.
    async fn receive_page(&mut self, at: usize) -> Result<Page, Interruption> {
        let mut ahead = self.list[at].ahead.take();
        let name = &self.list[at].sender.name;
        let attempt = async || match ahead.take().unwrap_or_else(|| self.request_page(at)).await.await {
            PeerResponse::Page(page) => Ok(Ok(page)),
            PeerResponse::Refused(RefusalReason::Busy) => Err(Delay::Expected),
            PeerResponse::Refused(RefusalReason::Unreadable) => {
                Err(Delay::Failed(format!("{name} cannot read some of its rows")))
            }
            // The sender may return with other shards.
            _ => Ok(Err(Interruption::Failed(format!("{name} cannot be reached")))),
        };
        self.pulling.transfer.retry(attempt).await.ok_or(Interruption::Over)?
    }
}
