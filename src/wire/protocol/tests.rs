//! Tests of the message encoding: every message round-trips, and malformed bytes are rejected.

use super::*;
use crate::base::entries::{Entries, NO_ENTRY};
use crate::base::history::{DisplacedPage, PageEnd};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::member::timeline::Position;
use crate::base::record::State;
use crate::base::version::WALL_MS_MAX;
use crate::wire::codec::{DELETED, LIVE, read_count};

fn body(message: &Message<'_>) -> Vec<u8> {
    let mut body = Vec::new();
    message.put_body(&mut body);
    body
}

/// Asserts that a message has this kind and body in a frame, and that no shorter or longer body decodes.
pub(super) fn assert_encoding(message: &Message<'_>, kind: u8, body: &[u8]) {
    let mut bytes = Vec::new();
    frame::put(&mut bytes, 9, message);
    assert_eq!((bytes[3], &bytes[frame::FRAME_HEAD_BYTES..]), (kind, body));
    let (frame, count) = frame::next(&bytes).unwrap().unwrap();
    assert_eq!((&frame.message, count), (message, bytes.len()));
    for length in 0..body.len() {
        assert_eq!(Message::read(kind, &body[..length]), Err(Malformed));
    }
    assert_eq!(Message::read(kind, &[body, &[0]].concat()), Err(Malformed));
}

