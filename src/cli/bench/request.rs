//! Makes the requests of a run from its flags: workload or method, headers, body, keys and values.

use std::path::Path;

use base64::Engine;

use super::flags::{BATCH_ITEMS, Bench, HELP_HINT, KEY_FORMAT, KEYS, METHOD, SCAN_ROWS, invalid_value, template};
use crate::base::limits::MGET_BODY_KEYS_MAX;
use crate::base::text;
use crate::cli::StartError;
use crate::cli::config::paths::check_input_path;
use crate::load::keys::{Distribution, Keys};
use crate::load::plan::{KeySpace, MGET_WORKLOAD, QUEUE_WORKLOAD, TRANSFER_WORKLOAD, Workload, acts};
use crate::load::template::Template;
use crate::load::values::{Sizes, Values};
use crate::rt::blocking_fs;

/// The maximum size of a body from a file. Each connection holds a copy of the body.
const BODY_BYTES_MAX: u64 = 64 << 20;

/// Returns the requests to send. `fields` are the headers that contain placeholders.
pub(super) fn work(flags: &Bench, fields: Template) -> Result<Workload, StartError> {
    let Some(name) = flags.workload else {
        // The method is converted to upper case, as `hey` does.
        let method = flags.method.as_deref().unwrap_or(METHOD).to_ascii_uppercase();
        if method.is_empty() || !method.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(invalid_value("m", &method, "a method such as GET or POST"));
        }
        return Ok(Workload::Custom { body: body(flags, &method)?, method, fields, space: space(flags)? });
    };
    for (flag, value) in [("m", &flags.method), ("d", &flags.body), ("D", &flags.body_file)] {
        if value.is_some() {
            let error = format!("-{flag} does not go with -workload, which makes its own requests");
            return Err(StartError::usage(error, HELP_HINT));
        }
    }
    if fields != Template::default() {
        let error = "-H with {{..}} does not go with -workload, which makes its own requests";
        return Err(StartError::usage(error, HELP_HINT));
    }
    if name == QUEUE_WORKLOAD {
        return queue(flags, space(flags)?);
    }
    if name == TRANSFER_WORKLOAD {
        return transfer(flags, space(flags)?);
    }
    if name == MGET_WORKLOAD {
        return mget(flags, space(flags)?);
    }
    let reads = flags.read_ratio.map_or(MIXED_READ_PERCENT, |percent| percent as u32);
    Ok(Workload::Mix { ops: acts(name, reads).expect("every name in the table has acts"), space: space(flags)? })
}

/// The share of gets in the workload `mixed`, unless `-read-ratio` is given.
const MIXED_READ_PERCENT: u32 = 70;

fn mget(flags: &Bench, space: KeySpace) -> Result<Workload, StartError> {
    let refused = |needs: String| Err(invalid_value("batch-size", &space.batch_items.to_string(), &needs));
    if space.batch_items > MGET_BODY_KEYS_MAX {
        return refused(format!("an mget reads at most {MGET_BODY_KEYS_MAX} keys"));
    }
    if space.batch_items as u64 > space.keys.count() {
        return refused(format!("an mget reads different keys, and -keys is only {}", space.keys.count()));
    }
    Ok(Workload::MultiGet { reads: flags.read_ratio.map_or(100, |percent| percent as u32), space })
}

/// The key format of a queue must keep at least this many jobs in order, and twice the number that `-load` writes.
const QUEUE_JOBS_MIN: u64 = 100_000_000;

fn queue(flags: &Bench, space: KeySpace) -> Result<Workload, StartError> {
    if flags.dist.is_some() {
        let error = "-dist does not go with -workload queue, which takes its keys in order";
        return Err(StartError::usage(error, HELP_HINT));
    }
    let jobs = QUEUE_JOBS_MIN.max(2 * space.keys.count());
    if !space.format.sorts(jobs) {
        let digits = (jobs - 1).ilog10() + 1;
        let needs = format!("jobs must sort by age, which needs at least {{seq:{digits:02}}}");
        return Err(invalid_value("key-format", flags.key_format.as_deref().unwrap_or(KEY_FORMAT), &needs));
    }
    Ok(Workload::Queue { space })
}

