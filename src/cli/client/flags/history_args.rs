//! Pure. Parses `-as-of`, and the arguments of `history` and `revert`.

use super::{Action, RawFlags};
use crate::base::history::read_time::{READ_TIME_FORMS, ReadTime};
use crate::cli::StartError;
use crate::cli::client::pages::Range;
use crate::cli::client::revert::Revert;
use crate::cli::config::parse::integer;

fn time(name: &str, raw: &RawFlags) -> Result<Option<ReadTime>, StartError> {
    raw.value(name, |text| ReadTime::parse(text.as_bytes()).ok_or_else(|| READ_TIME_FORMS.to_owned()))
}

pub(super) fn as_of(action: &Action, raw: &RawFlags) -> Result<Option<ReadTime>, StartError> {
    if !matches!(
        action,
        Action::Get { .. }
            | Action::GetRow(_)
            | Action::Count { .. }
            | Action::Scan { .. }
            | Action::List { .. }
            | Action::Export(_)
    ) {
        return Ok(None);
    }
    match (action, time("as-of", raw)?) {
        (Action::Get { after: Some(_), .. }, Some(_)) => Err(raw.usage_error("-as-of cannot be combined with -after")),
        (Action::Export(export), Some(_)) if !export.dirs.is_empty() => {
            Err(raw.usage_error("-as-of reads running nodes, and cannot be combined with -dir"))
        }
        (Action::Export(export), Some(ReadTime::Now | ReadTime::Ago(_))) if export.file.is_some() => {
            Err(raw.usage_error("with -continue, -as-of needs the absolute time that the first run has printed"))
        }
        (_, time) => Ok(time),
    }
}

pub(super) fn history(words: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    let [key] = words else {
        return Err(raw.usage_error("history needs one KEY"));
    };
    let entries_max = raw.value("limit", |text| integer(text, 1..=u64::MAX))?.unwrap_or(u64::MAX);
    Ok(Action::History { key: raw.key(key)?, entries_max })
}

pub(super) fn revert(words: &[Vec<u8>], raw: &RawFlags) -> Result<Revert, StartError> {
    let range = match (words, raw.bytes("prefix")) {
        ([key], None) => Range { start: raw.key(key)?, end: key.clone(), ..Range::default() },
        ([], Some(prefix)) if prefix.is_empty() => {
            return Err(raw.usage_error("-prefix is empty: that would be every key"));
        }
        ([], Some(prefix)) => Range { prefix, ..Range::default() },
        _ => return Err(raw.usage_error("revert needs either one KEY or -prefix")),
    };
    let to = time("to", raw)?.ok_or_else(|| raw.usage_error("revert needs -to, such as -to -15m"))?;
    Ok(Revert {
        range,
        to,
        until: time("until", raw)?,
        is_dry_run: raw.is_on("dry-run")?,
        is_partial: raw.is_on("partial")?,
    })
}
