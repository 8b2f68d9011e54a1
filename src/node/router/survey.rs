//! The status of this node: sums the counters of all cores and their shards, and adds this node's view of the other
//! members.

use std::time::Duration;

use super::census::vitals;
use super::due::due;
use super::outcome::Outcome;
use super::{Router, Waiting};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::node::counters::{Metric, Snapshot};
use crate::node::mailbox::{Asker, Job, Place};
use crate::node::mesh::{Ask, Failure, Reply};
use crate::node::purge_status::{PurgeReport, PurgeWarning};
use crate::node::sight::View;
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// How long a health check waits for the other cores. A stalled disk can block a core for hours.
const PATIENCE: Duration = Duration::from_secs(1);

/// The endpoint for which the status is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Health,
    /// The front page, with the state as one word. If `endpoints` is true, it also lists the other endpoints.
    Front {
        endpoints: bool,
    },
    Metrics,
    /// The metrics in Prometheus format, with the resource usage of the process.
    Exposition,
}

impl Purpose {
    /// True if the response must come soon, regardless of what the other cores are doing.
    fn is_health(self) -> bool {
        matches!(self, Purpose::Health | Purpose::Front { .. })
    }
}

/// The recipient of the collected status.
#[derive(Clone, Copy)]
pub(super) enum Recipient {
    Client(Place, Purpose),
    /// This node's cluster status query, on behalf of this client.
    Census(Asker),
    /// Another member's cluster status query.
    Member(Job),
}

impl Recipient {
    fn purpose(self) -> Option<Purpose> {
        match self {
            Recipient::Client(_, purpose) => Some(purpose),
            Recipient::Census(_) | Recipient::Member(_) => None,
        }
    }
}

/// The status of the whole node.
#[derive(Debug)]
pub(crate) struct NodeStatus {
    /// The counters, summed over the cores that have replied.
    pub sum: Snapshot,
    pub cores: usize,
    pub shards: u16,
    pub uptime: Duration,
    pub wall_ms: u64,
    pub stopping: bool,
    /// `None` in simulation.
    pub backend: Option<Backend>,
    /// `None` on a standalone node.
    pub members: Option<MembersStatus>,
    /// Collected only for [`Purpose::Exposition`] and for the cluster status.
    pub usage: Option<Usage>,
}

/// This node's view of the other members.
#[derive(Debug)]
pub(crate) struct MembersStatus {
    pub view: View,
    /// The replication factor N.
    pub copies: u16,
    /// The name of each other member.
    pub names: Vec<(NodeId, String)>,
    pub purge_report: PurgeReport,
    pub purge_warning: Option<PurgeWarning>,
}

/// A status request that waits for the counters of other cores.
pub(super) struct Survey {
    to: Recipient,
    left: usize,
    sum: Box<Snapshot>,
}

impl NodeStatus {
    /// The node's state as one word.
    pub(crate) fn word(&self) -> &'static str {
        let members = self.members.as_ref();
        let full = self.sum.get(Metric::ShardsFull) > 0;
        let low = self.sum.get(Metric::ShardsLow) > 0;
        let lost = self.sum.get(Metric::Gaps) + self.sum.get(Metric::ShardsClosed);
        let damaged = lost > 0;
        match members.map_or("ok", |members| members.view.status()) {
            _ if self.stopping => "stopping",
            "ok" | "degraded" if full => "disk_full",
            // Other replicas can send the missing rows.
            "ok" if damaged && members.is_some_and(|members| members.copies > 1) => "degraded",
            "ok" if damaged => "damaged",
            "ok" if low => "disk_low",
            seen => seen,
        }
    }

    /// Why tombstones are not being purged in the normal way, if they are not.
    pub(crate) fn purge_warning(&self) -> Option<&PurgeWarning> {
        self.members.as_ref()?.purge_warning.as_ref()
    }

    /// True if the node is ready for requests; see [`Router::reasons_against`].
    pub(crate) fn is_ready(&self) -> bool {
        let view = self.members.as_ref().map(|members| &members.view);
        reasons(view, self.stopping).is_empty()
    }
}

impl Router {
    /// Collects the counters of all cores. The outcome is delivered to the request later.
    pub(crate) fn survey(&mut self, place: Place, purpose: Purpose) -> Result<(), Failure> {
        if !purpose.is_health() {
            self.other_cores()
                .try_for_each(|core| self.shards.may_ask(core))?;
        }
        self.survey_for(Recipient::Client(place, purpose));
        Ok(())
    }

