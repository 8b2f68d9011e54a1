//! A simulated client, which sends random requests to random nodes and records the responses.
//!
//! The client draws a burst of requests, pipelines it to one node, records one entry for each key, and pauses.
//!
//! Each value is unique and its bytes are derived from its number, so the first digits identify a value and every byte
//! can be checked. A response that no server may ever give is reported at once. The rest is left to the checker.

use std::rc::Rc;
use std::time::Duration;

use super::connection::{Connection, json_request};
use super::excuses::Excuse;
use super::plan::{OpMix, Plan};
use super::recorder::Recorder;
use super::scenarios::rolling_restart::is_ready;
use super::zones::UNKNOWN_ZONE_CLIENT;
use crate::base::consistency::ConsistencyLevel;
use crate::base::time::Instant;
use crate::checker::client;
use crate::checker::client_request::ClientRequest;
use crate::checker::encoding::Encoding;
use crate::checker::history::{Outcome, ReadKind, Record, RecordedOp};
use crate::checker::local_quorum;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::rt::Rt;

/// Returns the host number of a client, which is far above those of the nodes.
pub(super) fn client_host(client: u16) -> u16 {
    100 + client
}

pub(super) struct Client {
    rt: Rt,
    id: u16,
    /// Draws the operations, and remembers versions.
    workload: client::Client,
    encoding: Encoding,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
    node: u16,
    /// For a client that uses `local_quorum`, the zone of its node and the epoch in which that node joined.
    local_to: Option<(usize, u64)>,
}

