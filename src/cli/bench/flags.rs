//! Pure. The flags of `kvstore bench`: those of the load generator `hey` under the same names, and additional ones. The
//! help text is generated from the flag table. Each accessor parses one value, or reports what the flag needs.

use std::time::Duration;

use clap::{Arg, Command};

use crate::base::spelling;
use crate::base::units::parse_seconds;
use crate::cli::StartError;
use crate::cli::args::flag::{Flag, HELP, Syntax, flag};
use crate::load::template::Template;

/// All flags, in the order of the help text.
pub(super) const FLAGS: &[Flag] = &[
    flag("n", "number", "200", "exact number of requests to send"),
    flag("c", "number", "50", "number of connections"),
    flag("z", "duration", "", "run for this long, 10s for example, instead of sending -n requests; also -duration")
        .or("duration"),
    flag("q", "rate", "", "requests per second on each connection"),
    flag("url", "url,..", "", "the same as URL..; commas separate nodes, unless a URL has a path").repeatable(),
    flag("m", "method", "GET", "method of the request"),
    flag(
        "d",
        "body",
        "",
        "request body, which may contain {{.RequestNumber}}, {{seq}}, {{rand 1000}}, {{uuid}}, {{key}}",
    ),
    flag("D", "file", "", "read the request body from a file; unknown {{..}} in it are sent unchanged"),
    flag("H", "field", "", "request header as \"Name: value\", with {{..}} as in -d; may be repeated").repeatable(),
    flag("T", "type", "", "Content-Type, unless -H sets it"),
    flag("A", "types", "", "Accept, unless -H sets it"),
    flag("U", "name", "", "User-Agent, unless -H sets it"),
    flag("a", "user:password", "", "basic authentication"),
    flag("host", "name", "", "Host header, instead of the host of the URL"),
    flag("x", "host:port", "", "HTTP proxy to send the requests through"),
    flag("h2", "", "", "ignored: all requests are HTTP/1.1"),
    flag("t", "duration", "20s", "timeout of a request, 0 for none; a bare number is seconds"),
    flag("o", "format", "text", "text, csv (a line per second) or json, on standard output"),
    flag("cpus", "number", "all", "number of threads"),
    flag("disable-keepalive", "", "", "open a new connection for each request"),
    flag("disable-compression", "", "", "ignored: compression is never requested"),
    flag("disable-redirects", "", "", "ignored: redirects are never followed"),
    flag(
        "workload",
        "name",
        "",
        "get, mget, put, delete, scan, batch, mixed, queue, transfer or ycsb-a to ycsb-f, instead of the URL's request",
    ),
    flag(
        "read-ratio",
        "percent",
        "",
        "share of reads in the workloads mixed and mget; the rest are puts [70; mget: 100]",
    ),
    flag("keys", "number", "100000", "number of keys of the workload"),
    flag(
        "key-format",
        "text",
        "bench:{seq:08}",
        "format of the keys; {seq} is the key number; u{seq:07}::{item:1} makes key groups of ten",
    ),
    flag(
        "dist",
        "name",
        "",
        "uniform, zipfian[:0.99], scrambled-zipfian, latest, sequential or hotset:20/80 [uniform; ycsb-*: as YCSB]",
    ),
    flag("value-size", "bytes", "", "100, 64-4096 or lognormal:100/1.0 (median/sigma) [100; ycsb-*: 1000]"),
    flag("values", "kind", "random", "random letters, or json for text that compresses to about half, as JSON does"),
    flag("ttl", "duration", "", "the values that the workload or -load writes expire after this time, such as 30m"),
    flag("batch-size", "number", "100", "items per batch, or keys per mget"),
    flag("scan-len", "number", "100", "rows per scan; for ycsb-e the maximum"),
    flag("consistency", "level", "", "one, quorum, local_quorum or all; by default the server's settings apply"),
    flag("load", "", "", "write every key once before the run"),
    flag(
        "clean",
        "",
        "",
        "afterwards delete the keys of the workload (-keys, -key-format), even those written by others",
    ),
    flag("pipeline", "number", "1", "requests in flight on each connection"),
    flag("rate", "number", "", "requests per second over all connections, sent on schedule (open loop)"),
    flag("warmup", "duration", "0s", "initial period whose requests are not measured"),
    flag("seed", "number", "1", "seed of the random numbers"),
    flag("awake", "", "", "poll instead of sleeping: excludes the client's wake-up latency, but uses a CPU per thread"),
    flag("verify", "", "", "check the values a workload reads; after -load, also that every key exists"),
    flag("max-errors", "percent", "0", "exit with code 3 if more requests fail"),
    flag("json", "file", "", "write all measurements, for kvstore bench compare; here and below, - is standard output"),
    flag("csv", "file", "", "write CSV with one line per second"),
    flag("hdr", "file", "", "write an HdrHistogram interval log (V2)"),
    flag("html", "file", "", "write a report with plots"),
    flag("quiet", "", "", "show no progress on standard error"),
    HELP,
];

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
pub(super) fn hint(typed: &str, suggested: Option<&str>) -> String {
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
const NUMBER_MAX: usize = 1_000_000;

pub(super) fn invalid_value(name: &str, value: &str, needs: &str) -> StartError {
    StartError::usage(format!("-{name} {value:?}: {needs}"), HELP_HINT)
}

/// The limits for requests per second, both on one connection and in total.
const RATE_MIN: f64 = 0.001;
pub(super) const RATE_MAX: f64 = 1e9;
/// The upper limit of `-cpus`, which is more than any host can use.
pub(super) const THREADS_MAX: u64 = 1024;

/// Builds the clap command from the flag table.
pub(super) fn command() -> Command {
    syntax().clap_flags().arg(Arg::new("operands").num_args(0..))
}

/// The flags as clap has split them, with accessors that parse the values and apply the defaults.
pub(super) struct RawFlags<'a>(pub(super) &'a clap::ArgMatches);

