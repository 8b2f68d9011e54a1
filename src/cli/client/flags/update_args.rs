//! Pure. Parses the command lines of `incr`, `expire` and `lock`.

use std::ffi::OsString;

use super::{Action, RawFlags, ttl};
use crate::base::limits::{LOCK_TTL_MIN, TTL_MAX};
use crate::base::units::{parse_seconds, show_duration};
use crate::cli::StartError;
use crate::cli::client::lock::Lock;
use crate::cli::client::update::Increment;
use crate::node::api::request::write_options::{BAD_TTL, parse_ttl};
use crate::remote::client::{Ttl, WriteOptions};

pub(super) fn incr(words: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    let [key] = words else {
        return Err(raw.usage_error("incr needs one KEY, and takes the amount as -by"));
    };
    let number = |name| {
        raw.value(name, |text| {
            let number = text.parse::<i64>();
            number.map_err(|_| format!("a whole number from {} to {}", i64::MIN, i64::MAX))
        })
    };
    let (min, max) = (number("min")?, number("max")?);
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        return Err(raw.usage_error("-min is greater than -max"));
    }
    Ok(Action::Increment(Increment {
        key: raw.key(key)?,
        by: number("by")?.expect("the flag has a default"),
        min,
        max,
        ttl: raw.value("ttl", ttl)?,
    }))
}

pub(super) fn expire(words: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    let [key, text] = words else {
        return Err(raw.usage_error("expire needs a KEY and a TTL, such as 30m or none"));
    };
    let ttl = match &text[..] {
        b"none" => Ttl::Remove,
        text => parse_ttl(text).map(Ttl::After).ok_or_else(|| {
            let error = format!("the TTL {:?} is not allowed", String::from_utf8_lossy(text));
            StartError::usage(error, format!("allowed: {BAD_TTL}; or none"))
        })?,
    };
    Ok(Action::Expire {
        key: raw.key(key)?,
        write_options: WriteOptions { ttl: Some(ttl), ..raw.condition()? },
        version: raw.is_on("version")?,
    })
}

/// Splits the arguments of `lock` at the first `--`, into its own arguments and the command.
pub(super) fn split_off_command(argv: &[OsString]) -> (&[OsString], &[OsString]) {
    match argv.iter().position(|word| word == "--") {
        Some(at) => (&argv[..at], &argv[at + 1..]),
        None => (argv, &[]),
    }
}

pub(super) fn lock(words: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    let ([name], [_, ..]) = (words, &raw.program[..]) else {
        return Err(raw.usage_error("lock needs one NAME, then --, and then a COMMAND"));
    };
    let ttl = raw.value("ttl", |text| {
        let ttl = parse_ttl(text.as_bytes()).filter(|ttl| *ttl >= LOCK_TTL_MIN);
        let min = show_duration(LOCK_TTL_MIN);
        ttl.ok_or_else(|| format!("a duration from {min} to 10 years, such as 15s"))
    })?;
    let wait = raw.value("wait", |text| {
        let wait = parse_seconds(text).filter(|wait| *wait <= TTL_MAX);
        wait.ok_or_else(|| "0, or a duration of up to 10 years, such as 30s".to_owned())
    })?;
    Ok(Action::Lock(Lock {
        name: raw.key(name)?,
        command: raw.program.clone(),
        ttl: ttl.expect("the flag has a default"),
        wait,
    }))
}
