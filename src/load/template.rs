//! Pure. Text with placeholders that are filled in for each request: `{"key":"bench:{{.RequestNumber}}"}`.
//!
//! | placeholder | stands for |
//! |---|---|
//! | `{{.RequestNumber}}`, `{{seq}}` | the number of the request, from 0 |
//! | `{{rand 1000}}` | a number below 1000 |
//! | `{{uuid}}` | a random UUID (version 4) |
//! | `{{key}}` | a key of the key space, by `-dist` and `-key-format` |
//! | `{{"text"}}` | the text: `{{"{{"}}` is how to send `{{` |

use std::fmt::Write;

use super::keys::KeyFormat;

/// A parsed text with its placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Template {
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    Number,
    Below(u64),
    Uuid,
    Key,
}

/// The values for the placeholders of one request.
pub(crate) struct PlaceholderValues<'a> {
    pub number: u64,
    pub key: u64,
    pub keys: &'a KeyFormat,
    pub rng: &'a mut fastrand::Rng,
}

impl Template {
    /// Parses a template. An error holds the byte offset and a description of the mistake.
    pub(crate) fn parse(text: &str) -> Result<Template, (usize, String)> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, inside)) = rest.split_once("{{") {
            let at = text.len() - inside.len() - 2;
            put_text(&mut parts, before.as_bytes());
            let (inside, after) = inside.split_once("}}").ok_or_else(|| (at, "{{ without }}".to_string()))?;
            parts.push(Part::parse(inside).map_err(|why| (at, why))?);
            rest = after;
        }
        put_text(&mut parts, rest.as_bytes());
        Ok(Template { parts })
    }

    /// Parses a file, which may hold anything: braces that are no placeholder are sent as they stand.
    #[must_use]
    pub(crate) fn of_file(bytes: &[u8]) -> Template {
        let mut parts = Vec::new();
        let mut rest = bytes;
        let mut searched = 0;
        while let Some(found) = memchr::memmem::find(&rest[searched..], b"{{") {
            let at = searched + found;
            let inside = &rest[at + 2..];
            let end = memchr::memmem::find(inside, b"}}");
            let placeholder = end.and_then(|end| {
                let text = std::str::from_utf8(&inside[..end]).ok()?;
                Some((Part::parse(text).ok()?, &inside[end + 2..]))
            });
            match placeholder {
                Some((part, after)) => {
                    put_text(&mut parts, &rest[..at]);
                    parts.push(part);
                    rest = after;
                    searched = 0;
                }
                None => searched = at + 1,
            }
        }
        put_text(&mut parts, rest);
        Template { parts }
    }

    /// Returns the template with `text` prepended.
    #[must_use]
    pub(crate) fn after(self, text: &str) -> Template {
        let mut parts = Vec::new();
        put_text(&mut parts, text.as_bytes());
        parts.extend(self.parts);
        Template { parts }
    }

    /// The text again, with its placeholders.
    #[must_use]
    pub(crate) fn source(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend_from_slice(text),
                Part::Number => out.extend_from_slice(b"{{seq}}"),
                Part::Below(below) => out.extend(format!("{{{{rand {below}}}}}").bytes()),
                Part::Uuid => out.extend_from_slice(b"{{uuid}}"),
                Part::Key => out.extend_from_slice(b"{{key}}"),
            }
        }
        out
    }

    /// True if the template has a placeholder.
    #[must_use]
    pub(crate) fn has_placeholders(&self) -> bool {
        let is_placeholder = |part: &Part| !matches!(part, Part::Text(_));
        self.parts.iter().any(is_placeholder)
    }

    #[must_use]
    pub(crate) fn has_keys(&self) -> bool {
        self.parts.contains(&Part::Key)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>, values: &mut PlaceholderValues<'_>) {
        for part in &self.parts {
            match part {
                Part::Text(text) => out.extend_from_slice(text),
                Part::Number => crate::http::server::response::put_decimal(out, values.number),
                Part::Below(below) => {
                    crate::http::server::response::put_decimal(out, values.rng.u64(..*below));
                }
                Part::Key => values.keys.put(out, values.key),
                Part::Uuid => out.extend_from_slice(uuid(values.rng).as_bytes()),
            }
        }
    }
}

