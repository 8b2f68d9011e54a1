//! Pure. The flags of `kvstore bench`: those of the load generator `hey` under the same names, and additional ones.

use std::time::Duration;

use crate::base::spelling;
use crate::base::units::parse_seconds;
use crate::cli::StartError;
use crate::cli::args::{ArgError, usage_error};
use crate::load::keys::Distribution;
use crate::load::plan::{MGET_WORKLOAD, QUEUE_WORKLOAD, TRANSFER_WORKLOAD, WORKLOADS};
use crate::load::template::Template;
use crate::load::values::Sizes;
use crate::node::api::request::write_options::{BAD_TTL, parse_ttl};

// These defaults are applied after parsing, because it also matters whether their flags are given.
pub(super) const METHOD: &str = "GET";
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const KEYS: u64 = 100_000;
pub(super) const KEY_FORMAT: &str = "bench:{seq:08}";
pub(super) const BATCH_ITEMS: usize = 100;
pub(super) const SCAN_ROWS: usize = 100;

#[derive(clap::Args)]
pub(in crate::cli) struct Bench {
    pub operands: Vec<String>,
    /// exact number of requests to send
    #[arg(long = "n", value_name = "number", default_value = "200", value_parser = number(1, u64::MAX >> 1))]
    pub requests: u64,
    /// number of connections
    #[arg(long = "c", value_name = "number", default_value = "50", value_parser = count)]
    pub connections: usize,
    /// run for this long, 10s for example, instead of sending -n requests; also -duration
    #[arg(long = "z", alias = "duration", value_name = "duration", value_parser = duration)]
    pub duration: Option<Duration>,
    /// requests per second on each connection
    #[arg(long = "q", value_name = "rate", value_parser = rate)]
    pub rate_per_connection: Option<f64>,
    /// the same as URL..; commas separate nodes, unless a URL has a path
    #[arg(long = "url", value_name = "url,..")]
    pub urls: Vec<String>,
    #[arg(long = "m", value_name = "method")]
    #[arg(help = format!("method of the request [{METHOD}]"))]
    pub method: Option<String>,
    /// request body, which may contain {{.RequestNumber}}, {{seq}}, {{rand 1000}}, {{uuid}}, {{key}}
    #[arg(long = "d", value_name = "body")]
    pub body: Option<String>,
    /// read the request body from a file; unknown {{..}} in it are sent unchanged
    #[arg(long = "D", value_name = "file")]
    pub body_file: Option<String>,
    /// request header as "Name: value", with {{..}} as in -d; may be repeated
    #[arg(long = "H", value_name = "field")]
    pub headers: Vec<String>,
    /// Content-Type, unless -H sets it
    #[arg(long = "T", value_name = "type")]
    pub content_type: Option<String>,
    /// Accept, unless -H sets it
    #[arg(long = "A", value_name = "types")]
    pub accept: Option<String>,
    /// User-Agent, unless -H sets it
    #[arg(long = "U", value_name = "name")]
    pub user_agent: Option<String>,
    /// basic authentication
    #[arg(long = "a", value_name = "user:password")]
    pub user_password: Option<String>,
    /// Host header, instead of the host of the URL
    #[arg(long, value_name = "name", value_parser = host)]
    pub host: Option<String>,
    /// HTTP proxy to send the requests through
    #[arg(long = "x", value_name = "host:port")]
    pub proxy: Option<String>,
    /// ignored: all requests are HTTP/1.1
    #[arg(long = "h2")]
    pub _h2: bool,
    #[arg(long = "t", value_name = "duration", value_parser = duration)]
    #[arg(help = format!("timeout of a request, 0 for none; a bare number is seconds [{TIMEOUT:?}]"))]
    pub timeout: Option<Duration>,
    #[arg(long = "o", value_name = "format")]
    #[arg(help = "text, csv (a line per second) or json, on standard output [text]")]
    pub output: Option<String>,
    #[arg(long, value_name = "number", value_parser = number(1, THREADS_MAX))]
    #[arg(help = "number of threads [all]")]
    pub cpus: Option<u64>,
    /// open a new connection for each request
    #[arg(long)]
    pub disable_keepalive: bool,
    /// ignored: compression is never requested
    #[arg(long = "disable-compression")]
    pub _disable_compression: bool,
    /// ignored: redirects are never followed
    #[arg(long = "disable-redirects")]
    pub _disable_redirects: bool,
    /// get, mget, put, delete, scan, batch, mixed, queue, transfer or ycsb-a to ycsb-f, instead of the URL's request
    #[arg(long, value_name = "name", value_parser = workload)]
    pub workload: Option<&'static str>,
    /// share of reads in the workloads mixed and mget; the rest are puts [70; mget: 100]
    #[arg(long, value_name = "percent", value_parser = number(0, 100))]
    pub read_ratio: Option<u64>,
    #[arg(long, value_name = "number", value_parser = number(1, 1 << 40))]
    #[arg(help = format!("number of keys of the workload [{KEYS}]"))]
    pub keys: Option<u64>,
    #[arg(long, value_name = "text")]
    #[arg(help = format!("format of the keys; {{seq}} is the key number; u{{seq:07}}::{{item:1}} makes key \
                          groups of ten [{KEY_FORMAT}]"))]
    pub key_format: Option<String>,
    /// uniform, zipfian[:0.99], scrambled-zipfian, latest, sequential or hotset:20/80 [uniform; ycsb-*: as YCSB]
    #[arg(long, value_name = "name")]
    pub dist: Option<Distribution>,
    /// 100, 64-4096 or lognormal:100/1.0 (median/sigma) [100; ycsb-*: 1000]
    #[arg(long, value_name = "bytes")]
    pub value_size: Option<Sizes>,
    #[arg(long, value_name = "kind")]
    #[arg(help = "random letters, or json for text that compresses to about half, as JSON does [random]")]
    pub values: Option<String>,
    /// the values that the workload or -load writes expire after this time, such as 30m
    #[arg(long, value_name = "duration", value_parser = |text: &str| parse_ttl(text.as_bytes()).ok_or(BAD_TTL))]
    pub ttl: Option<Duration>,
    #[arg(long, value_name = "number", value_parser = count)]
    #[arg(help = format!("items per batch, or keys per mget [{BATCH_ITEMS}]"))]
    pub batch_size: Option<usize>,
    #[arg(long, value_name = "number", value_parser = count)]
    #[arg(help = format!("rows per scan; for ycsb-e the maximum [{SCAN_ROWS}]"))]
    pub scan_len: Option<usize>,
    /// one, quorum, local_quorum or all; by default the server's settings apply
    #[arg(long, value_name = "level", value_parser = level)]
    pub consistency: Option<String>,
    /// write every key once before the run
    #[arg(long)]
    pub load: bool,
    /// afterwards delete the keys of the workload (-keys, -key-format), even those written by others
    #[arg(long)]
    pub clean: bool,
    /// requests in flight on each connection
    #[arg(long, value_name = "number", default_value = "1", value_parser = count)]
    pub pipeline: usize,
    /// requests per second over all connections, sent on schedule (open loop)
    #[arg(long, value_name = "number", value_parser = rate)]
    pub rate: Option<f64>,
    /// initial period whose requests are not measured
    #[arg(long, value_name = "duration", default_value = "0s", value_parser = duration)]
    pub warmup: Duration,
    /// seed of the random numbers
    #[arg(long, value_name = "number", default_value = "1", value_parser = number(0, u64::MAX))]
    pub seed: u64,
    /// poll instead of sleeping: excludes the client's wake-up latency, but uses a CPU per thread
    #[arg(long)]
    pub awake: bool,
    /// check the values a workload reads; after -load, also that every key exists
    #[arg(long)]
    pub verify: bool,
    /// exit with code 3 if more requests fail
    #[arg(long, value_name = "percent", default_value = "0", value_parser = percent)]
    pub max_errors: f64,
    /// write all measurements, for kvstore bench compare; here and below, - is standard output
    #[arg(long, value_name = "file")]
    pub json: Option<String>,
    /// write CSV with one line per second
    #[arg(long, value_name = "file")]
    pub csv: Option<String>,
    /// write an HdrHistogram interval log (V2)
    #[arg(long, value_name = "file")]
    pub hdr: Option<String>,
    /// write a report with plots
    #[arg(long, value_name = "file")]
    pub html: Option<String>,
    /// show no progress on standard error
    #[arg(long)]
    pub quiet: bool,
}

