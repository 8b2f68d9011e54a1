//! Says what `kvstore lock` is waiting for.

use std::time::Duration;

use serde_json::Value;

use crate::base::units::show_duration;
use crate::cli::client::pages::{Pages, Range};
use crate::remote::client::{Client, Options};
use crate::rt::threaded::wall_ms;

/// A wait is explained once it has lasted this long.
pub(super) const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

/// Reads the lock's key, and returns a sentence about its holder and its expiry.
pub(super) fn explain(key: &[u8], options: Options) -> String {
    let waiting = format!("waiting for the lock {:?}", String::from_utf8_lossy(key));
    match read_row(key, options) {
        Some(row) => format!("{waiting}: {}", describe(&row, wall_ms())),
        None => waiting,
    }
}

/// Returns the key as a line of a scan, which has its expiry.
fn read_row(key: &[u8], options: Options) -> Option<Value> {
    let range = Range { prefix: key.to_vec(), start: key.to_vec(), end: key.to_vec(), reverse: false };
    let options = Options { r: None, consistency: None, ..options };
    let mut pages = Pages::new(&range, Some(1), false).with_majority();
    let page = pages.next(&mut Client::from_settings(options).ok()?).ok()??;
    serde_json::from_str(&page.text).ok()
}

/// A value that `kvstore lock` has not written may be a secret, and is not shown.
fn describe(row: &Value, now_ms: u64) -> String {
    let Some(expiry_ms) = row["ends"].as_u64() else {
        return "its key has a value that never expires, so the wait ends only if the key is deleted".to_owned();
    };
    let left = show_duration(Duration::from_secs(expiry_ms.saturating_sub(now_ms).div_ceil(1000)));
    let value = row["value"].as_str().unwrap_or_default();
    match value.splitn(6, ' ').collect::<Vec<_>>()[..] {
        // In 0.18.0, the value has no random part.
        ["process", id, "on", host] | ["process", id, "on", host, _] => {
            format!("process {id:.20} on {host:.80} holds it, with a lease that expires in {left} unless it is renewed")
        }
        _ => format!("its key has a value that expires in {left}"),
    }
}
