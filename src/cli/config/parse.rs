//! Pure. Parsers for the values of settings: numbers, sizes, durations, paths, keywords and tokens.
//!
//! Each function returns the parsed value or, as its error, a description of the allowed values.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{BLOB_THRESHOLD_MIN, CLIENT_TOKEN_BYTES_MAX, CLIENT_TOKEN_BYTES_MIN, VALUE_BYTES_MAX};
use crate::base::units::{parse_duration, parse_size, show_duration, show_size};
use crate::node::api::monitor::LoggedRequests;
use crate::rt::disk::DiskLimits;
use crate::rt::linux::Backend;
use crate::store::format::compress::Compression;

/// The hint on how to generate a token.
pub(super) const GENERATE_TOKEN_HINT: &str = "openssl rand -hex 32 makes one";
/// The length of the longest path that the kernel accepts.
const PATH_BYTES_MAX: usize = 4095;
/// A token that contains one of these was meant as a token with a limit or a name.
const RESERVED_IN_TOKENS: [&str; 7] = ["prefix=", "prefix:", "prefixes=", "prefixes:", "name=", "name:", "rate="];
/// The lowest limits of a disk that may be stated. The scheduler would exceed lower ones, because it charges a transfer
/// at most 100 ms, and background transfers have up to 512 KiB.
const DISK_OPERATIONS_MIN: u64 = 25;
const DISK_BYTES_MIN: u64 = 6 << 20;

pub(in crate::cli) fn path(value: &str) -> Result<String, String> {
    if value.is_empty() || value.len() > PATH_BYTES_MAX {
        return Err(format!("a path of 1 to {PATH_BYTES_MAX} bytes"));
    }
    Ok(value.to_string())
}

/// Parses an unsigned decimal integer within `range`.
pub(in crate::cli) fn integer<T: TryFrom<u64>>(value: &str, range: RangeInclusive<u64>) -> Result<T, String> {
    // Only digits are allowed. Rust's parser would also accept "+1".
    Some(value)
        .filter(|value| value.bytes().all(|b| b.is_ascii_digit()))
        .and_then(|value| value.parse::<u64>().ok())
        .filter(|n| range.contains(n))
        .and_then(|n| T::try_from(n).ok())
        .ok_or_else(|| format!("a whole number from {} to {}", range.start(), range.end()))
}

pub(super) fn size(value: &str, min: u64, max: u64) -> Result<u64, String> {
    parse_size(value)
        .filter(|bytes| (min..=max).contains(bytes))
        .ok_or_else(|| format!("a size from {} to {}, such as 67108864 or 64MB", show_size(min), show_size(max)))
}

pub(in crate::cli) fn duration(value: &str, min_ms: u64, max_ms: u64, example: &str) -> Result<Duration, String> {
    let (min, max) = (Duration::from_millis(min_ms), Duration::from_millis(max_ms));
    parse_duration(value)
        .filter(|duration| (min..=max).contains(duration))
        .ok_or_else(|| format!("a duration from {} to {}, such as {example}", show_duration(min), show_duration(max)))
}

/// Parses a boolean, with the spellings that Go accepts.
pub(in crate::cli) fn boolean(value: &str) -> Result<bool, String> {
    match value {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("true or false".to_string()),
    }
}

/// Parses the compression of tables.
pub(super) fn compression(value: &str) -> Result<Compression, String> {
    match value.to_ascii_lowercase().as_str() {
        "off" => Ok(Compression::Off),
        "lz4" => Ok(Compression::Lz4),
        _ => Err("off or lz4".to_string()),
    }
}

/// Parses the length from which values are stored in blob files. `off` gives `None`.
pub(super) fn blob_threshold(value: &str) -> Result<Option<usize>, String> {
    if value.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let max = VALUE_BYTES_MAX as u64;
    let bytes = size(value, BLOB_THRESHOLD_MIN, max).map_err(|_| {
        let (min, max) = (show_size(BLOB_THRESHOLD_MIN), show_size(max));
        format!("off, or a size from {min} to {max}, such as 4096 or 4KB")
    })?;
    Ok(Some(bytes as usize))
}

/// Parses the duration from which a request is logged as slow. `off` gives `None`.
pub(super) fn slow_request(value: &str) -> Result<Option<Duration>, String> {
    if value.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let parsed = duration(value, 1, 3_600_000, "200ms");
    parsed.map(Some).map_err(|allowed| format!("off, or {allowed}"))
}

