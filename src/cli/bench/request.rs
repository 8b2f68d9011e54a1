//! Parses the flags that describe the requests: workload or method, headers, body, keys and values.

use std::path::Path;

use base64::Engine;

use super::flags::{ALL_FLAGS, Given, template, wrong};
use crate::base::text;
use crate::cli::StartError;
use crate::load::keys::{Distribution, Keys};
use crate::load::plan::{Space, WORKLOADS, Work, acts};
use crate::load::template::Template;
use crate::load::values::{Sizes, Values};
use crate::rt::early;

/// The maximum size of a body from a file. Each connection holds a copy of the body.
const BODY_BYTES_MAX: u64 = 64 << 20;

pub(super) fn workload(given: &Given<'_>) -> Result<Option<&'static str>, StartError> {
    let Some(name) = given.text("workload") else {
        return Ok(None);
    };
    let known = WORKLOADS.into_iter().find(|known| *known == name);
    let needs = || format!("one of {}", WORKLOADS.join(", "));
    known
        .map(Some)
        .ok_or_else(|| wrong("workload", name, &needs()))
}

/// Returns the requests to send. `fields` are the headers that contain placeholders.
pub(super) fn work(
    given: &Given<'_>,
    workload: Option<&str>,
    fields: Template,
) -> Result<Work, StartError> {
    let Some(name) = workload else {
        // The method is converted to upper case, as `hey` does.
        let method = given.value("m").to_ascii_uppercase();
        if method.is_empty() || !method.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(wrong("m", &method, "a method such as GET or POST"));
        }
        return Ok(Work::Spelt {
            body: body(given, &method)?,
            method,
            fields,
            space: space(given, workload)?,
        });
    };
    for flag in ["m", "d", "D"] {
        if given.text(flag).is_some() {
            let error = format!("-{flag} does not go with -workload, which makes its own requests");
            return Err(StartError::usage(error, ALL_FLAGS));
        }
    }
    if fields != Template::default() {
        let error = "-H with {{..}} does not go with -workload, which makes its own requests";
        return Err(StartError::usage(error, ALL_FLAGS));
    }
    let reads = given.number("read-ratio", 0, 100)?;
    Ok(Work::Mix {
        acts: acts(name, reads as u32).expect("every name in the table has acts"),
        space: space(given, workload)?,
    })
}

fn body(given: &Given<'_>, method: &str) -> Result<Option<Template>, StartError> {
    match (given.text("d"), given.text("D")) {
        // For methods that define a body, servers expect a length, even if it is 0 (RFC 9110 8.6).
        (None, None) => Ok(matches!(method, "POST" | "PUT" | "PATCH").then(Template::default)),
        (Some(text), None) => template("-d", text).map(Some),
        (None, Some(file)) => {
            let remedy = "-D names a file of at most 64 MiB";
            let refused = |why: String| StartError::new(format!("-D {file:?}: {why}"), remedy);
            let bytes = early::read_within(Path::new(file), BODY_BYTES_MAX)
                .map_err(|error| refused(error.to_string()))?;
            let bytes = bytes.ok_or_else(|| refused("there is no such file".to_string()))?;
            body_of_file(&bytes)
                .map(Some)
                .map_err(|why| refused(why.to_string()))
        }
        (Some(_), Some(_)) => {
            let error = "-d and -D are two bodies";
            Err(StartError::usage(error, ALL_FLAGS))
        }
    }
}

/// Converts a file to a body template. The file is sent byte for byte, apart from its placeholders. Only JSON is
/// re-encoded, because it must be UTF-8 without a byte-order mark (RFC 8259 8.1), and some editors save it otherwise.
fn body_of_file(bytes: &[u8]) -> Result<Template, &'static str> {
    let is_utf_16 = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
        || matches!(bytes, [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..]);
    if !is_utf_16 && !bytes.starts_with("\u{feff}".as_bytes()) {
        return Ok(Template::of_file(bytes));
    }
    let read = text::decode(bytes);
    let inside = read.text.trim();
    let is_json = inside.starts_with(['{', '[']) && inside.ends_with(['}', ']']);
    let template = Template::of_file(read.text.as_bytes());
    if is_json && !read.is_damaged {
        Ok(template)
    } else if is_utf_16 && template.has_places() {
        Err("{{..}} in UTF-16 cannot be filled in: save the file as UTF-8")
    } else {
        Ok(Template::of_file(bytes))
    }
}