/// Returns whether the bytes decode. If they do, checks that the message round-trips, and that its memory is bounded by
/// the size of the input.
fn check(kind: u8, bytes: &[u8], context: &str) -> bool {
    let Ok(message) = Message::read(kind, bytes) else {
        return false;
    };
    assert_eq!(message.kind(), kind, "{context}");
    let again = body(&message);
    assert_eq!(Message::read(message.kind(), &again), Ok(message.clone()), "{context}");
    let (key_lengths, memory): (Vec<usize>, usize) = match message {
        Message::Write { rows } => {
            let rows = rows.into_vec();
            (rows.iter().map(|row| row.key.len()).collect(), rows.capacity() * size_of::<Row<'_>>())
        }
        Message::Page { rows, .. } => (rows.iter().map(|row| row.key.len()).collect(), rows.memory_bytes()),
        _ => return true,
    };
    assert!(memory <= 4 * bytes.len(), "{context}: {memory}");
    assert!(key_lengths.iter().all(|length| (1..=KEY_BYTES_MAX).contains(length)), "{context}");
    true
}

#[test]
fn every_kind_round_trips_and_every_kind_has_a_sample() {
    let mut sampled = [false; 256];
    for message in samples::all().into_iter().chain(samples::without_golden_bytes()) {
        let kind = message.kind();
        assert_eq!(Message::read(kind, &body(&message)), Ok(message.clone()));
        let is_request = samples::all()[..13].contains(&message) || matches!(kind, 0x07..=0x0e | 0x10..=0x2f | 0x7f);
        assert_eq!(message.is_reply(), !is_request, "{message:?}");
        sampled[usize::from(kind)] |= message != Message::Unknown(kind);
    }
    for kind in 0..=255 {
        let known = Message::read(kind, &[]) != Ok(Message::Unknown(kind));
        assert_eq!(known, sampled[usize::from(kind)], "kind {kind:#x}");
    }
    assert_eq!(Message::read(0x7f, b"anything"), Ok(Message::Unknown(0x7f)));
}

#[test]
fn the_messages_of_routine_passes_have_stable_bytes() {
    let compare = |since| Message::Compare { compare: samples::compare(None), since };
    assert_encoding(&compare(258), 0x08, &[&258u64.to_le_bytes()[..], &body(&compare(0))].concat());
    assert_encoding(&Message::TimelineRequest { shard: 258 }, 0x09, &[2, 1]);
    let timeline = Message::Timeline(Timeline(vec![Position { run: 3, seq: 4 }]));
    assert_encoding(&timeline, 0x8a, &[&[1][..], &3u64.to_le_bytes(), &4u64.to_le_bytes()].concat());
}

#[test]
fn the_messages_for_full_disks_have_stable_bytes() {
    let read = Message::Paxos(PaxosMessage::FencedRead { key: b"k", fence: Version { hlc: 5, origin: 7 } });
    assert_encoding(&read, 0x15, &[&5u64.to_le_bytes()[..], &[7, 0, 0, 0, 1, b'k']].concat());
    assert_encoding(&Message::FullShards(vec![3, 258]), 0x8d, &[2, 3, 0, 2, 1]);
}

#[test]
fn the_messages_of_the_fast_paths_have_stable_bytes() {
    let version = Version { hlc: 5, origin: 7 };
    let version_bytes = [&5u64.to_le_bytes()[..], &[7, 0, 0, 0]].concat();
    let row = Row { key: b"k", entry: Entry { version, state: State::text("xy") } };
    let mut entries = Entries::default();
    for entry in [Some(row.entry), None, Some(NO_ENTRY)] {
        entries.push(entry);
    }
    for (message, kind, body) in [
        (PaxosMessage::AcceptIfNewest { row }, 0x16, [&[2][..], &version_bytes, b"\x02xy\x01k"].concat()),
        (
            PaxosMessage::AcceptOver { row, over: Version::ZERO, only_adds_data: true },
            0x2d,
            [&[1][..], &[0; 12], &[2], &version_bytes, b"\x02xy\x01k"].concat(),
        ),
        (
            PaxosMessage::AcceptIfUnchanged { row, versions: vec![(b"a", version)] },
            0x2e,
            [&[2][..], &version_bytes, b"\x02xy\x01k\x01", &version_bytes, b"\x01a"].concat(),
        ),
        (
            PaxosMessage::ReadMany { keys: vec![&b"a"[..], b"bc"].into(), versions_only: true },
            0x2f,
            b"\x01\x02\x01a\x02bc".into(),
        ),
        (
            PaxosMessage::GotMany(Box::new(entries)),
            0xaf,
            [&[3, 2][..], &version_bytes, b"\x02xy\x03\x00", &[0; 12]].concat(),
        ),
        (PaxosMessage::Confirmed, 0x93, Vec::new()),
        (PaxosMessage::Declined { bound: None }, 0x94, vec![0]),
        (PaxosMessage::Declined { bound: Some(version) }, 0x94, [&[1][..], &version_bytes].concat()),
    ] {
        assert_encoding(&Message::Paxos(message), kind, &body);
    }
}

#[test]
fn the_checksum_of_a_row_follows_from_that_of_its_value() {
    for value in ["", "x", &"long".repeat(70_000)] {
        let entry = Entry { version: Version::ZERO, state: State::text(value) };
        assert_eq!(sum_of_value(value.len(), crc32fast::hash(value.as_bytes())), sum(&entry));
    }
}

#[test]
fn the_messages_of_a_catch_up_have_stable_bytes() {
    let [request, page, refusal] = samples::catch_up_messages();
    let feed = [9u64.to_le_bytes(), 258u64.to_le_bytes()].concat();
    let position = [&7u64.to_le_bytes()[..], &[20, 100, 1, 2, 3]].concat();
    assert_encoding(&request, 0x1a, &[&[2, 3, 0][..], &feed, &[1, b'a', 3], &position, &[1, b'k']].concat());
    assert_encoding(&page, 0x9a, &[&[2][..], &feed, &[0, 15], &position, &[1, b'k'], &position].concat());
    assert_encoding(&refusal, 0x9a, &[&[2][..], &feed, &[0, 0, 5]].concat());
    let subscribed = [8u64.to_le_bytes(), 258u64.to_le_bytes()].concat();
    let follower = [&[1][..], &7u64.to_le_bytes(), &[0, 1, 2, 1, 1, b'a'], &[1, 1, 0, 1, b'a']].concat();
    assert_encoding(&samples::follower_request(), 0x1b, &[&[0, 3, 0][..], &subscribed, &[0, 0], &follower].concat());
}

#[test]
fn truncated_bodies_and_trailing_bytes_are_rejected() {
    for message in samples::all() {
        let kind = message.kind();
        let encoded = body(&message);
        if message == Message::Unknown(kind) {
            continue;
        }
        for cut in 0..encoded.len() {
            let read = Message::read(kind, &encoded[..cut]);
            assert_eq!(read, Err(Malformed), "{message:?} cut at {cut}");
        }
        let longer = [&encoded[..], &[0]].concat();
        assert_eq!(Message::read(kind, &longer), Err(Malformed), "{message:?}");
    }
}

/// The frame's checksum would catch such corruption, but a malicious or faulty sender computes a valid checksum.
#[test]
fn flipped_bits_and_noise_never_panic() {
    let (mut valid, mut invalid) = (0, 0);
    let mut count = |is_valid: bool| if is_valid { valid += 1 } else { invalid += 1 };
    for message in samples::all() {
        let encoded = body(&message);
        for bit in 0..encoded.len() * 8 {
            let mut flipped = encoded.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            count(check(message.kind(), &flipped, &format!("{message:?} {bit}")));
        }
    }
    let seed = 3;
    let mut rng = fastrand::Rng::with_seed(seed);
    let kinds: Vec<u8> = samples::all().iter().map(Message::kind).collect();
    for round in 0..50_000 {
        let kind = kinds[rng.usize(0..kinds.len())];
        // Small bytes are likely to be valid states, flags and lengths.
        let small = rng.bool();
        let noise: Vec<u8> = (0..rng.usize(0..70)).map(|_| if small { rng.u8(0..4) } else { rng.u8(..) }).collect();
        count(check(kind, &noise, &format!("seed {seed} round {round}")));
    }
    assert!(valid > 3000 && invalid > 3000, "{valid} {invalid}");
}

#[test]
fn row_counts_are_bounded_by_the_bytes_received() {
    let row = [DELETED, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'k'];
    assert_eq!(row.len(), ROW_BYTES_MIN);
    // Returns the number of rows that the decoder allocates for, whether or not that many follow.
    let reserved = |count: u64, rows: usize| {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, count);
        bytes.extend_from_slice(&row.repeat(rows));
        let count = read_count(&mut Cursor::new(&bytes)).ok();
        let decoded = Message::read(WRITE, &bytes);
        assert_eq!(decoded.is_ok(), count == Some(rows));
        count
    };
    assert_eq!(reserved(3, 3), Some(3));
    assert_eq!(reserved(2, 3), Some(2));
    assert_eq!(reserved(4, 3), None);
    assert_eq!(reserved(MESSAGE_ROWS_MAX as u64, 3), None);
    assert_eq!(reserved(u64::MAX, 3), None);
    assert_eq!(reserved(MESSAGE_ROWS_MAX as u64, MESSAGE_ROWS_MAX), Some(MESSAGE_ROWS_MAX));
    assert_eq!(reserved(MESSAGE_ROWS_MAX as u64 + 1, MESSAGE_ROWS_MAX + 1), None);
}

