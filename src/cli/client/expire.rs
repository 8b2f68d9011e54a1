//! `kvstore expire`: sets or removes the expiry of a key, without sending its value.

use std::process::ExitCode;

use super::shared_flags::{Bytes, Connection, Repeats, condition, key, ttl};
use super::{print, version_line};
use crate::cli::StartError;
use crate::cli::args::{Command, Help, SINGLE_VALUED};
use crate::http::Method;
use crate::remote::client::{Ttl, WriteOptions, key_target};

#[derive(clap::Args)]
pub(in crate::cli) struct Expire {
    #[arg(value_parser = key())]
    key: Bytes,
    #[arg(value_parser = expiry)]
    ttl: Ttl,
    /// change the expiry only if the key has this version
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

impl Command for Expire {
    const HELP: Help = Help {
        usage: &[("kvstore expire [flags] KEY TTL", "")],
        about: "Makes a key expire after TTL, such as 30m, and keeps its value. The TTL \"none\" removes the expiry.",
        wrong_operands: "expire needs a KEY and a TTL, such as 30m or none",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let mut nodes = self.repeats.client(&self.connection)?;
        let write_options = WriteOptions { ttl: Some(self.ttl), ..self.condition.unwrap_or_default() };
        let response = nodes.write(Method::Post, key_target("/expire", &self.key), None, write_options)?;
        if self.version {
            print(version_line(response.version).as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn expiry(text: &str) -> Result<Ttl, StartError> {
    if text == "none" {
        return Ok(Ttl::Remove);
    }
    let refused =
        |allowed| StartError::usage(format!("the TTL {text:?} is not allowed"), format!("allowed: {allowed}; or none"));
    ttl(text).map(Ttl::After).map_err(refused)
}
