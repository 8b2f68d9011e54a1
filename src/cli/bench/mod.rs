//! `kvstore bench`, the load generator's command line: turns the flags into a plan, runs the plan, and writes the
//! reports.
//!
//! An optional load phase writes the keys first. During the run, the threads' statistics feed a progress line and the
//! HdrHistogram log once a second. The text, JSON, CSV and HTML reports are made from the totals at the end.

pub(crate) mod compare;
mod dataset;
mod flags;
mod host;
mod nodes;
mod options;
mod reports;
mod request;
mod run;

use std::collections::BTreeMap;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

pub(super) use self::flags::Bench;
use self::options::BenchOptions;
use super::args::url::Url;
use super::args::{ArgError, Command, Help};
use super::config::{tls, tokens};
use super::{StartError, print_to};
use crate::base::hash::KeyHash;
use crate::base::time::nanos;
use crate::base::units::show_duration;
use crate::load::nodes::evaluate;
use crate::load::outcome::{Outcome, Run};
use crate::load::plan::{LoadPlan, Target, Workload, WorkloadOp};
use crate::load::report::bottleneck;
use crate::load::report::json::Extras;
use crate::load::report::timeliness::Timeliness;
use crate::load::stats::{Op, RequestStats};
use crate::load::template::Template;
use crate::remote::{HTTPS, once, resolve, split_scheme};
use crate::rt::stop::Stop;
use crate::rt::{linux, threaded};

/// The exit code when more requests have failed than allowed, or no request has completed.
const EXIT_FAILED: u8 = 3;
const EXIT_INTERRUPTED: u8 = 130;

/// The timeout of the probe requests that are sent to a target before and after the run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The share of requests for missing keys above which a warning is printed, because it is unlikely to be intended.
const MISSING_WARNING_SHARE: f64 = 0.01;
const SECOND_SIGNAL_MESSAGE: &str =
    "error: a second signal ends the run at once\nhint: no report is written, and -clean removes nothing more\n";

impl Command for Bench {
    const HELP: Help = Help {
        title: "kvstore bench: a load generator for this server and others",
        usage: &[
            ("kvstore bench [flags] URL..", "send the request of the URL, as hey does"),
            ("kvstore bench -workload <name> [flags] URL..", "send kvstore requests to one node or several"),
            ("kvstore bench compare a.json b.json [-fail-if 'p99>+10%']", "compare two runs"),
        ],
        about: "Flags (one dash or two; -name value or -name=value):",
        notes: &[
            "A token is taken from CLIENT_TOKEN or CLIENT_TOKEN_FILE in the environment, unless -H or -a authenticate \
             the client. It is sent only to kvstore nodes.",
            "With -workload, the report ends with what the requests cost the nodes, and what limited the run. That \
             needs access to /metrics.",
            "Exit codes: 0 done, 1 no server answers or a file cannot be written, 2 usage, 3 more requests failed \
             than -max-errors allows, 4 compare: a -fail-if condition holds by more than noise, 130 interrupted (the \
             measurements so far are shown)",
        ],
        subcommands: &["compare"],
        hint: flags::HELP_HINT,
        lists_help_flag: true,
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        measure(options::resolve(&self)?)
    }

    fn explain(error: ArgError) -> StartError {
        flags::explain(error)
    }
}

fn measure(mut options: BenchOptions) -> Result<ExitCode, StartError> {
    options.reports.check_files()?;
    let cpus = linux::available_cpus()?.len();
    tls::install_trust(options.urls.iter().map(|url| &url.authority))?;
    let (targets, unreachable) = targets(&options)?;
    for warning in &unreachable {
        print_to(&mut io::stderr(), &format!("warning: {warning}\n"));
    }
    options.plan.targets = targets;
    options.plan.threads = options.threads.unwrap_or(cpus).min(options.plan.connections);
    let token = token(&options)?;
    options.plan.fields.push_str(&token);
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, SECOND_SIGNAL_MESSAGE)
        .map_err(|error| StartError::new(format!("cannot watch for signals: {error}"), "try again"))?;
    let loaded = if options.plan.loaded { dataset::load(&options, &stop) } else { Ok(()) };
    let result = loaded.and_then(|()| run_and_report(&options, unreachable, cpus, &stop));
    let cleaned = if options.clean {
        dataset::clean(&options, result.as_ref().map_or(0, |of| of.total.keys_end))
    } else {
        Ok(())
    };
    let outcome = result?;
    cleaned?;
    Ok(exit_code(&outcome, options.max_errors))
}

