//! Pure. Parses a `.env` file: `KEY=VALUE` lines in the syntax of shells and Docker.
//!
//! ```text
//! # a comment                         ignored, as are blank lines
//! MEMTABLE_SIZE=67108864   # 64MB     an inline comment starts at a '#' after white space
//! export NET_PORT=8081                the word export is allowed
//! KVSTORE_DIR="./data #1"             quotes keep '#' and spaces; only "..." has escapes: \n \t \" \$ \\
//! JWT_KEY="-----BEGIN                 a quoted value may span several lines
//! ```
//!
//! Any other line is reported as malformed, and `crate::cli::config::load` decides whether that is an error.
//! Variables are not expanded, and the environment of the process is never modified.

use std::fmt;

use crate::base::limits::GROUP_SEPARATOR_BYTES_MAX;

/// One `KEY=VALUE` assignment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The line number, counted from 1.
    pub line: usize,
    pub key: String,
    pub value: String,
    /// The text after the `=`, if it is parsed as empty but may be meant as a value. It then begins with `#`, or is a
    /// separator for which [`is_mistakable`] holds.
    pub needs_quotes: Option<String>,
}

/// A line that cannot be parsed, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed {
    /// The line number, counted from 1.
    pub line: usize,
    pub why: &'static str,
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.why)
    }
}

impl std::error::Error for Malformed {}

/// The parsed content of an env file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::cli) struct ParsedFile {
    /// The assignments, in file order.
    pub(super) assignments: Vec<Assignment>,
    /// The malformed lines, each with its text before the `=`, or with all its text if it has no `=`.
    pub(super) malformed: Vec<(Malformed, String)>,
}

/// Returns all assignments in file order, or the first malformed line.
#[cfg(test)]
pub(crate) fn parse(text: &str) -> Result<Vec<Assignment>, Malformed> {
    let parsed = parse_lenient(text, |_| false);
    match parsed.malformed.into_iter().next() {
        Some((error, _)) => Err(error),
        None => Ok(parsed.assignments),
    }
}

/// Parses a file, and continues after malformed lines. `is_setting` returns whether a name is a kvstore setting. A
/// quoted value that would span the assignment of such a setting is reported as an unclosed quote.
pub(super) fn parse_lenient(text: &str, is_setting: impl Fn(&str) -> bool) -> ParsedFile {
    let mut parsed = ParsedFile::default();
    let mut rest = text;
    let mut line = 1;
    while !rest.is_empty() {
        let first = rest.split('\n').next().unwrap_or(rest);
        // Concatenated files can have byte order marks in the middle.
        let trimmed = first.trim_start_matches('\u{feff}').trim_start();
        let mut consumed = first.len();
        if !trimmed.trim_end().is_empty() && !trimmed.starts_with('#') {
            let start = first.len() - trimmed.len();
            match parse_assignment(line, &rest[start..], &is_setting) {
                Ok((assignment, bytes)) => {
                    consumed = start + bytes;
                    parsed.assignments.push(assignment);
                }
                Err(why) => {
                    let head = trimmed.split('=').next().unwrap_or(trimmed).to_string();
                    parsed.malformed.push((Malformed { line, why }, head));
                }
            }
        }
        line += 1 + rest[..consumed].matches('\n').count();
        rest = rest.get(consumed + 1..).unwrap_or("");
    }
    parsed
}

/// Parses the assignment at the start of `text`, which is in line `line`. Also returns its length in bytes.
fn parse_assignment(
    line: usize,
    text: &str,
    is_setting: impl Fn(&str) -> bool,
) -> Result<(Assignment, usize), &'static str> {
    let first = text.split('\n').next().unwrap_or(text);
    let (head, _) = first.split_once('=').ok_or("there is no '=' in it")?;
    let key = match head.strip_prefix("export") {
        Some(rest) if rest.starts_with([' ', '\t']) => rest.trim(),
        _ => head.trim_end(),
    };
    if key.starts_with(['"', '\'']) {
        return Err("the whole line is in quotes; only the value may be");
    }
    if key.is_empty() || !key.bytes().all(is_name_byte) {
        return Err("the name before '=' may hold letters, digits and '_' only");
    }
    let raw = &text[head.len() + 1..];
    let blank = raw.len() - raw.trim_start_matches(is_blank).len();
    let (value, bytes) = parse_value(&raw[blank..])?;
    let mut more = raw[..blank + bytes].split('\n').skip(1);
    if more.any(|line| is_setting(name_before_equals(line))) {
        return Err(NOT_CLOSED);
    }
    let written = &first[head.len() + 1..];
    let is_ambiguous = written.starts_with('#') || key == GROUP_SEPARATOR && is_mistakable(written);
    let needs_quotes = is_ambiguous.then(|| written.to_owned());
    let assignment = Assignment { line, key: key.to_string(), value, needs_quotes };
    Ok((assignment, head.len() + 1 + blank + bytes))
}

/// The one setting that cannot be corrected later, and for which `#` and a space are likely values.
pub(super) const GROUP_SEPARATOR: &str = "KEY_GROUP_SEPARATOR";

/// True if an unquoted value is only a comment or white space, and yet may be meant as a separator. A comment that is
/// too long for one is not, and neither is one of words after white space, as in `NAME=  # unused`.
pub(in crate::cli) fn is_mistakable(raw: &str) -> bool {
    let is_remark = raw.starts_with(char::is_whitespace) && raw.contains(char::is_alphanumeric);
    (1..=GROUP_SEPARATOR_BYTES_MAX).contains(&raw.len()) && plain_value(raw).is_empty() && !is_remark
}

const NOT_CLOSED: &str = "the quote is not closed";

