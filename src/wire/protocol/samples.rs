//! One sample of each shape of message, matching tests/golden/wire/frame.py.

use std::borrow::Cow;

use super::moving::{Pull, ShardOf};
use super::scan::ScanOptions;
use super::*;
use crate::base::changefeed::durable::{DurablePosition, DurableRequest, DurableResponse, StateReason};
use crate::base::changefeed::{FeedPosition, FeedRequest, FeedResponse, FollowerUpdate, WatchedKeys};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, ConditionalWrite, Needed, Output, Proposal, Rejection, Verdict};
use crate::base::entries::Entries;
use crate::base::history::key_times::KeyTimes;
use crate::base::history::{DisplacedPage, DisplacedRequest, PageEnd};
use crate::base::member::timeline::Position;
use crate::base::record::State;
use crate::base::slices::Slice;
use crate::wire::anti_entropy::{RangeDigest, RepairFilter};
use crate::wire::epochs::Generation;
use crate::wire::protocol::history::HistoryMessage;

fn version(hlc: u64) -> Version {
    Version { hlc, origin: 7 }
}

fn row(key: &'static [u8], hlc: u64, state: State<'static>) -> Row<'static> {
    let version = version(hlc);
    Row { key, entry: Entry { version, state } }
}

fn live(value: &'static [u8], text: bool) -> State<'static> {
    State::Live { value, text }
}

pub(crate) fn rows() -> Vec<Row<'static>> {
    vec![
        row(b"a", 5, live(b"xy", true)),
        row(b"b\xff", 0x0102_0304_0506_0708, live(b"\x00\xff", false)),
        row(b"c", 6, State::Deleted),
        row(&[b'k'; 200], 7, live(b"", true)),
    ]
}

fn slices() -> Slices {
    let mut slices = Slices::NONE;
    for slice in Slice::all().filter(|slice| [0, 9, 4095].contains(&slice.index())) {
        slices.insert(slice);
    }
    slices
}

pub(super) fn compare(after: Option<&'static [u8]>) -> Compare<'static> {
    Compare {
        shard: 258,
        of: 3,
        part: 2,
        window: RepairFilter { recent_from: 0x0102_0304_0506_0708, recent_to: 1 << 63, tombstones_from: 9 },
        sum: RangeDigest { rows: 4, sum: u64::MAX },
        after,
        to: b"z\xff",
        slices: Box::new(slices()),
    }
}

fn requests() -> Vec<Message<'static>> {
    let scan = Scan {
        shard: 258,
        rows_max: 256,
        from: None,
        after: None,
        to: None,
        slices: None,
        options: ScanOptions::default(),
    };
    vec![
        Message::Ping,
        Message::Write { rows: rows()[..1].to_vec().into() },
        Message::Write { rows: rows().into() },
        Message::Read { key: b"user:1001", digest_only: false },
        Message::Read { key: b"\x00", digest_only: true },
        Message::Scan(scan.clone()),
        Message::Scan(Scan { from: Some(b""), ..scan.clone() }),
        Message::Scan(Scan { after: Some(b"m"), ..scan.clone() }),
        Message::Scan(Scan { to: Some(b"z"), ..scan.clone() }),
        Message::Scan(Scan {
            from: Some(b"a"),
            after: Some(b"m\xff"),
            to: Some(b"z"),
            slices: Some(Box::new(slices())),
            ..scan
        }),
        Message::Proof { mac: std::array::from_fn(|at| at as u8) },
        Message::Compare { compare: compare(None), since: 0 },
        Message::Compare { compare: compare(Some(b"m")), since: 0 },
    ]
}

fn replies() -> Vec<Message<'static>> {
    let got = |state| Message::Got { entry: Some(row(b"", 5, state).entry) };
    let pong = |wall_ms, has_pending, missing_slices| Message::Pong { wall_ms, has_pending, missing_slices };
    let mut replies = vec![
        pong(u64::MAX, Some(false), None),
        pong(258, None, None),
        pong(258, Some(true), Some(Box::new(slices()))),
        Message::Written,
        Message::Got { entry: None },
        got(State::Deleted),
        got(live(b"xy", true)),
        got(live(b"\xff", false)),
        Message::Digest { version: version(5), sum: 0x0102_0304 },
        Message::digest_of(None),
        Message::Page { rows: Cow::Owned(rows().into_iter().collect()), resume: Some(b"kkk"), omits_dead_rows: false },
        Message::Page { rows: Cow::default(), resume: None, omits_dead_rows: false },
        Message::Same,
        Message::KeyVersions {
            key_versions: [5, 6].map(|hlc| KeyVersion { key: hlc << 40, version: version(hlc) }).to_vec(),
            resume: Some(b"kkk"),
        },
        Message::KeyVersions { key_versions: Vec::new(), resume: None },
    ];
    let reasons = [
        RefusalReason::Busy,
        RefusalReason::Full,
        RefusalReason::Closed,
        RefusalReason::Unknown,
        RefusalReason::Unreadable,
        RefusalReason::Unsupported,
        RefusalReason::Partial,
    ];
    replies.extend(reasons.map(|why| Message::Refused { why }));
    replies
}

