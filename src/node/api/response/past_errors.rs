//! Pure. The errors of reads of the past.

use std::borrow::Cow;

use crate::base::history::NEVER;
use crate::base::history::read_time::{READ_TIME_FORMS, show_ms};
use crate::base::limits::READ_AHEAD_MS_MAX;
use crate::base::quote::quoted;
use crate::base::time::show_time;
use crate::base::version::WALL_MS_MAX;
use crate::http::server::status::Status;

type Description = (Status, &'static str, Cow<'static, str>);

const SETTINGS: &str = "set HISTORY, or history= for their prefix in PREFIX_RULES_FILE";

pub(super) fn bad_time() -> Description {
    (Status::BadRequest, "bad_time", format!("at is {READ_TIME_FORMS}").into())
}

/// Says how a time was read, since a number is easily given in another unit.
fn as_understood(at_ms: u64) -> String {
    let bound = if at_ms >= WALL_MS_MAX { " or later" } else { "" };
    format!("at means {}{bound} (a number counts milliseconds since 1970)", show_ms(at_ms))
}

pub(super) fn too_early(at_ms: u64, since_ms: u64) -> Description {
    let (status, code, text) = not_covered(since_ms);
    (status, code, format!("{}, and {text}", as_understood(at_ms)).into())
}

pub(super) fn too_far_ahead(at_ms: u64) -> Description {
    let seconds = READ_AHEAD_MS_MAX / 1000;
    let text = format!("{}, which is more than {seconds} s ahead of this node's clock", as_understood(at_ms));
    (Status::BadRequest, "bad_time", text.into())
}

pub(super) fn no_window(key: &[u8]) -> Description {
    let example = if key.is_empty() { String::new() } else { format!(", such as {}", quoted(key)) };
    (Status::Gone, "no_history", format!("the request covers keys without history{example}; {SETTINGS}").into())
}

pub(super) fn not_covered(since_ms: u64) -> Description {
    let text = if since_ms == NEVER {
        format!("too few replicas keep history for these keys; on every member, {SETTINGS}")
    } else {
        format!(
            "history does not reach back that far; the earliest time is {}",
            show_time(since_ms.saturating_add(999))
        )
    };
    (Status::Gone, "no_history", text.into())
}

pub(super) fn future_version(key: Option<&[u8]>) -> Description {
    let key = key.map_or("a key".to_owned(), |key| quoted(key).to_string());
    let text = format!("{key} has a version from a clock that was ahead, so its past is unknown until that time");
    (Status::Conflict, "future_version", text.into())
}