    fn other_cores(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.shards.rt.core();
        (0..self.shards.owners.cores()).filter(move |core| *core != own)
    }

    pub(super) fn survey_for(&mut self, to: Recipient) {
        let sum = Box::new(self.snapshot());
        let left = self.other_cores().count();
        // A busy node must not look broken, so if another core is overloaded, the status is what this core knows.
        if left == 0
            || self
                .other_cores()
                .any(|core| self.shards.may_ask(core).is_err())
        {
            return self.report(to, *sum);
        }
        let ticket = self
            .waiting
            .insert(Waiting::Survey(Survey { to, left, sum }));
        if to.purpose().is_none_or(Purpose::is_health) {
            self.surveys.push_back((self.now() + PATIENCE, ticket));
        }
        for core in self.other_cores() {
            self.shards.ask(core, Asker::Request(ticket), Ask::Snapshot);
        }
    }

    /// Answers the health checks that have timed out, with the counters collected so far.
    pub(super) fn end_surveys(&mut self, now: Instant) {
        while let Some(ticket) = due(&mut self.surveys, now) {
            if let Some(Waiting::Survey(survey)) = self.waiting.remove(ticket) {
                self.report(survey.to, *survey.sum);
            }
        }
    }

    pub(super) fn on_snapshot(&mut self, ticket: u64, snapshot: &Snapshot) {
        let Some(Waiting::Survey(survey)) = self.waiting.get_mut(ticket) else {
            return;
        };
        survey.sum.merge(snapshot);
        survey.left -= 1;
        if survey.left == 0
            && let Some(Waiting::Survey(survey)) = self.waiting.remove(ticket)
        {
            self.report(survey.to, *survey.sum);
        }
    }

    fn report(&mut self, to: Recipient, sum: Snapshot) {
        let rt = &self.shards.rt;
        let members = self.cluster.as_ref().map(|cluster| {
            let (members, roster) = (&cluster.members, &cluster.members.peers.roster);
            MembersStatus {
                copies: cluster.members.copies(),
                view: members.view(),
                purge_report: members.peers.purge_report(),
                purge_warning: members.peers.purge.warning.clone(),
                names: roster
                    .others
                    .iter()
                    .map(|node| (*node, roster.name(*node).to_owned()))
                    .collect(),
            }
        });
        let status = NodeStatus {
            sum,
            cores: self.shards.owners.cores(),
            shards: self.shards.owners.shards(),
            uptime: rt.now().since(self.started),
            wall_ms: rt.wall_ms(),
            backend: rt.backend(),
            stopping: rt.stop().is_raised(),
            members,
            usage: matches!(to.purpose(), None | Some(Purpose::Exposition))
                .then(|| rt.usage(&self.dir)),
        };
        match to {
            Recipient::Client(place, purpose) => self
                .answered
                .push((place, Outcome::Status(purpose, Box::new(status)))),
            Recipient::Census(client) => self.ask_members(client, &status),
            Recipient::Member(job) => {
                self.reply(Asker::Peer(job), Reply::Json(vitals(&status).to_string()))
            }
        }
    }

    /// The reasons why a load balancer should send no requests to this node now. The list is empty if the node is
    /// ready.
    ///
    /// A full disk is not a reason: the node still serves reads, and the other replicas store what is written through
    /// it. Also, disks of the same size fill up together, so no node would be left to read from.
    pub(crate) fn reasons_against(&self, stopping: bool) -> Vec<&'static str> {
        let view = self.cluster.as_ref().map(|cluster| cluster.members.view());
        reasons(view.as_ref(), stopping)
    }

    /// This core's counters, with those of its shards and its cache, and of the data that it still has to send to other
    /// members.
    pub(super) fn snapshot(&self) -> Snapshot {
        let mut snapshot = self.shards.snapshot();
        if let Some(cluster) = &self.cluster {
            cluster.healing.add_to(&mut snapshot);
            cluster.changing.add_to(&mut snapshot);
        }
        snapshot
    }
}

fn reasons(view: Option<&View>, stopping: bool) -> Vec<&'static str> {
    let mut reasons = view.map_or_else(Vec::new, View::reasons_against);
    if stopping {
        reasons.push("stopping");
    }
    reasons
}
