//! Who reads which part of a scan: R replicas of each slice, chosen at its start, and others in place of those that are
//! lost on the way.
//!
//! ```text
//!  b: ..──g  link lost, refusal, or no page within NETWORK_TIMEOUT
//!  c:      └─▶ after g, the slices that b had ..
//! ```
//!
//! What b has shown up to g counts, so R replicas have answered for every key, and the client notices nothing. The scan
//! fails if no replica that is up can take over. A member that could not read on after some key is not asked for that
//! again, but it may be once others have come further: it was perhaps restarted, and now it is their turn.

use super::streams::{Sources, Stream};
use super::{Router, Waiting};
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::cover;
use crate::node::mesh::Failure;
use crate::node::peer::membership::Membership;

/// The peers that take part in one scan.
#[derive(Default)]
pub(super) struct Readers {
    asked: Vec<Asked>,
    /// Who could not read on, and after which key that was.
    lost: Vec<(NodeId, Option<Box<[u8]>>)>,
}

/// A page that a peer has still to send.
struct Asked {
    stream: usize,
    node: NodeId,
    deadline: Instant,
}

impl Readers {
    /// Notes that a page has been asked for.
    pub(super) fn asked(&mut self, stream: usize, node: NodeId, deadline: Instant) {
        self.asked.push(Asked {
            stream,
            node,
            deadline,
        });
    }

    /// Notes that the page has come. False if nobody waits for it any more.
    pub(super) fn answered(&mut self, stream: usize) -> bool {
        let at = self.asked.iter().position(|asked| asked.stream == stream);
        at.map(|at| self.asked.swap_remove(at)).is_some()
    }

    /// A peer that has let a deadline pass.
    pub(super) fn overdue(&self, now: Instant) -> Option<NodeId> {
        let late = self.asked.iter().find(|asked| asked.deadline <= now);
        late.map(|asked| asked.node)
    }

    fn lose(&mut self, node: NodeId, after: Option<Box<[u8]>>) {
        self.asked.retain(|asked| asked.node != node);
        self.lost.retain(|(lost, _)| *lost != node);
        self.lost.push((node, after));
    }

    /// Whether this peer has already failed to read on from there.
    fn has_lost(&self, node: NodeId, after: Option<&[u8]>) -> bool {
        let mut lost = self.lost.iter();
        lost.any(|(lost, from)| *lost == node && after <= from.as_deref())
    }
}

impl Router {
    /// Chooses which nodes read which slices, so that each key is read from `needed` replicas.
    pub(super) fn sources(&mut self, needed: u16) -> Result<Sources, Failure> {
        let own_shards = self.shards.owners.shards();
        let Some(cluster) = &mut self.cluster else {
            return Ok(Sources::alone(own_shards));
        };
        let members = &mut cluster.members;
        let readers = members.peers.readers();
        let covered = members.covers.of(usize::from(needed), readers);
        let covered = covered.map_err(|gap| Failure::Unavailable {
            alive: gap.alive as u16,
            needed,
        })?;
        let covered = covered.to_vec();
        Ok(Sources {
            streams: streams(members, own_shards, &covered),
            copies: needed,
        })
    }

    /// Has other replicas read on in place of a member, which may be this one. If there are too few, the scan fails, and
    /// in this way.
    pub(super) fn replace_reader(&mut self, ticket: u64, node: NodeId, failure: Failure) {
        let own_shards = self.shards.owners.shards();
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return;
        };
        let Some(cluster) = &self.cluster else {
            run.failure.get_or_insert(failure);
            return;
        };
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
        match members.covers.instead(&rest.slices, &readers) {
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

/// One stream for each shard of each node.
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
            slices: slices.clone(),
        })
    };
    covered.iter().flat_map(of_part).collect()
}
