//! Pages of scans, of which only a few are read at a time.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;

use super::Shards;
use crate::base::limits::SCAN_PAGE_BYTES;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, OwnCopy, Reply};
use crate::store::{Page, ScanRange};

/// How many pages are being read, and which wait because that are enough.
#[derive(Default)]
pub(super) struct Pages {
    reading: Rc<Cell<usize>>,
    wanted: VecDeque<Wanted>,
}

struct Wanted {
    shard: u16,
    range: ScanRange,
    rows_max: usize,
    asker: Asker,
    generation: Rc<()>,
}

impl Shards {
    /// Reads one page of a shard, whichever core owns it: at once if it is in memory, otherwise in a task. Either way
    /// it comes as if from a task, so that a long scan is spread over many turns of the core.
    pub(crate) fn scan(&mut self, shard: u16, range: ScanRange, rows_max: usize, asker: Asker) {
        let core = self.owners.core_of(shard);
        if core != self.rt.core() {
            let ask = OwnCopy::Scan {
                shard,
                range,
                rows_max,
            };
            return self.ask(core, asker, Ask::Own(ask));
        }
        self.pages.wanted.push_back(Wanted {
            shard,
            range,
            rows_max,
            asker,
            generation: Rc::clone(&self.generation),
        });
        self.read_pages();
    }

    /// Begins to read pages that are wanted, if not too many are being read. Called again when replies have been taken.
    pub(crate) fn read_pages(&mut self) {
        while self.pages.reading.get() < self.memory.pages_reading_max()
            && let Some(wanted) = self.pages.wanted.pop_front()
        {
            let (shard, asker) = (wanted.shard, wanted.asker);
            let Some(store) = self.local(shard).map(Rc::clone) else {
                let is_lost = self
                    .closed()
                    .any(|(at, shut)| shut.is_lost.get() && self.first() + at as u16 == shard);
                let page = match wanted.range.remains && is_lost {
                    // Nothing is left, and whoever asks need not wait for more.
                    true => Ok(Page::default()),
                    false => Err(self.absence(shard)),
                };
                self.mailbox.push((asker, Reply::Page(page)));
                continue;
            };
            let (mailbox, logger) = (Rc::clone(&self.mailbox), self.logger.clone());
            let reading = Rc::clone(&self.pages.reading);
            reading.update(|count| count + 1);
            self.rt.start(async move {
                let _held = wanted.generation;
                let page = match wanted.rows_max {
                    // Only to hear whether all of the shard can be read.
                    0 => store.vouch(),
                    rows_max => store.scan(&wanted.range, rows_max, SCAN_PAGE_BYTES).await,
                };
                let page = page.map_err(|error| logger.unreadable(&error));
                reading.update(|count| count - 1);
                mailbox.push((asker, Reply::Page(page)));
            });
        }
    }
}
