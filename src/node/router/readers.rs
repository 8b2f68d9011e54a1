//! Chooses the replicas that serve a scan: R replicas of each slice at the start, and replacements for those that fail.
//!
//! Suppose that replica B has returned its rows up to key g, and then loses its link, refuses, or sends no page within
//! `NETWORK_TIMEOUT`. Another replica continues with B's slices after g. B's rows up to g still count, so R replicas
//! have answered for every key, and the client notices nothing. The scan fails if no replica that is up can take over.
//!
//! A member that failed after some key is not asked again from that key. It may be asked once the scan has moved
//! further, because it may have been restarted and its replacement may be the next to stop.
//!
//! Pages are requested only under the latest placement. All replicas are chosen again when a new epoch begins, and also
//! when one fails during a joint epoch.

use super::streams::{Sources, Stream};
use super::{Router, Waiting};
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::cover;
use crate::cluster::quorum::Need;
use crate::node::mesh::Failure;
use crate::node::peer::membership::Membership;

/// The peers that take part in one scan.
pub(super) struct Readers {
    needed: Need,
    /// The epoch in which the replicas were chosen.
    epoch: u64,
    asked: Vec<Asked>,
    /// The members that have failed, each with the key after which it could not continue.
    lost: Vec<(NodeId, Option<Box<[u8]>>)>,
}

/// A page request to a peer that has not been answered.
struct Asked {
    stream: usize,
    node: NodeId,
    deadline: Instant,
}

impl Readers {
    pub(super) fn new(needed: Need, epoch: u64) -> Readers {
        Readers {
            needed,
            epoch,
            asked: Vec::new(),
            lost: Vec::new(),
        }
    }

    /// Records that a page has been requested.
    pub(super) fn asked(&mut self, stream: usize, node: NodeId, deadline: Instant) {
        self.asked.push(Asked {
            stream,
            node,
            deadline,
        });
    }

    /// Records that a page has arrived. Returns false if the page is no longer expected.
    pub(super) fn answered(&mut self, stream: usize) -> bool {
        let at = self.asked.iter().position(|asked| asked.stream == stream);
        at.map(|at| self.asked.swap_remove(at)).is_some()
    }

    /// Returns a peer that has missed a deadline, if any.
    pub(super) fn overdue(&self, now: Instant) -> Option<NodeId> {
        let late = self.asked.iter().find(|asked| asked.deadline <= now);
        late.map(|asked| asked.node)
    }

    /// The failure to report if no replica can replace a failed one.
    pub(super) fn one_short(&self, copies: u16) -> Failure {
        let needed = self.needed.among(copies);
        Failure::Unavailable {
            alive: needed - 1,
            needed,
        }
    }

    fn lose(&mut self, node: NodeId, after: Option<Box<[u8]>>) {
        self.asked.retain(|asked| asked.node != node);
        self.lost.retain(|(lost, _)| *lost != node);
        self.lost.push((node, after));
    }

    /// True if this peer has already failed at or after this position.
    fn has_lost(&self, node: NodeId, after: Option<&[u8]>) -> bool {
        let mut lost = self.lost.iter();
        lost.any(|(lost, from)| *lost == node && after <= from.as_deref())
    }
}

impl Router {
    /// Chooses which nodes read which slices, so that each key is read from `needed` replicas.
    pub(super) fn sources(&mut self, needed: Need) -> Result<Sources, Failure> {
        let own_shards = self.shards.owners.shards();
        match &mut self.cluster {
            Some(cluster) => sources(&mut cluster.members, own_shards, needed, |_| false),
            None => Ok(Sources::alone(own_shards)),
        }
    }

    /// Chooses all replicas again if they were chosen in an earlier epoch.
    pub(super) fn follow_epoch(&mut self, ticket: u64) {
        if matches!(self.waiting.get(ticket), Some(Waiting::Scan(run)) if run.readers.epoch != self.epoch())
        {
            self.choose_anew(ticket, None);
        }
    }

