//! Reads the pages of scans, only a few at a time.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::Shards;
use super::history::past_failure;
use crate::base::limits::SHORT_PAGE_ROWS_MAX;
use crate::base::scan::{Page, ScanRange};
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{CoreRequest, LocalRequest, Reply};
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
    reply_to: ReplyTo,
    generation: Rc<()>,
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
            reply_to,
            generation: Rc::clone(&self.generation),
        });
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
        let logger = self.logger.clone();
        let reading = Rc::clone(&self.pages.reading);
        reading.update(|count| count + 1);
        let bytes_max = self.shared.tunables.scan_page_bytes;
        self.rt.start(async move {
            let _held = request.generation;
            let range = &request.range;
            let unreadable = |error| logger.unreadable(&error);
            let reply = Reply::Page(match (request.rows_max, range.past) {
                // A request for no rows only checks that the whole shard is readable.
                (0, _) => store.ensure_intact().map(|()| Page::default()).map_err(unreadable),
                (rows_max, None) => store.scan_page(range, rows_max, bytes_max).await.map_err(unreadable),
                (rows_max, Some(view)) => {
                    let page = Box::pin(past_page(&store, range, view, rows_max, bytes_max)).await;
                    page.map_err(|error| past_failure(&logger, &error))
                }
            });
            reading.update(|count| count - 1);
            mailbox.push((reply_to, reply));
        });
    }
}
