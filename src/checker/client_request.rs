//! Pure. Turns the operation of a client into an HTTP request.

use super::encoding::{Encoding, value_text};
use super::request::{Operation, Rows};
use crate::base::consistency::ConsistencyLevel;
use crate::base::version::Version;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::Request;

/// An operation together with its consistency level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientRequest {
    /// The operation.
    pub ask: Operation,
    /// The consistency level.
    pub level: ConsistencyLevel,
}

impl ClientRequest {
    pub(crate) fn request(&self, encoding: &Encoding) -> Request {
        let named = |mut target: String, key: u16| {
            put_query_value(&mut target, encoding.keys.name(key).as_bytes());
            target
        };
        let item = |(key, value): (u16, u64)| {
            let value = value_text(value, encoding.value_bytes_max);
            serde_json::json!({ "key": encoding.keys.name(key), "value": value }).to_string()
        };
        let post = |target: &str, body: Option<String>| Request {
            body: body.map(String::into_bytes),
            ..Request::new(Method::Post, target)
        };
        let mut request = match &self.ask {
            Operation::Put { key, value } => post("/put?", Some(item((*key, *value)))),
            Operation::Batch { items } => {
                let items: Vec<String> = items.iter().copied().map(item).collect();
                post("/batch?", Some(format!("{{\"items\":[{}]}}", items.join(","))))
            }
            Operation::Delete { key } => post(&named("/delete?key=".to_owned(), *key), None),
            Operation::Get { key, after, .. } => {
                let after = (*after > Version::ZERO).then(|| after.to_string());
                Request::new(Method::Get, named("/get?key=".to_owned(), *key)).with("X-KV-After", after.as_deref())
            }
            Operation::Scan(Rows { from, to, rows_max }) => {
                let start = named("/scan?start=".to_owned(), *from.min(to));
                let mut target = named(start + "&end=", *from.max(to));
                if from > to {
                    target.push_str("&reverse=true");
                }
                if let Some(rows_max) = rows_max {
                    target.push_str(&format!("&limit={rows_max}"));
                }
                Request::new(Method::Get, target)
            }
        };
        request.target.push_str(&self.level_text());
        request
    }

    /// Returns the query parameter for the consistency level.
    fn level_text(&self) -> String {
        match (self.level, self.level.name()) {
            (ConsistencyLevel::Exactly(needed), _) if self.ask.is_write() => format!("&w={needed}"),
            (ConsistencyLevel::Exactly(needed), _) => format!("&r={needed}"),
            (_, Some(name)) => format!("&consistency={name}"),
            (_, None) => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::encoding::Keys;
    use crate::checker::history::ReadKind;

    #[test]
    fn requests_carry_their_consistency_level() {
        let text = |ask, level, keys| {
            let value_bytes_max = 0;
            let encoding = Encoding { keys, value_bytes_max };
            let bytes = ClientRequest { ask, level }.request(&encoding).bytes("node");
            String::from_utf8(bytes).expect("ASCII")
        };
        let put = Operation::Put { key: 0, value: 1 };
        let scan = Operation::Scan(Rows { from: 0, to: 3, rows_max: Some(2) });
        let prefixed = || Keys::Prefixed("kvstore-verify:1:".to_owned());
        for (ask, level, keys, line) in [
            (
                Operation::get(1, ReadKind::Get),
                ConsistencyLevel::Exactly(2),
                Keys::Odd,
                "GET /get?key=k1%26%2B%20%25/%22%C3%A9&r=2",
            ),
            (put, ConsistencyLevel::All, Keys::Odd, "POST /put?&consistency=all"),
            (scan, ConsistencyLevel::Default, Keys::Odd, "GET /scan?start=k0&end=k3&limit=2"),
            (
                Operation::Delete { key: 3 },
                ConsistencyLevel::Exactly(2),
                prefixed(),
                "POST /delete?key=kvstore-verify:1:00003&w=2",
            ),
        ] {
            let text = text(ask, level, keys);
            assert!(text.starts_with(&format!("{line} HTTP/1.1\r\nHost: node\r\n")), "{text}");
        }
        let with_min_version = Operation::Get { key: 3, after: Version { hlc: 10, origin: 2 }, how: ReadKind::Get };
        let request_text = text(with_min_version, ConsistencyLevel::Default, Keys::Odd);
        assert!(request_text.contains("X-KV-After: 000000000000000a.00000002\r\n"));
    }
}
