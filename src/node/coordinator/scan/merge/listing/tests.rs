//! Tests of listings against a model, with replicas that disagree and pages that arrive in any order.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::{PageRequest, ScanSources};
use super::*;
use crate::base::hash::partitioner::Partitioner;
use crate::base::member::NodeId;
use crate::base::record::{Entry, State};
use crate::base::scan::Page;
use crate::base::scan::Projection;
use crate::base::version::Version;
use crate::cluster::live_merge::Isolation;
use crate::node::api::response::row_format::RowFormat;
use crate::node::core::sources::ScanSource;

/// The version of each key, and whether the key has a value.
type Replica = BTreeMap<Vec<u8>, (u64, bool)>;

/// The replicas of a cluster, and what listings have read from them.
struct Replicas {
    /// The rows of each shard of each member.
    members: Vec<Vec<Replica>>,
    rng: fastrand::Rng,
    rows_read: usize,
    /// The number of times that a listing has waited for pages.
    waits: usize,
}

struct Query<'a> {
    prefix: &'a str,
    delimiter: &'a str,
    bounds: [Vec<u8>; 2],
    direction: Direction,
    limit: Option<u64>,
    format: RowFormat,
    bytes_max: usize,
}

impl Replicas {
    fn new(members: &[Replica], shards: u16, seed: u64) -> Replicas {
        let split = |all: &Replica| {
            let mut parts = vec![Replica::new(); shards.into()];
            for (key, row) in all {
                parts[usize::from(Partitioner::UNGROUPED.hash(key).shard(shards))].insert(key.clone(), *row);
            }
            parts
        };
        Replicas {
            members: members.iter().map(split).collect(),
            rng: fastrand::Rng::with_seed(seed),
            rows_read: 0,
            waits: 0,
        }
    }

    fn sources(&self) -> ScanSources {
        let members = self.members.len() as u16;
        let shards = self.members[0].len() as u16;
        let source = |at| ScanSource { node: Some(NodeId(at / shards)), shard: at % shards, shards, slices: None };
        ScanSources { sources: (0..members * shards).map(source).collect(), replicas_per_key: members }
    }

    fn page(&mut self, request: &PageRequest) -> Page {
        let range = &request.range;
        let member = &self.members[usize::from(request.source.node.unwrap().0)];
        let [from, to] = [&range.from, &range.to].map(|bound| bound.as_deref().unwrap_or_default());
        let is_wanted = |key: &[u8]| {
            let is_beyond = |after| range.direction.order(key, after).is_gt();
            key >= from && key <= to && range.after.as_deref().is_none_or(is_beyond)
        };
        let shard = member[usize::from(request.source.shard)].iter();
        let mut rows: Vec<_> = shard.filter(|(key, _)| is_wanted(key)).collect();
        if range.direction == Direction::Reverse {
            rows.reverse();
        }
        let mut page = Page::default();
        for (key, &(hlc, is_live)) in rows {
            if !is_live && range.live_at_ms.is_some() {
                page.omits_dead_rows = true;
                continue;
            }
            let value = State::text(if range.projection == Projection::Keys { "" } else { "v" });
            let state = if is_live { value } else { State::Deleted };
            let version = Version { hlc: hlc << 20, origin: 0 };
            page.rows.push(Row { key, entry: Entry { version, state } });
            if page.rows.len() == request.rows_max {
                page.resume = Some(key[..].into());
                break;
            }
        }
        self.rows_read += page.rows.len();
        page
    }