impl Client {
    pub(super) fn new(rt: &Rt, id: u16, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Client {
        let config = plan.client_config();
        Client {
            rt: rt.clone(),
            id,
            encoding: config.encoding.clone(),
            workload: client::Client::new(id, plan.seed, config),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(rt),
            node: plan.target_node(1),
            local_to: None,
        }
    }

    /// Sends all bursts of the plan.
    pub(super) async fn work(mut self) {
        for _ in 0..self.plan.bursts {
            if self.workload.rng.u8(..4) == 0 {
                self.node = self.workload.rng.u16(1..=self.plan.nodes);
            }
            self.node = self.recorder.target_node(&self.plan, self.node);
            let count = self.workload.rng.usize(1..=self.plan.burst_max);
            let burst: Vec<ClientRequest> = (0..count).map(|_| self.draw()).collect();
            if !self.execute(self.node, &burst).await {
                // After a failure, the client backs off as a real one would.
                let pause_ms = self.workload.rng.u64(1..500);
                self.sleep(Duration::from_millis(pause_ms)).await;
            }
            let think_us = self.workload.rng.u64(1..=self.plan.think_ms_max * 1_000);
            self.sleep(Duration::from_micros(think_us)).await;
        }
        self.connection.close();
        self.recorder.busy.set(self.recorder.busy.get() - 1);
    }

    /// Sends as many requests as the plan has bursts, with `local_quorum` and to the members of one zone.
    pub(super) async fn work_in_zone(mut self, zone: usize) {
        let plan = Rc::clone(&self.plan);
        let recorder = Rc::clone(&self.recorder);
        let op_mix = OpMix { explicit: 0, ..plan.op_mix };
        for _ in 0..plan.bursts {
            let membership = |node| recorder.zones.borrow().membership(node);
            let mut nodes = recorder.stable_members.borrow().clone();
            nodes.retain(|node| {
                plan.victim != Some(*node) && membership(*node).is_some_and(|membership| membership.0 == zone)
            });
            if let Some(node) = self.workload.rng.choice(nodes) {
                self.node = node;
                self.local_to = membership(node);
                let mut op = self.workload.draw(&op_mix, 0..plan.keys, || recorder.next_value());
                op.level = ConsistencyLevel::LocalQuorum;
                self.execute(node, &[op]).await;
            }
            let think_us = self.workload.rng.u64(1..=plan.think_ms_max * 1_000);
            self.sleep(Duration::from_micros(think_us)).await;
        }
        self.connection.close();
        recorder.busy.update(|busy| busy - 1);
    }

    /// Sends requests only to nodes that report themselves ready, until the rolling restart is over.
    pub(super) async fn work_during_restart(mut self) {
        while self.recorder.rolling.get() {
            self.node = self.workload.rng.u16(1..=self.plan.nodes);
            if is_ready(&mut self.connection, self.node).await {
                let op = self.draw();
                self.execute(self.node, &[op]).await;
            }
            let think_us = self.workload.rng.u64(1..=self.plan.think_ms_max * 1_000);
            self.sleep(Duration::from_micros(think_us)).await;
        }
        self.connection.close();
        self.recorder.busy.set(self.recorder.busy.get() - 1);
    }

    pub(super) async fn sleep(&self, pause: Duration) {
        self.rt.sleep(pause).await;
    }

    fn draw(&mut self) -> ClientRequest {
        let plan = &self.plan;
        let recorder = &self.recorder;
        let new_value = || recorder.next_value();
        self.workload.draw(&plan.op_mix, 0..plan.keys, new_value)
    }

    /// Sends a burst and records the results. Returns true if every request succeeded.
    pub(super) async fn execute(&mut self, node: u16, burst: &[ClientRequest]) -> bool {
        let encode = |op: &ClientRequest| op.request(&self.encoding).with_json_errors().bytes("node");
        let requests: Vec<Vec<u8>> = burst.iter().map(encode).collect();
        let invoke = self.rt.now();
        // The timeout is longer than the node's own, so that its response is not missed.
        let timeout = self.plan.timeout * 2 + Duration::from_secs(1);
        self.connection.close_if_stale(&self.recorder);
        let replies = self.connection.send(node, &requests, timeout).await;
        let mut all_succeeded = true;
        for (op, (reply, complete)) in burst.iter().zip(replies) {
            match self.record_reply(node, op, invoke, complete, &reply) {
                Ok(done) => all_succeeded &= done,
                Err(what) => {
                    let reply = reply.show();
                    let text = format!("node {node}, {op:?}: {what}: {reply}");
                    self.recorder.report_violation(text);
                }
            }
        }
        all_succeeded
    }

    /// Adds a node's metrics to the steps, where they help to explain a violation.
    pub(super) async fn record_metrics(&mut self, node: u16) {
        let request = json_request(Method::Get, "/metrics", None);
        for (reply, complete) in self.connection.send(node, &[request], self.plan.timeout).await {
            self.recorder.step(complete, &format!("the metrics of node {node}: {}", reply.show()));
        }
    }

    /// Marks the records of a `local_quorum` request whose node has not stayed in its zone.
    fn mark_unknown_zone(&self, mut records: Vec<Record>) -> Vec<Record> {
        if self.local_to.is_none() {
            return records;
        }
        if !self.recorder.zones.borrow().has_stayed(self.node, self.local_to) {
            records.iter_mut().for_each(|record| record.client = UNKNOWN_ZONE_CLIENT);
        }
        records
    }

    /// Records a reply. Returns true if the request succeeded.
    fn record_reply(
        &mut self,
        node: u16,
        op: &ClientRequest,
        invoke: Instant,
        complete: Instant,
        reply: &Reply,
    ) -> Result<bool, String> {
        let outside_zone = self.local_to.and_then(|_| local_quorum::without_local_replica(reply));
        let reply = outside_zone.as_ref().unwrap_or(reply);
        let records = self.workload.record(op, invoke, complete, reply)?;
        let records = self.mark_unknown_zone(records);
        self.count(op, reply, &records);
        let done = matches!(reply, Reply::Answer { status: 200 | 404, .. });
        if !done {
            let text = format!("client {} {op:?}: {}", self.id, reply.show());
            self.recorder.step(complete, &text);
        }
        if self.plan.faults.are_none() {
            let excuses = &self.recorder.excuses;
            self.recorder.require(done, || match outside_zone {
                Some(_) => Some(Excuse::NoLocalReplica),
                None => excuses.for_refusal(node, invoke, reply),
            })?;
        }
        for record in records {
            self.recorder.record(record);
        }
        Ok(done)
    }

    fn count(&self, op: &ClientRequest, reply: &Reply, records: &[Record]) {
        let changes = records.len() as u64;
        self.recorder.count(|counts| {
            if let Reply::Answer { status: 507, .. } = reply {
                counts.full += 1;
            }
            // The last item of a batch is never overwritten by another, so its outcome is that of the whole batch.
            match records.last().map(|record| &record.act) {
                None if op.ask.is_write() => {}
                None => counts.unread += 1,
                Some(RecordedOp::Write { outcome, .. }) => match outcome {
                    Outcome::Acked(_) => counts.acked += changes,
                    Outcome::NotApplied => counts.not_applied += changes,
                    Outcome::Unknown => counts.unknown += changes,
                },
                Some(RecordedOp::Read { how, .. }) => match how {
                    ReadKind::Healed => counts.healed += 1,
                    ReadKind::Scan => counts.scans += 1,
                    ReadKind::Get | ReadKind::Last => counts.gets += 1,
                },
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::partitioner::Partitioner;
    use crate::http::Method;
    use crate::sim::cluster::{HostResources, SimCluster};
    use crate::sim::connection::json_request;
    use crate::sim::plan::{Changes, Faults};
    use crate::sim::{CONNECT_WAIT, advance, until_all_serve};

    fn wait_until_connected(cluster: &mut SimCluster) {
        until_all_serve(cluster).unwrap();
        advance(cluster, CONNECT_WAIT).unwrap();
    }

    /// Has node 1 `add` or `remove` a member.
    fn change_members(cluster: &mut SimCluster, rt: &Rt, change: &str, node: u16) {
        let body = serde_json::json!({ change: [cluster.name(node)] }).to_string();
        let requests = [json_request(Method::Post, "/cluster", Some(body.as_bytes()))];
        let (reply, _) = cluster.world.run(rt, Connection::new(rt).send(1, &requests, CONNECT_WAIT)).remove(0);
        assert!(matches!(reply, Reply::Answer { status: 202, .. }), "{change}: {}", reply.show());
        advance(cluster, CONNECT_WAIT).unwrap();
    }

    fn assert_served(cluster: &SimCluster, client: &mut Client, node: u16) {
        let rt = client.rt.clone();
        let burst = [client.draw()];
        let has_succeeded = cluster.world.run(&rt, client.execute(node, &burst));
        assert_eq!(client.recorder.check(), Ok(()));
        assert!(has_succeeded, "{}", client.recorder.steps(None));
    }

    #[test]
    fn a_client_reconnects_to_a_member_that_was_added_again() {
        let plan = Rc::new(Plan {
            nodes: 3,
            replication_factor: 2,
            write_quorum: 2,
            read_quorum: 1,
            zones: false,
            faults: Faults::default(),
            victim: None,
            changes: Some(Changes { founders: 3, varies_replication_factor: false, pause_ms: 1, move_rate: 64 << 20 }),
            ..Plan::draw(0, 3)
        });
        let recorder = Rc::default();
        let mut cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, HostResources::of(&plan), &recorder);
        wait_until_connected(&mut cluster);
        let rt = cluster.world.boot(client_host(0), 1).remove(0);
        let mut client = Client::new(&rt, 0, &plan, &recorder);
        assert_served(&cluster, &mut client, 3);

        change_members(&mut cluster, &rt, "remove", 3);
        cluster.restart_as_joining(3);
        wait_until_connected(&mut cluster);
        change_members(&mut cluster, &rt, "add", 3);

        assert!(client.connection.is_open(), "the client still holds its connection to the old process");
        assert_served(&cluster, &mut client, 3);
    }
}