pub(super) const HELP_HINT: &str = "kvstore bench -help lists all flags";

/// Flag names of other load generators and of curl, each with a hint that names the equivalent flag here or says that
/// there is none.
const FOREIGN_FLAGS: [(&[&str], &str); 13] = [
    (&["concurrency", "connections"], "did you mean -c?"),
    (&["requests", "number"], "did you mean -n?"),
    (&["method", "request", "X"], "did you mean -m?"),
    (&["header", "headers"], "did you mean -H?"),
    (&["body", "data"], "did you mean -d?"),
    (&["timeout"], "did you mean -t?"),
    (&["threads"], "did you mean -cpus?"),
    (&["user", "auth"], "did you mean -a?"),
    (&["qps"], "did you mean -q or -rate?"),
    (&["output"], "did you mean -o?"),
    (&["content-type"], "did you mean -T?"),
    (&["http2"], "there is no HTTP/2 here, only HTTP/1.1;"),
    (&["proxy"], "did you mean -x?"),
];

/// Returns the hint for an unknown flag. `suggested` comes from clap, and is used only if it is really similar.
fn hint(typed: &str, suggested: Option<&str>) -> String {
    let typed = typed.trim_start_matches('-');
    let foreign = FOREIGN_FLAGS.iter().find(|(names, _)| names.contains(&typed));
    let is_alike = |flag: &&str| {
        let flag = flag.trim_start_matches('-');
        flag.starts_with(typed) || spelling::nearest(typed, [flag], |flag| flag.len() / 3).is_some()
    };
    match (foreign, suggested.filter(is_alike)) {
        (Some((_, text)), _) => format!("{text} {HELP_HINT}"),
        (None, Some(flag)) => format!("did you mean {flag}? {HELP_HINT}"),
        (None, None) => HELP_HINT.to_string(),
    }
}

