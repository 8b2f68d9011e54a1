//! The released names of `cluster` that have since changed.

pub mod catchup {
    pub use crate::cluster::bootstrap::{Bootstrap as CatchUp, PendingRows as Debt};
}

pub mod cover {
    pub use crate::cluster::scan_plan::{NoScanPlan as NoCover, NodeSlices as Stream, ScanPlanner as Covers};
}

pub mod decide {
    pub use crate::cluster::cas::{CasQueue as Queue, CasResult as Verdict};
}

pub mod health {
    pub use crate::cluster::failure_detector::{FailureDetector as Detector, *};
}

pub mod layout {
    pub use crate::cluster::placement::{Placement as Layout, SliceTransfer as Move};
}

pub mod moves {
    pub use crate::cluster::rebalance::Rebalance as Moves;
}

pub mod repair {
    pub use crate::cluster::anti_entropy::{
        AntiEntropy as Repair, LocalRow as Own, PAUSE_MAX as REST_MAX, PAUSE_PER_WORK as REST_PER_WORK,
        rows_to_send as lacking, *,
    };
}

pub mod report {
    pub use crate::cluster::epoch_rpc::{EpochOp as Wish, EpochRequest as Question, *};
}

pub mod tally {
    pub use crate::cluster::quorum_tracker::{QuorumTracker as Tally, Vote as Voice};
}

pub(crate) mod in_change {
    pub use crate::cluster::change::{ChangeError as Declined, ChangeRequest as Order, ReportFailure as Silence};
}

pub(crate) mod in_clock {
    pub use crate::cluster::clock::{SkewDetector as Clocks, SkewEvent as News};
}

pub(crate) mod in_epoch {
    pub use crate::cluster::epoch::{Configuration as List, MemberConfig as Seat, format_node_id as spelt};
}

pub(crate) mod in_hints {
    pub use crate::cluster::hints::HintDecision as Verdict;
}

pub(crate) mod in_merge {
    pub use crate::cluster::merge::InvalidPage as Disorder;
}

pub(crate) mod in_quorum {
    pub use crate::cluster::quorum::{
        QuorumGroup as Counted, ReplicaMask as Places, RequiredAcks as Need, mask_of as places,
        scale_quorums as quorums,
    };
}

pub(crate) mod in_read {
    pub use crate::cluster::read::ReadPlan as Plan;
}

pub(crate) mod in_vote {
    pub use crate::cluster::vote::PhaseResult as Poll;
}

mod methods {
    use crate::base::member::NodeId;
    use crate::base::record::OwnedEntry;
    use crate::base::slices::{Slice, Slices};
    use crate::base::time::Instant;
    use crate::base::version::Version;
    use crate::cluster::bootstrap::{Bootstrap, PendingRows};
    use crate::cluster::cas::CasQueue;
    use crate::cluster::change::{ChangeError, ChangeRequest};
    use crate::cluster::clock::{SkewDetector, SkewEvent};
    use crate::cluster::epoch::{Configuration, Epoch, MemberConfig};
    use crate::cluster::epoch_rpc::Report;
    use crate::cluster::failure_detector::FailureDetector;
    use crate::cluster::hints::Handoff;
    use crate::cluster::merge::Merge;
    use crate::cluster::placement::{Placement, SliceTransfer};
    use crate::cluster::quorum::{Quorum, ReplicaMask, RequiredAcks};
    use crate::cluster::quorum_tracker::QuorumTracker;
    use crate::cluster::read::{Action, Read, ReadPlan};
    use crate::cluster::rebalance::Rebalance;
    use crate::cluster::ring::{Member, Ring, Topology};
    use crate::cluster::scan_plan::{NoScanPlan, NodeSlices, ScanPlanner};
    use crate::cluster::vote::{Acceptor, Ballot};
    use crate::cluster::write::Write;
    use crate::cluster::{PeerState, REPLICAS_MAX, Target};

    impl Bootstrap {
        #[doc(hidden)]
        pub fn debt(&self, node: NodeId) -> PendingRows {
            self.pending_rows(node)
        }

        #[doc(hidden)]
        pub fn lacking(&self) -> Option<&Slices> {
            self.incomplete_slices()
        }

        #[doc(hidden)]
        pub fn lacks(&self, slice: Slice) -> bool {
            self.is_incomplete(slice)
        }

        #[doc(hidden)]
        pub fn miss(&mut self, slices: &Slices) {
            self.mark_incomplete(slices)
        }

        #[doc(hidden)]
        pub fn on(&mut self, node: NodeId, has_pending: bool) -> bool {
            self.on_report(node, has_pending)
        }

