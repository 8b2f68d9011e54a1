//! Parses the flags that describe the requests: workload or method, headers, body, keys and values.

use std::path::Path;
use std::time::Duration;

use base64::Engine;

use super::flags::{HELP_HINT, RawFlags, invalid_value, template};
use crate::base::limits::MGET_BODY_KEYS_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::cli::config::paths::check_input_path;
use crate::load::keys::{Distribution, Keys};
use crate::load::plan::{KeySpace, MGET_WORKLOAD, QUEUE_WORKLOAD, TRANSFER_WORKLOAD, WORKLOADS, Workload, acts};
use crate::load::template::Template;
use crate::load::values::{Sizes, Values};
use crate::node::api::request::write_options::{BAD_TTL, parse_ttl};
use crate::rt::blocking_fs;

/// The maximum size of a body from a file. Each connection holds a copy of the body.
const BODY_BYTES_MAX: u64 = 64 << 20;

pub(super) fn workload(raw: &RawFlags<'_>) -> Result<Option<&'static str>, StartError> {
    let Some(name) = raw.text("workload") else {
        return Ok(None);
    };
    let names = [&WORKLOADS[..], &[MGET_WORKLOAD, QUEUE_WORKLOAD, TRANSFER_WORKLOAD]].concat();
    let known = names.iter().copied().find(|known| *known == name);
    let needs = || format!("one of {}", names.join(", "));
    known.map(Some).ok_or_else(|| invalid_value("workload", name, &needs()))
}

/// Returns the requests to send. `fields` are the headers that contain placeholders.
pub(super) fn work(raw: &RawFlags<'_>, workload: Option<&str>, fields: Template) -> Result<Workload, StartError> {
    let Some(name) = workload else {
        // The method is converted to upper case, as `hey` does.
        let method = raw.value("m").to_ascii_uppercase();
        if method.is_empty() || !method.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(invalid_value("m", &method, "a method such as GET or POST"));
        }
        return Ok(Workload::Custom { body: body(raw, &method)?, method, fields, space: space(raw, workload)? });
    };
    for flag in ["m", "d", "D"] {
        if raw.text(flag).is_some() {
            let error = format!("-{flag} does not go with -workload, which makes its own requests");
            return Err(StartError::usage(error, HELP_HINT));
        }
    }
    if fields != Template::default() {
        let error = "-H with {{..}} does not go with -workload, which makes its own requests";
        return Err(StartError::usage(error, HELP_HINT));
    }
    if name == QUEUE_WORKLOAD {
        return queue(raw, space(raw, workload)?);
    }
    if name == TRANSFER_WORKLOAD {
        return transfer(raw, space(raw, workload)?);
    }
    if name == MGET_WORKLOAD {
        return mget(raw, space(raw, workload)?);
    }
    let reads = read_ratio(raw)?.unwrap_or(MIXED_READ_PERCENT);
    Ok(Workload::Mix {
        ops: acts(name, reads).expect("every name in the table has acts"),
        space: space(raw, workload)?,
    })
}

/// The share of gets in the workload `mixed`, unless `-read-ratio` is given.
const MIXED_READ_PERCENT: u32 = 70;

fn read_ratio(raw: &RawFlags<'_>) -> Result<Option<u32>, StartError> {
    match raw.text("read-ratio") {
        None => Ok(None),
        Some(_) => Ok(Some(raw.number("read-ratio", 0, 100)? as u32)),
    }
}

fn mget(raw: &RawFlags<'_>, space: KeySpace) -> Result<Workload, StartError> {
    let refused = |needs: String| Err(invalid_value("batch-size", raw.value("batch-size"), &needs));
    if space.batch_items > MGET_BODY_KEYS_MAX {
        return refused(format!("an mget reads at most {MGET_BODY_KEYS_MAX} keys"));
    }
    if space.batch_items as u64 > space.keys.count() {
        return refused(format!("an mget reads different keys, and -keys is only {}", space.keys.count()));
    }
    Ok(Workload::MultiGet { reads: read_ratio(raw)?.unwrap_or(100), space })
}

/// The key format of a queue must keep at least this many jobs in order, and twice the number that `-load` writes.
const QUEUE_JOBS_MIN: u64 = 100_000_000;