#[test]
fn keys_values_and_bounds_keep_their_limits() {
    let read = |key_bytes: usize| {
        let mut bytes = vec![0];
        put_prefixed(&mut bytes, &vec![b'k'; key_bytes]);
        Message::read(READ, &bytes).is_ok()
    };
    assert!(read(1) && read(KEY_BYTES_MAX));
    assert!(!read(0) && !read(KEY_BYTES_MAX + 1));
    let got = |value_bytes: usize| {
        let mut bytes = vec![LIVE; 13];
        put_prefixed(&mut bytes, &vec![b'v'; value_bytes]);
        Message::read(GOT, &bytes).is_ok()
    };
    assert!(got(VALUE_BYTES_MAX) && !got(VALUE_BYTES_MAX + 1));
    let got_with_metadata = |value_bytes: usize| {
        let mut bytes = vec![LIVE; 13];
        bytes[12] |= 0x80;
        put_prefixed(&mut bytes, &vec![0; value_bytes]);
        Message::read(GOT, &bytes).is_ok()
    };
    assert!(got_with_metadata(ROW_VALUE_BYTES_MAX) && !got_with_metadata(ROW_VALUE_BYTES_MAX + 1));
    let page = |resume_bytes: usize| {
        let mut bytes = vec![SET];
        put_prefixed(&mut bytes, &vec![b'r'; resume_bytes]);
        bytes.push(0);
        Message::read(PAGE, &bytes).is_ok()
    };
    assert!(page(0) && page(SCAN_BOUND_BYTES_MAX) && !page(SCAN_BOUND_BYTES_MAX + 1));
}

