//! Pure. The state of tombstone purging, as the cores of a node share it and as operators and other members read it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::PURGE_MEMBERS_NAMED_MAX;
use crate::base::time::show_time;
use crate::cluster::purge::{Pass, Watermarks};
use crate::node::shared::repair_status::PassProblem;

/// The purge state that core 0 has decided. Other cores have the default, which allows no purging, until they receive
/// it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PurgeState {
    /// The watermarks that are on the disk.
    pub stored: Watermarks,
    /// The directory held no rows when this process started, so it cannot be outdated.
    pub started_empty: bool,
    /// Only tombstones older than this may be purged, and only if they are older than `GC_GRACE`.
    pub limit_ms: u64,
    /// The latest complete anti-entropy pass of the whole node.
    pub pass: Option<Pass>,
    pub warning: Option<PurgeWarning>,
}

/// A message between cores.
#[derive(Clone, Debug)]
pub(crate) enum PurgeMessage {
    /// To core 0: the sender has completed this pass.
    Pass(Pass),
    /// To core 0: the problem of the sender's passes has changed.
    Problem(Option<PassProblem>),
    /// From core 0: the current purge state.
    State(PurgeState),
}

/// Why tombstones are not being purged in the normal way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct PurgeWarning {
    pub reason: Reason,
    /// The members that are the cause.
    pub members: Vec<String>,
    /// The time beyond which the purge limit has not advanced; `None` if tombstones are purged by age.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
    /// False while a member is down but no tombstone has had to outlive `GC_GRACE`.
    pub needs_attention: bool,
    /// A sentence for the operator, with the cause and the remedy.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&'static str")]
pub(crate) enum Reason {
    /// Purging is blocked by members that are down.
    MemberDown,
    /// Purging is blocked by members whose anti-entropy passes are slow or do not complete.
    RepairIncomplete,
    /// Tombstones are purged by age, because members have `REPAIR_INTERVAL=0s`.
    RepairDisabled,
    /// Purging is blocked by members that are too old for this release.
    OlderVersion,
}

/// What a member reports to the others, as the field `purge` of its status. The names of the fields must not change,
/// because members of the previous release read them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PurgeReport {
    /// False with `REPAIR_INTERVAL=0s`.
    pub repairs: bool,
    pub watermarks: Watermarks,
    pub pass: Option<ReportedPass>,
}

/// A [`Pass`] in a form that another process can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportedPass {
    pub epoch: u64,
    /// How long ago the pass began.
    pub age_ms: u64,
    pub sent_ms: u64,
}

impl PurgeState {
    /// True if tombstones are purged whether or not all replicas have them.
    pub(crate) fn is_by_age(&self) -> bool {
        self.limit_ms == u64::MAX
    }
}

impl From<Reason> for &'static str {
    fn from(reason: Reason) -> &'static str {
        match reason {
            Reason::MemberDown => "member_down",
            Reason::RepairIncomplete => "repair_incomplete",
            Reason::RepairDisabled => "repair_disabled",
            Reason::OlderVersion => "older_version",
        }
    }
}

impl PurgeWarning {
    pub(crate) fn new(reason: Reason, mut members: Vec<String>, since_ms: Option<u64>) -> Self {
        let names = list_names(&members);
        members.truncate(PURGE_MEMBERS_NAMED_MAX);
        let since = show_time(since_ms.unwrap_or_default());
        let blocked = format!("the purging of tombstones has been held up since {since}");
        let by_age = "tombstones are purged by age alone, so a member that is away for longer than GC_GRACE can bring \
                      deleted keys back";
        let message = match reason {
            Reason::MemberDown => {
                format!("{blocked} and waits for {names}; start a member that is down, or check the network")
            }
            Reason::RepairIncomplete => format!("{blocked} and waits for anti-entropy on {names}"),
            Reason::RepairDisabled => format!("{by_age}; REPAIR_INTERVAL is 0s on {names}"),
            Reason::OlderVersion => format!("{blocked} and waits for the upgrade of {names}"),
        };
        PurgeWarning { reason, members, since_ms, needs_attention: true, message }
    }

    /// Adds the problems of anti-entropy, each with the members that report it.
    pub(crate) fn add_causes(&mut self, causes: &BTreeMap<&str, Vec<String>>) {
        if causes.is_empty() {
            self.message += "; the latest passes were on time, so if this lasts, lower REPAIR_INTERVAL, or look in the \
                             logs for a failure to write the file PURGE";
        }
        for (cause, members) in causes {
            self.message += &format!("; on {}, {cause}", list_names(members));
        }
    }

    /// Adds the command that removes the members, and what it costs.
    pub(crate) fn suggest_removal(&mut self) {
        self.message +=
            "; if its disk is gone for good, give up the writes that only it has with kvstore cluster remove -lost ";
        self.message += &self.members.join(" ");
    }

    /// Whether tombstones are purged by age alone. Otherwise purging is held up.
    pub(crate) fn is_by_age(&self) -> bool {
        self.since_ms.is_none()
    }

    /// For how many seconds purging has been held up; 0 if tombstones are purged by age.
    pub(crate) fn held_seconds(&self, wall_ms: u64) -> u64 {
        let since_ms = self.since_ms.unwrap_or(wall_ms);
        wall_ms.saturating_sub(since_ms) / 1000
    }
}

fn list_names(members: &[String]) -> String {
    match members.len().saturating_sub(PURGE_MEMBERS_NAMED_MAX) {
        0 => members.join(", "),
        more => format!("{} and {more} more", members[..PURGE_MEMBERS_NAMED_MAX].join(", ")),
    }
}
