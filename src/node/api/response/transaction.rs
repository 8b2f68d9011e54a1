//! Pure. Encodes the response to `POST /txn`.

use super::encode::{Encoder, ResponseOptions, format_version};
use super::json;
use super::row_format::put_value;
use crate::base::condition::transaction::{Declined, ItemResult};
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;
use crate::node::coordinator::batch::Content;

impl Encoder {
    /// Writes the response to a transaction that has succeeded. `keys` holds the keys of its items.
    pub(in crate::node::api) fn transaction(
        &self,
        out: &mut Vec<u8>,
        options: ResponseOptions,
        keys: &[Box<str>],
        results: &[ItemResult],
    ) {
        let mut body = b"{\"items\":".to_vec();
        for (at, (key, result)) in keys.iter().zip(results).enumerate() {
            body.push(if at == 0 { b'[' } else { b',' });
            body.push(b'{');
            put_item_fields(&mut body, key.as_bytes(), result);
            body.push(b'}');
        }
        body.extend_from_slice(b"]}\n");
        let frame = options.frame;
        let date = &self.date;
        frame.answer(out, date, Status::Ok, ContentType::Json, &[], &body);
    }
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
        if let Some(bytes) = item.omitted_bytes {
            out.extend(format!(",\"bytes\":{bytes}").bytes());
        }
        out.push(b'}');
    }
    out.push(b']');
}

fn put_item_fields(out: &mut Vec<u8>, key: &[u8], result: &ItemResult) {
    out.extend_from_slice(b"\"key\":");
    json::put_line_text(out, key);
    if let Some(value) = &result.value {
        put_value(out, Content::of(value).state());
    }
    if let Some(ends_ms) = result.ends_ms {
        out.extend(format!(",\"ends\":{ends_ms}").bytes());
    }
    out.extend_from_slice(b",\"version\":");
    json::put_text(out, &format_version(result.version));
}
