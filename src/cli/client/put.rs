//! `kvstore put`: stores one value.

use std::process::ExitCode;

use super::shared_flags::{Bytes, Connection, Repeats, bytes, condition, key, ttl};
use super::{print, print_hint, read_standard_input, version_line};
use crate::base::limits::VALUE_BYTES_MAX;
use crate::cli::StartError;
use crate::cli::args::{ArgError, Command, Help, SINGLE_VALUED, usual_error};
use crate::remote::client::{Ttl, WriteOptions};

#[derive(clap::Args)]
pub(in crate::cli) struct Put {
    #[arg(value_parser = key())]
    key: Bytes,
    #[arg(value_parser = bytes())]
    value: Option<Bytes>,
    /// the value expires after this time, such as 30s; "keep" keeps the current expiry, and "none" overrides a prefix
    /// rule
    #[arg(long, value_name = "duration", value_parser = expiry)]
    ttl: Option<Ttl>,
    /// write only if the key is "absent", is "present", has this version, or is both ("present,VERSION"); "any" always
    /// holds
    #[arg(long = "if", value_name = "condition", group = SINGLE_VALUED, value_parser = condition)]
    condition: Option<WriteOptions>,
    /// print the version that was written
    #[arg(long)]
    version: bool,
    #[command(flatten)]
    repeats: Repeats,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Put {
    const HELP: Help = Help {
        usage: &[("kvstore put [flags] KEY [VALUE]", "")],
        about: "Stores a value, which may contain any bytes. Without VALUE, it is read from standard input.",
        wrong_operands: "put needs a KEY and a VALUE, in quotes if it has spaces",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let quiet = self.connection.quiet;
        let mut nodes = self.repeats.client(&self.connection)?;
        if self.value.as_deref() == Some(b"-") {
            print_hint(quiet, "the value is the text \"-\"; to read standard input, leave out VALUE");
        }
        let value = self.value.map_or_else(|| read_standard_input("value", VALUE_BYTES_MAX, quiet), Ok)?;
        let response =
            nodes.put(&self.key, value, WriteOptions { ttl: self.ttl, ..self.condition.unwrap_or_default() })?;
        if self.version {
            print(version_line(response.version).as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        let ArgError::Operands { extra: Some(word) } = &error else { return usual_error::<Self>(error) };
        // These words are options of `SET` in Redis.
        let hint = match &*word.to_ascii_uppercase() {
            "EX" | "PX" => "an expiry is a flag, as in kvstore put -ttl 60s KEY VALUE",
            "NX" | "XX" => "a condition is a flag: kvstore put -if absent KEY VALUE, or -if present",
            _ => return usual_error::<Self>(error),
        };
        StartError::usage(Self::HELP.wrong_operands, hint)
    }
}

fn expiry(text: &str) -> Result<Ttl, String> {
    match text {
        "keep" => Ok(Ttl::Keep),
        "none" => Ok(Ttl::Remove),
        _ => ttl(text).map(Ttl::After).map_err(|allowed| format!("{allowed}; or keep, or none")),
    }
}
