//! What other members ask of this node as a replica: writes, reads, pages of scans and comparisons of our shards.

use super::link::Context;
use crate::base::hash::KeyHash;
use crate::base::limits::{
    FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, SCAN_PAGE_BYTES, SCAN_PAGE_ROWS, VALUE_BYTES_MAX,
};
use crate::base::planted::{self, Bug};
use crate::base::record::{OwnedEntry, Row};
use crate::base::slices::{Slice, Slices};
use crate::node::mailbox::{Asker, Job};
use crate::node::mesh::{Ask, Compared, Failure, OwnCopy, Part, Question, Reply};
use crate::node::shards::newest_of_each;
use crate::store::{Got, ScanRange};
use crate::wire::compare::Compare;
use crate::wire::frame;
use crate::wire::message::{Message, Scan, Why};

impl Context<'_> {
    /// Makes rows of a peer durable. The answer goes to the job.
    pub(super) fn write(&mut self, job: Job, rows: &[Row<'_>]) -> Result<(), Why> {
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
        let sent = self.shards.apply_all(&rows, Asker::Peer(job));
        sent.map_err(Why::from)
    }

    /// Reads one key for a peer. The answer goes into `out` if it is there at once, and otherwise to the job.
    pub(super) fn read(&mut self, job: Job, key: &[u8], digest_only: bool, out: &mut Vec<u8>) {
        let hash = KeyHash::of(key);
        let shard = hash.shard(self.shards.owners.shards());
        let asker = if digest_only {
            Asker::PeerDigest(job)
        } else {
            Asker::Peer(job)
        };
        let refuse = |out: &mut Vec<u8>, failure: Failure| {
            let why = Why::from(failure);
            frame::put(out, job.id, &Message::Refused { why });
        };
        let slice = Slice::of(hash.token());
        if self.members.is_partial(slice, self.members.config.me) {
            let why = Why::Partial;
            return frame::put(out, job.id, &Message::Refused { why });
        }
        let Some(store) = self.shards.local(shard).cloned() else {
            let core = match self.shards.way_to(shard) {
                Ok(core) => core,
                Err(failure) => return refuse(out, failure),
            };
            let key = key.into();
            let ask = Ask::Own(OwnCopy::Fetch { key, hash });
            return self.shards.ask(core, asker, ask);
        };
        let got = store.get(key, hash, |entry| {
            let message = if digest_only {
                Message::digest_of(entry.as_ref())
            } else {
                Message::Got { entry }
            };
            frame::put(out, job.id, &message);
        });
        match got {
            Ok(Got::Answer(())) => {}
            Ok(Got::Disk(miss)) => {
                let block = (store, miss.bytes());
                self.shards.read_later(block, key.into(), hash, asker);
            }
            Err(error) => refuse(out, self.shards.logger.unreadable(&error)),
        }
    }

    /// Reads one page of a shard for a peer. The answer goes to the job.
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

    /// Compares for a peer. The answer goes to the job.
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

    /// Whether there is such a shard, and its core has time for it.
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

/// Turns a reply into the message for a peer. `digest`: the peer wants only the digest of an entry.
pub(crate) fn tell(reply: &Reply, digest: bool, give: impl FnOnce(&Message<'_>)) {
    let refused = |failure: &Failure| Message::Refused {
        why: Why::from(*failure),
    };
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
        Reply::Compared(Ok(Compared::Same)) => give(&Message::Same),
        Reply::Compared(Ok(Compared::Differs { heads, resume })) => give(&Message::Heads {
            heads: heads.clone(),
            resume: resume.as_deref(),
        }),
        Reply::Applied(Err(failure))
        | Reply::Compared(Err(failure))
        | Reply::Got(Err(failure))
        | Reply::Page(Err(failure)) => give(&refused(failure)),
        // No request of a peer has such an answer.
        Reply::Written(_) | Reply::Snapshot(_) | Reply::Backup(_) | Reply::Room(_) => {
            give(&Message::Refused { why: Why::Unknown })
        }
    }
}

impl From<Failure> for Why {
    fn from(failure: Failure) -> Why {
        match failure {
            Failure::Busy => Why::Busy,
            Failure::Full(_) => Why::Full,
            Failure::Closed => Why::Closed,
            Failure::Unreadable | Failure::Damaged(_) => Why::Unreadable,
            // All but the first arise only in a coordinator, never in a replica.
            Failure::Unknown
            | Failure::Unavailable { .. }
            | Failure::Uncertain { .. }
            | Failure::TimedOut { .. }
            | Failure::NotApplied { .. }
            | Failure::Lost
            | Failure::Stale => Why::Unknown,
        }
    }
}

/// A page fits into a frame whatever its rows are: it ends with the row that fills it.
const _: () = assert!(
    SCAN_PAGE_BYTES + VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * SCAN_PAGE_ROWS <= FRAME_BODY_BYTES_MAX
);