fn is_blank(c: char) -> bool {
    c.is_whitespace() && c != '\n'
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn name_before_equals(line: &str) -> &str {
    let head = line.split_once('=').map_or("", |(head, _)| head).trim();
    head.rsplit([' ', '\t']).next().unwrap_or(head)
}

/// Parses the value at the start of `raw`, and returns it with the number of bytes up to the end of its last line. Only
/// a quoted value can span several lines.
fn parse_value(raw: &str) -> Result<(String, usize), &'static str> {
    let line = raw.split('\n').next().unwrap_or(raw);
    let Some(quote) = raw.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
        return Ok((plain_value(line).to_string(), line.len()));
    };
    let mut value = String::new();
    let mut chars = raw.chars();
    chars.next();
    loop {
        match chars.next().ok_or(NOT_CLOSED)? {
            c if c == quote => break,
            '\\' if quote == '"' => value.push(match chars.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some(c @ ('"' | '\\' | '$')) => c,
                _ => return Err("in double quotes a backslash is followed by n, t, \", $ or \\"),
            }),
            c => value.push(c),
        }
    }
    let trailing = chars.as_str().split('\n').next().unwrap_or("");
    if trailing.trim_start().is_empty() || trailing.starts_with([' ', '\t']) && trailing.trim_start().starts_with('#') {
        Ok((value, raw.len() - chars.as_str().len() + trailing.len()))
    } else {
        Err("something follows the closing quote")
    }
}

/// Returns the text between the quotes if all of `raw` is quoted. Quotes reach the program when no shell removes them,
/// as with `docker --env-file` or an argument list.
pub(super) fn unquoted(raw: &str) -> Option<String> {
    let raw = raw.trim();
    let (value, bytes) = parse_value(raw).ok()?;
    (raw.starts_with(['"', '\'']) && bytes == raw.len()).then_some(value)
}

/// Strips the inline comment and the surrounding white space from an unquoted value. This is also applied to
/// environment variables, because `docker --env-file` and systemd do not remove inline comments.
#[must_use]
pub(super) fn plain_value(raw: &str) -> &str {
    let comment = raw.char_indices().find(|&(at, c)| c == '#' && (at == 0 || raw[..at].ends_with(char::is_whitespace)));
    match comment {
        Some((at, _)) => raw[..at].trim(),
        None => raw.trim(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(text: &str) -> Vec<(usize, String, String)> {
        parse(text).unwrap().into_iter().map(|a| (a.line, a.key, a.value)).collect()
    }

    #[test]
    fn the_env_file_of_the_original_implementation_is_parsed() {
        let text = "# Server\r\nNET_PORT=8081\r\n\r\nMEMTABLE_SIZE=67108864        # 64MB\r\n";
        assert_eq!(
            values(text),
            [(2, "NET_PORT".into(), "8081".into()), (4, "MEMTABLE_SIZE".into(), "67108864".into())]
        );
    }

    #[test]
    fn quotes_export_and_comments() {
        for (line, value) in [
            ("A=x", "x"),
            ("export A=x", "x"),
            ("\u{feff}A = x y ", "x y"),
            ("A=", ""),
            ("A=   # nothing", ""),
            ("A=#nothing", ""),
            ("A=x#y", "x#y"),
            ("A=x #y", "x"),
            ("A='x # y'  # z", "x # y"),
            (r#"A="a\n\"b\" \\ \$c""#, "a\n\"b\" \\ $c"),
            (r"A='a\n'", r"a\n"),
            ("exported=x", "x"),
            ("A=b=c", "b=c"),
        ] {
            assert_eq!(values(line)[0].2, value, "{line}");
        }
    }

    #[test]
    fn a_malformed_line_is_reported_with_its_number() {
        for line in ["A", "=x", "A B=x", "A=\"x", "A='x' y", "A='x'#y", r#"A="\q""#] {
            let error = parse(&format!("OK=1\n{line}\n")).unwrap_err();
            assert_eq!(error.line, 2, "{line}");
        }
    }

    #[test]
    fn a_value_in_quotes_may_span_lines() {
        let text = "KEY=\"-----BEGIN\nMII=\n-----END\"  # a key\nNET_PORT=1\n\nB='\n'\nC=2";
        assert_eq!(
            values(text),
            [
                (1, "KEY".into(), "-----BEGIN\nMII=\n-----END".into()),
                (4, "NET_PORT".into(), "1".into()),
                (6, "B".into(), "\n".into()),
                (8, "C".into(), "2".into())
            ]
        );
    }

    /// The unclosed quote would otherwise be matched with the opening quote of a later value.
    #[test]
    fn an_unclosed_quote_does_not_hide_a_setting() {
        let text = "PASS=\"x\nexport NET_PORT=1\nNAME=\"\nC=2\n";
        let parsed = parse_lenient(text, |name| name == "NET_PORT");
        let keys: Vec<&str> = parsed.assignments.iter().map(|assignment| &*assignment.key).collect();
        assert_eq!(keys, ["NET_PORT", "C"]);
        let lines: Vec<usize> = parsed.malformed.iter().map(|(bad, _)| bad.line).collect();
        assert_eq!(lines, [1, 3]);
    }

    #[test]
    fn quotes_are_removed_only_if_they_enclose_the_entire_value() {
        for (raw, value) in [
            ("\"./data\"", Some("./data")),
            (" './my data' # mine", Some("./my data")),
            ("''", Some("")),
            ("./data", None),
            ("\"a\",\"b\"", None),
            ("'a", None),
            ("'a'\nb", None),
        ] {
            assert_eq!(unquoted(raw).as_deref(), value, "{raw}");
        }
    }
}
