//! Tests of how a member treats a coordinator that lags behind a membership change, and of its membership votes. The
//! test impersonates the lagging member on its own link. Each guarantee is also shown to break when the matching bug is
//! injected.

use std::time::Duration;

use super::membership::{ADD_C, two_members};
use super::{A, B, C, SETTLE_TIME, TestCluster, address, handshake_request_for};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::record::{Entry, Row, State};
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest, NodeReport};
use crate::cluster::vote::Ballot;
use crate::node::tests::client::{Client, get};
use crate::wire::hello::Purpose;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::frame;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// The membership change that moves all rows of A to C.
const REPLACE_A: &str = r#"{"replace":{"a:1":"c:1"}}"#;
/// A delay during which requests of the old epoch are still accepted.
const LAG: Duration = Duration::from_secs(3);

/// A link to A, opened under the name of B.
pub(super) struct Link<'t> {
    cluster: &'t TestCluster,
    client: Client,
}

impl<'t> Link<'t> {
    pub(super) fn open(cluster: &'t TestCluster, is_rpc: bool) -> Link<'t> {
        // The handshake says that B has persisted its current epoch, but the requests on the link are of the first.
        let mut client = Client::connect(&cluster.client, address(A), 0);
        let purpose = if is_rpc { Purpose::Rpc } else { Purpose::Link { initiator_core: 0 } };
        let head = handshake_request_for(cluster, purpose, cluster.metric(B, "epoch"));
        assert_eq!(cluster.world.run(&cluster.client, client.request(&head)), "101 ");
        let mut link = Link { cluster, client };
        if !is_rpc {
            link.send(&Message::Epoch(EpochMessage::Watermark { oldest: 1, newest: 1 }));
        }
        link
    }

    pub(super) fn send(&mut self, message: &Message<'_>) {
        let mut bytes = Vec::new();
        frame::put(&mut bytes, 1, message);
        self.cluster.world.run(&self.cluster.client, self.client.send(&bytes));
    }

    pub(super) fn request<T>(&mut self, message: &Message<'_>, read: impl FnOnce(Message<'_>) -> T) -> T {
        self.send(message);
        let response =
            self.cluster.world.run(&self.cluster.client, self.client.receive_for(Duration::from_millis(200)));
        read(frame::next(&response).unwrap().expect("an answer").0.message)
    }

    /// Sends a write of `key`. Returns true if A stores it, and false if A rejects it as outdated.
    fn write(&mut self, key: &str) -> bool {
        let entry = Entry { version: Version::at_ms(self.cluster.client.wall_ms()), state: State::text("late") };
        let rows = vec![Row { key: key.as_bytes(), entry }];
        self.request(&Message::Write { rows: rows.into() }, |response| match response {
            Message::Written => true,
            other => {
                assert_eq!(other, Message::Refused { why: RefusalReason::Outdated });
                false
            }
        })
    }
}

/// Asserts that `guarantee` holds normally, and fails when `bug` is injected.
pub(super) fn assert_broken_only_by(bug: Bug, guarantee: impl Fn(u64) -> bool) {
    for seed in seeds(2) {
        bugs::inject(None);
        assert!(guarantee(seed), "seed {seed}");
        bugs::inject(Some(bug));
        assert!(!guarantee(seed), "seed {seed}: {bug:?} is not noticed");
    }
}

#[test]
#[ignore = "long run"]
fn a_request_of_an_old_epoch_is_eventually_fenced() {
    assert_broken_only_by(Bug::FenceNeverRaised, |seed| {
        let cluster = two_members(seed, 2);
        cluster.request_change(A, ADD_C);
        cluster.world.run_for(SETTLE_TIME);
        let mut link = Link::open(&cluster, false);
        !link.write("k")
    });
}