fn paxos_messages() -> Vec<Message<'static>> {
    let key = &b"a"[..];
    let five = version(5);
    let messages = [
        PaxosMessage::VersionQuery { horizon: five, keys: vec![key, b"bc"].into() },
        PaxosMessage::Accept { rows: rows().into() },
        PaxosMessage::Read { key, digest_only: true },
        PaxosMessage::Prepare { key, ballot: five, only_adds_data: true },
        PaxosMessage::VersionBound { version: five, is_incomplete: true },
        PaxosMessage::Preempted { by: five },
        PaxosMessage::CasResult(Verdict::written(five)),
    ];
    let conditions =
        [Condition::Any, Condition::Absent, Condition::Present, Condition::Is(five), Condition::Skipped(five)];
    let decides = conditions.map(|condition| PaxosMessage::Cas {
        held_ms: 0,
        key,
        proposal: Proposal::replace(condition, 2, row(key, 0, live(b"xy", true)).entry),
    });
    let read = PaxosMessage::Cas {
        held_ms: 0,
        key,
        proposal: Proposal { command: Command::Read, needed: Needed::AtLeast(2) },
    };
    let messages = messages.into_iter().chain(decides).chain([read]).map(Message::Paxos);
    messages.chain([Message::Refused { why: RefusalReason::Contended }]).collect()
}

const FEED_POSITION: FeedPosition = FeedPosition { feed: 9, number: 258 };

fn feed_request(exact: bool, durable: Option<DurableRequest>) -> WatchMessage<'static> {
    let request = FeedRequest {
        shard: 3,
        keys: WatchedKeys { prefix: (*b"a").into(), exact },
        slices: exact.then(|| Box::new(Slices::ALL)),
        from: FEED_POSITION,
        waits: !exact,
        subscribes: false,
        durable,
        omits_values: false,
        follower: None,
    };
    WatchMessage::FeedRequest(Box::new(request))
}

/// A follower's request that adds one range, and removes another.
pub(crate) fn follower_request() -> Message<'static> {
    let range = |id, exact| vec![(id, WatchedKeys { prefix: (*b"a").into(), exact })];
    let request = FeedRequest {
        durable: Some(DurableRequest { position: None, catch_up_after: None }),
        follower: Some(FollowerUpdate { id: 7, is_new: false, added: range(2, true), removed: range(1, false) }),
        ..FeedRequest::for_keys(3, WatchedKeys::default(), FEED_POSITION)
    };
    Message::Watch(WatchMessage::FeedRequest(Box::new(request)))
}

fn feed_response(more: bool, durable: Option<DurableResponse>) -> WatchMessage<'static> {
    let rows = rows().into_iter().filter(|_| more).collect();
    let response = FeedResponse { rows, next: FEED_POSITION, more, lost: !more, durable };
    WatchMessage::FeedResponse(Cow::Owned(response))
}

/// A request for a page of a catch-up, its response, and a refusal.
pub(crate) fn catch_up_messages() -> [Message<'static>; 3] {
    let at = DurablePosition { run: 7, read_seq: 20, clock_ms: 100, sent_seq: 19, floor_ms: 98, expired_ms: 97 };
    let key = || Some((*b"k").into());
    let request = DurableRequest { position: Some(at), catch_up_after: key() };
    let page = DurableResponse { position: Ok(at), next: Some(at), catch_up_after: key(), refuses_writes: true };
    let refusal = DurableResponse { position: Err(StateReason::Purged), ..DurableResponse::default() };
    [feed_request(false, Some(request)), feed_response(false, Some(page)), feed_response(false, Some(refusal))]
        .map(Message::Watch)
}

fn watch_messages() -> Vec<Message<'static>> {
    let all = [
        WatchMessage::StatusRequest,
        WatchMessage::Status { json: b"{}" },
        feed_request(true, None),
        feed_request(false, None),
        feed_response(true, None),
        feed_response(false, None),
    ];
    all.map(Message::Watch).to_vec()
}