#[test]
fn unknown_flags_and_states_are_rejected() {
    for (kind, known) in [(READ, 1), (SCAN, 63), (PAGE, 1)] {
        let sample = samples::all().into_iter().find(|message| message.kind() == kind);
        let mut bytes = body(&sample.unwrap());
        bytes[0] |= known + 1;
        assert_eq!(Message::read(kind, &bytes), Err(Malformed), "{kind}");
    }
    // The state `ABSENT` is not valid in a list of rows.
    assert_eq!(Message::read(WRITE, &[1, ABSENT]), Err(Malformed));
    let absent = [&[1, ABSENT][..], &[0; 20]].concat();
    assert_eq!(Message::read(WRITE, &absent), Err(Malformed));
    let later = Message::read(REFUSED, &[200]);
    assert_eq!(later, Ok(Message::Refused { why: RefusalReason::Unknown }));
}

/// No write or deletion could ever replace a row with such a version.
#[test]
fn impossible_versions_are_rejected() {
    for (wall_ms, good) in [(0, true), (WALL_MS_MAX, true), (WALL_MS_MAX + 1, false), ((1 << 48) - 1, false)] {
        let version = Version { hlc: wall_ms << 16 | 0xffff, origin: u32::MAX };
        for state in [State::Deleted, State::Live { value: b"v", text: true }] {
            let entry = Entry { version, state };
            let row = Row { key: b"k", entry };
            for message in [
                Message::Write { rows: SmallList::One(row) },
                Message::Got { entry: Some(entry) },
                Message::digest_of(Some(&entry)),
                Message::Page { rows: Cow::Owned(Rows::from_iter([row])), resume: None, omits_dead_rows: false },
            ] {
                let read = check(message.kind(), &body(&message), "as it was written");
                assert_eq!(read, good, "{message:?}");
            }
        }
    }
}

#[test]
fn checksums_distinguish_values_tombstones_and_absence() {
    let entry = |state| Entry { version: Version::ZERO, state };
    let live = |value, text| entry(State::Live { value, text });
    let sums =
        [sum(&entry(State::Deleted)), sum(&live(b"", false)), sum(&live(b"\x00", false)), sum(&live(b"a", false))];
    for (at, sum) in sums.iter().enumerate() {
        assert!(!sums[..at].contains(sum), "{sums:?}");
    }
    assert_eq!(sum(&live(b"a", true)), sums[3]);
    let zero = Message::Digest { version: Version::ZERO, sum: 0 };
    assert_eq!(Message::digest_of(None), zero);
    for state in [State::Deleted, live(b"", true).state] {
        assert_ne!(Message::digest_of(Some(&entry(state))), zero);
    }
}

#[test]
fn a_page_of_history_leaves_room_to_be_passed_on() {
    let value = vec![0; VALUE_BYTES_MAX];
    for (spare_bytes, is_read) in [(64, false), (64 << 10, true)] {
        let row = |value| Row {
            key: b"k",
            entry: Entry { version: Version::ZERO, state: State::Live { value, text: false } },
        };
        let rows = [row(&value[..]), row(&value[spare_bytes..])].into_iter().collect();
        let page = DisplacedPage { rows, until_ms: vec![1, 2], end: PageEnd::Resume(vec![1]) };
        let message = Message::History(HistoryMessage::Page(Box::new(page)));
        let bytes = body(&message);
        assert!(bytes.len() <= FRAME_BODY_BYTES_MAX);
        assert_eq!(Message::read(message.kind(), &bytes).is_ok(), is_read);
    }
}

#[test]
fn the_longest_row_fits_a_frame() {
    let value = vec![0; VALUE_BYTES_MAX];
    let longest = Row {
        key: &[b'k'; KEY_BYTES_MAX],
        entry: Entry { version: Version::ZERO, state: State::Live { value: &value, text: false } },
    };
    let page = Message::Page {
        rows: Cow::Owned(Rows::from_iter([longest])),
        resume: Some(&[b'r'; SCAN_BOUND_BYTES_MAX]),
        omits_dead_rows: false,
    };
    assert!(body(&page).len() <= FRAME_BODY_BYTES_MAX);
}