/// Runs the plan and writes the reports. `unreachable` has a warning for each target that does not accept connections.
fn run_and_report(
    options: &BenchOptions,
    unreachable: Vec<String>,
    cpus: usize,
    stop: &Stop,
) -> Result<Outcome, StartError> {
    let plan = &options.plan;
    let mut machine = host::describe_host(cpus);
    machine.server_before = health(plan);
    let mut run_info = describe_run(options);
    if plan.query.is_empty()
        && let Some(level) = nodes::default_level(plan, &machine.server_before)
    {
        run_info.settings.insert("consistency".to_owned(), level);
    }
    run_info.began_unix_ms = threaded::wall_ms() + plan.warmup.as_millis() as u64;
    let progress = run::progress(options.quiet, "");
    let (result, samples) = nodes::sample_around(plan, stop, || run::run(plan, &run_info, stop, progress));
    let result = result?;
    machine.server_after = health(plan);
    let mut outcome = Outcome {
        run: run_info,
        machine,
        elapsed: result.elapsed,
        total: result.total,
        seconds: result.seconds,
        interrupted: result.interrupted,
        warnings: unreachable,
    };
    outcome.warnings.extend(warnings(&outcome, result.unsent));
    let checked = plan.verify.then(|| checked(plan, &outcome.total));
    if checked == Some(0) {
        let warning = "-verify has checked nothing: no value was read";
        outcome.warnings.push(warning.to_string());
    }
    let (nodes, left_out) = evaluate(&outcome, &samples);
    outcome.warnings.extend(left_out);
    let timeliness = options.reports_timeliness.then(|| Timeliness::of(&outcome.total, plan.timeout, result.unsent));
    let extras = Extras { nodes: nodes.as_ref(), within_timeout: timeliness.as_ref() };
    options.reports.write(&outcome, &result.hlog, checked, extras)?;
    Ok(outcome)
}

/// Returns the exit code of a finished run. `max_errors` is the allowed percentage of failed requests.
fn exit_code(outcome: &Outcome, max_errors: f64) -> ExitCode {
    let completed = outcome.total.ended();
    let failed = outcome.total.failed();
    if outcome.interrupted {
        ExitCode::from(EXIT_INTERRUPTED)
    } else if completed == 0 || failed as f64 * 100.0 > completed as f64 * max_errors {
        ExitCode::from(EXIT_FAILED)
    } else {
        ExitCode::SUCCESS
    }
}

/// Returns the targets that accept connections, and a warning for each of the others. Fails if no target does.
fn targets(options: &BenchOptions) -> Result<(Vec<Target>, Vec<String>), StartError> {
    let mut targets = Vec::new();
    let mut unreachable = Vec::new();
    for url in &options.urls {
        match target(url, options) {
            Ok(target) => targets.push(target),
            Err(error) => unreachable.push(error),
        }
    }
    if targets.is_empty() && !unreachable.is_empty() {
        return Err(unreachable.remove(0));
    }
    let left_out = |why: StartError| format!("{}; it gets no requests", why.error);
    Ok((targets, unreachable.into_iter().map(left_out).collect()))
}

fn target(url: &Url, options: &BenchOptions) -> Result<Target, StartError> {
    let connect_to = options.proxy.as_ref().unwrap_or(&url.authority);
    let (is_secure, authority) = split_scheme(&url.authority);
    if options.proxy.is_some() && (is_secure || split_scheme(connect_to).0) {
        return Err(StartError::usage("-x does not go with https://", "name the server itself, without a proxy"));
    }
    let (scheme, default_port) = if is_secure { (HTTPS, ":443") } else { ("", ":80") };
    let host = options.host.as_deref().or(authority.strip_suffix(default_port));
    let host = format!("{scheme}{}", host.unwrap_or(authority));
    let addresses = resolve(connect_to)
        .map_err(|error| StartError::new(format!("{connect_to}: {error}"), "is the name spelt right?"))?;
    let address = once::reachable(&host, &addresses).map_err(|error| {
        let why = format!("no answer from {connect_to}: {error}");
        StartError::new(why, tls::hint(&error).unwrap_or("is the server running, and is this its port?"))
    })?;
    // A request to a proxy has the absolute URL as its target (RFC 9112 3.2.2).
    let path = match &options.proxy {
        Some(_) => url.path.clone().after(&format!("http://{host}")),
        None => url.path.clone(),
    };
    Ok(Target { host, address, path })
}

