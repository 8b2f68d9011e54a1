//! Pure. Tests whether the difference between two runs is statistically significant, with their seconds as samples.
//!
//! The Mann-Whitney U test asks how often a second of one run beats a second of the other. It assumes nothing about the
//! distribution, which suits a p99, and a single slow second does not sway it. It cannot tell why runs differ: a host
//! that was busy during one of them also causes a significant difference. Only more runs can rule that out.

use super::super::outcome::Second;
use super::json::Report;
use super::metric::Metric;

/// With fewer seconds than this in either run there is no verdict: the normal approximation is rough below 8.
pub(super) const SECONDS_MIN: usize = 8;

/// A difference is called real if chance alone makes one as large in less than this share of cases.
pub(super) const SIGNIFICANCE_LEVEL: f64 = 0.01;

/// Whether a figure of two runs differs by more than noise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Significance {
    /// Not tested. Failures come in bursts, and the test would treat a thousand in one second as a single outlier.
    NotTested,
    /// There are too few seconds, or too few with responses.
    TooFew,
    /// The p-value. Below [`SIGNIFICANCE_LEVEL`], the difference is significant.
    PValue(f64),
}

pub(super) fn test_significance(metric: Metric, a: &Report, b: &Report) -> Significance {
    if metric == Metric::Failed {
        return Significance::NotTested;
    }
    let [a, b] = [a, b].map(|report| -> Vec<f64> {
        let seconds = complete_seconds(report).iter();
        seconds.filter_map(|of| metric.of_second(of)).collect()
    });
    mann_whitney(&a, &b).map_or(Significance::TooFew, Significance::PValue)
}

/// The seconds of a run, without the last one if it was cut short, and without those after the planned end, in which
/// only late responses came: their rates would be too low.
fn complete_seconds(report: &Report) -> &[Second] {
    let planned = report.run.duration_ns.unwrap_or(u64::MAX);
    let end = report.elapsed_ns.min(planned);
    let is_complete = |of: &Second| (u64::from(of.second) + 1) * 1_000_000_000 <= end;
    let count = report.seconds.iter().take_while(|of| is_complete(of)).count();
    &report.seconds[..count]
}

/// Two-sided probability that chance alone makes such a difference. Returns `None` for too few seconds.
fn mann_whitney(a: &[f64], b: &[f64]) -> Option<f64> {
    if a.len() < SECONDS_MIN || b.len() < SECONDS_MIN {
        return None;
    }
    Some(normal_approximation(a, b))
}

fn normal_approximation(a: &[f64], b: &[f64]) -> f64 {
    let mut all: Vec<(f64, bool)> = a.iter().map(|sample| (*sample, true)).collect();
    all.extend(b.iter().map(|sample| (*sample, false)));
    all.sort_unstable_by(|x, y| x.0.total_cmp(&y.0));
    let mut rank_sum = 0.0;
    let mut ties = 0.0;
    let mut before = 0;
    for equal in all.chunk_by(|x, y| x.0 == y.0) {
        let count = equal.len() as f64;
        // Equal figures share the mean of their ranks.
        let rank = before as f64 + f64::midpoint(count, 1.0);
        rank_sum += rank * equal.iter().filter(|(_, of_a)| *of_a).count() as f64;
        ties += count.powi(3) - count;
        before += equal.len();
    }
    let (n, m) = (a.len() as f64, b.len() as f64);
    let both = n + m;
    let u = rank_sum - n * (n + 1.0) / 2.0;
    let variance = n * m / 12.0 * (both + 1.0 - ties / (both * (both - 1.0)));
    if variance <= 0.0 {
        return 1.0;
    }
    let distance = ((u - n * m / 2.0).abs() - 0.5).max(0.0);
    erfc(distance / (2.0 * variance).sqrt()).min(1.0)
}

/// 2/√π ∫ exp(-t²) dt from `x` to infinity, for `x` of at least 0. The relative error of this Chebyshev fit (Numerical
/// Recipes, `erfcc`) is below 1.2e-7.
fn erfc(x: f64) -> f64 {
    const FIT: [f64; 10] = [
        0.170_872_77,
        -0.822_152_23,
        1.488_515_87,
        -1.135_203_98,
        0.278_868_07,
        -0.186_288_06,
        0.096_784_18,
        0.374_091_96,
        1.000_023_68,
        -1.265_512_23,
    ];
    let t = 1.0 / (1.0 + x / 2.0);
    let sum = FIT.iter().fold(0.0, |sum, of| sum * t + of);
    t * (sum - x * x).exp()
}

#[cfg(test)]
mod tests {
    use super::super::example;
    use super::*;

    fn close(found: f64, expected: f64) {
        assert!((found - expected).abs() < 1e-6, "{found} is not {expected}");
    }

    /// The example in the documentation of SciPy's `mannwhitneyu`, and one with ties.
    #[test]
    fn known_results() {
        let males = [19.0, 22.0, 16.0, 29.0, 24.0];
        let females = [20.0, 11.0, 17.0, 12.0];
        close(normal_approximation(&males, &females), 0.111_346_886_5);
        close(normal_approximation(&females, &males), 0.111_346_886_5);
        let tied = [1.0, 2.0, 2.0, 3.0, 3.0, 3.0, 4.0, 5.0];
        let others = [2.0, 3.0, 4.0, 4.0, 5.0, 6.0, 6.0, 7.0, 7.0];
        close(normal_approximation(&tied, &others), 0.028_273_367_8);
        close(erfc(0.0), 1.0);
        close(erfc(1.0), 0.157_299_207_1);
    }

    #[test]
    fn an_incomplete_second_is_not_a_sample() {
        let mut report = Report::of(&example::paced());
        assert_eq!(complete_seconds(&report).len(), 3);
        report.elapsed_ns = 2_900_000_000;
        assert_eq!(complete_seconds(&report).len(), 2);
        report.elapsed_ns = 9_000_000_000;
        report.run.duration_ns = Some(1_000_000_000);
        assert_eq!(complete_seconds(&report).len(), 1, "what came late");
    }

    #[test]
    fn equal_runs_do_not_differ_and_shifted_ones_do() {
        let a: Vec<f64> = (0..20).map(|n| f64::from(n % 7)).collect();
        let shifted: Vec<f64> = a.iter().map(|sample| sample + 10.0).collect();
        assert!(mann_whitney(&a, &a).expect("enough") > 0.9);
        assert!(mann_whitney(&a, &shifted).expect("enough") < 1e-6);
        assert_eq!(mann_whitney(&[5.0; 9], &[5.0; 9]), Some(1.0));
        assert_eq!(mann_whitney(&a[..7], &a), None);
    }
}