fn put_text(parts: &mut Vec<Part>, text: &[u8]) {
    if !text.is_empty() {
        parts.push(Part::Text(text.to_vec()));
    }
}

impl Part {
    /// Parses what stands between the braces.
    fn parse(inside: &str) -> Result<Part, String> {
        let quoted = inside.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        if let Some(text) = quoted {
            return Ok(Part::Text(text.as_bytes().to_vec()));
        }
        let mut words = inside.split_whitespace();
        match (words.next(), words.next(), words.next()) {
            (Some(".RequestNumber" | "seq"), None, None) => Ok(Part::Number),
            (Some("uuid"), None, None) => Ok(Part::Uuid),
            (Some("key"), None, None) => Ok(Part::Key),
            (Some("rand"), Some(below), None) => below
                .parse()
                .ok()
                .filter(|below| *below > 0)
                .map(Part::Below)
                .ok_or_else(|| format!("{{{{rand {below}}}}} needs a number above 0")),
            _ => Err(format!(
                "{{{{{inside}}}}} is none of {{{{.RequestNumber}}}}, {{{{seq}}}}, {{{{rand 1000}}}}, {{{{uuid}}}} and \
                 {{{{key}}}}; {{{{\"{{{{\"}}}} sends {{{{"
            )),
        }
    }
}

/// RFC 9562, version 4.
fn uuid(rng: &mut fastrand::Rng) -> String {
    let bits = rng.u128(..) & !(0xf << 76) & !(0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let mut text = String::with_capacity(36);
    for (at, byte) in bits.to_be_bytes().into_iter().enumerate() {
        if matches!(at, 4 | 6 | 8 | 10) {
            text.push('-');
        }
        // Writing into a String cannot fail.
        write!(text, "{byte:02x}").unwrap_or_default();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str, number: u64) -> String {
        let mut out = Vec::new();
        Template::parse(text).unwrap().put(
            &mut out,
            &mut PlaceholderValues {
                number,
                key: 5,
                keys: &"k{seq:3}".parse().unwrap(),
                rng: &mut fastrand::Rng::with_seed(1),
            },
        );
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn braces_can_be_sent() {
        assert_eq!(filled(r#"{{"{{"}}name}} {{seq}}"#, 3), "{{name}} 3");
        let of_file = |bytes: &[u8]| Template::of_file(bytes).parts;
        for text in ["{{name}} {{", "}}{{rand 0}}", "{{{", ""] {
            let wanted = match text {
                "" => vec![],
                text => vec![Part::Text(text.into())],
            };
            assert_eq!(of_file(text.as_bytes()), wanted, "{text}");
        }
        let text = |text: &[u8]| Part::Text(text.to_vec());
        assert_eq!(of_file(b"\xff{{\xfe}}{{{seq}}\0"), [text(b"\xff{{\xfe}}{"), Part::Number, text(b"\0")]);
        assert_eq!(of_file(br#"{{"{{"}}key}}"#), [text(b"{{"), text(b"key}}")]);
    }

    #[test]
    fn placeholders_are_filled() {
        let body = r#"{"key":"bench:{{.RequestNumber}}","value":"data"}"#;
        assert_eq!(filled(body, 17), r#"{"key":"bench:17","value":"data"}"#);
        assert_eq!(filled("{{ seq }}-{{key}}{", 3), "3-k005{");
        assert_eq!(filled("{{rand 1}}", 0), "0");
        let uuid = filled("{{uuid}}", 0);
        assert_eq!((uuid.len(), &uuid[14..15]), (36, "4"), "{uuid}");
        assert!("89ab".contains(&uuid[19..20]), "{uuid}");
        let text = "a={{seq}}&b={{rand 7}}{{uuid}}{}{{key}}";
        assert_eq!(Template::parse(text).unwrap().source(), text.as_bytes());
    }

    #[test]
    fn errors_report_their_offset() {
        for (text, at) in [("ab{{seq", 2), ("{{sequ}}", 0), ("{{seq}}{{rand 0}}", 7), ("{{}}", 0), ("{{rand}}", 0)] {
            assert_eq!(Template::parse(text).unwrap_err().0, at, "{text}");
        }
    }
}
