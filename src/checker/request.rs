//! Pure. The operations that clients issue, and their HTTP requests.

use super::encoding::{Encoding, value_text};
use super::history::ReadKind;
use crate::base::consistency::GlobalLevel;
use crate::base::version::Version;
use crate::http::client::put_query_value;
use crate::http::request::Method;
use crate::remote::Request;

/// An operation together with its consistency level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest {
    /// The operation.
    pub ask: Operation,
    /// The consistency level.
    pub level: GlobalLevel,
}

/// A client operation. Keys and values are identified by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Put {
        key: u16,
        value: u64,
    },
    Delete {
        key: u16,
    },
    Batch {
        items: Vec<(u16, u64)>,
    },
    Get {
        key: u16,
        after: Version,
        how: ReadKind,
    },
    Scan(Rows),
}

/// The range of a scan, as key numbers, including both ends. Key names sort like their numbers. If `from` is
/// greater than `to`, the scan runs in reverse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rows {
    pub from: u16,
    pub to: u16,
    pub rows_max: Option<usize>,
}

impl Operation {
    /// Returns a get without a minimum version.
    #[must_use]
    pub fn get(key: u16, how: ReadKind) -> Operation {
        let after = Version::ZERO;
        Operation::Get { key, after, how }
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Operation::Put { .. } | Operation::Delete { .. } | Operation::Batch { .. } => true,
            Operation::Get { .. } | Operation::Scan(_) => false,
        }
    }

    /// Returns the body of a successful response to this write.
    pub(super) fn success(&self) -> &'static str {
        match self {
            Operation::Put { .. } => "OK",
            Operation::Delete { .. } => "Deleted",
            Operation::Batch { .. } => "Batch Processed",
            Operation::Get { .. } | Operation::Scan(_) => "",
        }
    }

    /// Returns each written key with its new value, and whether a later item of the same batch overwrites it.
    pub(super) fn changes(&self) -> Vec<(u16, Option<u64>, bool)> {
        match self {
            Operation::Put { key, value } => vec![(*key, Some(*value), false)],
            Operation::Delete { key } => vec![(*key, None, false)],
            Operation::Batch { items } => (0..)
                .zip(items)
                .map(|(at, &(key, value))| {
                    let hidden = items.iter().skip(at + 1).any(|later| later.0 == key);
                    (key, Some(value), hidden)
                })
                .collect(),
            Operation::Get { .. } | Operation::Scan(_) => Vec::new(),
        }
    }
}

impl ClientRequest {
    #[must_use]
    pub fn request(&self, encoding: &Encoding) -> Request {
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
                post(
                    "/batch?",
                    Some(format!("{{\"items\":[{}]}}", items.join(","))),
                )
            }
            Operation::Delete { key } => post(&named("/delete?key=".to_owned(), *key), None),
            Operation::Get { key, after, .. } => {
                let after = (*after > Version::ZERO).then(|| after.to_string());
                Request::new(Method::Get, named("/get?key=".to_owned(), *key))
                    .with("X-KV-After", after.as_deref())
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
        match self.level {
            GlobalLevel::Default => String::new(),
            GlobalLevel::One => "&consistency=one".to_owned(),
            GlobalLevel::Quorum => "&consistency=quorum".to_owned(),
            GlobalLevel::All => "&consistency=all".to_owned(),
            GlobalLevel::Exactly(needed) => {
                let name = if self.ask.is_write() { "w" } else { "r" };
                format!("&{name}={needed}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::encoding::Keys;

    #[test]
    fn the_last_of_equal_keys_in_a_batch_wins() {
        let items = vec![(1, 10), (2, 11), (1, 12)];
        let changes = Operation::Batch { items }.changes();
        assert_eq!(
            changes,
            [
                (1, Some(10), true),
                (2, Some(11), false),
                (1, Some(12), false)
            ]
        );
    }

    #[test]
    fn requests_carry_their_consistency_level() {
        let text = |ask, level, keys| {
            let value_bytes_max = 0;
            let encoding = Encoding {
                keys,
                value_bytes_max,
            };
            let bytes = ClientRequest { ask, level }
                .request(&encoding)
                .bytes("node");
            String::from_utf8(bytes).expect("ASCII")
        };
        let put = Operation::Put { key: 0, value: 1 };
        let scan = Operation::Scan(Rows {
            from: 0,
            to: 3,
            rows_max: Some(2),
        });
        let prefixed = || Keys::Prefixed("kvstore-verify:1:".to_owned());
        for (ask, level, keys, line) in [
            (
                Operation::get(1, ReadKind::Get),
                GlobalLevel::Exactly(2),
                Keys::Odd,
                "GET /get?key=k1%26%2B%20%25/%22%C3%A9&r=2",
            ),
            (
                put,
                GlobalLevel::All,
                Keys::Odd,
                "POST /put?&consistency=all",
            ),
            (
                scan,
                GlobalLevel::Default,
                Keys::Odd,
                "GET /scan?start=k0&end=k3&limit=2",
            ),
            (
                Operation::Delete { key: 3 },
                GlobalLevel::Exactly(2),
                prefixed(),
                "POST /delete?key=kvstore-verify:1:00003&w=2",
            ),
        ] {
            let text = text(ask, level, keys);
            assert!(
                text.starts_with(&format!("{line} HTTP/1.1\r\nHost: node\r\n")),
                "{text}"
            );
        }
        let with_min_version = Operation::Get {
            key: 3,
            after: Version { hlc: 10, origin: 2 },
            how: ReadKind::Get,
        };
        let request_text = text(with_min_version, GlobalLevel::Default, Keys::Odd);
        assert!(request_text.contains("X-KV-After: 000000000000000a.00000002\r\n"));
    }
}
