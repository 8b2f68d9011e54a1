//! Pure. Two runs side by side: how much the second differs from the first, and whether that is more than noise.

use std::time::Duration;

use super::fail_if::change;
use super::json::{OpReport, Report};
use super::metric::Metric;
use super::significance::{SECONDS_MIN, SIGNIFICANCE_LEVEL, Significance, test_significance};
use super::{ms, put};

/// Returns the table, which ends with a newline.
#[must_use]
pub(crate) fn compare(a: &Report, b: &Report) -> String {
    let mut out = String::new();
    for (name, report) in [("a", a), ("b", b)] {
        let command = sanitize(&report.run.command.join(" "));
        put(&mut out, format_args!("{name}: {command}\n"));
    }
    for difference in differences(a, b) {
        put(&mut out, format_args!("warning: {difference}\n"));
    }
    put(&mut out, format_args!("\n{:<22}{:>13}{:>13}{:>11}  seconds differ\n", "", "a", "b", "change"));
    for metric in Metric::ALL {
        let verdict = match test_significance(metric, a, b) {
            Significance::NotTested => String::new(),
            Significance::TooFew => "too few".to_owned(),
            Significance::PValue(p) if p < 0.001 => "yes (p < 0.001)".to_owned(),
            Significance::PValue(p) if p < SIGNIFICANCE_LEVEL => format!("yes (p = {p:.3})"),
            Significance::PValue(p) => format!("noise (p = {p:.2})"),
        };
        let row = row("", metric, Some(&a.totals), Some(&b.totals));
        let line = format!("{row}  {verdict}");
        put(&mut out, format_args!("{}\n", line.trim_end()));
    }
    if a.ops.len() > 1 || b.ops.len() > 1 {
        kinds(&mut out, a, b);
    }
    put(
        &mut out,
        format_args!(
            "\nLatencies in milliseconds. p: how often the seconds of two equal runs would differ as much by \
             chance\n(Mann-Whitney U; {SIGNIFICANCE_LEVEL} or more is called noise, fewer than {SECONDS_MIN} whole seconds say nothing). \
             It knows the seconds of these\ntwo runs and nothing of what else differed between them.\n"
        ),
    );
    out
}

/// Replaces control characters, so that an untrusted report cannot control the terminal.
fn sanitize(text: &str) -> String {
    let shown = |c: char| if c.is_control() { '?' } else { c };
    text.chars().map(shown).collect()
}

/// What makes the runs hard to compare.
fn differences(a: &Report, b: &Report) -> Vec<String> {
    let interrupted = [("a", a), ("b", b)].into_iter().filter_map(|(name, of)| {
        let seconds = of.elapsed_ns as f64 / 1e9;
        let message = format!("{name} was interrupted after {seconds:.1} s");
        of.interrupted.then_some(message)
    });
    let (ours, theirs) = (run_settings(a), run_settings(b));
    // A setting that only one report has may have been the same in both runs: reports of earlier versions say less.
    let both = ours.iter().filter_map(|(name, a)| {
        let (_, b) = theirs.iter().find(|(other, _)| other == name)?;
        (a != b).then_some((name, a, b))
    });
    let differ = both.map(|(name, a, b)| {
        let [name, a, b] = [name, a, b].map(|text| sanitize(text));
        format!("the runs differ in {name}: {a} and {b}")
    });
    interrupted.chain(differ).collect()
}

fn run_settings(report: &Report) -> Vec<(String, String)> {
    let run = &report.run;
    let machine = &report.machine;
    let rate = |rate: f64| format!("{rate} requests/s");
    let known = [
        ("targets", run.targets.join(", ")),
        ("workload", run.workload.clone()),
        ("connections", run.connections.to_string()),
        ("pipeline", run.pipeline.to_string()),
        ("threads", run.threads.to_string()),
        ("rate", run.rate_per_s.map_or("none".to_owned(), rate)),
        ("warmup", format!("{:?}", Duration::from_nanos(run.warmup_ns))),
        ("CPU", machine.cpu.clone()),
        ("CPUs", machine.cpus.to_string()),
        ("kernel", machine.kernel.clone()),
        ("governor", machine.governor.clone()),
    ];
    let known = known.map(|(name, value)| (name.to_owned(), value));
    let settings = run.settings.iter();
    let settings = settings.map(|(name, value)| {
        let shown = match &**name {
            "URL" | "body" => name.clone(),
            flag => format!("-{flag}"),
        };
        (shown, value.clone())
    });
    known.into_iter().chain(settings).collect()
}

