//! `kvstore scan`: prints or counts the rows of a range. It is paged, so that no request takes longer than `-timeout`.

use std::process::ExitCode;

use super::pages::{Pages, key_lines};
use super::print;
use super::shared_flags::{Bounds, Connection, Prefix, count, explain_prefix_switch};
use crate::cli::StartError;
use crate::cli::args::{ArgError, Command, Help};

#[derive(clap::Args)]
pub(in crate::cli) struct Scan {
    #[command(flatten)]
    prefix: Prefix,
    /// print only the keys, one per line; one with a line break or a leading quote as a JSON string
    #[arg(long)]
    keys: bool,
    /// print only the number of keys
    #[arg(long)]
    count: bool,
    /// print at most this many keys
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

impl Command for Scan {
    const HELP: Help = Help {
        usage: &[("kvstore scan [flags] [PREFIX]", "")],
        about: "Prints keys and values in byte order, one line of JSON each: {\"key\":\"a\",\"value\":\"1\"}. A value \
                that is not text is printed in the field \"base64\" instead of \"value\".",
        wrong_operands: "scan takes one PREFIX",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let nodes = &mut self.connection.client_at(&self.bounds.time)?;
        let range = self.bounds.range(self.prefix.bytes(), self.reverse);
        self.connection.hint_at_wildcard(&range.prefix);
        let mut pages = Pages::new(&range, self.limit, self.keys || self.count);
        let mut rows = 0;
        while let Some(page) = pages.next(nodes)? {
            rows += page.rows;
            if self.count {
                continue;
            }
            let text = if self.keys { key_lines(&page.keys()?) } else { page.without_versions()? };
            if !print(text.as_bytes())? {
                break;
            }
        }
        if self.count {
            print(format!("{rows}\n").as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        explain_prefix_switch::<Self>(error, "the prefix follows its flag: kvstore scan -prefix PREFIX")
    }
}