        #[doc(hidden)]
        pub fn settle(&mut self) {
            self.mark_established()
        }
    }

    impl<A: Copy, F: Clone> CasQueue<A, F> {
        #[doc(hidden)]
        pub fn chosen(&mut self, state: Option<&OwnedEntry>, now_ms: u64) {
            self.on_chosen(state, now_ms)
        }

        #[doc(hidden)]
        pub fn failed(&mut self, why: F) {
            self.on_failed(why)
        }

        #[doc(hidden)]
        pub fn is_serving(&self) -> bool {
            self.has_active()
        }

        #[doc(hidden)]
        pub fn refused(&mut self, ballot: Version, why: F) {
            self.on_refused(ballot, why)
        }

        #[doc(hidden)]
        pub fn row(
            &mut self,
            state: Option<&OwnedEntry>,
            ballot: Version,
            now_ms: u64,
            uses_paxos: bool,
        ) -> (OwnedEntry, u16) {
            self.build_proposal(state, ballot, now_ms, uses_paxos)
        }
    }

    impl ChangeRequest {
        #[doc(hidden)]
        pub fn newcomers(&self) -> impl Iterator<Item = &String> {
            self.joining_nodes()
        }

        #[doc(hidden)]
        pub fn spelt(self) -> Result<ChangeRequest, ChangeError> {
            self.normalized()
        }

        #[doc(hidden)]
        pub fn what(&self) -> String {
            self.description()
        }
    }

    impl Report {
        #[doc(hidden)]
        pub fn is_of(&self, epoch: &Epoch, name: &str) -> bool {
            self.is_from_member(epoch, name)
        }
    }

    impl SkewDetector {
        #[doc(hidden)]
        pub fn fenced(&self) -> Option<i64> {
            self.excessive_skew_ms()
        }

        #[doc(hidden)]
        pub fn heard(&mut self, node: NodeId, sent: Instant, now: Instant, wall_ms: u64) {
            self.record_pong(node, sent, now, wall_ms)
        }

        #[doc(hidden)]
        pub fn judge(&mut self, now: Instant, wall_ms: u64) -> &[SkewEvent] {
            self.check(now, wall_ms)
        }

        #[doc(hidden)]
        pub fn knows(&self, node: NodeId) -> bool {
            self.has_sample(node)
        }

        #[doc(hidden)]
        pub fn regroup(&mut self, others: &[NodeId], id_limit: usize) {
            self.set_members(others, id_limit)
        }

        #[doc(hidden)]
        pub fn was_set(&self, now: Instant, wall_ms: u64) -> bool {
            self.was_stepped(now, wall_ms)
        }
    }

    impl Configuration {
        #[doc(hidden)]
        pub fn copies(&self) -> u16 {
            self.replication_factor()
        }

        #[doc(hidden)]
        pub fn seat(&self, name: &str) -> Option<&MemberConfig> {
            self.member(name)
        }
    }

    impl Epoch {
        #[doc(hidden)]
        pub fn comers(&self) -> impl Iterator<Item = &MemberConfig> {
            self.joining_members()
        }

        #[doc(hidden)]
        pub fn ended(&self, is_done: bool) -> Epoch {
            self.next_stable(is_done)
        }

        #[doc(hidden)]
        pub fn has_heir(&self) -> bool {
            self.has_in_place_replacement()
        }

        #[doc(hidden)]
        pub fn note_present(&mut self, name: &str) {
            self.record_persisted_epoch(name)
        }

        #[doc(hidden)]
        pub fn seat(&self, name: &str) -> Option<&MemberConfig> {
            self.member(name)
        }
    }

    impl MemberConfig {
        #[doc(hidden)]
        pub fn is_of(&self, node: &str) -> bool {
            self.matches_directory(node)
        }
    }

    impl FailureDetector {
        #[doc(hidden)]
        pub fn welcome(&mut self, node: NodeId, now: Instant) {
            self.add_member(node, now)
        }
    }

    impl Handoff {
        #[doc(hidden)]
        pub fn confine(&mut self, shared: &Slices) {
            self.retain_dirty(shared)
        }

        #[doc(hidden)]
        pub fn lose_log(&mut self, slices: &Slices) {
            self.on_log_lost(slices)
        }

        #[doc(hidden)]
        pub fn mark(&mut self, slice: Slice) {
            self.mark_dirty(slice)
        }

        #[doc(hidden)]
        pub fn marked(&self) -> &Slices {
            self.dirty_slices()
        }
    }

