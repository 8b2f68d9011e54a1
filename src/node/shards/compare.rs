//! The receiving side of anti-entropy: compares a key range of a local shard with a peer's checksum.
//!
//! A task on the core that owns the shard scans the range and computes its checksum. If the checksums are equal, the
//! reply says so. Otherwise it lists as many key hashes and versions as fit. Rows that the peer lacks are not sent
//! here, but in this node's own anti-entropy pass.
//!
//! Each core runs one such scan at a time, with a limited number of pages and a pause after each. Other requests are
//! refused as busy, and their senders retry.

use std::cell::Cell;
use std::rc::Rc;

use super::Shards;
use crate::base::hash::KeyHash;
use crate::base::limits::{COMPARE_BYTES_MAX, COMPARE_PAGES_MAX, SLICE};
use crate::node::journal::Logger;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Compared, Failure, OwnCopy, Question, Reply};
use crate::rt::Rt;
use crate::store::Store;
use crate::wire::compare::{Head, Sum};

impl Shards {
    /// Compares a range of a shard, on the core that owns it. The result is delivered later as a reply.
    pub(crate) fn compare(&mut self, question: Question, asker: Asker) {
        let core = self.owners.core_of(question.shard);
        if core != self.rt.core() {
            let ask = OwnCopy::Compare(Box::new(question));
            return self.ask(core, asker, Ask::Own(ask));
        }
        let mailbox = Rc::clone(&self.mailbox);
        let refuse = |why| mailbox.push((asker, Reply::Compared(Err(why))));
        let Some(store) = self.local(question.shard).map(Rc::clone) else {
            return refuse(Failure::Closed);
        };
        let Some(permit) = WalkPermit::take(&self.comparing) else {
            return refuse(Failure::Busy);
        };
        let walk = Walk {
            rt: self.rt.clone(),
            store,
            logger: self.logger.clone(),
        };
        self.rt.spawn(async move {
            let compared = walk.compare(question).await;
            drop(permit);
            mailbox.push((asker, Reply::Compared(compared)));
        });
    }
}

/// The exclusive right to run a comparison on this core. It is released on drop.
struct WalkPermit(Rc<Cell<bool>>);

impl WalkPermit {
    fn take(taken: &Rc<Cell<bool>>) -> Option<WalkPermit> {
        (!taken.replace(true)).then(|| WalkPermit(Rc::clone(taken)))
    }
}

impl Drop for WalkPermit {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

/// The resources of one comparison task.
struct Walk {
    rt: Rt,
    store: Rc<Store>,
    logger: Logger,
}

impl Walk {
    async fn compare(&self, question: Question) -> Result<Compared, Failure> {
        let Question {
            mut range,
            part,
            window,
            rows,
            heads_max,
            ..
        } = question;
        let to = range.to.clone();
        let (mut sum, mut heads) = (Sum::default(), Vec::new());
        for _ in 0..COMPARE_PAGES_MAX {
            let page = self.store.scan(&range, rows, COMPARE_BYTES_MAX).await;
            let page = page.map_err(|error| self.logger.unreadable(&error))?;
            for row in page.rows.iter() {
                let hash = KeyHash::of(row.key);
                if part.holds(hash) {
                    let head = Head::of(hash, row.entry.version);
                    if window.holds(&row.entry) {
                        sum.add(head);
                    }
                    heads.push(head);
                }
            }
            // A full page may end with the last key of the range.
            let resume = page.resume;
            let resume = resume.filter(|key| to.as_ref().is_none_or(|to| key < to));
            if resume.is_none() && sum == question.sum {
                return Ok(Compared::Same);
            }
            range.after = resume;
            if range.after.is_none() || heads.len() >= heads_max {
                break;
            }
            if self.rt.stop().is_raised() {
                return Err(Failure::Closed);
            }
            self.rt.sleep(SLICE).await;
        }
        let resume = range.after;
        Ok(Compared::Differs { heads, resume })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::record::{Entry, Row, State};
    use crate::base::slices::Slices;
    use crate::base::version::Version;
    use crate::node::journal::Journal;
    use crate::node::mesh::Part;
    use crate::rt::sim::World;
    use crate::store::ScanRange;
    use crate::store::format::newborn;
    use crate::store::shared::Shared;
    use crate::wire::compare::Window;

    /// A full page that ends with the last key of the range completes the comparison.
    #[test]
    fn a_range_that_fills_its_page_is_walked_once() {
        let world = World::new(1);
        let rt = world.boot(1, 1).remove(0);
        let options = crate::node::tests::config(1).store;
        let (path, bytes) = newborn(0);
        world.disk(1).write(&options.dir.join(path), &bytes);
        let journal: Journal = Rc::new(|_: &str| {}).into();
        let compared = world.run(&rt, async {
            let shared = Shared::new(&rt, 0, Rc::clone(&journal.warn));
            let (store, _) = Store::open(&rt, options, &shared).await.expect("it opens");
            let version = Version::at_ms(5);
            let state = State::Deleted;
            let entry = Entry { version, state };
            let ops = [b"a", b"b", b"c", b"d"].map(|key| Row { key, entry });
            store.write(&ops, 1).expect("there is room");
            rt.sleep(Duration::from_secs(1)).await;
            let mut sum = Sum::default();
            for key in [b"a", b"b", b"c"] {
                sum.add(Head::of(KeyHash::of(key), version));
            }
            let walk = Walk {
                rt: rt.clone(),
                store,
                logger: Logger::new(&rt, journal),
            };
            let window = Window {
                young_from: u64::MAX,
                young_to: u64::MAX,
                graves_from: 0,
            };
            let range = ScanRange {
                to: Some((*b"c").into()),
                dead: true,
                apart: true,
                slices: Some(Box::new(Slices::ALL)),
                ..ScanRange::default()
            };
            let question = Question {
                shard: 0,
                part: Part { of: 1, part: 0 },
                window,
                sum,
                range,
                rows: 3,
                // A second page would exceed the number of versions that a reply may list.
                heads_max: 3,
            };
            walk.compare(question).await
        });
        assert!(matches!(compared, Ok(Compared::Same)), "{compared:?}");
    }
}
