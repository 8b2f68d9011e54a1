//! Pure. Encodes the response to `POST /txn`.

use super::encode::{Encoder, ResponseOptions, format_version};
use super::json;
use super::row_format::put_value;
use crate::base::condition::transaction::ItemResult;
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
            body.extend_from_slice(b"{\"key\":");
            json::put_line_text(&mut body, key.as_bytes());
            if let Some(value) = &result.value {
                put_value(&mut body, Content::of(value).state());
            }
            body.extend_from_slice(b",\"version\":");
            json::put_text(&mut body, &format_version(result.version));
            body.push(b'}');
        }
        body.extend_from_slice(b"]}\n");
        let frame = options.frame;
        let date = &self.date;
        frame.answer(out, date, Status::Ok, ContentType::Json, &[], &body);
    }
}
