//! Pure. Parses and formats durations and sizes.
//!
//! Durations use Go's syntax (`5ms`, `1m30s`, `1.5s`), because the settings of the original Go program do. They
//! may also have days of 24 hours (`1d12h`).
//!
//! A size is a number of bytes, or a number with a unit such as K, M, G, KB, MB, GB, KiB, MiB or GiB. All units are
//! powers of 1024, because the original program calls 67108864 bytes "64 MB", and a settings file must mean the same to
//! both.

use std::time::Duration;

const DURATION_UNITS: [(&str, u128); 9] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000), // U+00B5, which keyboards produce
    ("μs", 1_000), // U+03BC, the result of Unicode normalisation
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Parses a sequence of `<decimal><unit>` terms, or a bare `0`. Returns `None` for anything else, including negative
/// durations.
#[must_use]
pub(crate) fn parse_duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('+').unwrap_or(text);
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut total: u128 = 0;
    while !rest.is_empty() {
        let number_len = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, tail) = rest.split_at(number_len);
        let unit_len = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_len);
        let scale = DURATION_UNITS.iter().find(|(name, _)| *name == unit)?.1;
        total = total.checked_add(decimal_times(number, scale)?)?;
        rest = tail;
    }
    if text.is_empty() {
        return None;
    }
    Some(Duration::from_nanos(u64::try_from(total).ok()?))
}

/// Like [`parse_duration`], but a bare number counts as seconds, as on the command line of `hey`.
#[must_use]
pub(crate) fn parse_seconds(text: &str) -> Option<Duration> {
    let seconds = || text.parse().ok().map(Duration::from_secs);
    parse_duration(text).or_else(seconds)
}

/// Multiplies a decimal `number` ("1", "1.5", ".5") by `scale`, and truncates the result to an integer.
fn decimal_times(number: &str, scale: u128) -> Option<u128> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (integer.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let mut total = match integer {
        "" => 0,
        digits => digits.parse::<u128>().ok()?.checked_mul(scale)?,
    };
    let mut digit_scale = scale;
    for digit in fraction.bytes() {
        digit_scale /= 10;
        total = total.checked_add(u128::from(digit - b'0') * digit_scale)?;
    }
    Some(total)
}

/// Formats a duration as Go does, rounded to three significant digits below a minute: `123µs`, `1.5ms`, `2.3s`,
/// `1m30s`.
#[must_use]
pub(crate) fn show_duration(duration: Duration) -> String {
    let mut nanos = duration.as_nanos();
    if nanos < 60_000_000_000 {
        let mut step = 1;
        while nanos / step >= 1000 {
            step *= 10;
        }
        nanos = (nanos + step / 2) / step * step;
    }
    match nanos {
        0 => "0s".to_string(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 1_000, "µs"),
        1_000_000..1_000_000_000 => decimal(nanos, 1_000_000, "ms"),
        1_000_000_000..60_000_000_000 => decimal(nanos, 1_000_000_000, "s"),
        _ => {
            let seconds = nanos / 1_000_000_000;
            let hours = seconds / 3600;
            let minutes = seconds / 60 % 60;
            let seconds = seconds % 60;
            if hours > 0 { format!("{hours}h{minutes}m{seconds}s") } else { format!("{minutes}m{seconds}s") }
        }
    }
}

/// Formats `nanos / unit` as a decimal without trailing zeros, followed by `name`.
fn decimal(nanos: u128, unit: u128, name: &str) -> String {
    let digits = unit.ilog10() as usize;
    let fraction = format!("{:0digits$}", nanos % unit);
    match fraction.trim_end_matches('0') {
        "" => format!("{}{name}", nanos / unit),
        fraction => format!("{}.{fraction}{name}", nanos / unit),
    }
}

/// Parses a size in bytes. Returns `None` if the text is not a size, or if the size does not fit into 64 bits.
#[must_use]
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let shift = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// Formats a size as the original Go program does, in the largest unit up to `MB` that divides it exactly (`64 MB`).
#[must_use]
pub(crate) fn show_size(bytes: u64) -> String {
    if bytes > 0 && bytes.is_multiple_of(1 << 20) {
        format!("{} MB", bytes >> 20)
    } else if bytes > 0 && bytes.is_multiple_of(1 << 10) {
        format!("{} KB", bytes >> 10)
    } else {
        format!("{bytes} B")
    }
}

/// Formats a size for people, rounded to one decimal (`13.8 GB`). The units are those of [`parse_size`].
#[must_use]
pub(crate) fn show_bytes(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) as usize {
        0 => format!("{bytes} B"),
        unit => format!("{:.1} {}", bytes as f64 / (1u64 << (10 * unit)) as f64, ["KB", "MB", "GB", "TB"][unit - 1]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_go() {
        for (text, nanos) in [
            ("5ms", 5_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5s", 1_500_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("240h", 864_000_000_000_000),
            ("1d12h", 129_600_000_000_000),
            ("+1.5d", 129_600_000_000_000),
            ("10us", 10_000),
            ("10µs", 10_000),
            ("1h0m0.000000001s", 3_600_000_000_001),
            ("0", 0),
            ("0s", 0),
        ] {
            assert_eq!(parse_duration(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        for text in ["", "5", "ms", "-5ms", "5 ms", "5w", "+", "1..5s", ".s", "5msx", "99999999999h", "1e3s"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }

    #[test]
    fn durations_are_shown_as_go_shows_them() {
        for (nanos, text) in [
            (0, "0s"),
            (45, "45ns"),
            (123_000, "123µs"),
            (123_456, "123µs"),
            (45_678, "45.7µs"),
            (1_500_000, "1.5ms"),
            (999_999, "1ms"),
            (2_300_000_000, "2.3s"),
            (59_999_999_999, "1m0s"),
            (90_000_000_000, "1m30s"),
            (3_661_000_000_000, "1h1m1s"),
        ] {
            assert_eq!(show_duration(Duration::from_nanos(nanos)), text);
        }
    }

    #[test]
    fn sizes_count_in_1024s() {
        for (text, bytes) in [
            ("67108864", 64 << 20),
            ("64MB", 64 << 20),
            ("64 MiB", 64 << 20),
            ("64m", 64 << 20),
            ("2GiB", 2 << 30),
            ("512k", 512 << 10),
            ("0", 0),
        ] {
            assert_eq!(parse_size(text), Some(bytes), "{text}");
        }
        for text in ["", "MB", "-1", "1.5MB", "64 M B", "99999999999999999999"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
        assert_eq!(show_size(64 << 20), "64 MB");
        assert_eq!(show_size(64 << 10), "64 KB");
        assert_eq!(show_size(1000), "1000 B");
    }
}
