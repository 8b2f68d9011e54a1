//! Pure. Regression thresholds: conditions under which a comparison of two runs fails, for use in CI.
//!
//! ```text
//! conditions  condition ("," condition)*
//! condition   metric (">" | "<") ["+" | "-"] number ["%"]
//! metric      rate | p50 | p90 | p99 | p99.9 | max | failed
//! ```
//!
//! `%` stands for the change from the first run to the second; without it the second run's figure counts. `p99>+10%`:
//! the second run's p99 is more than a tenth above that of the first. Latencies are compared in percent only.
//!
//! A change that may be noise does not fail. A change between runs that are too short to test for significance does
//! fail, because CI would otherwise pass slower versions whenever its runs are short.

use std::fmt;

use super::json::Report;
use super::metric::Metric;
use super::significance::{SECONDS_MIN, SIGNIFICANCE_LEVEL, Significance, test_significance};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FailIf {
    metric: Metric,
    /// Whether figures above the bound fail; otherwise those below it do.
    above: bool,
    bound: f64,
    percent: bool,
    /// The condition as the user typed it.
    text: String,
}

/// A condition that holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TriggeredCondition {
    /// False if the change may be noise.
    pub fails: bool,
    /// A description of the condition and the measured value or change.
    pub why: String,
}

/// A syntax error in a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConditionParseError {
    /// The number of bytes before what cannot be understood.
    pub offset: usize,
    pub why: String,
}

impl fmt::Display for ConditionParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}: {}", self.offset, self.why)
    }
}

impl std::error::Error for ConditionParseError {}

/// The change from `a` to `b` in percent of `a`; infinite from zero to anything else.
pub(super) fn change(a: f64, b: f64) -> f64 {
    match (a == 0.0, b == 0.0) {
        (true, true) => 0.0,
        (true, false) => f64::INFINITY,
        (false, _) => (b - a) / a * 100.0,
    }
}

/// Parses one or more conditions.
pub(crate) fn parse(text: &str) -> Result<Vec<FailIf>, ConditionParseError> {
    let mut conditions = Vec::new();
    let mut offset = 0;
    for part in text.split(',') {
        conditions.push(condition(part, offset)?);
        offset += part.len() + 1;
    }
    Ok(conditions)
}

fn condition(text: &str, before: usize) -> Result<FailIf, ConditionParseError> {
    let refused = |offset: usize, why: String| ConditionParseError { offset: before + offset, why };
    let start = text.len() - text.trim_start().len();
    let Some(sign) = text.find(['>', '<']) else {
        return Err(refused(text.len(), "> or < is missing".to_owned()));
    };
    let name = text[..sign].trim();
    let found = Metric::ALL.into_iter().find(|metric| metric.name() == name);
    let Some(metric) = found else {
        let known = Metric::ALL.map(Metric::name).join(", ");
        return Err(refused(start, format!("{name:?} is none of {known}")));
    };
    let rest = &text[sign + 1..];
    let at = sign + 1 + (rest.len() - rest.trim_start().len());
    let rest = rest.trim();
    let (number, percent) = match rest.strip_suffix('%') {
        Some(number) => (number.trim_end(), true),
        None => (rest, false),
    };
    if !number.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return Err(refused(at, "a number is missing".to_owned()));
    }
    let digits = |c: char| c.is_ascii_digit() || c == '.';
    let bound = number.parse::<f64>().ok();
    let bound = bound.filter(|_| number[1..].chars().all(digits));
    let Some(bound) = bound else {
        return Err(refused(at, format!("{number:?} is not a number")));
    };
    if metric.is_latency() && !percent {
        let why = "latencies are compared in percent, such as +10%";
        return Err(refused(at + number.len(), why.to_owned()));
    }
    Ok(FailIf { metric, above: text[sign..].starts_with('>'), bound, percent, text: text.trim().to_owned() })
}