    /// Returns the newest row of a key if it has a value.
    fn get(&self, key: &[u8]) -> Option<Entry<'static>> {
        let &(hlc, is_live) = self.members.iter().flatten().filter_map(|shard| shard.get(key)).max()?;
        is_live.then(|| Entry { version: Version { hlc: hlc << 20, origin: 0 }, state: State::text("v") })
    }

    /// Returns one response, and the key at which the next begins.
    fn respond(&mut self, query: &Query<'_>) -> (String, Option<Vec<u8>>) {
        let (writer, prefix_writer) = query.format.listing_writers();
        let delimiter = Delimiter { bytes: query.delimiter.as_bytes().into(), prefix_len: query.prefix.len() };
        let scan_query = ScanQuery {
            from: Some(query.bounds[0][..].into()),
            to: Some(query.bounds[1][..].into()),
            direction: query.direction,
            rows_max: query.limit,
            writer,
            listing: Some(Box::new(Listing::new(delimiter, prefix_writer))),
            expired_by_ms: 0,
        };
        let mut scan = ScanMerge::new(Partitioner::UNGROUPED, scan_query, self.sources(), 0);
        scan.set_isolation(Isolation::of_present(self.rng.bool()));
        let mut keys_to_read = Vec::new();
        let mut sent = Vec::new();
        let mut out = Vec::new();
        let mut requests = Vec::new();
        loop {
            let progress = scan.write(&mut out, query.bytes_max);
            assert!(scan.query.listing.as_ref().unwrap().held_bytes() < query.bytes_max + 100);
            match progress {
                ScanProgress::Done => break,
                ScanProgress::Full => sent.append(&mut out),
                ScanProgress::Restart => {
                    requests.clear();
                    scan.restart(self.sources());
                }
                ScanProgress::Blocked => {
                    self.waits += usize::from(requests.is_empty());
                    requests.extend(std::iter::from_fn(|| scan.next_page_request()));
                    keys_to_read.extend(std::iter::from_fn(|| scan.next_key_to_read()));
                    let chosen = self.rng.usize(..requests.len() + keys_to_read.len());
                    if chosen < requests.len() {
                        let request = requests.swap_remove(chosen);
                        scan.add(request.id, self.page(&request)).expect("a valid page");
                    } else {
                        let key = keys_to_read.swap_remove(chosen - requests.len());
                        scan.add_read(&key, self.get(&key));
                    }
                }
            }
        }
        sent.append(&mut out);
        (String::from_utf8(sent).unwrap(), scan.next_key().map(<[u8]>::to_vec))
    }

    /// Returns the prefixes and the keys of all pages.
    fn list(&mut self, mut query: Query<'_>) -> [Vec<String>; 2] {
        let mut found = [Vec::new(), Vec::new()];
        loop {
            let (text, next) = self.respond(&query);
            let page = parse(&text, query.format, query.direction);
            assert!(query.limit.is_none_or(|limit| page.concat().len() as u64 <= limit));
            found.iter_mut().zip(page).for_each(|(all, page)| all.extend(page));
            let Some(next) = next else {
                return found;
            };
            assert!(query.limit.is_some(), "only a limit cuts a response");
            query.bounds[usize::from(query.direction == Direction::Reverse)] = next;
        }
    }
}

fn parse(text: &str, format: RowFormat, direction: Direction) -> [Vec<String>; 2] {
    let json = |text| serde_json::from_str::<Value>(text).expect(text);
    let strings = |array: &Value| serde_json::from_value::<Vec<String>>(array.clone()).unwrap();
    if format == RowFormat::KeyLines {
        let field = |name: &str| text.lines().filter_map(|line| Some(json(line)[name].as_str()?.to_owned())).collect();
        return [field("prefix"), field("key")];
    }
    let page = json(text);
    let Some(rows) = page["rows"].as_object() else {
        return [strings(&page["prefixes"]), strings(&page["keys"])];
    };
    assert!(rows.values().all(|value| *value == json!("v")), "{text}");
    let mut keys: Vec<String> = rows.keys().cloned().collect();
    keys.sort_by(|one, other| direction.order(one.as_bytes(), other.as_bytes()));
    [strings(&page["prefixes"]), keys]
}