impl RawFlags<'_> {
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get_one::<String>(name).map(String::as_str)
    }

    pub(super) fn value(&self, name: &str) -> &str {
        let default = FLAGS.iter().find(|flag| flag.name == name);
        let default = default.map_or("", |flag| flag.default);
        self.text(name).unwrap_or(default)
    }

    pub(super) fn is_on(&self, name: &str) -> Result<bool, StartError> {
        match self.text(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(other) => Err(invalid_value(name, other, "a switch: true or false")),
        }
    }

    pub(super) fn parsed<T: std::str::FromStr<Err = &'static str>>(&self, name: &str) -> Result<T, StartError> {
        let value = self.value(name);
        value.parse().map_err(|needs| invalid_value(name, value, needs))
    }

    pub(super) fn number(&self, name: &str, min: u64, max: u64) -> Result<u64, StartError> {
        let value = self.value(name);
        let number = value.parse().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| invalid_value(name, value, &format!("a number from {min} to {max}")))
    }

    pub(super) fn count(&self, name: &str) -> Result<usize, StartError> {
        let number = self.number(name, 1, NUMBER_MAX as u64)?;
        Ok(number as usize)
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, StartError> {
        let Some(value) = self.text(name) else {
            return Ok(None);
        };
        let needs = "a duration such as 500ms, 10s or 1m30s";
        parse_seconds(value).map(Some).ok_or_else(|| invalid_value(name, value, needs))
    }

    /// Returns all values of a flag that may be repeated.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &String> {
        self.0.get_many::<String>(name).unwrap_or_default()
    }

    pub(super) fn rate(&self, name: &str) -> Result<Option<f64>, StartError> {
        let Some(value) = self.text(name) else {
            return Ok(None);
        };
        let rate = value.parse().ok().filter(|rate| (RATE_MIN..=RATE_MAX).contains(rate));
        let needs = "requests per second, from 0.001 to 1000000000";
        rate.map(Some).ok_or_else(|| invalid_value(name, value, needs))
    }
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

/// The command line of `kvstore bench`.
pub(in crate::cli) fn syntax() -> Syntax {
    Syntax {
        title: "kvstore bench: a load generator for this server and others",
        usage: vec![
            ("kvstore bench [flags] URL..", "send the request of the URL, as hey does"),
            ("kvstore bench -workload <name> [flags] URL..", "send kvstore requests to one node or several"),
            ("kvstore bench compare a.json b.json [-fail-if 'p99>+10%']", "compare two runs"),
        ],
        about: "Flags (one dash or two; -name value or -name=value):",
        flags: FLAGS.to_vec(),
        notes: vec![
            "A token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE in the environment, unless -H or -a authenticate \
             the client. It is sent only to kvstore nodes.",
            "With -workload, the report ends with what the requests cost the nodes, and what limited the run. That needs \
             access to /metrics.",
            "Exit codes: 0 done, 1 no server answers or a file cannot be written, 2 usage, 3 more requests failed than \
             -max-errors allows, 4 compare: a -fail-if condition holds by more than noise, 130 interrupted (the \
             measurements so far are shown)",
        ],
        subcommands: &["compare"],
        ..Syntax::default()
    }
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

    #[test]
    fn the_help_names_every_flag() {
        let help = syntax().help();
        for flag in FLAGS {
            assert!(help.contains(&format!("\n  -{} ", flag.name)), "{}", flag.name);
        }
    }
}