/// Returns the `Authorization` header with the token from the environment, or an empty string. The token is sent only
/// to kvstore nodes. A workload implies such nodes; for any other request, the targets are probed first.
fn token(options: &BenchOptions) -> Result<String, StartError> {
    if options.authorized {
        return Ok(String::new());
    }
    let Some(credentials) = tokens::client_authorization()? else {
        return Ok(String::new());
    };
    if options.proxy.is_some() {
        let note = "CLIENT_TOKEN is not sent through a proxy; use -H to authenticate\n";
        print_to(&mut io::stderr(), note);
        return Ok(String::new());
    }
    let is_other = |target: &&Target| !once::is_node(*target, PROBE_TIMEOUT);
    if let Workload::Custom { .. } = options.plan.work
        && let Some(other) = options.plan.targets.iter().find(is_other)
    {
        let note = format!(
            "{} is not a kvstore node, so CLIENT_TOKEN is not sent; use -H to authenticate there\n",
            other.host
        );
        print_to(&mut io::stderr(), &note);
        return Ok(String::new());
    }
    Ok(format!("Authorization: {credentials}\r\n"))
}

/// Returns the first target's response to `GET /health`. It is requested only for workloads, which imply kvstore nodes,
/// so that other servers get no requests except the intended ones.
fn health(plan: &LoadPlan) -> String {
    if let Workload::Custom { .. } = plan.work {
        return String::new();
    }
    match once::get(&plan.targets[0], "/health", None, PROBE_TIMEOUT) {
        Ok((_, body)) => String::from_utf8_lossy(&body).trim().to_string(),
        Err(error) => error.to_string(),
    }
}

fn describe_run(options: &BenchOptions) -> Run {
    let plan = &options.plan;
    let argv: Vec<String> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let workload = match &plan.work {
        Workload::Custom { method, .. } => method.as_str(),
        _ => options.workload.unwrap_or_default(),
    };
    Run {
        command: std::iter::once("kvstore".to_owned()).chain(flags::redacted(&argv)).collect(),
        targets: plan.targets.iter().map(|target| target.host.clone()).collect(),
        workload: workload.to_string(),
        connections: plan.connections,
        threads: plan.threads,
        pipeline: plan.pipeline,
        rate_per_s: plan.rate,
        warmup_ns: nanos(plan.warmup),
        requests: plan.requests,
        duration_ns: plan.duration.map(nanos),
        began_unix_ms: 0,
        settings: settings(options),
    }
}

/// Returns the settings that [`Run`] has no fields for, and that must be equal for two runs to be comparable.
fn settings(options: &BenchOptions) -> BTreeMap<String, String> {
    let plan = &options.plan;
    let space = plan.work.space();
    let mut settings = vec![
        ("disable-keepalive", (!plan.keep_alive).to_string()),
        ("awake", plan.awake.to_string()),
        ("key-format", space.format.to_string()),
    ];
    if let Workload::Custom { body, .. } = &plan.work {
        let path = |url: &Url| String::from_utf8_lossy(&url.path.source()).into_owned();
        let paths: Vec<String> = options.urls.iter().map(path).collect();
        let hash = |body: &Template| KeyHash::of(&body.source()).fingerprint();
        let body = body.as_ref().map(hash);
        settings.extend([
            ("URL", paths.join(", ")),
            ("body", body.map_or("none".to_string(), |hash| format!("hash {hash:016x}"))),
        ]);
    } else {
        let level = plan.query.strip_prefix("consistency=");
        settings.extend([
            ("keys", space.keys.count().to_string()),
            ("dist", space.keys.distribution().to_string()),
            ("value-size", space.values.sizes().to_string()),
            ("values", if space.values.is_json() { "json" } else { "random" }.to_string()),
            ("ttl", plan.ttl.map_or("unset".to_string(), show_duration)),
            ("consistency", level.unwrap_or("unset").to_string()),
        ]);
        let share = |op: WorkloadOp| match &plan.work {
            Workload::Mix { ops, .. } => ops.iter().find(|(of, _)| *of == op).map(|of| of.1),
            _ => None,
        };
        if share(WorkloadOp::Batch).is_some() {
            settings.push(("batch-size", space.batch_items.to_string()));
        }
        if share(WorkloadOp::Scan).is_some() || matches!(plan.work, Workload::Queue { .. }) {
            settings.push(("scan-len", space.scan_rows.to_string()));
        }
        if let Workload::MultiGet { reads, .. } = plan.work {
            settings.extend([("batch-size", space.batch_items.to_string()), ("read-ratio", reads.to_string())]);
        }
        if options.workload == Some("mixed") {
            settings.push(("read-ratio", share(WorkloadOp::Get).unwrap_or(0).to_string()));
        }
    }
    let named = settings.into_iter();
    named.map(|(name, value)| (name.to_string(), value)).collect()
}