impl FailIf {
    /// Evaluates the condition for two runs, and returns `None` if it does not hold. A latency condition fails if a run
    /// has no responses.
    #[must_use]
    pub(crate) fn holds(&self, a: &Report, b: &Report) -> Option<TriggeredCondition> {
        let text = &self.text;
        let name = self.metric.name();
        let fails = |why: String| Some(TriggeredCondition { fails: true, why });
        let (Some(first), Some(second)) = (self.metric.of(&a.totals), self.metric.of(&b.totals)) else {
            return fails(format!("{text}: there is no {name}, nothing was answered"));
        };
        let change = change(first, second);
        let holds_for = |figure: f64| if self.above { figure > self.bound } else { figure < self.bound };
        if !holds_for(if self.percent { change } else { second }) {
            return None;
        }
        if !self.percent {
            return fails(format!("{text}: {name} is {second:.1}"));
        }
        let why = format!("{text}: {name} changed by {change:+.1}%");
        if holds_for(0.0) {
            // This condition fails unchanged runs too: it demands a change, and noise is not one.
            return fails(why);
        }
        match test_significance(self.metric, a, b) {
            Significance::NotTested => fails(why),
            Significance::PValue(p) if p < SIGNIFICANCE_LEVEL => fails(why),
            Significance::PValue(p) => {
                Some(TriggeredCondition { fails: false, why: format!("{why}, which may be noise (p = {p:.2})") })
            }
            Significance::TooFew => {
                fails(format!("{why}; the runs are too short to rule out noise, {SECONDS_MIN} s or more are needed"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::outcome::Second;
    use super::super::example;
    use super::*;

    fn messages(text: &str, a: &Report, b: &Report) -> Vec<String> {
        let conditions = parse(text).expect("conditions");
        let held = conditions.iter().filter_map(|of| of.holds(a, b));
        held.filter(|held| held.fails).map(|held| held.why).collect()
    }

    /// A run of ten seconds, each like the first one of the report except for what `vary` changes.
    fn long(report: &Report, vary: impl Fn(u64, &mut Second)) -> Report {
        let one = report.seconds[0];
        let second = |at: u32| {
            let mut second = Second { second: at, ..one };
            vary(u64::from(at * 7 % 5), &mut second);
            second
        };
        Report { elapsed_ns: 10_000_000_000, seconds: (0..10).map(second).collect(), ..report.clone() }
    }

    /// Two runs of which the second is slower by every figure, in each of its seconds.
    fn slower() -> (Report, Report) {
        let a = Report::of(&example::closed());
        let mut b = long(&a, |vary, second| {
            second.requests = 900 + vary;
            second.p99_ns = second.p99_ns * 5 / 4 + vary;
        });
        let a = long(&a, |vary, second| {
            second.requests += vary;
            second.p99_ns += vary;
        });
        b.totals.service.p99_ns = a.totals.service.p99_ns * 5 / 4;
        b.totals.requests_per_s = a.totals.requests_per_s * 0.9;
        b.totals.failed = 3;
        (a, b)
    }

    #[test]
    fn conditions_hold_or_do_not() {
        let (a, b) = slower();
        assert_eq!(
            messages("p99>+10%, rate < -5%,failed>0", &a, &b),
            ["p99>+10%: p99 changed by +25.0%", "rate < -5%: rate changed by -10.0%", "failed>0: failed is 3.0"]
        );
        assert!(messages("p99>30%,rate<-15%,failed>3,p50>0%,max<-0.1%", &a, &b).is_empty());
        assert_eq!(messages("rate<901", &a, &b), ["rate<901: rate is 900.0"]);
        assert!(messages("rate<900", &a, &b).is_empty());
        assert_eq!(messages("failed>+5%", &a, &b), ["failed>+5%: failed changed by +inf%"]);
        assert!(messages("p99>+10%,rate<-5%,failed>0,failed>0%", &a, &a).is_empty());
    }

    #[test]
    fn noise_passes_and_inconclusive_runs_fail() {
        let (a, mut b) = slower();
        b.seconds.clone_from(&a.seconds);
        let conditions = parse("p99>+10%,rate<-5%,failed>0%,p90>0%").expect("conditions");
        let held: Vec<TriggeredCondition> = conditions.iter().filter_map(|of| of.holds(&a, &b)).collect();
        let fails: Vec<bool> = held.iter().map(|held| held.fails).collect();
        assert_eq!(fails, [false, false, true], "failures are no noise");
        assert_eq!(held[0].why, "p99>+10%: p99 changed by +25.0%, which may be noise (p = 1.00)");
        assert_eq!(messages("p99>-10%", &a, &a).len(), 1, "no better, which was asked");
        b.seconds.truncate(3);
        assert_eq!(
            messages("p99>+10%,rate<-5%,rate<901", &a, &b),
            [
                "p99>+10%: p99 changed by +25.0%; the runs are too short to rule out noise, 8 s or more are needed",
                "rate<-5%: rate changed by -10.0%; the runs are too short to rule out noise, 8 s or more are needed",
                "rate<901: rate is 900.0",
            ]
        );
    }

    #[test]
    fn the_response_time_is_what_counts_where_there_is_one() {
        let a = Report::of(&example::paced());
        let mut b = a.clone();
        b.totals.service.p99_ns *= 100;
        assert!(messages("p99>+10%", &a, &b).is_empty());
        b.totals.response.as_mut().expect("paced").p99_ns *= 2;
        assert_eq!(messages("p99>+10%", &a, &b).len(), 1);
    }

    #[test]
    fn a_run_without_responses_does_not_count_as_fast() {
        let (a, mut b) = slower();
        b.totals.service.answers = 0;
        b.totals.service.p99_ns = 0;
        assert_eq!(messages("p99>+10%", &a, &b), ["p99>+10%: there is no p99, nothing was answered"]);
    }

    #[test]
    fn parse_errors_report_their_offset() {
        for (text, offset, why) in [
            ("", 0, "> or < is missing"),
            ("p99", 3, "> or < is missing"),
            ("p98>1%", 0, "\"p98\" is none of rate, p50, p90, p99, p99.9, max, failed"),
            ("failed>0, p98>1%", 10, "\"p98\" is none of"),
            ("p99>", 4, "a number is missing"),
            ("p99> x%", 5, "a number is missing"),
            ("p99>1x%", 4, "\"1x\" is not a number"),
            ("rate>1e5", 5, "\"1e5\" is not a number"),
            ("p99>+%", 4, "\"+\" is not a number"),
            ("p99>+inf%", 4, "is not a number"),
            ("p99>10", 6, "latencies are compared in percent"),
            ("p99>=10%", 4, "a number is missing"),
            ("failed>0,", 9, "> or < is missing"),
        ] {
            let refused = parse(text).expect_err(text);
            assert_eq!(refused.offset, offset, "{text}: {refused:?}");
            assert!(refused.why.contains(why), "{text}: {refused:?}");
        }
    }
}
