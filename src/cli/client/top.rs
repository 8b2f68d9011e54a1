//! `kvstore top`: shows the busiest keys and clients of the cluster.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use super::shared_flags::{Connection, TOKEN_NOTE, URLS};
use super::{not_done, print};
use crate::base::limits::TOP_ENTRIES_MAX;
use crate::base::quote::escape_invisible;
use crate::cli::args::{Command, Help};
use crate::cli::config::parse::integer;
use crate::cli::server::log::escape;
use crate::cli::{StartError, text_table};
use crate::http::Method;
use crate::node::messages::top::{Accesses, Counted, Key, Top};
use crate::remote::client::{Client, Error, RequestKind};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

#[derive(clap::Args)]
pub(in crate::cli) struct TopCommand {
    urls: Vec<String>,
    /// print the figures once and exit
    #[arg(long)]
    once: bool,
    /// print them as one line of JSON
    #[arg(long)]
    json: bool,
    /// most keys, and most clients, to show
    #[arg(long, value_name = "number", default_value = "10")]
    #[arg(value_parser = |text: &str| integer::<usize>(text, 1..=TOP_ENTRIES_MAX as u64))]
    limit: usize,
    #[command(flatten)]
    connection: Connection,
}

impl Command for TopCommand {
    const HELP: Help = Help {
        usage: &[("kvstore top [flags] [URL..]", "")],
        about: "Shows the busiest keys and clients of the whole cluster in the last minute, every 2 s.",
        shared_flags: &[URLS],
        notes: &[
            "The figures are estimated from samples. A token with prefixes may not read them.",
            TOKEN_NOTE,
            "Exit codes: 0 done, 2 usage, 3 refused, or no answer",
        ],
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        top(&mut Client::from_settings(self.connection.options_with(&self.urls)?)?, &self)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Prints the figures until the command is interrupted. Only a failure of the first request ends it, so that it keeps
/// running while a node restarts.
fn top(nodes: &mut Client, options: &TopCommand) -> Result<(), StartError> {
    let (before, after) = if options.once || options.json {
        ("", "")
    } else if std::io::stdout().is_terminal() {
        (CLEAR_SCREEN, "")
    } else {
        ("", "\n")
    };
    let mut top = fetch(nodes, options)?;
    loop {
        let text = if options.json { top.to_json() } else { format_tables(&top) };
        if !print(format!("{before}{text}{after}").as_bytes())? {
            return Ok(());
        }
        if options.once {
            return check_complete(&top);
        }
        top = loop {
            nodes.sleep(REFRESH_INTERVAL);
            match fetch(nodes, options) {
                Ok(top) => break top,
                Err(failure) => super::warn(nodes.options().quiet, &failure.message),
            }
        };
    }
}

fn check_complete(top: &Top) -> Result<(), StartError> {
    if top.missing.is_empty() {
        return Ok(());
    }
    let error = format!("the figures lack the requests of {}", top.missing.join(", "));
    Err(not_done(StartError::new(error, "kvstore status shows why they did not answer")))
}

fn fetch(nodes: &mut Client, options: &TopCommand) -> Result<Top, Error> {
    let mut top: Top = nodes.json(Method::Get, "/top?cluster=true", RequestKind::Read)?;
    top.keys.truncate(options.limit);
    top.groups.truncate(options.limit);
    top.clients.truncate(options.limit);
    Ok(top)
}

fn format_tables(top: &Top) -> String {
    let row = |accesses: Accesses, label: &str| {
        let share = 100.0 * accesses.sum() as f64 / top.total.sum().max(1) as f64;
        [accesses.reads.to_string(), accesses.writes.to_string(), format!("{share:.1}%"), label.to_owned()]
    };
    let heading = |last| [[""; 4], ["READS", "WRITES", "SHARE", last]].map(|row| row.map(str::to_owned));
    let mut rows = heading("KEY").to_vec();
    let key_row = |counted: &Counted<Key>| row(counted.accesses, &escape_invisible(&counted.item.key));
    rows.extend(top.keys.iter().map(key_row));
    if !top.groups.is_empty() {
        rows.extend(heading("GROUP"));
        rows.extend(top.groups.iter().map(key_row));
    }
    rows.extend(heading("CLIENT"));
    rows.extend(top.clients.iter().map(|counted| {
        let name = counted.item.name.as_ref().map(|name| format!(" ({name})"));
        row(counted.accesses, &format!("{}{}", counted.item.client, name.unwrap_or_default()))
    }));
    let Accesses { reads, writes } = top.total;
    let mut lines = vec![format!("About {reads} reads and {writes} writes in the last {} s", top.seconds)];
    lines.extend(top.missing.iter().map(|name| format!("Not counted: {name} did not answer")));
    lines.extend(text_table::align(&rows, [0; 4]));
    lines.iter().map(|line| escape(line) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_name_missing_members_and_escape_keys() {
        let json = r#"{"keys":[{"key":"a\n\u001b[2J é\u3164\ufe0f","reads":1,"writes":1}],"reads":7,"writes":1,"seconds":9,
            "clients":[{"client":"::1","name":"billing","reads":7,"writes":1}],"missing":["c:1"]}"#;
        let expected = r"About 7 reads and 1 writes in the last 9 s
Not counted: c:1 did not answer

READS  WRITES  SHARE   KEY
1      1       25.0%   a\n\u{1b}[2J é\u{3164}\u{fe0f}

READS  WRITES  SHARE   CLIENT
7      1       100.0%  ::1 (billing)
";
        assert_eq!(format_tables(&serde_json::from_str(json).unwrap()), expected);
    }
}
