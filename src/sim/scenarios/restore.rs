//! Scenario: all members are restored from a backup, and audited again. Any other nodes are added before that.
//!
//! The audit continues the history as it was at the time of the backup. Earlier writes must be there, later ones must
//! not, and those in between have an unknown outcome. Each transaction must be there wholly or not at all.

use std::rc::Rc;
use std::time::Duration;

use super::backup::{BackupSet, Files, json_in, uuid_in};
use crate::checker::history::{self, Outcome, Record, RecordedOp};
use crate::checker::transactions::call::{Call, CallResult};
use crate::cluster::ring::Topology;
use crate::data_dir::backup::label::{LABEL, Replication};
use crate::data_dir::epoch_file::{self, EpochFile};
use crate::sim::cluster::SimCluster;
use crate::sim::operator::Operator;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::sim::{Violation, advance, audit_keys, transaction_client, until_all_serve, until_concluded};

/// The time within which the restored members must connect, and finish the transactions in their backups.
const RECOVERY_WAIT: Duration = Duration::from_secs(10);
/// A history of transactions with more unknown outcomes is not checked, because the search takes exponential time.
const UNKNOWN_MAX: usize = 10;

pub(in crate::sim) fn run(
    cluster: &mut SimCluster,
    plan: &Plan,
    transaction_clients: u16,
    recorder: &Recorder,
    set: &BackupSet,
) -> Result<(), Violation> {
    cluster.settings = set.members.values().next().and_then(decided_settings);
    for node in cluster.node_ids() {
        let Some(files) = set.members.get(&node) else {
            cluster.restart_as_joining(node);
            continue;
        };
        if decided_settings(files) != cluster.settings {
            return Err(Violation(format!("the backup of node {node} has another configuration than the first")));
        }
        let no_identity = || Violation(format!("the backup of node {node} has no identity"));
        cluster.restore(node, uuid_in(files).ok_or_else(no_identity)?, files);
        if set.members.len() == 1 && plan.nodes > 1 {
            cluster.let_grow(node);
        }
    }
    let (from, to) = (set.began.0 / 1_000, set.ended.0 / 1_000);
    let restored = Rc::new(history_at(set, recorder));
    audit(cluster, plan, transaction_clients, &restored)
        .map_err(|violation| Violation(format!("after a restore as of {from}..{to} us, {}", violation.0)))?;
    recorder.count(|counts| counts.restores += 1);
    Ok(())
}

/// Returns the settings that `kvstore restore` takes from the backup of a member.
fn decided_settings(files: &Files) -> Option<(Topology, Replication)> {
    let stored: EpochFile = serde_json::from_value(json_in(files, epoch_file::FILE)?).ok()?;
    let topology = stored.backup?.list.topology().ok()?;
    Some((topology, serde_json::from_value(json_in(files, LABEL)?["replication"].take()).ok()?))
}

fn audit(
    cluster: &mut SimCluster,
    plan: &Plan,
    transaction_clients: u16,
    restored: &Rc<Recorder>,
) -> Result<(), Violation> {
    until_all_serve(cluster)?;
    advance(cluster, RECOVERY_WAIT)?;
    let replication_factor =
        cluster.settings.as_ref().map_or(plan.replication_factor, |(_, replication)| replication.n);
    if let Some(mut operator) = Operator::new(cluster, &Rc::new(Plan { replication_factor, ..plan.clone() }), restored)
    {
        until_concluded(cluster, &mut operator, restored)?;
        advance(cluster, RECOVERY_WAIT)?;
    }
    // A backup has no hints, so the audit is that of a plan which loses them, and has no anti-entropy.
    let mut audited = Plan { repair_every: None, victim: None, contenders: 0, ..plan.clone() };
    audited.faults.kills = true;
    // A verified backup has no damage, so no read may fail.
    audited.faults.flip = false;
    audit_keys(cluster, &Rc::new(audited), transaction_clients, restored)?;
    restored
        .transaction_calls
        .borrow_mut()
        .retain(|_, calls| calls.iter().filter(|call| call.result == CallResult::Unknown).count() <= UNKNOWN_MAX);
    history::check(&restored.records(), &plan.rules())
        .and_then(|()| transaction_client::check(plan, restored))
        .map_err(|found| Violation(format!("key {}: {}", found.key, found.text)))
}

/// Returns the part of the history that the backup must agree with.
fn history_at(set: &BackupSet, recorder: &Recorder) -> Recorder {
    let restored = Recorder::default();
    for record in recorder.records().iter().filter(|record| record.invoke < set.ended) {
        if let RecordedOp::Write { value, outcome } = record.act {
            let outcome = match outcome {
                Outcome::Acked(_) if record.complete >= set.began => Outcome::Unknown,
                outcome => outcome,
            };
            let act = RecordedOp::Write { value, outcome };
            restored.record(Record { act, ..*record });
        }
    }
    for (group, calls) in recorder.transaction_calls.borrow().iter() {
        for call in calls.iter().filter(|call| call.invoke < set.ended).cloned() {
            let is_rejected = matches!(call.result, CallResult::Rejected { .. });
            if call.complete < set.began {
                restored.transaction_call(*group, call);
            } else if call.operation.is_write() && !is_rejected {
                let result = CallResult::Unknown;
                restored.transaction_call(*group, Call { result, ..call });
            }
        }
    }
    restored
}
