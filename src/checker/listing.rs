//! Pure. Parses the body of a scan response: a JSON object with one member for each row, in key order.

use serde_json::Value;

use crate::base::scan::Direction;

/// Returns the key and value of each row. Fails if the body is not such an object, or the rows are out of order.
pub(crate) fn listed(body: &[u8]) -> Result<Vec<(String, String)>, String> {
    listed_in_direction(body, Direction::Forward)
}

/// Like [`listed`], for a scan in either direction.
pub(super) fn listed_in_direction(body: &[u8], direction: Direction) -> Result<Vec<(String, String)>, String> {
    let Members(rows) = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    let order = |pair: &[(String, String)]| direction.order(pair[0].0.as_bytes(), pair[1].0.as_bytes());
    match rows.windows(2).find(|pair| order(pair).is_ge()) {
        None => Ok(rows),
        Some(pair) => Err(format!("{} comes after {}", pair[1].0, pair[0].0)),
    }
}

/// The members of a JSON object, in their original order. A value that is not text stays `{"base64":"…"}`.
struct Members(Vec<(String, String)>);

impl<'de> serde::Deserialize<'de> for Members {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Members, D::Error> {
        struct Visitor;
        impl<'de> serde::de::Visitor<'de> for Visitor {
            type Value = Members;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an object of strings")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<Members, A::Error> {
                let mut rows = Vec::new();
                while let Some((key, value)) = map.next_entry()? {
                    match value {
                        Value::String(text) => rows.push((key, text)),
                        bytes if bytes["base64"].is_string() => rows.push((key, bytes.to_string())),
                        other => return Err(serde::de::Error::custom(format!("{other} is not a value"))),
                    }
                }
                Ok(Members(rows))
            }
        }
        from.deserialize_map(Visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_must_be_sorted_and_unique() {
        let row = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let rows = vec![row("a", "2"), row("b", "1")];
        assert_eq!(listed(br#"{"a":"2","b":"1"}"#), Ok(rows));
        assert_eq!(listed(br#"{"a":{"base64":"/w=="}}"#), Ok(vec![row("a", r#"{"base64":"/w=="}"#)]));
        assert_eq!(listed(b"{}\n"), Ok(Vec::new()));
        let in_reverse = |body: &[u8]| listed_in_direction(body, Direction::Reverse).is_ok();
        assert!(in_reverse(br#"{"b":"1","a":"2"}"#) && !in_reverse(br#"{"a":"2","b":"1"}"#));
        for wrong in [r#"{"b":"1","a":"2"}"#, r#"{"a":"1","a":"1"}"#, "[]", r#"{"a":1}"#] {
            assert!(listed(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
