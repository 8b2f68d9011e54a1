//! Pure. The formats of responses that contain many rows.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::encode::format_version;
use super::json;
use crate::base::condition::transaction::{Declined, ItemResult};
use crate::base::history::read_time::show_ms;
use crate::base::record::Entry;
use crate::base::record::{Row, State};
use crate::base::scan::Projection;
use crate::base::version::Version;
use crate::http::server::response::ContentType;
use crate::node::coordinator::batch::Content;
use crate::node::coordinator::scan::merge::RowWriter;
use crate::node::coordinator::scan::merge::listing::PrefixWriter;

/// The output format of a scan or a multi-get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowFormat {
    /// `{"a":"1","b":{"base64":"/w=="}}`, where the value of `b` is not text.
    Object,
    /// `["a","b"]`
    Keys,
    /// NDJSON: `{"key":"a","value":"1","version":".."}` for each row, with `base64` for a value that is not text. The
    /// last line is `{"end":true,"rows":2}`, unless a limit has truncated the result.
    Lines,
    /// NDJSON like `Lines`, but without the values.
    KeyLines,
    /// NDJSON like `KeyLines`, with the length of each value as `bytes`.
    SizeLines,
    /// `{"count":2}`
    Count,
}

/// The maximum factor by which JSON escaping expands a value: one byte can become `\u0000`.
pub(in crate::node::api) const GROWTH: usize = 6;

impl RowFormat {
    pub(crate) fn writer(self) -> &'static RowWriter {
        match self {
            RowFormat::Object => &RowWriter {
                row: put_member,
                end: |out, rows, _| out.extend_from_slice(if rows == 0 { b"{}\n" } else { b"}\n" }),
                growth: GROWTH,
                projection: Projection::Values,
            },
            RowFormat::Keys => &RowWriter {
                row: put_key,
                end: |out, rows, _| out.extend_from_slice(if rows == 0 { b"[]\n" } else { b"]\n" }),
                growth: GROWTH,
                projection: Projection::Keys,
            },
            RowFormat::Lines => &RowWriter {
                row: |out, row, _| put_line(out, row, true),
                end: put_last_line,
                growth: GROWTH,
                projection: Projection::Values,
            },
            RowFormat::KeyLines => &RowWriter {
                row: |out, row, _| put_line(out, row, false),
                end: put_last_line,
                growth: GROWTH,
                projection: Projection::Keys,
            },
            RowFormat::SizeLines => {
                &RowWriter { row: put_size_line, end: put_last_line, growth: GROWTH, projection: Projection::Sizes }
            }
            RowFormat::Count => &RowWriter {
                row: |_, _, _| {},
                end: |out, rows, _| out.extend(format!("{{\"count\":{rows}}}\n").bytes()),
                growth: 0,
                projection: Projection::Keys,
            },
        }
    }

    /// The encoders for a scan with a delimiter. `Object` becomes `{"prefixes":["a/"],"rows":{"b":"2"}}`, and `Keys`
    /// becomes `{"prefixes":["a/"],"keys":["b"]}`. In NDJSON a prefix is the line `{"prefix":"a/"}`.
    pub(crate) fn listing_writers(self) -> (&'static RowWriter, &'static PrefixWriter) {
        match self {
            RowFormat::Object => (
                &RowWriter {
                    row: put_member,
                    end: |out, rows, _| out.extend(if rows == 0 { "{}}\n" } else { "}}\n" }.bytes()),
                    growth: GROWTH,
                    projection: Projection::Values,
                },
                &PrefixWriter { prefix: put_prefix, end: Some(|out, prefixes| end_prefixes(out, prefixes, "rows")) },
            ),
            RowFormat::Keys => (
                &RowWriter {
                    row: put_key,
                    end: |out, rows, _| out.extend(if rows == 0 { "[]}\n" } else { "]}\n" }.bytes()),
                    growth: GROWTH,
                    projection: Projection::Keys,
                },
                &PrefixWriter { prefix: put_prefix, end: Some(|out, prefixes| end_prefixes(out, prefixes, "keys")) },
            ),
            RowFormat::Lines | RowFormat::KeyLines | RowFormat::SizeLines => {
                (self.writer(), &PrefixWriter { prefix: put_prefix_line, end: None })
            }
            RowFormat::Count => (self.writer(), &PrefixWriter { prefix: |_, _, _| {}, end: None }),
        }
    }

    pub(in crate::node::api) fn kind(self) -> ContentType {
        match self {
            RowFormat::Object | RowFormat::Keys | RowFormat::Count => ContentType::Json,
            RowFormat::Lines | RowFormat::KeyLines | RowFormat::SizeLines => ContentType::JsonLines,
        }
    }
}

/// The beginning of a listing in JSON.
const PREFIXES: &str = "{\"prefixes\":[";

fn put_prefix(out: &mut Vec<u8>, prefix: &[u8], first: bool) {
    out.extend_from_slice(if first { PREFIXES } else { "," }.as_bytes());
    json::put_string(out, prefix);
}

/// Ends the array of prefixes, and begins the member `next`.
fn end_prefixes(out: &mut Vec<u8>, prefixes: u64, next: &str) {
    let beginning = if prefixes == 0 { PREFIXES } else { "" };
    out.extend(format!("{beginning}],\"{next}\":").bytes());
}

fn put_prefix_line(out: &mut Vec<u8>, prefix: &[u8], _first: bool) {
    out.extend_from_slice(b"{\"prefix\":");
    json::put_line_string(out, prefix);
    out.extend_from_slice(b"}\n");
}

/// Appends the key of a row as an element of a JSON array.
fn put_key(out: &mut Vec<u8>, row: Row<'_>, first: bool) {
    out.push(if first { b'[' } else { b',' });
    json::put_string(out, row.key);
}