fn kinds(out: &mut String, a: &Report, b: &Report) {
    let mut names: Vec<&str> = a.ops.iter().map(|kind| &*kind.op).collect();
    for kind in &b.ops {
        if !names.contains(&&*kind.op) {
            names.push(&kind.op);
        }
    }
    for name in names {
        let of = |report: &'_ Report| report.ops.iter().position(|kind| kind.op == name);
        let (in_a, in_b) = (of(a).map(|at| &a.ops[at]), of(b).map(|at| &b.ops[at]));
        out.push('\n');
        for metric in Metric::ALL {
            let row = row(&sanitize(name), metric, in_a, in_b);
            put(out, format_args!("{row}\n"));
        }
    }
}

fn row(kind: &str, metric: Metric, a: Option<&OpReport>, b: Option<&OpReport>) -> String {
    let figures = [a, b].map(|kind| metric.of(kind?));
    let cells = figures.map(|figure| match figure {
        None => "-".to_owned(),
        Some(nanos) if metric.is_latency() => format!("{:.3}", ms(nanos as u64)),
        Some(count) if metric == Metric::Failed => format!("{count:.0}"),
        Some(rate) => format!("{rate:.1}"),
    });
    let change = match figures {
        [Some(a), Some(b)] if a == b => "=".to_owned(),
        [Some(a), Some(b)] if a == 0.0 => format!("+{:.0}", b - a),
        [Some(a), Some(b)] => format!("{:+.1}%", change(a, b)),
        _ => "-".to_owned(),
    };
    let name = match kind {
        "" => metric.name().to_owned(),
        kind => format!("{kind} {}", metric.name()),
    };
    format!("{name:<22}{:>13}{:>13}{change:>11}", cells[0], cells[1])
}

#[cfg(test)]
mod tests {
    use super::super::super::outcome::Second;
    use super::super::example;
    use super::*;
    use crate::base::golden;

    /// A run of twelve seconds whose figures wander a little around a rate and a p99.
    fn long(rate: u64, p99_ns: u64) -> Report {
        let mut report = Report::of(&example::paced());
        let one = report.seconds[0];
        report.elapsed_ns = 12_400_000_000;
        report.run.duration_ns = None;
        report.seconds = (0..=12)
            .map(|second| {
                let vary = u64::from(second * 7 % 5);
                Second {
                    second,
                    // The last one is cut short.
                    requests: if second == 12 { 1 } else { rate + vary },
                    p99_ns: p99_ns + 1_000 * vary,
                    ..one
                }
            })
            .collect();
        report
    }

    #[test]
    fn golden_comparison() {
        let a = long(600, 900_000);
        let mut b = long(601, 2_000_000);
        b.run.connections = 100;
        b.run.command.push("\x1b[31m".to_owned());
        b.totals.requests_per_s *= 1.001;
        b.totals.failed = 0;
        b.totals.response.as_mut().expect("paced").p99_ns *= 2;
        b.ops.remove(0);
        let text = compare(&a, &b);
        assert!(!text.contains('\x1b'), "{text}");
        golden::check("bench/compare.txt", &text);
    }

    #[test]
    fn a_run_and_itself_are_equal() {
        let a = long(600, 900_000);
        let text = compare(&a, &a);
        assert!(!text.contains("yes (") && !text.contains("warning"), "{text}");
        assert!(text.contains("noise (p = 1.00)"), "{text}");
    }

    #[test]
    fn short_runs_are_inconclusive() {
        let short = Report::of(&example::paced());
        assert!(compare(&short, &short).contains("too few"));
    }

    #[test]
    fn differing_settings_are_reported() {
        let mut a = long(600, 1);
        let mut b = a.clone();
        b.interrupted = true;
        b.run.targets = vec!["elsewhere:80".to_owned()];
        b.run.settings.insert("keys".to_owned(), "9".to_owned());
        for (run, path) in [(&mut a.run, "/get"), (&mut b.run, "/put")] {
            run.settings.insert("URL".to_owned(), path.to_owned());
        }
        b.run.threads = 1;
        b.run.warmup_ns = 1_000_000_000;
        b.run.settings.remove("value-size");
        assert_eq!(
            differences(&a, &b),
            [
                "b was interrupted after 12.4 s",
                "the runs differ in targets: http://localhost:8081 and elsewhere:80",
                "the runs differ in threads: 2 and 1",
                "the runs differ in warmup: 0ns and 1s",
                "the runs differ in URL: /get and /put",
                "the runs differ in -keys: 1000 and 9",
            ]
        );
    }
}