fn queue(raw: &RawFlags<'_>, space: KeySpace) -> Result<Workload, StartError> {
    if raw.text("dist").is_some() {
        let error = "-dist does not go with -workload queue, which takes its keys in order";
        return Err(StartError::usage(error, HELP_HINT));
    }
    let jobs = QUEUE_JOBS_MIN.max(2 * space.keys.count());
    if !space.format.sorts(jobs) {
        let digits = (jobs - 1).ilog10() + 1;
        let needs = format!("jobs must sort by age, which needs at least {{seq:{digits:02}}}");
        return Err(invalid_value("key-format", raw.value("key-format"), &needs));
    }
    Ok(Workload::Queue { space })
}

/// The default key format of accounts. The keys of the other workloads may have values that are not counters.
const ACCOUNT_FORMAT: &str = "bench-account:{seq:08}";

fn transfer(raw: &RawFlags<'_>, mut space: KeySpace) -> Result<Workload, StartError> {
    for flag in ["load", "verify", "value-size", "values", "ttl", "batch-size", "scan-len"] {
        if raw.text(flag).is_some() {
            let error = format!("-{flag} does not go with -workload transfer");
            return Err(StartError::usage(error, "its keys are counters that begin at 0"));
        }
    }
    if space.keys.count() < 2 {
        return Err(invalid_value("keys", raw.value("keys"), "at least 2 accounts"));
    }
    if raw.text("key-format").is_none() {
        space.format = ACCOUNT_FORMAT.parse().expect("a constant");
    }
    Ok(Workload::Transfer { space })
}

fn body(raw: &RawFlags<'_>, method: &str) -> Result<Option<Template>, StartError> {
    match (raw.text("d"), raw.text("D")) {
        // For methods that define a body, servers expect a length, even if it is 0 (RFC 9110 8.6).
        (None, None) => Ok(matches!(method, "POST" | "PUT" | "PATCH").then(Template::default)),
        (Some(text), None) => template("-d", text).map(Some),
        (None, Some(file)) => {
            check_input_path(Path::new(file))?;
            let hint = "-D names a file of at most 64 MiB";
            let refused = |why: String| StartError::new(format!("-D {file:?}: {why}"), hint);
            let bytes = blocking_fs::read_within(Path::new(file), BODY_BYTES_MAX)
                .map_err(|error| refused(error.to_string()))?;
            let bytes = bytes.ok_or_else(|| refused("there is no such file".to_string()))?;
            body_of_file(&bytes).map(Some).map_err(|why| refused(why.to_string()))
        }
        (Some(_), Some(_)) => {
            let error = "-d and -D are two bodies";
            Err(StartError::usage(error, HELP_HINT))
        }
    }
}

/// Converts a file to a body template. The file is sent byte for byte, apart from its placeholders. Only JSON is
/// re-encoded, because it must be UTF-8 without a byte-order mark (RFC 8259 8.1), and some editors save it otherwise.
fn body_of_file(bytes: &[u8]) -> Result<Template, &'static str> {
    let unchanged = Template::of_file(bytes);
    if encoding_rs::Encoding::for_bom(bytes).is_none() {
        return Ok(unchanged);
    }
    let read = text::decode(bytes);
    let inside = read.text.trim();
    let is_json = inside.starts_with(['{', '[']) && inside.ends_with(['}', ']']);
    let decoded = Template::of_file(read.text.as_bytes());
    if is_json && !read.is_damaged {
        Ok(decoded)
    } else if decoded.has_placeholders() && !unchanged.has_placeholders() {
        Err("{{..}} in UTF-16 cannot be filled in: save the file as UTF-8")
    } else {
        Ok(unchanged)
    }
}

fn space(raw: &RawFlags<'_>, workload: Option<&str>) -> Result<KeySpace, StartError> {
    let distribution = distribution(raw, workload)?;
    Ok(KeySpace {
        format: raw.parsed("key-format")?,
        values: values(raw, sizes(raw, workload)?)?,
        batch_items: raw.count("batch-size")?,
        scan_rows: raw.count("scan-len")?,
        scan_rows_vary: workload == Some("ycsb-e"),
        keys: Keys::new(distribution, raw.number("keys", 1, 1 << 40)?),
    })
}