    impl Merge {
        #[doc(hidden)]
        pub fn give_up(&mut self, at: usize) {
            self.abandon(at)
        }

        #[doc(hidden)]
        pub fn wanted(&mut self) -> Option<(usize, Option<Box<[u8]>>)> {
            self.next_page_request()
        }
    }

    impl Placement {
        #[doc(hidden)]
        pub fn copies(&self) -> u16 {
            self.replication_factor()
        }

        #[doc(hidden)]
        pub fn hand_overs(&self, slice: Slice) -> Vec<(NodeId, NodeId)> {
            self.stream_pairs(slice)
        }

        #[doc(hidden)]
        pub fn keeps(&self, slice: Slice, node: NodeId) -> bool {
            self.is_replica(slice, node)
        }

        #[doc(hidden)]
        pub fn kept(&self, node: NodeId) -> Slices {
            self.slices_of(node)
        }

        #[doc(hidden)]
        pub fn lists_of(&self, slice: Slice, node: NodeId) -> [bool; 2] {
            self.is_replica_in_each(slice, node)
        }

        #[doc(hidden)]
        pub fn moves(&self) -> Vec<SliceTransfer> {
            self.transfers()
        }

        #[doc(hidden)]
        pub fn placement(&self, slice: Slice) -> [u32; REPLICAS_MAX] {
            self.replica_signature(slice)
        }
    }

    impl Quorum {
        #[doc(hidden)]
        pub fn calm(len: usize, required: RequiredAcks) -> Quorum {
            Self::stable(len, required)
        }

        #[doc(hidden)]
        pub fn helping(self, replied: ReplicaMask) -> ReplicaMask {
            self.useful_replicas(replied)
        }

        #[doc(hidden)]
        pub fn worst(self, replied: ReplicaMask) -> (u16, u16) {
            self.progress(replied)
        }
    }

    impl RequiredAcks {
        #[doc(hidden)]
        pub fn among(self, replication_factor: u16) -> u16 {
            self.scaled(replication_factor)
        }
    }

    impl QuorumTracker {
        #[doc(hidden)]
        pub fn any_is_partial(&self) -> bool {
            self.any_is_bootstrapping()
        }

        #[doc(hidden)]
        pub fn are_all_whole(&self) -> bool {
            self.are_all_complete()
        }

        #[doc(hidden)]
        pub fn wants(&self, index: usize, requested: ReplicaMask) -> bool {
            self.needs(index, requested)
        }

        #[doc(hidden)]
        pub fn whole(&self) -> (u16, u16) {
            self.complete_count()
        }
    }

    impl Read {
        #[doc(hidden)]
        pub fn of(plan: &ReadPlan<'_>, quorum: Quorum, out: &mut Vec<Action>) -> Read {
            Self::with_quorum(plan, quorum, out)
        }
    }

    impl<'a> Rebalance<'a> {
        #[doc(hidden)]
        pub fn owed(&self, to: NodeId) -> Slices {
            self.to_send(to)
        }
    }

    impl Ring {
        #[doc(hidden)]
        pub fn copies(&self) -> u16 {
            self.replication_factor()
        }
    }

    impl Topology {
        #[doc(hidden)]
        pub fn copies(&self) -> usize {
            self.replication_factor()
        }

        #[doc(hidden)]
        pub fn placed(
            members: Vec<(Member, String)>,
            replication_factor: usize,
            virtual_nodes: u32,
        ) -> Result<Topology, String> {
            Self::with_token_names(members, replication_factor, virtual_nodes)
        }
    }

    impl ScanPlanner {
        #[doc(hidden)]
        pub fn instead(&self, slices: &Slices, members: &[(PeerState, Slices)]) -> Result<Vec<NodeSlices>, NoScanPlan> {
            self.plan_replacements(slices, members)
        }

        #[doc(hidden)]
        pub fn of<'a>(
            &mut self,
            needed: usize,
            members: impl Iterator<Item = (PeerState, Option<&'a Slices>)> + Clone,
        ) -> Result<&[NodeSlices], NoScanPlan> {
            self.plan(needed, members)
        }
    }

    impl<V> Acceptor<V> {
        #[doc(hidden)]
        pub fn hear(&mut self, ballot: Ballot, value: Option<V>) {
            self.handle(ballot, value)
        }
    }

    impl Write {
        #[doc(hidden)]
        pub fn to(
            targets: &[Target],
            quorum: Quorum,
            local: Option<NodeId>,
            out: &mut Vec<crate::cluster::write::Action>,
        ) -> Write {
            Self::with_quorum(targets, quorum, local, out)
        }
    }
}