/// Returns warnings about conditions that make the figures less meaningful.
fn warnings(outcome: &Outcome, unsent: u64) -> Vec<String> {
    let total = &outcome.total;
    let mut warnings = Vec::new();
    if total.ended() == 0 {
        warnings.push("nothing was measured: no request ended".to_string());
    }
    if outcome.interrupted {
        warnings.push(format!(
            "interrupted after {:.1} s: these are the figures of a part of the run",
            outcome.elapsed.as_secs_f64()
        ));
    }
    warnings.extend(bottleneck::warnings(total, unsent));
    let missing: u64 = total.ops().map(|(_, of)| of.missing).sum();
    if missing as f64 > total.ended() as f64 * MISSING_WARNING_SHARE {
        warnings.push(format!(
            "{missing} of {} requests were for keys that do not exist: -load writes them first; after a -load, they \
             have expired, or were deleted or lost",
            total.ended()
        ));
    }
    let redirects = [301, 302, 303, 307, 308].map(|status| total.statuses.get(&status));
    let redirects: u64 = redirects.into_iter().flatten().sum();
    if redirects > 0 {
        warnings.push(format!("{redirects} answers were redirects, which are not followed: give the URL they lead to"));
    }
    warnings
}

/// Returns the number of values that were read, which `-verify` has compared with the written ones.
fn checked(plan: &LoadPlan, total: &RequestStats) -> u64 {
    let gets = total.op(Op::Get).map_or(0, |of| match plan.work {
        Workload::MultiGet { .. } => of.items,
        _ => of.ended - of.failed - of.missing,
    });
    gets + total.op(Op::Scan).map_or(0, |of| of.items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::command::parse;

    /// Nothing listens on port 1, so the error would be a different one if the target were contacted first.
    #[test]
    fn a_report_that_cannot_be_written_is_refused_at_the_start() {
        for flag in ["-json", "-csv", "-hdr", "-html"] {
            for path in ["/nobody/has/this", "/tmp"] {
                let refused = parse(&[flag, path, "127.0.0.1:1"]).and_then(Bench::run).expect_err("not to be written");
                let says = format!("{flag} {path}: cannot be written: ");
                assert!(refused.error.starts_with(&says), "{}", refused.error);
            }
        }
    }

    #[test]
    fn targets_that_are_down_are_left_out_and_named() {
        let listen = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port_of = |of: &std::net::TcpListener| of.local_addr().unwrap().to_string();
        let listener = listen();
        let there = port_of(&listener);
        // Nothing listens on the port of a dropped listener.
        let gone = port_of(&listen());
        let targets_of = |urls: &[&str]| targets(&options::resolve(&parse(urls)?)?);
        let (targets, unreachable) = targets_of(&[&gone, &there]).unwrap();
        assert_eq!((targets.len(), &targets[0].host), (1, &there));
        assert!(unreachable[0].starts_with(&format!("no answer from {gone}: ")));
        let refused = targets_of(&[&gone, &gone]).unwrap_err();
        assert!(refused.error.starts_with("no answer from"), "{refused:?}");
    }

    #[test]
    fn an_interrupted_run_gets_a_warning() {
        let mut outcome = Outcome { elapsed: Duration::from_millis(1_200), ..Outcome::default() };
        let warning_text = |outcome: &Outcome| warnings(outcome, 0).join("\n");
        assert!(!warning_text(&outcome).contains("interrupted"));
        outcome.interrupted = true;
        assert!(warning_text(&outcome).contains("interrupted after 1.2 s"));
    }

    #[test]
    fn settings_that_affect_results_are_recorded_in_the_report() {
        let settings_of = |line: &str| {
            let flags = parse(&Vec::from_iter(line.split(' '))).unwrap();
            settings(&options::resolve(&flags).unwrap())
        };
        let few = settings_of("-workload mixed -read-ratio 20 -keys 10 -value-size 10 h:1");
        assert_eq!((&*few["keys"], &*few["value-size"]), ("10", "10"));
        assert_eq!((&*few["read-ratio"], &*few["dist"]), ("20", "uniform"));
        assert!(!few.contains_key("scan-len") && !settings_of("h:1").contains_key("keys"));
        for (a, b, differ) in [
            ("h:1/a", "h:1/b?c={{seq}}", &["URL"][..]),
            ("-d x h:1", "-d y h:1", &["body"]),
            ("-d x h:1", "h:1", &["body"]),
            ("-workload mget h:1", "-workload mget -batch-size 5 -values json h:1", &["batch-size", "values"]),
            ("-workload mget h:1", "-workload mget -read-ratio 5 -ttl 1h h:1", &["read-ratio", "ttl"]),
            ("-awake h:1", "-key-format {seq} h:1/{{key}}", &["URL", "awake", "key-format"]),
        ] {
            let (a, b) = (settings_of(a), settings_of(b));
            let names = a.keys().filter(|name| a[*name] != b[*name]);
            assert_eq!(names.collect::<Vec<_>>(), differ);
        }
    }
}
