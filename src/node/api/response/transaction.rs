//! Pure. Encodes the response to `POST /txn`.

use super::buffer::ResponseBuffer;
use super::encode::{Encoder, ResponseOptions};
use super::row_format::put_item_fields;
use crate::base::condition::transaction::ItemResult;
use crate::http::server::response::ContentType;
use crate::http::server::status::Status;

impl Encoder {
    /// Writes the response to a transaction that has succeeded. `keys` holds the keys of its items.
    pub(in crate::node::api) fn transaction(
        &self,
        out: &mut ResponseBuffer,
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
        self.answer(out, options.frame, Status::Ok, ContentType::Json, &[], &body);
    }
}
