//! `kvstore import -compare`: lists how kvstore differs from the source.
//!
//! The source is scanned for keys that are missing or different, and then kvstore for extra ones. Each page of one side
//! is looked up in the other, so neither needs to be sorted or held in memory.

use std::collections::BTreeMap;

use serde_json::json;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::migration::Migration;
use super::node_clock::NodeClock;
use super::source::{Content, Ends, Entry, PAGE_KEYS_MAX, Source};
use crate::base::limits::MGET_BODY_KEYS_MAX;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::client::ndjson::{self, Expiry, ExportLine, Row};
use crate::cli::client::pages::Pages;
use crate::cli::client::progress::Progress;
use crate::cli::client::{NOT_FOUND, print, warn};
use crate::http::Method;
use crate::remote::Request;
use crate::remote::client::{Client, Error, RequestKind};

/// Expiry times that differ by at most this count as equal, because a source may report only the time that is left. A
/// key that expires this soon may already be gone on one side.
const EXPIRY_TOLERANCE_MS: u64 = 2000;
const HYPERLOGLOG_HEADER_BYTES: usize = 16;

struct Comparison<'a> {
    migration: &'a Migration,
    nodes: Client,
    clock: NodeClock,
    progress: Progress,
    /// The number of keys with each kind of difference.
    counts: BTreeMap<&'static str, u64>,
}

pub(super) fn compare(
    source: &mut dyn Source,
    migration: &Migration,
    nodes: Client,
    clock: NodeClock,
) -> Result<(), StartError> {
    let progress = Progress::start(nodes.options().quiet);
    let mut comparison = Comparison { migration, nodes, clock, progress, counts: BTreeMap::new() };
    while source.scan(PAGE_KEYS_MAX, &mut |entries| comparison.check_entries(&entries))? {}
    if comparison.progress.rows == 0 {
        comparison.progress.clear_line();
        warn(false, &migration.empty_source_warning());
    }
    comparison.find_extra(source)?;
    let Comparison { mut progress, counts, .. } = comparison;
    if counts.is_empty() {
        progress.end("compared", "; there are no differences");
        return Ok(());
    }
    progress.end("compared", "");
    let counts: Vec<_> = counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let hint = "keys differ while the source is written to; an extra key is either deleted in the source, or that of \
                another application; -exclude leaves keys out of the comparison";
    Err(StartError { exit: NOT_FOUND, ..StartError::new(format!("the copy differs: {}", counts.join(", ")), hint) })
}

impl Comparison<'_> {
    fn check_entries(&mut self, entries: &[Entry]) -> Result<(), StartError> {
        let keys: Vec<_> = entries.iter().filter_map(|entry| self.migration.target_key(&entry.key).ok()).collect();
        let mut rows = BTreeMap::new();
        let mut bytes = 0;
        read_rows(&mut self.nodes, &keys, &mut |row| {
            bytes += row.key.len() + row.value.as_ref().map_or(0, Vec::len);
            rows.insert(row.key.clone(), Fingerprint::of(&row));
        })?;
        let now_ms = self.clock.now_ms();
        for entry in entries {
            let key = [self.migration.prefix.as_bytes(), &entry.key].concat();
            let copy = str::from_utf8(&key).ok().and_then(|key| rows.get(key));
            if let Some(cause) = self.migration.obstacle(entry, now_ms) {
                self.report(if copy.is_some() { "different" } else { "missing" }, &key, cause.text())?;
            } else if let Content::Value { bytes, ends } = &entry.content
                && let Some((kind, detail)) = difference(bytes, *ends, copy, now_ms)
            {
                self.report(kind, &key, detail)?;
            }
        }
        self.progress.add(entries.len() as u64, bytes, keys.last().map_or("", String::as_str));
        Ok(())
    }

    fn find_extra(&mut self, source: &mut dyn Source) -> Result<(), StartError> {
        let mut pages = Pages::new(&self.migration.target_range(), None, true);
        while let Some(page) = pages.next(&mut self.nodes)? {
            let mut keys = page.keys()?;
            keys.retain(|key| self.migration.covers(key));
            let source_keys: Vec<_> = keys.iter().map(|key| self.migration.source_key(key)).collect();
            let exist = source.exist(&source_keys)?;
            let unknown: Vec<_> = keys.iter().zip(exist).filter(|(_, exists)| !exists).map(|(key, _)| key).collect();
            // The second read leaves out what has expired or been deleted since the scan.
            for key in lasting_keys(&mut self.nodes, &unknown, self.clock)? {
                self.report("extra", key.as_bytes(), "")?;
            }
            self.progress.add(0, 0, keys.last().map_or("", String::as_str));
        }
        Ok(())
    }

    fn report(&mut self, kind: &'static str, key: &[u8], detail: &str) -> Result<(), StartError> {
        *self.counts.entry(kind).or_default() += 1;
        self.progress.clear_line();
        let separator = if detail.is_empty() { "" } else { ": " };
        print(format!("{kind} {}{separator}{detail}\n", quoted(key)).as_bytes()).map(drop)
    }
}

