//! `kvstore ls`: prints one level of keys.

use std::process::ExitCode;

use super::pages::{Pages, key_lines};
use super::print;
use super::shared_flags::{Bounds, Bytes, Connection, Prefix, bytes, count, explain_prefix_switch};
use crate::cli::StartError;
use crate::cli::args::{ArgError, Command, Help, usage_error};

#[derive(clap::Args)]
pub(in crate::cli) struct Ls {
    #[command(flatten)]
    prefix: Prefix,
    /// the text that separates the levels of a key
    #[arg(long, value_name = "text", default_value = "/", value_parser = bytes())]
    delimiter: Bytes,
    /// print at most this many lines
    #[arg(long, value_name = "number", value_parser = count)]
    limit: Option<u64>,
    #[command(flatten)]
    bounds: Bounds,
    /// print the same range in descending order
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Ls {
    const HELP: Help = Help {
        usage: &[("kvstore ls [flags] [PREFIX]", "")],
        about: "Prints one level of keys in byte order, one per line, as scan -keys does. Keys that contain the \
                delimiter after PREFIX are printed once, up to and including the delimiter: kvstore ls a/ prints a/b/ \
                for a/b/1 and a/b/2.",
        wrong_operands: "ls takes one PREFIX",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        if self.delimiter.is_empty() {
            return Err(usage_error("-delimiter is empty; kvstore scan -keys prints all levels"));
        }
        let nodes = &mut self.connection.client_at(&self.bounds.time)?;
        let range = self.bounds.range(self.prefix.bytes(), self.reverse);
        self.connection.hint_at_wildcard(&range.prefix);
        let mut pages = Pages::new(&range, self.limit, true).with_delimiter(&self.delimiter);
        while let Some(page) = pages.next(nodes)? {
            if !print(key_lines(&page.keys()?).as_bytes())? {
                break;
            }
        }
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        explain_prefix_switch::<Self>(error, "the prefix follows its flag: kvstore ls -prefix PREFIX")
    }
}
