//! Checks the flags of `kvstore bench` against each other, and turns them into a plan. Host names are not resolved yet.

use std::time::Duration;

use super::flags::{Bench, HELP_HINT, RATE_MAX, TIMEOUT, invalid_value};
use super::reports::Reports;
use super::request::{fields, work};
use crate::cli::StartError;
use crate::cli::args::url::{Url, check_address_list, is_address, not_an_address, parse_node_list, url};
use crate::load::plan::{LoadPlan, MGET_WORKLOAD, QUEUE_WORKLOAD, Workload};
use crate::load::template::Template;

/// The options of a benchmark run.
#[derive(Debug)]
pub(super) struct BenchOptions {
    pub(super) urls: Vec<Url>,
    /// The plan without its targets and thread count, which depend on the reachable servers and on this host.
    pub(super) plan: LoadPlan,
    pub(super) threads: Option<usize>,
    /// The name of the workload, or `None` if the command line describes the request itself.
    pub(super) workload: Option<&'static str>,
    /// Whether the command line sets the `Authorization` field.
    pub(super) authorized: bool,
    pub(super) host: Option<String>,
    /// The `host:port` of the proxy that gets the requests.
    pub(super) proxy: Option<String>,
    /// The percentage of requests that may fail.
    pub(super) max_errors: f64,
    pub(super) reports: Reports,
    /// True if the command line has both a rate and a timeout.
    pub(super) reports_timeliness: bool,
    /// Remove the keys of the run when it is over.
    pub(super) clean: bool,
    pub(super) quiet: bool,
}

pub(super) fn resolve(flags: &Bench) -> Result<BenchOptions, StartError> {
    // A URL with a path names no node, and its commas belong to the request.
    let split = |list: &String| parse_node_list(list).unwrap_or_else(|_| vec![list.clone()]);
    let mut texts = Vec::new();
    for operand in &flags.operands {
        if parse_node_list(operand).is_ok() {
            check_address_list(operand)?;
        } else if url(operand).is_ok() && !is_address(operand) {
            return Err(not_an_address(operand));
        }
        // A single operand keeps the default port of a URL, as with other load generators.
        texts.extend(if operand.contains(',') { split(operand) } else { vec![operand.clone()] });
    }
    texts.extend(flags.urls.iter().flat_map(split));
    let urls = texts.iter().map(|text| url(text)).collect::<Result<Vec<_>, _>>()?;
    let options = options_for(flags, urls)?;
    check_flags_have_effect(flags, &options)?;
    Ok(options)
}

