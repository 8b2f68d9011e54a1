//! `kvstore get`: prints the value, the version or the row of one key.

use std::io::IsTerminal;
use std::process::ExitCode;

use super::failure::NOT_FOUND_HINT;
use super::pages::Page;
use super::shared_flags::{AsOf, Bytes, Connection, explain_prefix_switch, key};
use super::{NOT_FOUND, print, version_line};
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::args::{ArgError, Command, Help, SINGLE_VALUED, usage_error};
use crate::remote::client::{Client, Kind, key_target};

#[derive(clap::Args)]
pub(in crate::cli) struct Get {
    #[arg(value_parser = key())]
    key: Bytes,
    /// print a line of JSON with the key, its value, its version and any expiry
    #[arg(long)]
    json: bool,
    /// print the version instead of the value, or "absent" if the key has no value
    #[arg(long)]
    version: bool,
    /// read this version or a newer one, whatever -r is; "absent" accepts any version
    #[arg(long, value_name = "version", group = SINGLE_VALUED, value_parser = oldest_version)]
    after: Option<OldestVersion>,
    #[command(flatten)]
    time: AsOf,
    #[command(flatten)]
    connection: Connection,
}

/// The oldest version that a read may return, or `None` for any.
type OldestVersion = Option<Version>;

impl Command for Get {
    const HELP: Help = Help {
        usage: &[("kvstore get [flags] KEY", "")],
        about: "Prints the value of a key, byte for byte. A newline is added only on a terminal.",
        wrong_operands: "get needs one KEY",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let after = self.after.flatten().map(|version| version.to_string());
        if after.is_some() && self.json {
            return Err(usage_error("-json cannot be combined with -after"));
        }
        if after.is_some() && self.time.as_of.is_some() {
            return Err(usage_error("-as-of cannot be combined with -after"));
        }
        let nodes = &mut self.connection.client_at(&self.time)?;
        if self.json {
            let page = Page::of_key(nodes, &self.key)?;
            if page.rows == 0 {
                return Err(no_value(nodes, &self.key));
            }
            return print(page.text.as_bytes()).map(|_| ExitCode::SUCCESS);
        }
        let response = match nodes.read(key_target("/get", &self.key), after.as_deref()) {
            Err(error) if error.kind == Kind::NotFound && self.version => {
                return print(b"absent\n").map(|_| NOT_FOUND.into());
            }
            Err(error) if error.kind == Kind::NotFound => return Err(no_value(nodes, &self.key)),
            response => response?,
        };
        let mut output = response.body;
        if self.version {
            output = version_line(response.version).into_bytes();
        } else if std::io::stdout().is_terminal() {
            output.push(b'\n');
        }
        print(&output)?;
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        if matches!(error, ArgError::Operands { extra: Some(_) }) {
            let hint = "run get for each key, or kvstore scan -start FIRST -end LAST for a range";
            return StartError::usage(Self::HELP.wrong_operands, hint);
        }
        explain_prefix_switch::<Self>(error, "kvstore scan PREFIX prints all keys with a prefix, and their values")
    }
}

/// Parses `-after`. The word `absent` is what `get -version` prints for a missing key.
fn oldest_version(text: &str) -> Result<OldestVersion, &'static str> {
    if text == "absent" {
        return Ok(None);
    }
    Version::parse(text.as_bytes()).map(Some).ok_or("a version as get -version prints it")
}

fn no_value(nodes: &Client, key: &[u8]) -> StartError {
    let state = if nodes.options().as_of.is_some() { "had no value at that time" } else { "has no value" };
    let error = format!("{:?} {state}", String::from_utf8_lossy(key));
    StartError { exit: NOT_FOUND, ..StartError::new(error, NOT_FOUND_HINT) }
}
