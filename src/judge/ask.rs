//! Pure. The operations that clients issue, and their HTTP requests.

use super::history::How;
use super::wording::{Wording, value_text};
use crate::base::level::Level;
use crate::base::version::Version;
use crate::http::client::put_query_value;
use crate::http::request::Method;
use crate::remote::Request;

/// An operation together with its consistency level.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asking {
    /// The operation.
    pub ask: Ask,
    /// The consistency level.
    pub level: Level,
}

/// A client operation. Keys and values are identified by number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    Put { key: u16, value: u64 },
    Delete { key: u16 },
    Batch { items: Vec<(u16, u64)> },
    Get { key: u16, after: Version, how: How },
    Scan(Rows),
}

/// The range of a scan, as key numbers, including both ends. Key names sort like their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rows {
    pub from: u16,
    pub to: u16,
    pub rows_max: Option<usize>,
}

impl Ask {
    /// Returns a get without a minimum version.
    #[must_use]
    pub fn get(key: u16, how: How) -> Ask {
        let after = Version::ZERO;
        Ask::Get { key, after, how }
    }

    #[must_use]
    pub fn is_write(&self) -> bool {
        match self {
            Ask::Put { .. } | Ask::Delete { .. } | Ask::Batch { .. } => true,
            Ask::Get { .. } | Ask::Scan(_) => false,
        }
    }

    /// Returns the body of a successful response to this write.
    pub(super) fn success(&self) -> &'static str {
        match self {
            Ask::Put { .. } => "OK",
            Ask::Delete { .. } => "Deleted",
            Ask::Batch { .. } => "Batch Processed",
            Ask::Get { .. } | Ask::Scan(_) => "",
        }
    }

    /// Returns each written key with its new value, and whether a later item of the same batch overwrites it.
    pub(super) fn changes(&self) -> Vec<(u16, Option<u64>, bool)> {
        match self {
            Ask::Put { key, value } => vec![(*key, Some(*value), false)],
            Ask::Delete { key } => vec![(*key, None, false)],
            Ask::Batch { items } => (0..)
                .zip(items)
                .map(|(at, &(key, value))| {
                    let hidden = items.iter().skip(at + 1).any(|later| later.0 == key);
                    (key, Some(value), hidden)
                })
                .collect(),
            Ask::Get { .. } | Ask::Scan(_) => Vec::new(),
        }
    }
}

impl Asking {
    #[must_use]
    pub fn request(&self, wording: &Wording) -> Request {
        let named = |mut target: String, key: u16| {
            put_query_value(&mut target, wording.keys.name(key).as_bytes());
            target
        };
        let item = |(key, value): (u16, u64)| {
            let value = value_text(value, wording.value_bytes_max);
            serde_json::json!({ "key": wording.keys.name(key), "value": value }).to_string()
        };
        let post = |target: &str, body: Option<String>| Request {
            body: body.map(String::into_bytes),
            ..Request::new(Method::Post, target)
        };
        let mut request = match &self.ask {
            Ask::Put { key, value } => post("/put?", Some(item((*key, *value)))),
            Ask::Batch { items } => {
                let items: Vec<String> = items.iter().copied().map(item).collect();
                post(
                    "/batch?",
                    Some(format!("{{\"items\":[{}]}}", items.join(","))),
                )
            }
            Ask::Delete { key } => post(&named("/delete?key=".to_owned(), *key), None),
            Ask::Get { key, after, .. } => {
                let after = (*after > Version::ZERO).then(|| after.to_string());
                Request::new(Method::Get, named("/get?key=".to_owned(), *key))
                    .with("X-KV-After", after.as_deref())
            }
            Ask::Scan(Rows { from, to, rows_max }) => {
                let start = named("/scan?start=".to_owned(), *from);
                let mut target = named(start + "&end=", *to);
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
            Level::Default => String::new(),
            Level::One => "&consistency=one".to_owned(),
            Level::Quorum => "&consistency=quorum".to_owned(),
            Level::All => "&consistency=all".to_owned(),
            Level::Exactly(needed) => {
                let name = if self.ask.is_write() { "w" } else { "r" };
                format!("&{name}={needed}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::wording::Keys;

    #[test]
    fn of_equal_keys_in_a_batch_the_last_counts() {
        let items = vec![(1, 10), (2, 11), (1, 12)];
        let changes = Ask::Batch { items }.changes();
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
    fn requests_say_how_many_replicas_they_want() {
        let text = |ask, level, keys| {
            let value_bytes_max = 0;
            let wording = Wording {
                keys,
                value_bytes_max,
            };
            let bytes = Asking { ask, level }.request(&wording).bytes("node");
            String::from_utf8(bytes).expect("ASCII")
        };
        let put = Ask::Put { key: 0, value: 1 };
        let scan = Ask::Scan(Rows {
            from: 0,
            to: 3,
            rows_max: Some(2),
        });
        let prefixed = || Keys::Prefixed("kvstore-verify:1:".to_owned());
        for (ask, level, keys, line) in [
            (
                Ask::get(1, How::Get),
                Level::Exactly(2),
                Keys::Odd,
                "GET /get?key=k1%26%2B%20%25/%22%C3%A9&r=2",
            ),
            (put, Level::All, Keys::Odd, "POST /put?&consistency=all"),
            (
                scan,
                Level::Default,
                Keys::Odd,
                "GET /scan?start=k0&end=k3&limit=2",
            ),
            (
                Ask::Delete { key: 3 },
                Level::Exactly(2),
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
        let demanding = Ask::Get {
            key: 3,
            after: Version { hlc: 10, origin: 2 },
            how: How::Get,
        };
        let demanded = text(demanding, Level::Default, Keys::Odd);
        assert!(demanded.contains("X-KV-After: 000000000000000a.00000002\r\n"));
    }
}
