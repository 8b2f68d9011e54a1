//! Pure. The workload `queue`. Each connection is both a producer and a consumer: it appends a job, scans for the
//! oldest jobs, and deletes one. So the length of the queue stays constant, while tombstones accumulate in front of it.
//!
//! Of `n` connections, connection `i` appends and deletes only jobs whose number is `i` modulo `n`. Therefore no job is
//! taken twice, although the threads share nothing. A connection whose scan shows only the jobs of others scans again.

use std::ops::Range;

use super::keys::KeyFormat;
use super::plan::KeySpace;
use crate::checker::listing::listed;
use crate::http::client::Answer;

/// The next request of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Append(u64),
    Scan,
    Delete(u64),
}

/// The state of the connections of one thread.
pub(super) struct Queue {
    format: KeyFormat,
    /// The number of connections of all threads.
    stride: u64,
    clients: Vec<Client>,
    /// The exclusive upper bound of the jobs that this thread has appended.
    pub(super) jobs_end: u64,
}

struct Client {
    step: Step,
    /// The job that this connection has appended last, or is about to append.
    job: u64,
}

impl Queue {
    /// `connections` are this thread's part of all `stride` connections. New jobs follow the keys of `space`.
    pub(super) fn new(space: &KeySpace, connections: Range<u64>, stride: u64) -> Queue {
        let loaded = space.keys.count();
        let clients = connections.map(|index| {
            let job = loaded + (index + stride - loaded % stride) % stride;
            let step = Step::Append(job);
            Client { step, job }
        });
        Queue { format: space.format.clone(), stride, clients: clients.collect(), jobs_end: 0 }
    }

    /// Returns the request that connection `at` sends next. A failed put or delete is not repeated, but a scan is.
    pub(super) fn next(&mut self, at: usize) -> Step {
        let step = self.clients[at].step;
        match step {
            Step::Append(job) => {
                self.jobs_end = self.jobs_end.max(job + 1);
                self.clients[at].step = Step::Scan;
            }
            Step::Scan => {}
            Step::Delete(_) => self.append_next(at),
        }
        step
    }

    /// Chooses the next request of connection `at` from the response to its scan. Rows that are not jobs are ignored.
    pub(super) fn on_scan(&mut self, at: usize, response: &Answer<'_>) {
        let (200, Ok(rows)) = (response.status, listed(response.body)) else {
            return;
        };
        let format = &self.format;
        let jobs = || rows.iter().filter_map(|(key, _)| format.number(key));
        let remainder = self.clients[at].job % self.stride;
        if let Some(oldest) = jobs().find(|job| job % self.stride == remainder) {
            self.clients[at].step = Step::Delete(oldest);
        } else if response.field("X-Kv-Next").is_none() || jobs().next().is_none() {
            // Scanning again would not help: the connection has no job, or other rows hide all jobs.
            self.append_next(at);
        }
    }

    fn append_next(&mut self, at: usize) {
        let client = &mut self.clients[at];
        client.job += self.stride;
        client.step = Step::Append(client.job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::Method;
    use crate::http::client::{ParsedResponse, ResponseParser};
    use crate::load::worker::tests::plan;

    #[test]
    fn a_consumer_deletes_its_oldest_job_or_waits_for_its_turn() {
        // Ten keys are loaded, and this is the last of three connections: it owns the jobs 2, 5, 8, 11 and so on.
        let plan = plan();
        let last = "200 OK";
        let more = "200 OK\r\nX-Kv-Next: 9";
        for (head, body, expected) in [
            (more, r#"{"1":"","2":"","5":""}"#, Step::Delete(2)),
            (more, r#"{"3":"","4":""}"#, Step::Scan),
            (last, r#"{"3":"","4":""}"#, Step::Append(14)),
            (more, r#"{"02":"","2x":""}"#, Step::Append(14)),
            ("503 Unavailable", "{}", Step::Scan),
        ] {
            let mut queue = Queue::new(plan.work.space(), 2..3, 3);
            assert_eq!(queue.next(0), Step::Append(11));
            assert_eq!(queue.next(0), Step::Scan);
            let length = body.len();
            let bytes = format!("HTTP/1.1 {head}\r\nContent-Length: {length}\r\n\r\n{body}");
            let mut parser = ResponseParser::new(1 << 20);
            let ParsedResponse::Answer { answer: response, .. } = parser.next(bytes.as_bytes(), Method::Get) else {
                panic!("a complete response")
            };
            queue.on_scan(0, &response);
            assert_eq!(queue.next(0), expected, "{head} {body}");
        }
    }
}