/// Appends a row as a member of a JSON object.
fn put_member(out: &mut Vec<u8>, row: Row<'_>, first: bool) {
    out.push(if first { b'{' } else { b',' });
    json::put_string(out, row.key);
    out.push(b':');
    match row.entry.metadata().1 {
        State::Live { value, text: true } => json::put_text(out, value),
        State::Live { value, text: false } => {
            out.extend_from_slice(b"{\"base64\":");
            json::put_text(out, STANDARD.encode(value).as_bytes());
            out.push(b'}');
        }
        // The merge returns live rows only. A tombstone would be a bug there, and null makes it visible.
        State::Deleted => out.extend_from_slice(b"null"),
    }
}

/// Appends a row as one NDJSON line.
pub(crate) fn put_line(out: &mut Vec<u8>, row: Row<'_>, with_value: bool) {
    out.extend_from_slice(b"{\"key\":");
    json::put_line_string(out, row.key);
    // The code that selected the row has already checked its expiry.
    let (entry, expires_at_ms) = row.entry.client_view(0);
    if with_value {
        put_value(out, entry.state);
    }
    end_line(out, entry.version, expires_at_ms);
}

/// Appends a value or a deletion from the history of a key, as a JSON object.
pub(in crate::node::api) fn put_change(out: &mut Vec<u8>, entry: Entry<'_>) {
    let (entry, expires_at_ms) = entry.client_view(0);
    out.extend(format!("{{\"time\":\"{}\"", show_ms(entry.version.wall_ms())).bytes());
    if entry.state == State::Deleted {
        out.extend_from_slice(b",\"deleted\":true");
    }
    put_value(out, entry.state);
    end_line(out, entry.version, expires_at_ms);
    out.pop();
}

/// Appends a row of [`Projection::Sizes`] as one NDJSON line.
fn put_size_line(out: &mut Vec<u8>, row: Row<'_>, _first: bool) {
    out.extend_from_slice(b"{\"key\":");
    json::put_line_string(out, row.key);
    if let Some(bytes) = row.entry.projected_size() {
        write!(out, ",\"bytes\":{bytes}").expect("writing to a Vec cannot fail");
    }
    let (entry, expires_at_ms) = row.entry.client_view(0);
    end_line(out, entry.version, expires_at_ms);
}

/// Ends the NDJSON line of a row. The version must be the last field, because `kvstore scan` cuts it off.
#[inline]
fn end_line(out: &mut Vec<u8>, version: Version, expires_at_ms: Option<u64>) {
    if let Some(expires_at_ms) = expires_at_ms {
        out.extend(format!(",\"ends\":{expires_at_ms}").bytes());
    }
    out.extend_from_slice(b",\"version\":\"");
    out.extend_from_slice(&format_version(version));
    out.extend_from_slice(b"\"}\n");
}

/// Appends the field `items` to the error of a transaction, if its rejected items are known.
pub(super) fn put_rejected_items(out: &mut Vec<u8>, declined: &Declined) {
    let items = match declined {
        Declined::Rejected { all, .. } if !all.is_empty() => all,
        _ => return,
    };
    out.extend_from_slice(b",\"items\":");
    for (at, item) in items.iter().enumerate() {
        out.push(if at == 0 { b'[' } else { b',' });
        out.extend(format!("{{\"index\":{},", item.index).bytes());
        put_item_fields(out, &item.key, &item.found);
        out.push(b'}');
    }
    out.push(b']');
}

/// Appends the key of a transaction's item, and what was found or written there.
pub(crate) fn put_item_fields(out: &mut Vec<u8>, key: &[u8], result: &ItemResult) {
    out.extend_from_slice(b"\"key\":");
    json::put_line_text(out, key);
    if let Some(value) = &result.value {
        put_value(out, Content::of(value).state());
    }
    if let Some(expiry_ms) = result.expiry_ms {
        out.extend(format!(",\"ends\":{expiry_ms}").bytes());
    }
    out.extend_from_slice(b",\"version\":");
    json::put_text(out, &format_version(result.version));
    if let Some(bytes) = result.omitted_bytes {
        out.extend(format!(",\"bytes\":{bytes}").bytes());
    }
}

/// Appends the field `value` for text, `base64` for other bytes, and nothing for a deletion.
#[inline]
pub(super) fn put_value(out: &mut Vec<u8>, state: State<'_>) {
    match state {
        State::Live { value, text: true } => {
            out.extend_from_slice(b",\"value\":");
            json::put_line_text(out, value);
        }
        State::Live { value, text: false } => {
            out.extend_from_slice(b",\"base64\":");
            json::put_text(out, STANDARD.encode(value).as_bytes());
        }
        State::Deleted => {}
    }
}

/// Appends the NDJSON line of a deleted or expired key. A purged tombstone has no version.
pub(in crate::node::api) fn put_deletion(out: &mut Vec<u8>, row: Row<'_>) {
    out.extend_from_slice(b"{\"key\":");
    json::put_line_string(out, row.key);
    out.extend_from_slice(b",\"deleted\":true");
    let version = row.entry.client_view(0).0.version;
    if version > Version::ZERO {
        out.extend_from_slice(b",\"version\":");
        json::put_text(out, &format_version(version));
    }
    out.extend_from_slice(b"}\n");
}

/// Appends the line that ends an NDJSON response, unless `is_truncated` says that a limit has truncated it.
pub(crate) fn put_last_line(out: &mut Vec<u8>, rows: u64, is_truncated: bool) {
    if !is_truncated {
        out.extend(format!("{{\"end\":true,\"rows\":{rows}}}\n").bytes());
    }
}