/// The upper limit of every count that takes memory: connections, requests in flight on each, and items of a batch.
const NUMBER_MAX: u64 = 1_000_000;

pub(super) fn invalid_value(name: &str, value: &str, needs: &str) -> StartError {
    StartError::usage(format!("-{name} {value:?}: {needs}"), HELP_HINT)
}

/// The limits for requests per second, both on one connection and in total.
const RATE_MIN: f64 = 0.001;
pub(super) const RATE_MAX: f64 = 1e9;
/// The upper limit of `-cpus`, which is more than any host can use.
const THREADS_MAX: u64 = 1024;

/// Words an error in the command line.
pub(super) fn explain(error: ArgError) -> StartError {
    match error {
        ArgError::UnknownFlag { flag, suggested } => {
            StartError::usage(format!("unknown flag {flag}"), hint(&flag, suggested.as_deref()))
        }
        ArgError::InvalidValue { flag, value, allowed } => usage_error(format!("{flag} {value:?}: {allowed}")),
        ArgError::InvalidSwitch { flag, value } => usage_error(format!("{flag} {value:?}: a switch: true or false")),
        other => other.into(),
    }
}

fn number(min: u64, max: u64) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        text.parse().ok().filter(|number| (min..=max).contains(number)).ok_or(format!("a number from {min} to {max}"))
    }
}

fn count(text: &str) -> Result<usize, String> {
    number(1, NUMBER_MAX)(text).map(|count| count as usize)
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    parse_seconds(text).ok_or("a duration such as 500ms, 10s or 1m30s")
}

fn rate(text: &str) -> Result<f64, &'static str> {
    let rate = text.parse().ok().filter(|rate| (RATE_MIN..=RATE_MAX).contains(rate));
    rate.ok_or("requests per second, from 0.001 to 1000000000")
}

fn percent(text: &str) -> Result<f64, &'static str> {
    let share = text.trim_end_matches('%').parse().ok();
    share.filter(|share| (0.0..=100.0).contains(share)).ok_or("a percentage from 0 to 100")
}

fn host(text: &str) -> Result<String, &'static str> {
    let is_one_word = text.bytes().all(|byte| byte > b' ' && byte != 0x7f);
    is_one_word.then(|| text.to_owned()).ok_or("a name without spaces and line ends")
}

