//! Executes the requests that other members send to this node as a replica: writes, reads, Paxos messages, scan pages,
//! change feeds and anti-entropy.

use std::borrow::Cow;

use super::link::{Answers, Context};
use crate::base::condition::Proposal;
use crate::base::follow::Follow;
use crate::base::hash::KeyHash;
use crate::base::limits::{
    FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, SCAN_PAGE_BYTES, SCAN_PAGE_ROWS, VALUE_BYTES_MAX,
};
use crate::base::planted::{self, Bug};
use crate::base::record::{OwnedEntry, Row};
use crate::base::slices::{Slice, Slices};
use crate::cluster::majority;
use crate::node::mailbox::{Asker, Job};
use crate::node::mesh::{
    Ask, Bound, Compared, Failure, Heed, Motion, OwnCopy, Part, Question, Reply,
};
use crate::node::shards::newest_of_each;
use crate::store::{Got, ScanRange};
use crate::wire::compare::Compare;
use crate::wire::epochs::Epochs;
use crate::wire::message::{Message, Scan, Why};
use crate::wire::observe::Observe;
use crate::wire::order::Order;

impl Context<'_> {
    /// Makes a peer's rows durable. The reply is sent later.
    pub(super) fn write(&mut self, job: Job, rows: &[Row<'_>], heed: Heed) -> Result<(), Why> {
        let shards = self.shards.owners.shards();
        let mut rows: Vec<(u16, Row<'_>)> = rows
            .iter()
            .map(|row| (KeyHash::of(row.key).shard(shards), *row))
            .collect();
        if planted::is(Bug::ReplicaStamps) {
            for (_, row) in &mut rows {
                row.entry.version = self.shards.stamp();
            }
        }
        newest_of_each(&mut rows);
        let sent = self.shards.apply_all(&rows, heed, Asker::Peer(job));
        sent.map_err(Why::from)
    }

    /// Reads one key for a peer.
    pub(super) fn read(
        &mut self,
        to: &mut Answers<'_>,
        key: &[u8],
        digest_only: bool,
        heed: Heed,
    ) -> Result<(), Why> {
        let hash = KeyHash::of(key);
        let shard = hash.shard(self.shards.owners.shards());
        let asker = if digest_only {
            Asker::PeerDigest(to.job)
        } else {
            Asker::Peer(to.job)
        };
        if self.is_partial(hash) {
            return Err(Why::Partial);
        }
        let Some(store) = self.shards.local(shard).cloned() else {
            let (core, key) = (self.shards.way_to(shard)?, key.into());
            self.shards
                .ask(core, asker, Ask::Own(OwnCopy::Fetch { key, hash, heed }));
            return Ok(());
        };
        let got = store.get(key, hash, |entry| {
            to.give(
                &match heed.check(&store, key, entry.map(|entry| entry.version)) {
                    Ok(()) if digest_only => Message::digest_of(entry.as_ref()),
                    Ok(()) => Message::Got { entry },
                    Err(failure) => refusal(failure),
                },
            );
        });
        if let Got::Disk(miss) = got.map_err(|error| self.shards.logger.unreadable(&error))? {
            self.shards
                .read_later((store, miss.bytes()), (key.into(), hash), heed, asker);
        }
        Ok(())
    }

    /// Executes a Paxos message or a query for the newest version. `told` is true if the peer has reported whether it
    /// still has rows to send to this node.
    pub(super) fn order(
        &mut self,
        to: &mut Answers<'_>,
        order: Order<'_>,
        told: bool,
    ) -> Result<(), Why> {
        let asker = Asker::Peer(to.job);
        match order {
            Order::Newest { horizon, keys } => {
                let partial = !told || keys.iter().any(|key| self.is_partial(KeyHash::of(key)));
                if let Some(bound) = self.shards.newest(&keys, horizon, partial, asker) {
                    tell(&Reply::Bound(bound), false, |message| to.give(message));
                }
                Ok(())
            }
            Order::Put { rows } => self.write(to.job, &rows, Heed::Promises),
            Order::Look { key, digest_only } => self.read(to, key, digest_only, Heed::Promises),
            Order::Promise { key, .. } if self.is_partial(KeyHash::of(key)) => Err(Why::Partial),
            Order::Promise { key, ballot, adds } => {
                Ok(self.shards.promise(key.into(), (ballot, adds), asker)?)
            }
            Order::Decide { .. } if !self.members.may_lead() => Err(Why::Closed),
            Order::Decide {
                key,
                condition,
                needed,
                change,
            } => {
                let needed = needed.max(majority(self.members.copies()));
                let proposal = Proposal {
                    condition,
                    needed,
                    change: change.to_owned(),
                };
                self.motions.push((
                    to.job,
                    Motion {
                        key: key.into(),
                        proposal,
                        from: self.members.peers.roster.find(to.name),
                    },
                ));
                Ok(())
            }
            Order::Bound { .. } | Order::Outbid { .. } | Order::Verdict { .. } => {
                Err(Why::Unsupported)
            }
        }
    }

    fn is_partial(&self, hash: KeyHash) -> bool {
        self.members
            .is_partial(Slice::of(hash.token()), self.members.config.me)
    }

    /// Reads one page of a shard for a peer. The reply is sent later.
    pub(super) fn scan(&mut self, job: Job, scan: Scan<'_>) -> Result<(), Why> {
        self.may_ask_for(scan.shard)?;
        let slices = scan.slices.as_deref().unwrap_or(&Slices::ALL);
        if self.members.is_partial_in(slices) {
            return Err(Why::Partial);
        }
        let own = |end: Option<&[u8]>| end.map(Box::from);
        let range = ScanRange {
            from: own(scan.from),
            after: own(scan.after),
            to: own(scan.to),
            dead: !planted::is(Bug::GravesStripped),
            slices: scan.slices,
            apart: false,
            remains: scan.rows_max == Scan::REMAINS,
        };
        let rows_max = (scan.rows_max as usize).min(SCAN_PAGE_ROWS);
        self.shards
            .scan(scan.shard, range, rows_max, Asker::Peer(job));
        Ok(())
    }

    /// Reads the change feed of a shard for a peer. The reply is sent later.
    pub(super) fn follow(&mut self, job: Job, follow: Box<Follow>) -> Result<(), Why> {
        self.may_ask_for(follow.shard)?;
        if self
            .members
            .is_partial_in(follow.slices.as_deref().unwrap_or(&Slices::ALL))
        {
            return Err(Why::Partial);
        }
        self.shards.follow(follow, Asker::Peer(job));
        Ok(())
    }

    /// Compares a key range for a peer's anti-entropy pass. The reply is sent later.
    pub(super) fn compare(&mut self, job: Job, compare: Compare<'_>) -> Result<(), Why> {
        self.may_ask_for(compare.shard)?;
        let comparing = &self.members.config.comparing;
        let question = Question {
            shard: compare.shard,
            part: Part {
                of: compare.of,
                part: compare.part,
            },
            window: compare.window,
            sum: compare.sum,
            range: ScanRange {
                after: compare.after.map(Box::from),
                to: Some(compare.to.into()),
                dead: true,
                apart: true,
                slices: Some(compare.slices),
                ..ScanRange::default()
            },
            rows: comparing.rows,
            heads_max: comparing.heads_max,
        };
        self.shards.compare(question, Asker::Peer(job));
        Ok(())
    }

    /// Fails if the shard does not exist, or if its core is overloaded.
    fn may_ask_for(&self, shard: u16) -> Result<(), Why> {
        let owners = self.shards.owners;
        if shard >= owners.shards() {
            return Err(Why::Unsupported);
        }
        match owners.core_of(shard) {
            core if core == self.shards.rt.core() => Ok(()),
            core => self.shards.may_ask(core).map_err(Why::from),
        }
    }
}

/// Converts a reply into the message for a peer, and passes that to the callback. If `digest` is true, the peer wants
/// only the digest of an entry.
pub(crate) fn tell(reply: &Reply, digest: bool, give: impl FnOnce(&Message<'_>)) {
    match reply {
        Reply::Applied(Ok(())) => give(&Message::Written),
        Reply::Got(Ok(entry)) => {
            let entry = entry.as_ref().map(OwnedEntry::as_entry);
            if digest {
                give(&Message::digest_of(entry.as_ref()));
            } else {
                give(&Message::Got { entry });
            }
        }
        Reply::Page(Ok(page)) => {
            give(&Message::Page {
                rows: page.rows.iter().collect(),
                resume: page.resume.as_deref(),
            });
        }
        Reply::Followed(Ok(it)) => give(&Message::Observe(Observe::Followed(Cow::Borrowed(it)))),
        Reply::Json(json) => give(&Message::Observe(Observe::Told {
            vitals: json.as_bytes(),
        })),
        Reply::Report(Some(json)) => give(&Message::Epochs(Epochs::Answer(json))),
        Reply::Compared(Ok(Compared::Same)) => give(&Message::Same),
        Reply::Compared(Ok(Compared::Differs { heads, resume })) => give(&Message::Heads {
            heads: heads.clone(),
            resume: resume.as_deref(),
        }),
        &Reply::Bound(Ok(Bound { version, partial })) => {
            give(&Message::Order(Order::Bound { version, partial }))
        }
        &Reply::Written(Ok(version)) => give(&Message::Order(Order::Verdict {
            done: true,
            version,
        })),
        Reply::Applied(Err(failure))
        | Reply::Bound(Err(failure))
        | Reply::Written(Err(failure))
        | Reply::Compared(Err(failure))
        | Reply::Followed(Err(failure))
        | Reply::Got(Err(failure))
        | Reply::Page(Err(failure)) => give(&refusal(*failure)),
        // No request of a peer has such a reply.
        Reply::Report(None)
        | Reply::Changed(_)
        | Reply::Snapshot(_)
        | Reply::Backup(_)
        | Reply::Room(_) => give(&Message::Refused { why: Why::Unknown }),
    }
}

fn refusal(failure: Failure) -> Message<'static> {
    match failure {
        Failure::Outbid(by) => Message::Order(Order::Outbid { by }),
        Failure::Unmet(version) => Message::Order(Order::Verdict {
            done: false,
            version,
        }),
        _ => Message::Refused {
            why: failure.into(),
        },
    }
}

impl From<Failure> for Why {
    fn from(failure: Failure) -> Why {
        match failure {
            Failure::Busy => Why::Busy,
            Failure::Full(_) => Why::Full,
            Failure::Closed => Why::Closed,
            Failure::Unreadable | Failure::Damaged(_) => Why::Unreadable,
            Failure::Contended => Why::Contended,
            // Nothing was done, and another proposer may reach more replicas.
            Failure::Unavailable { .. } | Failure::TimedOut { .. } | Failure::NotApplied { .. } => {
                Why::Closed
            }
            Failure::Unknown
            | Failure::Uncertain { .. }
            | Failure::Undecided
            | Failure::Lost
            | Failure::Stale
            | Failure::Unmet(_)
            | Failure::Outbid(_) => Why::Unknown,
        }
    }
}

/// A page always fits into a frame, because it ends with the row that fills it.
const _: () = assert!(
    SCAN_PAGE_BYTES + VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * SCAN_PAGE_ROWS <= FRAME_BODY_BYTES_MAX
);