pub(crate) fn all() -> Vec<Message<'static>> {
    let unknown = [0x7f, 0xff].map(Message::Unknown);
    [
        requests(),
        replies(),
        unknown.to_vec(),
        paxos_messages(),
        watch_messages(),
        [
            EpochMessage::Watermark { oldest: 4, newest: 258 },
            EpochMessage::RpcRequest(b"{}"),
            EpochMessage::RpcResponse(b"{}"),
        ]
        .map(Message::Epoch)
        .to_vec(),
        vec![Message::Refused { why: RefusalReason::Outdated }],
        vec![Message::Epoch(EpochMessage::Generation(Generation::first(7).next()))],
    ]
    .concat()
}

/// One sample of each kind that the golden file lacks.
pub(crate) fn without_golden_bytes() -> Vec<Message<'static>> {
    let mut entries = Box::<Entries>::default();
    entries.push(Some(rows()[0].entry));
    entries.push(None);
    let result = |result| Message::Paxos(PaxosMessage::CasResult(Verdict::new(version(5), result)));
    let [catch_up, catch_up_page, _] = catch_up_messages();
    let shard = ShardOf { shard: 1, shards: 2 };
    let pull = Pull { part: shard, bytes_max: 7, slices: Slices::ALL, after: vec![1] };
    vec![
        catch_up,
        catch_up_page,
        follower_request(),
        Message::Page { rows: Cow::Owned(rows().into_iter().collect()), resume: None, omits_dead_rows: true },
        Message::Compare { compare: compare(None), since: 258 },
        Message::History(HistoryMessage::Request(Box::new(DisplacedRequest {
            shard: 2,
            slices: Slices::ALL,
            after: vec![1],
        }))),
        Message::History(HistoryMessage::Keep(displaced_page(PageEnd::Resume(vec![1])))),
        Message::History(HistoryMessage::Page(displaced_page(PageEnd::Since(KeyTimes::uniform(5))))),
        Message::History(HistoryMessage::Grace(Box::default())),
        Message::History(HistoryMessage::NotCovered { since_ms: 5 }),
        Message::TimelineRequest { shard: 258 },
        Message::Timeline(Timeline(vec![Position { run: 3, seq: 4 }])),
        Message::Paxos(PaxosMessage::Cas {
            held_ms: 0,
            key: b"k",
            proposal: Proposal {
                command: Command::Write(ConditionalWrite {
                    if_present: true,
                    wants_expiry: true,
                    ..ConditionalWrite::replace(Condition::Any, rows()[0].entry)
                }),
                needed: Needed::AtLeast(2),
            },
        }),
        Message::Paxos(PaxosMessage::Cas {
            key: b"k",
            proposal: Proposal { command: Command::Peek, needed: Needed::Majority },
            held_ms: 258,
        }),
        Message::Paxos(PaxosMessage::FencedRead { key: b"k", fence: version(5) }),
        Message::Paxos(PaxosMessage::AcceptIfNewest { row: rows()[0] }),
        Message::Paxos(PaxosMessage::AcceptOver { row: rows()[0], over: version(4), only_adds_data: true }),
        Message::Paxos(PaxosMessage::AcceptIfUnchanged { row: rows()[0], versions: vec![(b"k", version(4))] }),
        Message::Paxos(PaxosMessage::ReadMany { keys: vec![&b"k"[..], b"l"].into(), versions_only: true }),
        Message::Paxos(PaxosMessage::GotMany(entries)),
        Message::Paxos(PaxosMessage::Confirmed),
        Message::Paxos(PaxosMessage::Declined { bound: Some(version(5)) }),
        Message::FullShards(vec![3, 258]),
        Message::Move(Box::new(MoveRequest { epoch: 5, shard, pull: None })),
        Message::Move(Box::new(MoveRequest { epoch: 5, shard, pull: Some(pull) })),
        Message::PullStatus(PullStatus::Pulling(vec![1])),
        Message::Watch(WatchMessage::SizesRequest(Box::new(Slices::ALL))),
        Message::Watch(WatchMessage::TopRequest),
        Message::Watch(WatchMessage::Top { json: b"{}" }),
        result(Ok(Output::Integer(-1))),
        result(Err(Rejection::Overflow)),
        Message::Paxos(PaxosMessage::CasResult(Verdict {
            expiry_ms: Some(9),
            ..Verdict::new(version(5), Ok(Output::Integer(1)))
        })),
    ]
}

fn displaced_page(end: PageEnd) -> Box<DisplacedPage> {
    Box::new(DisplacedPage { rows: [rows()[0]].into_iter().collect(), until_ms: vec![300], end })
}