pub(super) fn logged_requests(value: &str) -> Result<LoggedRequests, String> {
    match value.to_ascii_lowercase().as_str() {
        "off" => Ok(LoggedRequests::Off),
        "writes" => Ok(LoggedRequests::Writes),
        "all" => Ok(LoggedRequests::All),
        _ => Err("off, writes or all".to_string()),
    }
}

/// Parses the I/O backend. `auto` gives `None`.
pub(super) fn io_backend(value: &str) -> Result<Option<Backend>, String> {
    match value.to_ascii_lowercase().as_str() {
        "auto" => Ok(None),
        "io_uring" => Ok(Some(Backend::IoUring)),
        "epoll" => Ok(Some(Backend::Epoll)),
        _ => Err("auto, io_uring or epoll".to_string()),
    }
}

/// Parses the operations and bytes that a disk allows per second. `auto` gives `None`.
pub(super) fn disk_limits(value: &str) -> Result<Option<DiskLimits>, String> {
    if value.eq_ignore_ascii_case("auto") {
        return Ok(None);
    }
    let allowed = || {
        let bytes_min = show_size(DISK_BYTES_MIN);
        format!("auto, or at least {DISK_OPERATIONS_MIN} operations and {bytes_min} per second, such as 3000,125MB")
    };
    let (operations, bytes) = value.split_once(',').ok_or_else(allowed)?;
    let operations_per_second = integer(operations.trim(), DISK_OPERATIONS_MIN..=u64::MAX).map_err(|_| allowed())?;
    let bytes_per_second = size(bytes.trim(), DISK_BYTES_MIN, u64::MAX).map_err(|_| allowed())?;
    Ok(Some(DiskLimits { operations_per_second, bytes_per_second }))
}

/// Validates a token, which must be long enough and usable in an HTTP header. It must not read as a comment or as one
/// of the words that follow a token in a file, because those are easy to guess.
pub(super) fn token(text: &str) -> Result<String, String> {
    let lengths = CLIENT_TOKEN_BYTES_MIN..=CLIENT_TOKEN_BYTES_MAX;
    if !lengths.contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!(
            "{CLIENT_TOKEN_BYTES_MIN} to {CLIENT_TOKEN_BYTES_MAX} printable ASCII characters without spaces; {GENERATE_TOKEN_HINT}"
        ));
    }
    let word = text.trim_start_matches(['"', '\'']).to_ascii_lowercase();
    if word.starts_with('#') || !word.contains(char::is_alphanumeric) {
        return Err(format!("a token that has letters or digits, and does not begin with #; {GENERATE_TOKEN_HINT}"));
    }
    // Base64 ends with `=`.
    let before_equals = word.trim_end_matches(['=', '"', '\'']).split_once('=').map(|(name, _)| name);
    let is_assignment = before_equals.is_some_and(|name| name.chars().all(|c| c.is_alphabetic() || "-_".contains(c)));
    if is_assignment || RESERVED_IN_TOKENS.iter().any(|reserved| word.contains(reserved)) {
        return Err(format!(
            "a token that is not of the form WORD=VALUE, and contains none of {}; in a token file, such words follow \
             the token after a space",
            RESERVED_IN_TOKENS.join(" ")
        ));
    }
    Ok(text.to_string())
}

/// Parses the name of a consistency level.
pub(in crate::cli) fn consistency(text: &str) -> Result<ConsistencyLevel, String> {
    let level = ConsistencyLevel::parse(text.trim().to_ascii_lowercase().as_bytes());
    level.ok_or_else(|| ConsistencyLevel::NAMES.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limits_of_a_disk_are_operations_and_bytes() {
        let limits = DiskLimits { operations_per_second: 3000, bytes_per_second: 125 << 20 };
        assert_eq!(disk_limits("3000,125MB"), Ok(Some(limits)));
        assert_eq!(disk_limits("3000, 125 MiB"), Ok(Some(limits)));
        assert_eq!(disk_limits("auto"), Ok(None));
        for bad in ["", "3000", "3000,125", "0,125MB", "125MB,3000", "3,000,125MB", "10,125MB", "3000,2MB"] {
            assert!(disk_limits(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_token_is_long_and_fits_a_header_field() {
        const GOOD: &str = "0123456789abcdef";
        let longest = "x".repeat(1024);
        let longer = "x".repeat(1025);
        for good in [GOOD, "a#$%&/()=?*'_:;><", &longest] {
            assert_eq!(token(good).as_deref(), Ok(good));
        }
        for bad in ["", &GOOD[1..], "0123456789 abcdef", "0123456789abcde\u{e9}", &longer] {
            assert!(token(bad).is_err(), "{bad}");
        }
    }
}
