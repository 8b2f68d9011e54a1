//! The part of the event loop that runs bulk work, one time quantum per iteration, after the small requests.

use std::collections::VecDeque;

use super::EventLoop;
use super::scheduler::{BulkQueue, BulkScheduler};
use crate::node::messages::mesh::Reply;
use crate::node::shards::PageLength;
use crate::node::shared::counters::WorkClass;
use crate::rt::net::Token;

/// The bulk work of one core. The pages that have yet to be read are queued in `Shards`.
#[derive(Default)]
pub(super) struct Bulk {
    scheduler: BulkScheduler,
    /// The connections with bulk work that the last poll has reported, and whether each is readable and writable. The
    /// next poll reports the connections that were not served again, ahead of those that were.
    pub connections: VecDeque<(Token, bool, bool)>,
    /// The pages that other cores have sent, each with the core and the ticket of its request.
    pub arrived_pages: VecDeque<(usize, u64, Reply)>,
}

impl EventLoop<'_> {
    /// Runs one time quantum of bulk work. Returns `None` if there was no bulk work, and otherwise whether the work
    /// has filled the quantum.
    pub(super) fn run_bulk_quantum(&mut self) -> Option<bool> {
        self.bulk.scheduler.begin_quantum();
        let mut next = Some(self.next_bulk_queue()?);
        let mut began = self.rt.now();
        while let Some(queue) = next {
            self.run_bulk_step(queue);
            // A page is encoded, and a finished response is sent, while its memory is still in the CPU cache.
            self.deliver_task_results();
            self.deliver_outcomes();
            self.send_messages();
            let now = self.rt.now();
            let took = now.since(std::mem::replace(&mut began, now));
            self.bulk.scheduler.record(queue, took);
            let class = match queue {
                BulkQueue::Connections => WorkClass::Large,
                _ => WorkClass::Scan,
            };
            self.counters.add_busy(class, took);
            next = self.next_bulk_queue();
        }
        Some(self.bulk.scheduler.is_quantum_over())
    }

    fn next_bulk_queue(&self) -> Option<BulkQueue> {
        let shards = &self.router.core.shards;
        self.bulk.scheduler.next(|queue| match queue {
            BulkQueue::ShortPages => shards.can_read_page(PageLength::Short),
            BulkQueue::LongPages => shards.can_read_page(PageLength::Long),
            BulkQueue::ArrivedPages => !self.bulk.arrived_pages.is_empty(),
            BulkQueue::Connections => !self.bulk.connections.is_empty(),
        })
    }

    fn run_bulk_step(&mut self, queue: BulkQueue) {
        match queue {
            BulkQueue::ShortPages => self.router.core.shards.read_next_page(PageLength::Short),
            BulkQueue::LongPages => self.router.core.shards.read_next_page(PageLength::Long),
            BulkQueue::ArrivedPages => {
                if let Some((from, ticket, page)) = self.bulk.arrived_pages.pop_front() {
                    self.router.on_core_reply(from, ticket, page);
                }
            }
            BulkQueue::Connections => {
                if let Some((token, readable, writable)) = self.bulk.connections.pop_front() {
                    self.serve_connection(token, |conn, context, input| {
                        context.is_bulk_step = true;
                        conn.on_ready(context, input, readable, writable)
                    });
                }
            }
        }
    }
}