    /// Chooses all replicas of a scan again. `lost` names a replica that has just failed, and how. It is excluded,
    /// together with those that failed earlier in the same epoch.
    pub(super) fn choose_anew(&mut self, ticket: u64, lost: Option<(NodeId, Failure)>) {
        let (own_shards, epoch) = (self.shards.owners.shards(), self.epoch());
        let (Some(Waiting::Scan(run)), Some(cluster)) =
            (self.waiting.get_mut(ticket), &mut self.cluster)
        else {
            return;
        };
        let readers = &mut run.readers;
        if std::mem::replace(&mut readers.epoch, epoch) != epoch {
            readers.lost.clear();
        } else {
            readers.lost.extend(lost.map(|(node, _)| (node, None)));
        }
        readers.asked.clear();
        let is_barred = |node| readers.lost.iter().any(|(lost, _)| *lost == node);
        match sources(&mut cluster.members, own_shards, readers.needed, is_barred) {
            Ok(sources) => run.scan.begin_anew(sources),
            Err(failure) => {
                run.failure
                    .get_or_insert(lost.map_or(failure, |(_, failure)| failure));
                self.stirred.push(run.place.token);
            }
        }
    }

    /// Continues the scan on other replicas in place of `node`, which may be this node. If too few remain, the scan
    /// fails with `failure`.
    pub(super) fn replace_reader(&mut self, ticket: u64, node: NodeId, failure: Failure) {
        let own_shards = self.shards.owners.shards();
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return;
        };
        let Some(cluster) = &self.cluster else {
            run.failure.get_or_insert(failure);
            return;
        };
        if cluster.members.layout.next.is_some()
            || cluster.members.layout.number != run.readers.epoch
        {
            return self.choose_anew(ticket, Some((node, failure)));
        }
        let me = cluster.members.config.me;
        let Some(rest) = run.scan.lose((node != me).then_some(node)) else {
            return;
        };
        let (members, after) = (&cluster.members, rest.after.as_deref());
        run.readers.lose(node, rest.after.clone());
        let readers = members.peers.readers().enumerate();
        let readers = readers.map(|(at, (state, lacks))| {
            let node = NodeId(at as u16);
            if run.readers.has_lost(node, after) {
                return (state, Slices::ALL);
            }
            let mut barred = run.scan.read_by((node != me).then_some(node));
            barred.union(lacks.unwrap_or(&Slices::NONE));
            (state, barred)
        });
        let readers: Vec<_> = readers.collect();
        match members.covers[0].instead(&rest.slices, &readers) {
            Ok(covered) => {
                let streams = streams(members, own_shards, &covered);
                run.scan.read_on(streams, after);
            }
            Err(_) => {
                run.failure.get_or_insert(failure);
                self.stirred.push(run.place.token);
            }
        }
    }
}

fn sources(
    members: &mut Membership,
    own_shards: u16,
    needed: Need,
    is_barred: impl Fn(NodeId) -> bool + Clone,
) -> Result<Sources, Failure> {
    let covered = members
        .cover(needed, is_barred)
        .map_err(|gap| Failure::Unavailable {
            alive: gap.alive as u16,
            needed: gap.needed as u16,
        })?;
    Ok(Sources {
        streams: streams(members, own_shards, &covered),
        copies: needed.among(members.copies()) + u16::from(members.layout.next.is_some()),
    })
}

/// Expands a scan plan into one source for each shard of each node.
pub(super) fn streams(
    members: &Membership,
    own_shards: u16,
    covered: &[cover::Stream],
) -> Vec<Stream> {
    let of_part = |part: &cover::Stream| {
        let here = part.node == members.config.me;
        let shards = match here {
            true => own_shards,
            false => members.peers.shards(part.node),
        };
        let node = (!here).then_some(part.node);
        let slices = (part.slices != Slices::ALL).then(|| Box::new(part.slices.clone()));
        (0..shards).map(move |shard| Stream {
            node,
            shard,
            shards,
            slices: slices.clone(),
        })
    };
    covered.iter().flat_map(of_part).collect()
}
