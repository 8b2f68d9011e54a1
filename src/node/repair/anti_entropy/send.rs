//! Sends the rows of a compared page that the other replica lacks, after reading those values that are in blob files.

use std::rc::Rc;

use super::{ComparedPage, InFlight};
use crate::base::hash::KeyHash;
use crate::base::limits::ANTI_ENTROPY_PAGE_BYTES_MAX;
use crate::base::record::Row;
use crate::base::scan::Page;
use crate::cluster::anti_entropy::{Event, Job, LocalRow, rows_to_send};
use crate::node::peer::membership::Membership;
use crate::node::repair::ReplicaRepair;
use crate::node::shards::Shards;
use crate::store::scan::blobs::may_lack_value;
use crate::wire::anti_entropy::KeyVersion;
use crate::wire::protocol::Message;

impl ReplicaRepair {
    /// Sends the rows of the page that the member lacks. `key_versions` lists the member's key hashes and versions up
    /// to the key `peer_resume` or, if that is `None`, to the end of the page.
    pub(super) fn send_missing_rows(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        page: ComparedPage,
        (mut key_versions, peer_resume): (Vec<KeyVersion>, Option<Box<[u8]>>),
    ) {
        let ComparedPage { job, rows, after, resume, filter } = page;
        if let Some(peer_resume) = &peer_resume
            && (Some(peer_resume) <= after.as_ref() || rows.last().is_none_or(|row| row.key < &peer_resume[..]))
        {
            // The response is invalid, because its end key lies outside the page. The pass would never end, or would
            // skip rows.
            return self.drive_anti_entropy(shards, members, Event::Failed);
        }
        let known = |row: &Row<'_>| peer_resume.as_ref().is_none_or(|peer_resume| row.key <= &peer_resume[..]);
        let own: Vec<LocalRow> = rows
            .iter()
            .take_while(known)
            .map(|row| LocalRow {
                head: KeyVersion::of(KeyHash::of(row.key), row.entry.version),
                over_older_only: !filter.includes(&row.entry),
            })
            .collect();
        let missing = rows_to_send(&own, &mut key_versions);
        let missing = Page {
            rows: missing.into_iter().filter_map(|at| rows.get(at)).collect(),
            resume: peer_resume.or(resume),
            omits_dead_rows: false,
        };
        let needs_blobs = missing.rows.iter().any(|row| may_lack_value(&row.entry));
        if needs_blobs {
            self.read_blobs(shards, members, job, missing)
        } else {
            self.write_rows(shards, members, job, missing)
        }
    }

    /// Reads the values that the rows of `missing` lack, in a background task.
    fn read_blobs(&mut self, shards: &Shards, members: &mut Membership, job: Job, missing: Page) {
        let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
            return self.drive_anti_entropy(shards, members, Event::Unreadable { upto: None });
        };
        if let Some(driver) = &mut self.anti_entropy {
            driver.in_flight = InFlight::ReadingBlobs { job };
        }
        let calls = Rc::clone(&self.calls);
        let logger = shards.logger.clone();
        shards.rt.spawn(async move {
            let page = store.add_values(missing, ANTI_ENTROPY_PAGE_BYTES_MAX).await;
            let page = page.map_err(|error| {
                logger.unreadable(&error);
                error.upto
            });
            calls.push(Box::new(move |repair, shards, members| repair.on_missing_rows(shards, members, page)));
        });
    }

    /// Handles the rows whose values have been read. An error holds the key of an unreadable value.
    fn on_missing_rows(&mut self, shards: &Shards, members: &mut Membership, missing: Result<Page, Option<Box<[u8]>>>) {
        let in_flight = self.anti_entropy.as_ref().map(|driver| &driver.in_flight);
        let Some(&InFlight::ReadingBlobs { job }) = in_flight else {
            return;
        };
        match missing {
            Ok(missing) => self.write_rows(shards, members, job, missing),
            Err(upto) => self.drive_anti_entropy(shards, members, Event::Unreadable { upto }),
        }
    }

    /// Sends the rows of `missing` to the other member. The pass then continues after `missing.resume`.
    fn write_rows(&mut self, shards: &Shards, members: &mut Membership, job: Job, missing: Page) {
        let Page { rows, resume: upto, .. } = missing;
        let Some(first) = rows.get(0) else {
            return self.drive_anti_entropy(shards, members, Event::Done { upto });
        };
        let message = Message::Write { rows: rows.iter().collect() };
        let Some(driver) = &mut self.anti_entropy else {
            return;
        };
        if driver.send_request(members, job.node, Some(shards.partitioner().hash(first.key)), &message) {
            let rows = rows.len() as u64;
            let sent_at = shards.rt.now();
            driver.in_flight = InFlight::Writing { rows, upto, sent_at };
        } else {
            self.drive_anti_entropy(shards, members, Event::Failed);
        }
    }
}