/// The default key format of accounts. The keys of the other workloads may have values that are not counters.
const ACCOUNT_FORMAT: &str = "bench-account:{seq:08}";

fn transfer(flags: &Bench, mut space: KeySpace) -> Result<Workload, StartError> {
    for (flag, is_given) in [
        ("load", flags.load),
        ("verify", flags.verify),
        ("value-size", flags.value_size.is_some()),
        ("values", flags.values.is_some()),
        ("ttl", flags.ttl.is_some()),
        ("batch-size", flags.batch_size.is_some()),
        ("scan-len", flags.scan_len.is_some()),
    ] {
        if is_given {
            let error = format!("-{flag} does not go with -workload transfer");
            return Err(StartError::usage(error, "its keys are counters that begin at 0"));
        }
    }
    if space.keys.count() < 2 {
        return Err(invalid_value("keys", &space.keys.count().to_string(), "at least 2 accounts"));
    }
    if flags.key_format.is_none() {
        space.format = ACCOUNT_FORMAT.parse().expect("a constant");
    }
    Ok(Workload::Transfer { space })
}

fn body(flags: &Bench, method: &str) -> Result<Option<Template>, StartError> {
    match (&flags.body, &flags.body_file) {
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

fn space(flags: &Bench) -> Result<KeySpace, StartError> {
    let format = flags.key_format.as_deref().unwrap_or(KEY_FORMAT);
    Ok(KeySpace {
        format: format.parse().map_err(|needs| invalid_value("key-format", format, needs))?,
        values: values(flags, sizes(flags))?,
        batch_items: flags.batch_size.unwrap_or(BATCH_ITEMS),
        scan_rows: flags.scan_len.unwrap_or(SCAN_ROWS),
        scan_rows_vary: flags.workload == Some("ycsb-e"),
        keys: Keys::new(distribution(flags), flags.keys.unwrap_or(KEYS)),
    })
}

fn values(flags: &Bench, sizes: Sizes) -> Result<Values, StartError> {
    match flags.values.as_deref().unwrap_or("random") {
        "random" => Ok(Values::new(sizes)),
        "json" => Ok(Values::json(sizes)),
        other => Err(invalid_value("values", other, "random or json; -value-size sets their length")),
    }
}

/// The length of a value unless `-value-size` is given.
const VALUE_BYTES: usize = 100;
/// The length of a YCSB record: ten fields of 100 bytes.
const YCSB_VALUE_BYTES: usize = 1_000;

fn sizes(flags: &Bench) -> Sizes {
    match flags.workload {
        _ if let Some(chosen) = flags.value_size => chosen,
        Some(name) if name.starts_with("ycsb") => Sizes::Fixed(YCSB_VALUE_BYTES),
        _ => Sizes::Fixed(VALUE_BYTES),
    }
}

/// The request headers with their line ends, divided into constant ones and those with placeholders.
pub(super) struct Headers {
    pub(super) constant: String,
    pub(super) varying: Template,
    /// True if one of the headers is `Authorization`.
    pub(super) authorized: bool,
}

pub(super) fn fields(flags: &Bench) -> Result<Headers, StartError> {
    let mut lines = flags.headers.clone();
    let is_of = |line: &str, name: &str| {
        let found = line.split_once(':');
        found.is_some_and(|(found, _)| found.eq_ignore_ascii_case(name))
    };
    for (name, value) in
        [("Content-Type", &flags.content_type), ("Accept", &flags.accept), ("User-Agent", &flags.user_agent)]
    {
        if let Some(value) = value
            && !lines.iter().any(|line| is_of(line, name))
        {
            lines.push(format!("{name}: {value}"));
        }
    }
    if let Some(user_password) = &flags.user_password {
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

fn distribution(flags: &Bench) -> Distribution {
    match flags.workload {
        _ if let Some(chosen) = flags.dist => chosen,
        Some("ycsb-d") => Distribution::Latest,
        Some(name) if name.starts_with("ycsb") => Distribution::ScrambledZipfian,
        _ => Distribution::Uniform,
    }
}
