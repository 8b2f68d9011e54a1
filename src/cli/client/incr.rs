//! `kvstore incr`: adds to a counter.

use std::process::ExitCode;
use std::time::Duration;

use super::failure::explain;
use super::print;
use super::shared_flags::{Bytes, Connection, Repeats, TOKEN_NOTE, key, ttl};
use crate::cli::StartError;
use crate::cli::args::{Command, Help, usage_error};
use crate::http::Method;
use crate::remote::client::{Ttl, WriteOptions, key_target, put_parameter};

#[derive(clap::Args)]
pub(in crate::cli) struct Incr {
    #[arg(value_parser = key())]
    key: Bytes,
    /// the amount to add, which may be negative
    #[arg(long, value_name = "number", default_value = "1", value_parser = whole_number)]
    by: i64,
    /// do nothing if the result would be below this
    #[arg(long, value_name = "number", value_parser = whole_number)]
    min: Option<i64>,
    /// do nothing if the result would be above this
    #[arg(long, value_name = "number", value_parser = whole_number)]
    max: Option<i64>,
    /// a key that this creates expires after this time; an existing expiry is kept
    #[arg(long, value_name = "duration", value_parser = ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    repeats: Repeats,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Incr {
    const HELP: Help = Help {
        usage: &[("kvstore incr [flags] KEY", "")],
        about: "Adds to a decimal 64-bit integer atomically, and prints the result. A key without a value counts as 0.",
        notes: &[
            "Put -- before a KEY that begins with a dash.",
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 beyond -min or -max, 2 usage, 3 not done (refused, not an integer, or no answer),\n\
             4 unknown: the increment may have been applied",
        ],
        wrong_operands: "incr needs one KEY, and takes the amount as -by",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        if self.min.zip(self.max).is_some_and(|(min, max)| min > max) {
            return Err(usage_error("-min is greater than -max"));
        }
        let mut target = key_target("/incr", &self.key);
        for (name, number) in [("by", Some(self.by)), ("min", self.min), ("max", self.max)] {
            if let Some(number) = number {
                put_parameter(&mut target, name, number.to_string().as_bytes());
            }
        }
        let write_options = WriteOptions { ttl: self.ttl.map(Ttl::After), ..WriteOptions::default() };
        let response = self.repeats.client(&self.connection)?.write(Method::Post, target, None, write_options);
        let if_unknown =
            "it may have been counted or not; a repeat may count twice, unless both have one -idempotency-key";
        let response = response.map_err(|error| explain(error, if_unknown))?;
        print(&[response.body.trim_ascii_end(), b"\n"].concat())?;
        Ok(ExitCode::SUCCESS)
    }
}

fn whole_number(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| format!("a whole number from {} to {}", i64::MIN, i64::MAX))
}
