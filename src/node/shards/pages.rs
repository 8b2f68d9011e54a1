//! Reads the pages of scans, only a few at a time.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::Shards;
use super::history::past_failure;
use crate::base::limits::{JOINED_PAGES_TIME_MAX, SCAN_PAGE_ROWS, SHORT_PAGE_ROWS_MAX};
use crate::base::scan::{Page, ScanRange};
use crate::base::time::Instant;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::{CoreRequest, LocalRequest, Reply};
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::history::read::past_page;

/// The kinds of pages that are queued separately, so that a scan of a few rows does not wait for long scans.
#[derive(Clone, Copy)]
pub(crate) enum PageLength {
    Short,
    Long,
}

/// The number of pages being read, and the requests that wait for their turn.
#[derive(Default)]
pub(super) struct Pages {
    reading: Rc<Cell<usize>>,
    /// By [`PageLength`].
    queued: [VecDeque<PageRequest>; 2],
}

struct PageRequest {
    shard: u16,
    range: ScanRange,
    rows_max: usize,
    /// If more rows are requested than a page has, the time until which further pages are joined to the first.
    join_until: Option<Instant>,
    reply_to: ReplyTo,
    generation: Rc<()>,
}

/// What the task that reads a page needs.
struct PageReader {
    rt: Rt,
    store: Rc<Store>,
    logger: Logger,
    page_bytes: usize,
}

impl Shards {
    /// Queues the read of one page of a shard, on the core that owns it. The event loop of that core starts it as bulk
    /// work, and the reply goes through the mailbox.
    pub(crate) fn scan(&mut self, shard: u16, range: ScanRange, rows_max: usize, reply_to: ReplyTo) {
        let core = self.owners.core_of(shard);
        if core != self.rt.core() {
            let request = LocalRequest::Scan { shard, range, rows_max };
            return self.send_request(core, reply_to, CoreRequest::Local(request));
        }
        let length = if rows_max <= SHORT_PAGE_ROWS_MAX { PageLength::Short } else { PageLength::Long };
        self.pages.queued[length as usize].push_back(PageRequest {
            shard,
            range,
            rows_max,
            join_until: (rows_max > SCAN_PAGE_ROWS).then(|| self.rt.now() + JOINED_PAGES_TIME_MAX),
            reply_to,
            generation: Rc::clone(&self.generation),
        });
    }

    /// Forgets the queued pages of this core's scan with this ticket. They get no reply.
    pub(crate) fn drop_queued_pages(&mut self, ticket: u64) {
        for queue in &mut self.pages.queued {
            queue.retain(|request| match request.reply_to {
                ReplyTo::Coordinator(CoordinatorTicket::ScanPage { scan, .. }) => scan != ticket,
                _ => true,
            });
        }
    }

    /// True if any page waits for its turn.
    pub(crate) fn has_queued_pages(&self) -> bool {
        self.pages.queued.iter().any(|queue| !queue.is_empty())
    }

    /// True if a page of this length is queued, and the limit of concurrent reads lets it start.
    pub(crate) fn can_read_page(&self, length: PageLength) -> bool {
        if self.pages.queued[length as usize].is_empty() {
            return false;
        }
        let item_bytes = self.shared.table_memory.longest_item_bytes.get();
        self.pages.reading.get() < self.memory.pages_reading_max(item_bytes as usize)
    }

    /// Reads the oldest queued page of this length: at once if it is in memory, and otherwise in a task.
    pub(crate) fn read_next_page(&mut self, length: PageLength) {
        let Some(request) = self.pages.queued[length as usize].pop_front() else {
            return;
        };
        let shard = request.shard;
        let reply_to = request.reply_to;
        let Some(store) = self.local(shard).map(Rc::clone) else {
            let is_lost = self.closed().any(|(at, failed)| failed.is_lost.get() && self.first() + at as u16 == shard);
            let page = if request.range.skips_gaps && is_lost {
                // The shard's rows are lost, so the requester need not wait for more.
                Ok(Page::default())
            } else {
                Err(self.not_open_failure(shard))
            };
            self.mailbox.push((reply_to, Reply::Page(page)));
            return;
        };
        let mailbox = Rc::clone(&self.mailbox);
        let page_bytes = self.shared.tunables.scan_page_bytes;
        let reader = PageReader { rt: self.rt.clone(), store, logger: self.logger.clone(), page_bytes };
        let reading = Rc::clone(&self.pages.reading);
        reading.update(|count| count + 1);
        self.rt.start(async move {
            let _held = request.generation;
            // A client may have the answer to a row that waits for its sync. A majority scan finds it by its promise
            // or its intent.
            let range = &request.range;
            if !(range.marks_promises || range.is_background || matches!(reply_to, ReplyTo::Peer(_))) {
                reader.store.catch_up_for_scan().await;
            }
            let reply = Reply::Page(match request.join_until {
                Some(until) => Box::pin(reader.read_joined(request.range, request.rows_max, until)).await,
                None => reader.read(&request.range, request.rows_max, reader.page_bytes).await,
            });
            reading.update(|count| count - 1);
            mailbox.push((reply_to, reply));
        });
    }
}

impl PageReader {
    async fn read(&self, range: &ScanRange, rows_max: usize, bytes_max: usize) -> Result<Page, Failure> {
        let unreadable = |error| self.logger.unreadable(&error);
        match (rows_max, range.past) {
            // A request for no rows only checks that the whole shard is readable.
            (0, _) => self.store.ensure_intact().map(|()| Page::default()).map_err(unreadable),
            (_, None) => self.store.scan_page(range, rows_max, bytes_max).await.map_err(unreadable),
            (_, Some(view)) => {
                let page = Box::pin(past_page(&self.store, range, view, rows_max, bytes_max)).await;
                page.map_err(|error| past_failure(&self.logger, &error))
            }
        }
    }

    /// Reads consecutive pages as one, which saves a peer round trips. Other requests run between the pages.
    async fn read_joined(&self, mut range: ScanRange, rows_max: usize, until: Instant) -> Result<Page, Failure> {
        let pages = rows_max.div_ceil(SCAN_PAGE_ROWS);
        let mut joined = self.read(&range, SCAN_PAGE_ROWS, self.page_bytes).await?;
        for _ in 1..pages {
            let rows_left = rows_max - joined.rows.len();
            let bytes_left = (pages * self.page_bytes).saturating_sub(joined.rows.byte_len());
            if joined.resume.is_none() || bytes_left == 0 || self.rt.now() >= until {
                break;
            }
            self.rt.yield_now().await;
            range.after.clone_from(&joined.resume);
            let Ok(page) = self.read(&range, rows_left.min(SCAN_PAGE_ROWS), bytes_left.min(self.page_bytes)).await
            else {
                // The peer gets the failure if it asks for these rows again.
                break;
            };
            page.rows.iter().for_each(|row| joined.rows.push(row));
            joined.resume = page.resume;
            joined.omits_dead_rows |= page.omits_dead_rows;
        }
        Ok(joined)
    }
}