#[test]
fn a_prepare_that_a_read_of_the_median_row_has_overtaken_is_preempted() {
    assert_broken_only_by(Bug::BallotFenceIgnored, |seed| {
        let cluster = two_members(seed, 2);
        let mut link = Link::open(&cluster, false);
        let [ballot, fence] = [0, 1].map(|later| Version::at_ms(cluster.client.wall_ms() + later).with_meta(true));
        let key = b"k";
        let is_absent = |response: Message<'_>| response == Message::Got { entry: None };
        assert!(link.request(&Message::Paxos(PaxosMessage::FencedRead { key, fence }), is_absent));
        let prepare = Message::Paxos(PaxosMessage::Prepare { key, ballot, only_adds_data: false });
        link.request(&prepare, |response| response == Message::Paxos(PaxosMessage::Preempted { by: fence }))
    });
}

#[test]
#[ignore = "long run"]
fn writes_that_a_leaving_replica_accepts_before_the_fence_are_streamed() {
    assert_broken_only_by(Bug::StreamsBeforeFence, |seed| {
        let cluster = two_members(seed, 2);
        let mut link = Link::open(&cluster, false);
        cluster.request_change(A, REPLACE_A);
        cluster.world.run_for(LAG);
        assert!(link.write("k"));
        cluster.world.run_for(SETTLE_TIME);
        cluster.request(C, &get("/get?key=k&r=2")) == "200 late"
    });
}

#[test]
fn rows_are_kept_while_reads_of_the_old_epoch_are_served() {
    assert_broken_only_by(Bug::CleanupWhileServing, |seed| {
        let cluster = two_members(seed, 2);
        let mut link = Link::open(&cluster, false);
        let keys = || (0..12).map(|n| format!("k{n}"));
        assert!(keys().all(|key| link.write(&key)));
        link.send(&Message::Epoch(EpochMessage::Watermark { oldest: 2, newest: 2 }));
        cluster.request_change(A, ADD_C);
        cluster.world.run_for(LAG);
        assert_eq!(cluster.metric(A, "epoch"), 3);
        keys().all(|key| {
            let read = Message::Read { key: key.as_bytes(), digest_only: false };
            link.request(&read, |response| matches!(response, Message::Got { entry: Some(_) }))
        })
    });
}

#[test]
#[ignore = "long run"]
fn a_paxos_promise_of_a_leaving_replica_binds_the_new_replicas() {
    assert_broken_only_by(Bug::PromisesLeft, |seed| {
        let cluster = two_members(seed, 2);
        let ballot = Version::at_ms(cluster.client.wall_ms()).with_meta(true);
        let promise = Message::Paxos(PaxosMessage::Prepare { key: b"k", ballot, only_adds_data: true });
        let mut link = Link::open(&cluster, false);
        assert!(link.request(&promise, |response| response == Message::Got { entry: None }));
        link.send(&Message::Epoch(EpochMessage::Watermark { oldest: 3, newest: 1 }));
        cluster.request_change(A, REPLACE_A);
        cluster.world.run_for(SETTLE_TIME);
        assert_eq!(cluster.metric(C, "epoch"), 3);
        // C must have received a row that is newer than the ballot, so anything that the promised round sent has no
        // effect.
        cluster.metric(C, "memtable_bytes") > two_members(seed, 2).metric(C, "memtable_bytes")
    });
}

#[test]
fn a_membership_vote_survives_a_restart() {
    assert_broken_only_by(Bug::VoteForgotten, |seed| {
        let cluster = two_members(seed, 2);
        let epoch = cluster.stored_epoch(A);
        let promised = |round| {
            let epoch_request = EpochRequest::new(epoch.clone(), EpochOp::Vote(Ballot { round, chance: 0 }, None));
            let request_json = serde_json::to_vec(&epoch_request).unwrap();
            Link::open(&cluster, true).request(&Message::Epoch(EpochMessage::RpcRequest(&request_json)), |response| {
                match response {
                    Message::Epoch(EpochMessage::RpcResponse(json)) => {
                        serde_json::from_slice::<NodeReport>(json).unwrap().vote.unwrap().promised.round
                    }
                    other => panic!("{other:?}"),
                }
            })
        };
        assert_eq!(promised(5), 5);
        cluster.world.crash(super::ip_of(A));
        cluster.boot(A);
        promised(3) == 5
    });
}