fn options_for(flags: &Bench, urls: Vec<Url>) -> Result<BenchOptions, StartError> {
    let fields = fields(flags)?;
    check_urls(flags, &urls)?;
    if flags.duration == Some(Duration::ZERO) {
        return Err(invalid_value("z", "0", "a duration such as 10s"));
    }
    let requests = flags.duration.is_none().then_some(flags.requests);
    // Connections beyond the number of requests would stay idle.
    let connections_max = usize::try_from(requests.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    let connections = flags.connections.min(connections_max);
    let plan = LoadPlan {
        targets: Vec::new(),
        threads: 0,
        requests,
        duration: flags.duration,
        connections,
        pipeline: pipeline(flags)?,
        rate: rate(flags, connections)?,
        warmup: flags.warmup,
        timeout: if flags.timeout == Some(Duration::ZERO) { Duration::MAX } else { flags.timeout.unwrap_or(TIMEOUT) },
        keep_alive: !flags.disable_keepalive,
        seed: flags.seed,
        awake: flags.awake,
        verify: flags.verify,
        loaded: flags.load,
        fields: fields.constant,
        query: flags.consistency.as_ref().map(|level| format!("consistency={level}")).unwrap_or_default(),
        ttl: flags.ttl,
        work: work(flags, fields.varying)?,
    };
    Ok(BenchOptions {
        urls,
        reports_timeliness: plan.rate.is_some() && flags.timeout.is_some_and(|timeout| !timeout.is_zero()),
        plan,
        threads: flags.cpus.map(|cpus| cpus as usize),
        workload: flags.workload,
        authorized: fields.authorized,
        host: flags.host.clone(),
        proxy: proxy(flags)?,
        max_errors: flags.max_errors,
        reports: Reports::from_flags(flags)?,
        clean: flags.clean,
        quiet: flags.quiet,
    })
}

fn check_urls(flags: &Bench, urls: &[Url]) -> Result<(), StartError> {
    if urls.is_empty() {
        // A flag whose value was forgotten consumes the URL as its value.
        let is_url = |value: &&str| {
            let port = value.split_once(':').map(|(_, port)| port);
            port.is_some_and(|port| port.starts_with("//") || port.starts_with(char::is_numeric))
        };
        let files = [
            ("D", &flags.body_file),
            ("json", &flags.json),
            ("csv", &flags.csv),
            ("hdr", &flags.hdr),
            ("html", &flags.html),
        ];
        let taken = files.into_iter().find_map(|(flag, file)| Some((flag, file.as_deref().filter(is_url)?)));
        if let Some((flag, url)) = taken {
            return Err(StartError::usage(
                format!("-{flag} took {url:?} for its file: there is no URL left"),
                format!("-{flag} <file> {url}"),
            ));
        }
        let example = "kvstore bench -n 10000 -c 50 \"http://localhost:8081/get?key=a\"";
        return Err(StartError::usage("bench needs a URL", example));
    }
    let Some(name) = flags.workload else {
        return Ok(());
    };
    let no_path = Template::parse("/").expect("a constant");
    match urls.iter().find(|url| url.path != no_path) {
        None => Ok(()),
        Some(url) => Err(StartError::usage(
            format!("the workload {name} makes its own requests: the URL must not have a path"),
            format!("{}, or leave -workload out", url.authority),
        )),
    }
}

/// Rejects a flag that would have no effect, because the user expects one.
fn check_flags_have_effect(flags: &Bench, options: &BenchOptions) -> Result<(), StartError> {
    let keyed = match &options.plan.work {
        Workload::Mix { .. } | Workload::MultiGet { .. } | Workload::Queue { .. } | Workload::Transfer { .. } => true,
        Workload::Custom { fields, body, .. } => {
            let in_url = options.urls.iter().any(|url| url.path.has_keys());
            in_url || fields.has_keys() || body.as_ref().is_some_and(Template::has_keys)
        }
    };
    let mixed = matches!(options.workload, Some("mixed" | MGET_WORKLOAD));
    let any = options.workload.is_some();
    let writes = any || options.plan.loaded;
    let keys = "-workload, -load or {{key}} in the request";
    for (flag, is_given, is_used, needs) in [
        ("verify", flags.verify, any, "-workload, whose values are known"),
        ("clean", flags.clean, writes, "-workload or -load, whose keys are known"),
        ("read-ratio", flags.read_ratio.is_some(), mixed, "-workload mixed or mget"),
        ("scan-len", flags.scan_len.is_some(), any, "-workload"),
        ("consistency", flags.consistency.is_some(), writes, "-workload or -load"),
        ("value-size", flags.value_size.is_some(), writes, "-workload or -load"),
        ("values", flags.values.is_some(), writes, "-workload or -load"),
        (
            "ttl",
            flags.ttl.is_some(),
            options.plan.loaded || options.plan.work.writes_values(),
            "-load, or a -workload that writes values",
        ),
        ("batch-size", flags.batch_size.is_some(), writes, "-workload or -load"),
        ("keys", flags.keys.is_some(), writes || keyed, keys),
        ("key-format", flags.key_format.is_some(), writes || keyed, keys),
        ("dist", flags.dist.is_some(), keyed, "-workload or {{key}} in the request"),
    ] {
        if !is_used && is_given {
            let error = format!("-{flag} does nothing without {needs}");
            return Err(StartError::usage(error, HELP_HINT));
        }
    }
    Ok(())
}

/// Returns the proxy's `host:port`. A proxy is allowed only for an explicit request, because the requests of a workload
/// and of `-load` are meant for the nodes themselves.
fn proxy(flags: &Bench) -> Result<Option<String>, StartError> {
    let Some(text) = &flags.proxy else {
        return Ok(None);
    };
    if flags.workload.is_some() || flags.load {
        let error = "-x does not go with -workload and -load, which talk to the nodes themselves";
        return Err(StartError::usage(error, HELP_HINT));
    }
    match url(text) {
        Ok(proxy) if proxy.path == Template::parse("/").expect("a constant") => Ok(Some(proxy.authority)),
        // The value is not quoted in the error, because it may contain a password.
        _ => Err(StartError::usage(
            "-x needs the host:port of an HTTP proxy",
            "a password goes into -H \"Proxy-Authorization: Basic ...\"",
        )),
    }
}

/// Returns the rate in requests per second over all connections.
fn rate(flags: &Bench, connections: usize) -> Result<Option<f64>, StartError> {
    let from_q = flags.rate_per_connection.map(|each| each * connections as f64);
    match (from_q, flags.rate) {
        (Some(_), Some(_)) => Err(StartError::usage(
            "-q and -rate are two ways to say one thing",
            "-q is per connection, -rate over all of them",
        )),
        (Some(all), None) if all > RATE_MAX => Err(StartError::usage(
            format!("-q for {connections} connections comes to {all} requests per second"),
            format!("at most {RATE_MAX}"),
        )),
        (from_q, from_rate) => Ok(from_rate.or(from_q)),
    }
}

fn pipeline(flags: &Bench) -> Result<usize, StartError> {
    let pipeline = flags.pipeline;
    let is_sequential = matches!(flags.workload, Some("ycsb-f" | QUEUE_WORKLOAD));
    if pipeline > 1 && (is_sequential || flags.disable_keepalive) {
        return Err(StartError::usage(
            format!("-pipeline {pipeline} does not go with -disable-keepalive, ycsb-f or queue"),
            "their next request needs the response to the previous one",
        ));
    }
    Ok(pipeline)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::command::parse;

    fn parsed(words: &[&str]) -> Result<BenchOptions, StartError> {
        resolve(&parse(words)?)
    }

    fn run(words: &[&str]) -> BenchOptions {
        parsed(words).unwrap_or_else(|error| panic!("{words:?}: {error}"))
    }

    #[test]
    fn the_command_lines_of_hey_are_understood() {
        let body = r#"{"key":"bench:{{.RequestNumber}}","value":"data"}"#;
        let field = "Content-Type: application/json";
        let url = "http://localhost:8081/put";
        let words = ["-n", "10000", "-c", "50", "-m", "POST", "-H", field, "-d", body, url];
        let options = run(&words);
        assert_eq!((options.plan.requests, options.plan.connections), (Some(10_000), 50));
        assert_eq!(options.plan.fields, "Content-Type: application/json\r\n");
        assert_eq!(options.urls[0].authority, "localhost:8081");
        assert!(matches!(&options.plan.work, Workload::Custom { method, body: Some(_), .. } if method == "POST"));
        let options = run(&["-z", "10s", "-q", "5", "-c", "4", "-disable-keepalive", "-t", "3", "h:1"]);
        assert_eq!(options.plan.duration, Some(Duration::from_secs(10)));
        assert_eq!((options.plan.requests, options.plan.rate), (None, Some(20.0)));
        assert_eq!((options.plan.keep_alive, options.plan.timeout), (false, Duration::from_secs(3)));
        let options = run(&["-a", "u:p", "-H", "X-A: 1", "-H=X-B:2", "-T", "text/html", "http://h"]);
        assert_eq!(options.plan.fields, "X-A: 1\r\nX-B: 2\r\nContent-Type: text/html\r\nAuthorization: Basic dTpw\r\n");
        assert_eq!(options.urls[0].authority, "h:80");
        assert!(options.authorized && !run(&["-H", "X: authorization:", "h:1"]).authorized);
        assert_eq!(run(&["-n", "3", "h:1"]).plan.connections, 3, "more would be idle");
    }

    #[test]
    fn a_header_is_sent_once_and_may_have_placeholders() {
        let options = run(&["-T", "a/b", "-H", "content-type: c/d", "-duration", "2s", "h:1"]);
        assert_eq!(options.plan.fields, "content-type: c/d\r\n");
        assert_eq!(options.plan.duration, Some(Duration::from_secs(2)));
        let options = run(&["-m", "post", "-H", "X-Id: {{uuid}}", "-H", "X: 1", "HTTP://h"]);
        assert_eq!(options.plan.fields, "X: 1\r\n");
        let Workload::Custom { method, fields, body: Some(body), .. } = options.plan.work else {
            panic!("a request with an empty body")
        };
        assert_eq!((&*method, body), ("POST", Template::default()));
        assert_eq!(fields, Template::parse("X-Id: {{uuid}}\r\n").unwrap());
    }

    #[test]
    fn flags_that_have_an_effect_are_accepted() {
        for words in [
            &["-keys", "9", "-dist", "sequential", "http://h/{{key}}"][..],
            &["-keys", "9", "-H", "X: {{key}}", "h:1"],
            &["-keys", "9", "-d", "{{key}}", "h:1"],
            &["-keys", "9", "-value-size", "9", "-load", "http://h/get?key=bench:00000001"],
            &["-read-ratio", "9", "-workload", "mixed", "h:1"],
            &["-read-ratio", "9", "-ttl", "1h", "-values", "json", "-workload", "mget", "h:1"],
            &["-ttl", "1h", "-load", "-workload", "get", "h:1"],
            &["-verify=false", "h:1"],
        ] {
            run(words);
        }
    }

    #[test]
    fn workloads_and_their_distributions() {
        let of = |words: &[&str]| run(words).plan.work.space().keys.distribution().to_string();
        assert_eq!(of(&["-workload", "mixed", "h:1"]), "uniform");
        assert_eq!(of(&["-workload", "ycsb-a", "h:1"]), "scrambled-zipfian");
        assert_eq!(of(&["-workload", "ycsb-d", "h:1"]), "latest");
        assert_eq!(of(&["-workload", "ycsb-a", "-dist", "hotset:10/90", "h:1"]), "hotset:10/90");
        let options = run(&["-workload", "put", "-consistency", "quorum", "h:1", "http://h:2/"]);
        assert_eq!((options.plan.query.as_str(), options.urls.len()), ("consistency=quorum", 2));
    }

    #[test]
    fn ycsb_workloads_default_to_the_ycsb_value_size() {
        for (words, bytes) in [
            (&["-workload", "ycsb-a", "h:1"][..], "1000"),
            (&["-workload", "ycsb-f", "-value-size", "9", "h:1"], "9"),
            (&["-workload", "mixed", "h:1"], "100"),
        ] {
            let sizes = run(words).plan.work.space().values.sizes();
            assert_eq!(sizes.to_string(), bytes, "{words:?}");
        }
    }

    fn refuses(words: &[&str], expected: &str) {
        let refused = parsed(words).expect_err(&format!("{words:?}"));
        assert!(refused.error.contains(expected), "{words:?}: {}", refused.error);
        assert_eq!(refused.exit, 2, "{words:?}");
    }

    #[test]
    fn ineffective_and_conflicting_flags_are_rejected() {
        for (words, expected) in [
            (&["-verify", "h:1"][..], "-verify does nothing without -workload"),
            (&["-keys", "9", "h:1"], "-keys does nothing without -workload"),
            (&["-read-ratio", "9", "-workload", "get", "h:1"], "-read-ratio does nothing without -workload mixed"),
            (&["-ttl", "1h", "-workload", "mget", "h:1"], "-ttl does nothing without -load"),
            (&["-ttl", "1h", "-workload", "mixed", "-read-ratio", "100", "h:1"], "-ttl does nothing without -load"),
            (&["-ttl", "1h", "-m", "PUT", "h:1/kv/a"], "-ttl does nothing without -load"),
            (&["-ttl", "1h", "-workload", "transfer", "h:1"], "-ttl does not go with -workload transfer"),
            (&["-values", "json", "h:1"], "-values does nothing without -workload"),
            (&["-workload", "mget", "-keys", "9", "h:1"], "-batch-size \"100\": an mget reads different keys"),
            (&["-json", "http://h:1/"], "-json took \"http://h:1/\" for its file"),
            (&["-json", "-", "-o", "csv", "h:1"], "one report too many"),
            (&["-json", "-", "-csv", "-", "h:1"], "one report too many"),
            (&["-csv", "localhost:81/x"], "-csv took \"localhost:81/x\""),
        ] {
            refuses(words, expected);
        }
    }

    #[test]
    fn usage_errors_name_the_flag() {
        for (words, expected) in [
            (&[][..], "bench needs a URL"),
            (&["-workload", "get", "h:1/get"], "must not have a path"),
            (&["-workload", "gets", "h:1"], "-workload \"gets\": one of get, put"),
            (&["-workload", "get", "-m", "PUT", "h:1"], "-m does not go with -workload"),
            (&["-workload", "mget", "-batch-size", "1001", "h:1"], "at most 1000 keys"),
            (&["-workload", "put", "-ttl", "0", "h:1"], "-ttl \"0\": ttl is"),
            (&["-workload", "put", "-ttl", "-1h", "h:1"], "-ttl \"-1h\": ttl is"),
            (&["-workload", "put", "-values", "100", "h:1"], "-values \"100\": random or json"),
            (&["-n", "0", "h:1"], "-n \"0\": a number from 1"),
            (&["-z", "soon", "h:1"], "-z \"soon\": a duration"),
            (&["-z", "0s", "h:1"], "-z \"0\": a duration"),
            (&["-rate", "0", "h:1"], "from 0.001"),
            (&["-rate", "1e-20", "h:1"], "from 0.001"),
            (&["-q", "1e9", "-c", "9", "h:1"], "comes to"),
            (&["-host", "a\r\nX: y", "h:1"], "-host"),
            (&["http://h:1/a b"], "percent-encoded"),
            (&["http://h:1/{{seq}} b"], "percent-encoded"),
            (&["-q", "1", "-rate", "1", "h:1"], "two ways to say one thing"),
            (&["-pipeline", "2", "-disable-keepalive", "h:1"], "does not go with"),
            (&["-d", "{{sequence}}", "h:1"], "-d, byte 0: {{sequence}} is none of"),
            (&["-d", "a", "-D", "b", "h:1"], "two bodies"),
            (&["-H", "Host: x", "h:1"], "made by bench itself"),
            (&["-H", "X: {{seqq}}", "h:1"], "-H, byte 3: {{seqq}}"),
            (&["-H", "X: {{seq}}", "-workload", "get", "h:1"], "-H with {{..}} does not go with -workload"),
            (&["http://u:p@h:1/"], "a user and password before \"h:1\""),
            (&["-H", "no colon", "h:1"], "a field is"),
            (&["-dist", "zipf", "h:1"], "-dist \"zipf\": uniform"),
            (&["-consistency", "two", "h:1"], "one, quorum or all"),
            (&["-consistancy", "one", "h:1"], "unknown flag -consistancy"),
            (&["ftp://h:1/"], "not an http:// URL"),
            (&["http://h:99999/"], "the port"),
            (&["http:///x"], "no host"),
            (&["-n"], "-n needs a value"),
        ] {
            refuses(words, expected);
        }
        let near = parsed(&["-consistancy", "one", "h:1"]).expect_err("misspelt");
        assert!(near.hint.contains("did you mean -consistency?"), "{}", near.hint);
    }
}