fn space(given: &Given<'_>, workload: Option<&str>) -> Result<Space, StartError> {
    let distribution = distribution(given, workload)?;
    Ok(Space {
        format: given.parsed("key-format")?,
        values: Values::new(sizes(given, workload)?),
        batch_items: given.count("batch-size")?,
        scan_rows: given.count("scan-len")?,
        scan_rows_vary: workload == Some("ycsb-e"),
        keys: Keys::new(distribution, given.number("keys", 1, 1 << 40)?),
    })
}

/// The length of a value unless `-value-size` is given.
const VALUE_BYTES: usize = 100;
/// The length of a YCSB record: ten fields of 100 bytes.
const YCSB_VALUE_BYTES: usize = 1_000;

fn sizes(given: &Given<'_>, workload: Option<&str>) -> Result<Sizes, StartError> {
    match workload {
        _ if given.text("value-size").is_some() => given.parsed("value-size"),
        Some(name) if name.starts_with("ycsb") => Ok(Sizes::Fixed(YCSB_VALUE_BYTES)),
        _ => Ok(Sizes::Fixed(VALUE_BYTES)),
    }
}

/// The request headers with their line ends, divided into constant ones and those with placeholders.
pub(super) struct Fields {
    pub(super) constant: String,
    pub(super) varying: Template,
    /// True if one of the headers is `Authorization`.
    pub(super) authorized: bool,
}

pub(super) fn fields(given: &Given<'_>) -> Result<Fields, StartError> {
    let mut lines: Vec<String> = given.all("H").cloned().collect();
    let is_of = |line: &str, name: &str| {
        let found = line.split_once(':');
        found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(name))
    };
    for (flag, name) in [("T", "Content-Type"), ("A", "Accept"), ("U", "User-Agent")] {
        if let Some(value) = given.text(flag)
            && !lines.iter().any(|line| is_of(line, name))
        {
            lines.push(format!("{name}: {value}"));
        }
    }
    if let Some(who) = given.text("a") {
        let encoded = base64::engine::general_purpose::STANDARD.encode(who);
        lines.push(format!("Authorization: Basic {encoded}"));
    }
    let authorized = lines.iter().any(|line| is_of(line, "authorization"));
    let (mut constant, mut varying) = (String::new(), String::new());
    for line in lines {
        let (name, value) = line.split_once(':').unwrap_or_default();
        let token = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.!#$%&'*+^`|~".contains(&byte);
        if name.is_empty() || !name.bytes().all(token) || value.bytes().any(|byte| byte < b' ') {
            return Err(wrong("H", &line, "a field is \"Name: value\""));
        }
        for ours in ["host", "connection", "content-length", "transfer-encoding"] {
            if name.eq_ignore_ascii_case(ours) {
                return Err(wrong(
                    "H",
                    &line,
                    "this field is made by bench itself (see -host, -disable-keepalive)",
                ));
            }
        }
        let fields = match value.contains("{{") {
            true => {
                template("-H", &line)?;
                &mut varying
            }
            false => &mut constant,
        };
        fields.push_str(&format!("{name}: {}\r\n", value.trim()));
    }
    Ok(Fields {
        constant,
        varying: template("-H", &varying)?,
        authorized,
    })
}

pub(super) fn consistency(given: &Given<'_>) -> Result<String, StartError> {
    match given.text("consistency") {
        None => Ok(String::new()),
        Some(level @ ("one" | "quorum" | "all")) => Ok(format!("consistency={level}")),
        Some(other) => Err(wrong("consistency", other, "one, quorum or all")),
    }
}

fn distribution(given: &Given<'_>, workload: Option<&str>) -> Result<Distribution, StartError> {
    match workload {
        _ if given.text("dist").is_some() => given.parsed("dist"),
        Some("ycsb-d") => Ok(Distribution::Latest),
        Some(name) if name.starts_with("ycsb") => Ok(Distribution::ScrambledZipfian),
        _ => Ok(Distribution::Uniform),
    }
}
