//! `kvstore incr` and `kvstore expire`, which change a key without sending its value.

use std::time::Duration;

use super::failure::explain;
use super::{print, version_line};
use crate::cli::StartError;
use crate::http::Method;
use crate::remote::client::{Client, Ttl, WriteOptions, key_target, put_parameter};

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
pub(super) fn increment(nodes: &mut Client, increment: &Increment) -> Result<(), StartError> {
    let mut target = key_target("/incr", &increment.key);
    for (name, number) in [("by", Some(increment.by)), ("min", increment.min), ("max", increment.max)] {
        if let Some(number) = number {
            put_parameter(&mut target, name, number.to_string().as_bytes());
        }
    }
    let write_options = WriteOptions { ttl: increment.ttl.map(Ttl::After), ..WriteOptions::default() };
    let if_unknown = "it may have been counted or not; if you repeat it, it may count twice";
    let response =
        nodes.write(Method::Post, target, None, write_options).map_err(|error| explain(error, if_unknown))?;
    print(&[response.body.trim_ascii_end(), b"\n"].concat()).map(drop)
}

/// Sets or removes the expiry of a key. Prints the new version if `version` is true.
pub(super) fn expire(
    nodes: &mut Client,
    key: &[u8],
    write_options: WriteOptions,
    version: bool,
) -> Result<(), StartError> {
    let response = nodes.write(Method::Post, key_target("/expire", key), None, write_options)?;
    if version {
        print(version_line(response.version).as_bytes())?;
    }
    Ok(())
}