fn values(raw: &RawFlags<'_>, sizes: Sizes) -> Result<Values, StartError> {
    match raw.value("values") {
        "random" => Ok(Values::new(sizes)),
        "json" => Ok(Values::json(sizes)),
        other => Err(invalid_value("values", other, "random or json; -value-size sets their length")),
    }
}

pub(super) fn ttl(raw: &RawFlags<'_>) -> Result<Option<Duration>, StartError> {
    let parse = |text: &str| parse_ttl(text.as_bytes()).ok_or_else(|| invalid_value("ttl", text, BAD_TTL));
    raw.text("ttl").map(parse).transpose()
}

/// The length of a value unless `-value-size` is given.
const VALUE_BYTES: usize = 100;
/// The length of a YCSB record: ten fields of 100 bytes.
const YCSB_VALUE_BYTES: usize = 1_000;

fn sizes(raw: &RawFlags<'_>, workload: Option<&str>) -> Result<Sizes, StartError> {
    match workload {
        _ if raw.text("value-size").is_some() => raw.parsed("value-size"),
        Some(name) if name.starts_with("ycsb") => Ok(Sizes::Fixed(YCSB_VALUE_BYTES)),
        _ => Ok(Sizes::Fixed(VALUE_BYTES)),
    }
}

/// The request headers with their line ends, divided into constant ones and those with placeholders.
pub(super) struct Headers {
    pub(super) constant: String,
    pub(super) varying: Template,
    /// True if one of the headers is `Authorization`.
    pub(super) authorized: bool,
}

pub(super) fn fields(raw: &RawFlags<'_>) -> Result<Headers, StartError> {
    let mut lines: Vec<String> = raw.all("H").cloned().collect();
    let is_of = |line: &str, name: &str| {
        let found = line.split_once(':');
        found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(name))
    };
    for (flag, name) in [("T", "Content-Type"), ("A", "Accept"), ("U", "User-Agent")] {
        if let Some(value) = raw.text(flag)
            && !lines.iter().any(|line| is_of(line, name))
        {
            lines.push(format!("{name}: {value}"));
        }
    }
    if let Some(user_password) = raw.text("a") {
        let encoded = base64::engine::general_purpose::STANDARD.encode(user_password);
        lines.push(format!("Authorization: Basic {encoded}"));
    }
    let authorized = lines.iter().any(|line| is_of(line, "authorization"));
    let mut constant = String::new();
    let mut varying = String::new();
    for line in lines {
        let (name, value) = line.split_once(':').unwrap_or_default();
        let token = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.!#$%&'*+^`|~".contains(&byte);
        if name.is_empty() || !name.bytes().all(token) || value.bytes().any(|byte| byte < b' ') {
            return Err(invalid_value("H", &line, "a field is \"Name: value\""));
        }
        for reserved in ["host", "connection", "content-length", "transfer-encoding"] {
            if name.eq_ignore_ascii_case(reserved) {
                return Err(invalid_value(
                    "H",
                    &line,
                    "this field is made by bench itself (see -host, -disable-keepalive)",
                ));
            }
        }
        let fields = if value.contains("{{") {
            template("-H", &line)?;
            &mut varying
        } else {
            &mut constant
        };
        fields.push_str(&format!("{name}: {}\r\n", value.trim()));
    }
    Ok(Headers { constant, varying: template("-H", &varying)?, authorized })
}

pub(super) fn consistency(raw: &RawFlags<'_>) -> Result<String, StartError> {
    match raw.text("consistency") {
        None => Ok(String::new()),
        Some(level @ ("one" | "quorum" | "local_quorum" | "all")) => Ok(format!("consistency={level}")),
        Some(other) => Err(invalid_value("consistency", other, "one, quorum or all, or local_quorum")),
    }
}

fn distribution(raw: &RawFlags<'_>, workload: Option<&str>) -> Result<Distribution, StartError> {
    match workload {
        _ if raw.text("dist").is_some() => raw.parsed("dist"),
        Some("ycsb-d") => Ok(Distribution::Latest),
        Some(name) if name.starts_with("ycsb") => Ok(Distribution::ScrambledZipfian),
        _ => Ok(Distribution::Uniform),
    }
}
