//! Pure. One line of progress for every second, to be written over the line before it.

use super::super::outcome::Second;
use super::ms;

/// `  12s  48210 req/s  p50 0.812 ms  p99 2.400 ms  failed 0`, without an end of line. `failed`: since the start.
#[must_use]
pub(crate) fn line(of: &Second, failed: u64) -> String {
    let latencies = if of.is_answered() {
        format!("p50 {:.3} ms  p99 {:.3} ms", ms(of.p50_ns), ms(of.p99_ns))
    } else {
        "no answers".to_owned()
    };
    format!("{:>4}s  {:>7} req/s  {latencies}  failed {failed}", of.second + 1, of.requests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_is_a_line() {
        let second = Second {
            second: 11,
            requests: 48_210,
            p50_ns: 812_000,
            p99_ns: 2_400_000,
            max_ns: 9_000_000,
            ..Second::default()
        };
        assert_eq!(line(&second, 3), "  12s    48210 req/s  p50 0.812 ms  p99 2.400 ms  failed 3");
        assert_eq!(line(&Second::default(), 0), "   1s        0 req/s  no answers  failed 0");
        let failed = Second { requests: 5, failed: 5, ..Second::default() };
        assert_eq!(line(&failed, 5), "   1s        5 req/s  no answers  failed 5");
    }
}