/// What is kept of a row in kvstore. The values of a page could be far larger than those in the source.
struct Fingerprint {
    value_hash: u128,
    ends_ms: Option<u64>,
}

impl Fingerprint {
    fn of(row: &Row) -> Fingerprint {
        let ends_ms = if let Expiry::At(ends_ms) = row.expiry { Some(ends_ms) } else { None };
        Fingerprint { value_hash: hash(row.value.as_deref().unwrap_or_default()), ends_ms }
    }
}

/// Hashes a value. The header of a HyperLogLog ends with a cached count, which is left out, because Redis's `PFCOUNT`
/// changes it without an event.
fn hash(value: &[u8]) -> u128 {
    match value.split_at_checked(HYPERLOGLOG_HEADER_BYTES) {
        Some(([b'H', b'Y', b'L', b'L', encoding @ (0 | 1), 0, 0, 0, ..], registers)) => {
            xxh3_128_with_seed(registers, u64::from(*encoding) + 1)
        }
        _ => xxh3_128(value),
    }
}

fn expires_soon(ends_ms: Option<u64>, now_ms: u64) -> bool {
    ends_ms.is_some_and(|ends_ms| ends_ms <= now_ms + EXPIRY_TOLERANCE_MS)
}

/// Returns the kind of difference between a value in the source and its copy, with a detail.
fn difference(
    value: &[u8],
    ends: Option<Ends>,
    copy: Option<&Fingerprint>,
    now_ms: u64,
) -> Option<(&'static str, &'static str)> {
    let Some(copy) = copy else {
        return (!expires_soon(ends.map(|ends| ends.ms), now_ms)).then_some(("missing", ""));
    };
    if copy.value_hash != hash(value) {
        return Some(("different", "value"));
    }
    let is_expiry_equal = match (ends, copy.ends_ms) {
        (Some(ends), Some(copy_ms)) => {
            let earliest_ms = ends.ms.saturating_sub(ends.renewal_ms + EXPIRY_TOLERANCE_MS);
            (earliest_ms..=ends.ms + EXPIRY_TOLERANCE_MS).contains(&copy_ms)
        }
        (ends, copy_ms) => ends.is_none() && copy_ms.is_none(),
    };
    (!is_expiry_equal).then_some(("different", "expiry"))
}

/// Returns those of the keys that have a value in kvstore, and are not about to expire.
pub(super) fn lasting_keys(
    nodes: &mut Client,
    keys: &[impl serde::Serialize],
    clock: NodeClock,
) -> Result<Vec<String>, Error> {
    let mut lasting = Vec::new();
    read_rows(nodes, keys, &mut |row| {
        if !expires_soon(Fingerprint::of(&row).ends_ms, clock.now_ms()) {
            lasting.push(row.key);
        }
    })?;
    Ok(lasting)
}

/// Passes the rows of those keys that have a value to `take`.
fn read_rows(nodes: &mut Client, keys: &[impl serde::Serialize], take: &mut dyn FnMut(Row)) -> Result<(), Error> {
    for keys in keys.chunks(MGET_BODY_KEYS_MAX) {
        let level = nodes.options().consistency.as_deref().unwrap_or("quorum");
        let mut request = Request::new(Method::Post, format!("/mget?format=ndjson&consistency={level}"));
        request.body = Some(json!({"keys": keys}).to_string().into_bytes());
        match nodes.call(request, RequestKind::Read) {
            // The values exceed the limit of one response, or the keys that of a proxy.
            Err(error) if matches!(error.status(), Some(400 | 413)) && keys.len() > 1 => {
                let (first, second) = keys.split_at(keys.len() / 2);
                read_rows(nodes, first, take)?;
                read_rows(nodes, second, take)?;
            }
            response => {
                for line in response?.body.split(|byte| *byte == b'\n') {
                    if let ExportLine::Row(row) = ndjson::parse(line).map_err(|_| Error::malformed("/mget"))? {
                        take(row);
                    }
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_are_equal_within_the_tolerance_and_a_renewal() {
        let at = |ms, renewal_ms| Some(Ends { ms, renewal_ms });
        for (ends, copy_ms, is_equal) in [
            (None, None, true),
            (None, Some(50_000), false),
            (at(50_000, 0), None, false),
            (at(50_000, 0), Some(48_000), true),
            (at(50_000, 0), Some(47_999), false),
            (at(50_000, 10_000), Some(38_000), true),
            (at(50_000, 10_000), Some(52_001), false),
        ] {
            let copy = Fingerprint { value_hash: hash(b"v"), ends_ms: copy_ms };
            assert_eq!(difference(b"v", ends, Some(&copy), 0).is_none(), is_equal, "{ends:?} {copy_ms:?}");
        }
        assert_eq!(difference(b"v", at(2000, 10_000), None, 0), None);
        assert_eq!(difference(b"v", at(2001, 10_000), None, 0), Some(("missing", "")));
    }
}