/// Computes a listing from the newest row of each key.
fn expected(members: &[Replica], query: &Query<'_>) -> [Vec<String>; 2] {
    let mut newest = Replica::new();
    for (key, row) in members.iter().flatten() {
        let known = newest.entry(key.clone()).or_default();
        *known = (*known).max(*row);
    }
    newest.retain(|key, row| row.1 && (&query.bounds[0]..=&query.bounds[1]).contains(&key));
    let mut found = [Vec::new(), Vec::new()];
    for key in newest.keys().map(|key| str::from_utf8(key).unwrap()) {
        match key[query.prefix.len()..].split_once(query.delimiter) {
            Some((name, _)) => found[0].push([query.prefix, name, query.delimiter].concat()),
            None => found[1].push(key.to_owned()),
        }
    }
    found[0].dedup();
    if query.direction == Direction::Reverse {
        found.iter_mut().for_each(|names| names.reverse());
    }
    found
}

fn query(prefix: &str, direction: Direction) -> Query<'_> {
    Query {
        prefix,
        delimiter: "/",
        bounds: [prefix.into(), [prefix.as_bytes(), b"\xff"].concat()],
        direction,
        limit: None,
        format: RowFormat::Keys,
        bytes_max: 1 << 20,
    }
}

#[test]
fn every_live_key_or_its_prefix_is_listed_once_across_pages() {
    const LETTERS: [char; 6] = ['\0', '/', '/', 'a', 'é', char::MAX];
    for seed in 0..600 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let key =
            |rng: &mut fastrand::Rng| -> String { (0..rng.usize(1..7)).map(|_| LETTERS[rng.usize(..6)]).collect() };
        let mut members = vec![Replica::new(); rng.usize(1..3)];
        let live_share = rng.f32();
        let missed_share = rng.f32() / 8.0;
        for version in 1..rng.u64(2..400) {
            let key = key(&mut rng);
            let is_live = rng.f32() < live_share;
            for member in members.iter_mut().filter(|_| rng.f32() > missed_share) {
                member.insert(key.clone().into(), (version, is_live));
            }
        }
        let direction = [Direction::Forward, Direction::Reverse][rng.usize(..2)];
        let mut query = Query {
            delimiter: ["/", "//", "é", "/a"][rng.usize(..4)],
            limit: rng.bool().then(|| rng.u64(1..30)),
            format: [RowFormat::Keys, RowFormat::Object, RowFormat::KeyLines][rng.usize(..3)],
            bytes_max: [40, 1 << 20][rng.usize(..2)],
            ..query(["", "", "a", "/", "a/"][rng.usize(..5)], direction)
        };
        for bound in &mut query.bounds {
            if rng.u8(..4) == 0 {
                *bound = (query.prefix.to_owned() + &key(&mut rng)).into();
            }
        }
        let want = expected(&members, &query);
        assert_eq!(Replicas::new(&members, rng.u16(1..5), seed).list(query), want, "SEED={seed}");
    }
}

#[test]
fn the_rows_read_follow_the_answer_and_not_the_keys_below() {
    const SHARDS: usize = 4;
    let cases = [(10, 2000, 11 * SHARDS * 64, 11), (5000, 2, 10_000, 50), (100, 150, 15_000, 60)];
    for (groups, keys_each, rows_max, waits_max) in cases {
        let key = |n: usize| format!("{:04}/{:04}", n / keys_each, n % keys_each).into_bytes();
        let members = [(0..groups * keys_each).map(|n| (key(n), (1, true))).collect()];
        for direction in [Direction::Forward, Direction::Reverse] {
            let mut replicas = Replicas::new(&members, SHARDS as u16, 0);
            assert_eq!(replicas.list(query("", direction))[0].len(), groups);
            let rows = replicas.rows_read;
            let waits = replicas.waits;
            println!("{groups} prefixes of {keys_each} keys, {direction:?}: {rows} rows read, {waits} waits");
            assert!(rows <= rows_max && waits <= waits_max);
        }
    }
}

#[test]
fn a_limit_on_the_entries_does_not_shorten_the_pages() {
    let key = |n: usize| format!("{:04}/{:04}", n / 37, n % 37).into_bytes();
    let members = [(0..100 * 37).map(|n| (key(n), (1, true))).collect()];
    let mut replicas = Replicas::new(&members, 1, 0);
    assert_eq!(replicas.list(Query { limit: Some(50), ..query("", Direction::Forward) })[0].len(), 100);
    assert!(replicas.waits <= 30, "{}", replicas.waits);
}
