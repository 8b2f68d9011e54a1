//! `kvstore incr` and `kvstore expire`, which change a key without sending its value.

use std::time::Duration;

use super::nodes::{Nodes, put_parameter};
use super::options::{Ttl, WriteOptions};
use super::{UNKNOWN, print, version_line};
use crate::cli::StartError;
use crate::http::request::Method;

/// The arguments of `kvstore incr`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Increment {
    pub(super) key: Vec<u8>,
    pub(super) by: i64,
    /// The bounds of the result.
    pub(super) min: Option<i64>,
    pub(super) max: Option<i64>,
    /// The time to live of a key that the increment creates.
    pub(super) ttl: Option<Duration>,
}

/// Increments a key and prints the new value. Like any write without a version as its condition, the request is never
/// sent again after an attempt that may have been applied.
pub(super) fn increment(nodes: &mut Nodes, increment: &Increment) -> Result<(), StartError> {
    let mut target = "/incr".to_owned();
    put_parameter(&mut target, "key", &increment.key);
    let by = Some(increment.by);
    let min = increment.min;
    let max = increment.max;
    for (name, number) in [("by", by), ("min", min), ("max", max)] {
        if let Some(number) = number {
            put_parameter(&mut target, name, number.to_string().as_bytes());
        }
    }
    let write_options = WriteOptions { ttl: increment.ttl.map(Ttl::After), ..WriteOptions::default() };
    match nodes.write(Method::Post, target, None, write_options) {
        Ok(response) => print(&[response.body.trim_ascii_end(), b"\n"].concat()).map(drop),
        Err(failure) if failure.exit == UNKNOWN => Err(StartError {
            hint: "it may have been counted or not; if you repeat it, it may count twice".to_owned(),
            ..failure
        }),
        Err(failure) => Err(failure),
    }
}

/// Sets or removes the expiry of a key. Prints the new version if `version` is true.
pub(super) fn expire(
    nodes: &mut Nodes,
    key: &[u8],
    write_options: WriteOptions,
    version: bool,
) -> Result<(), StartError> {
    let mut target = "/expire".to_owned();
    put_parameter(&mut target, "key", key);
    let response = nodes.write(Method::Post, target, None, write_options)?;
    if version {
        print(version_line(response.version).as_bytes())?;
    }
    Ok(())
}