fn workload(text: &str) -> Result<&'static str, String> {
    let names = [&WORKLOADS[..], &[MGET_WORKLOAD, QUEUE_WORKLOAD, TRANSFER_WORKLOAD]].concat();
    names.iter().copied().find(|name| *name == text).ok_or_else(|| format!("one of {}", names.join(", ")))
}

fn level(text: &str) -> Result<String, &'static str> {
    let is_known = ["one", "quorum", "local_quorum", "all"].contains(&text);
    is_known.then(|| text.to_owned()).ok_or("one, quorum or all, or local_quorum")
}

/// Header fields whose values are not secret.
const PUBLIC_FIELDS: [&str; 7] =
    ["accept", "accept-encoding", "accept-language", "cache-control", "content-type", "user-agent", "x-kv-after"];

/// Returns the command line for reports, which may be shared. The password of `-a` is redacted, and so are the values
/// of all headers except [`PUBLIC_FIELDS`].
pub(super) fn redacted(argv: &[String]) -> impl Iterator<Item = String> {
    let mut before = "";
    argv.iter().map(move |word| {
        let is_secret = |flag: &str| matches!(flag, "-a" | "--a" | "-H" | "--H");
        let before = std::mem::replace(&mut before, word);
        let (flag, value) = match word.split_once('=') {
            _ if is_secret(before) => (before, &**word),
            Some((flag, value)) if is_secret(flag) => (flag, value),
            _ => return word.clone(),
        };
        let name = match value.split_once(':') {
            Some((name, _)) if flag.ends_with('H') => name,
            _ => "",
        };
        if PUBLIC_FIELDS.iter().any(|public| name.eq_ignore_ascii_case(public)) {
            return word.clone();
        }
        let colon = if name.is_empty() { "" } else { ":" };
        let shown = &word[..word.len() - value.len()];
        format!("{shown}{name}{colon}***")
    })
}

/// Parses a template. `source` names its place on the command line, for the error message.
pub(super) fn template(source: &str, text: &str) -> Result<Template, StartError> {
    Template::parse(text).map_err(|(at, why)| StartError::usage(format!("{source}, byte {at}: {why}"), HELP_HINT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_redacted_in_reports() {
        for (typed, shown) in [
            ("-a u:p -n 5 h:1", "-a *** -n 5 h:1"),
            ("--a=u:p h:1", "--a=*** h:1"),
            ("-H Authorization:x -c 1", "-H Authorization:*** -c 1"),
            ("-H=authorization:x", "-H=authorization:***"),
            ("-A x -cpus 1", "-A x -cpus 1"),
            ("-H X-Api-Key:hunter2 h:1", "-H X-Api-Key:*** h:1"),
            ("--H=-Odd=x:hunter2", "--H=-Odd=x:***"),
            ("-H -Odd=x:hunter2", "-H -Odd=x:***"),
            ("-H hunter2", "-H ***"),
            ("-d -a -a u:p", "-d -a *** ***"),
            ("-H content-type:a/b", "-H content-type:a/b"),
        ] {
            let argv: Vec<String> = typed.split(' ').map(str::to_string).collect();
            let actual: Vec<String> = redacted(&argv).collect();
            assert_eq!(actual.join(" "), shown, "{typed}");
        }
    }

    #[test]
    fn hints_lead_to_the_flag_that_was_meant() {
        for (typed, suggested, expected) in [
            ("--concurrency", Some("-consistency"), "did you mean -c?"),
            ("-method", Some("-t"), "did you mean -m?"),
            ("--header", Some("-a"), "did you mean -H?"),
            ("-http2", None, "no HTTP/2"),
            ("-proxy", Some("-max-errors"), "did you mean -x?"),
            ("-consistancy", Some("-consistency"), "did you mean -consistency?"),
            ("-batch", Some("-batch-size"), "did you mean -batch-size?"),
            ("-zebra", Some("-rate"), HELP_HINT),
        ] {
            let actual = hint(typed, suggested);
            assert!(actual.contains(expected), "{typed}: {actual}");
        }
        assert_eq!(hint("-zebra", Some("-rate")), HELP_HINT);
    }
}
