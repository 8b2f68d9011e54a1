//! Pure. Puts together the pieces of a hash, list, set or sorted set, and turns it into JSON.
//!
//! The same elements always give the same bytes, whatever the order of a scan, so that a copy can be compared.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;

use crate::base::limits::VALUE_BYTES_MAX;
use crate::cli::client::import::cause::Cause;

/// The quotes around an element, and the comma after it.
const ELEMENT_JSON_BYTES_MIN: usize = 3;
/// Every whole number below this is an exact `f64`.
const EXACT_INTEGER_LIMIT: f64 = (1_u64 << 53) as f64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Hash,
    List,
    Set,
    SortedSet,
}

pub(super) struct Collection {
    pub(super) shape: Shape,
    /// The elements of a list.
    items: Vec<Vec<u8>>,
    /// Fields with their values, or members with their scores. A scan may return one twice.
    members: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The JSON has at least this length.
    json_bytes_min: usize,
}

/// An element in JSON. One that is not UTF-8 has the form that `/scan` uses.
#[derive(Serialize)]
#[serde(untagged)]
enum Element<'a> {
    Text(&'a str),
    Bytes { base64: String },
}

impl Collection {
    pub(super) fn new(shape: Shape) -> Collection {
        Collection { shape, items: Vec::new(), members: BTreeMap::new(), json_bytes_min: 0 }
    }

    /// Adds the elements of a reply. In a hash and a sorted set they come in pairs.
    pub(super) fn add(&mut self, elements: Vec<Vec<u8>>) {
        let mut elements = elements.into_iter();
        while let Some(element) = elements.next() {
            let mut bytes = element.len() + ELEMENT_JSON_BYTES_MIN;
            if self.shape == Shape::List {
                self.items.push(element);
            } else {
                let second = if self.shape == Shape::Set { Vec::new() } else { elements.next().unwrap_or_default() };
                bytes += if self.shape == Shape::Hash { second.len() } else { 0 };
                if self.members.insert(element, second).is_some() {
                    continue;
                }
            }
            self.json_bytes_min += bytes;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.json_bytes_min == 0
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.json_bytes_min > VALUE_BYTES_MAX
    }

    /// Returns the fields of a hash, or the members of a set.
    pub(super) fn names(&self) -> Vec<&[u8]> {
        self.members.keys().map(Vec::as_slice).collect()
    }

    /// Returns the fields of a hash, with their values.
    pub(super) fn into_fields(self) -> BTreeMap<Vec<u8>, Vec<u8>> {
        self.members
    }

    pub(super) fn to_json(&self) -> Result<Vec<u8>, Cause> {
        let json = match self.shape {
            _ if self.is_too_large() => return Err(Cause::TooLarge),
            Shape::List => serde_json::to_vec(&Vec::from_iter(self.items.iter().map(|item| element(item)))),
            Shape::Set => serde_json::to_vec(&Vec::from_iter(self.members.keys().map(|member| element(member)))),
            Shape::Hash => {
                let mut fields = BTreeMap::new();
                for (name, value) in &self.members {
                    fields.insert(str::from_utf8(name).map_err(|_| Cause::FieldNotText)?, element(value));
                }
                serde_json::to_vec(&fields)
            }
            Shape::SortedSet => {
                let mut scored = Vec::new();
                for (member, score) in &self.members {
                    let score: f64 = String::from_utf8_lossy(score).parse().map_err(|_| Cause::OtherType)?;
                    // The addition turns -0 into 0, which Redis sorts alike.
                    scored.push((member, score + 0.0));
                }
                scored.sort_by(|one, other| one.1.total_cmp(&other.1));
                let pairs = scored.into_iter().map(|(member, score)| (element(member), score_json(score)));
                serde_json::to_vec(&Vec::from_iter(pairs))
            }
        };
        Ok(json.expect("texts and numbers always serialize"))
    }
}

fn element(bytes: &[u8]) -> Element<'_> {
    str::from_utf8(bytes).map_or_else(|_| Element::Bytes { base64: STANDARD.encode(bytes) }, Element::Text)
}

/// JSON has no infinite numbers, so those become the texts `inf` and `-inf`.
fn score_json(score: f64) -> Value {
    if score.is_infinite() {
        score.to_string().into()
    } else if score.fract() == 0.0 && score.abs() < EXACT_INTEGER_LIMIT {
        (score as i64).into()
    } else {
        score.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each piece has its elements separated by spaces.
    fn json(shape: Shape, pieces: &[&[u8]]) -> Result<String, Cause> {
        let mut collection = Collection::new(shape);
        for piece in pieces {
            collection.add(piece.split(|byte| *byte == b' ').map(Vec::from).collect());
        }
        collection.to_json().map(|json| String::from_utf8(json).unwrap())
    }

    #[test]
    fn json_depends_neither_on_the_order_of_a_scan_nor_on_its_repeats() {
        assert_eq!(json(Shape::Hash, &[b"b 1 a \xff", b"b 2"]).unwrap(), r#"{"a":{"base64":"/w=="},"b":"2"}"#);
        assert_eq!(json(Shape::Set, &[b"b \xff", b"b a"]).unwrap(), r#"["a","b",{"base64":"/w=="}]"#);
        assert_eq!(json(Shape::List, &[b"b a", b"b "]).unwrap(), r#"["b","a","b",""]"#);
        assert_eq!(
            json(Shape::SortedSet, &[b"a inf e 0.10000000000000001 d -0", b"c 0 b -inf f 3"]).unwrap(),
            r#"[["b","-inf"],["c",0],["d",0],["e",0.1],["f",3],["a","inf"]]"#
        );
        assert_eq!(json(Shape::Hash, &[b"\xff 1"]), Err(Cause::FieldNotText));
    }
}
