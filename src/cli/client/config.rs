//! `kvstore config`: shows the settings in force on nodes, and marks those that differ between them.

use std::collections::BTreeSet;
use std::process::ExitCode;

use serde_json::json;

use super::shared_flags::{ADMIN_TOKEN_NOTE, Connection, NO_PROGRESS, URLS, timeout};
use super::{not_done, print};
use crate::base::units::{parse_duration, parse_size};
use crate::cli::args::{Command, Help};
use crate::cli::server::log::escape;
use crate::cli::{StartError, text_table};
use crate::http::Method;
use crate::node::shared::settings_report::{ReportedSetting, SettingsReport};
use crate::remote::client::{Cause, Client, Error, Options, RequestKind};

/// The settings that tell nodes apart, so that a difference is not worth a mark.
const PER_NODE: [&str; 5] = ["NET_PORT", "NET_LISTEN", "NET_HOST_NAMES", "KVSTORE_ADVERTISE", "KVSTORE_DIR"];

#[derive(clap::Args)]
pub(in crate::cli) struct Config {
    urls: Vec<String>,
    /// print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Config {
    const HELP: Help = Help {
        usage: &[("kvstore config [flags] [URL..]", "")],
        about: "Shows each setting in force and its source, but no secret. With several nodes, * marks what differs.",
        shared_flags: &[URLS, timeout("10s", "how long to wait for each answer"), NO_PROGRESS],
        notes: &[ADMIN_TOKEN_NOTE, "Exit codes: 0 all nodes have answered, 2 usage, 3 some have not"],
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        show(self.connection.admin_options(&self.urls)?, self.json)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Prints the settings of the nodes that answer, and then fails if any did not.
fn show(options: Options, as_json: bool) -> Result<(), StartError> {
    let mut reports = Vec::new();
    let mut failure: Option<StartError> = None;
    for mut node in Client::per_node(options)? {
        let report = node.json::<SettingsReport>(Method::Get, "/config", RequestKind::Read).map_err(explain);
        match (report, &mut failure) {
            (Ok(report), _) => reports.push((node.current().to_owned(), report)),
            (Err(next), Some(first)) => first.error = format!("{}; {}", first.error, next.error),
            (Err(first), None) => failure = Some(first),
        }
    }
    if as_json {
        let nodes: Vec<_> =
            reports.iter().map(|(node, report)| json!({"node": node, "settings": report.settings})).collect();
        let differing: Vec<_> = names(&reports).into_iter().filter(|name| differs(&reports, name)).collect();
        print(format!("{}\n", json!({"nodes": nodes, "differing": differing})).as_bytes())?;
    } else if !reports.is_empty() {
        print(format_table(&reports).as_bytes())?;
    }
    failure.map_or(Ok(()), |failure| Err(not_done(failure)))
}

fn explain(error: Error) -> StartError {
    if matches!(error.cause, Cause::Refused(401 | 403)) {
        return StartError::new(error.message, "set ADMIN_TOKEN, or CLIENT_TOKEN if the nodes have no admin token");
    }
    error.into()
}

fn names(reports: &[(String, SettingsReport)]) -> BTreeSet<&str> {
    reports.iter().flat_map(|(_, report)| report.settings.keys()).map(String::as_str).collect()
}

fn differs(reports: &[(String, SettingsReport)], name: &str) -> bool {
    let values: Vec<&str> = reports.iter().filter_map(|(_, report)| report.value(name)).collect();
    !PER_NODE.contains(&name) && values.iter().any(|value| !is_same(value, values[0]))
}

/// True if two values are equal, although they may be written differently, as `1h` and `60m` are.
fn is_same(one: &str, other: &str) -> bool {
    one == other
        || parse_duration(one).is_some_and(|duration| parse_duration(other) == Some(duration))
        || parse_size(one).is_some_and(|size| parse_size(other) == Some(size))
}

/// Formats one row for each setting, or one for each node unless all have the same value from the same source.
fn format_table(reports: &[(String, SettingsReport)]) -> String {
    // The value comes last, because a list of members can be very long.
    let mut rows = vec![["  SETTING", "NODE", "SOURCE", "VALUE"].map(str::to_owned)];
    let mut has_marks = false;
    for name in names(reports) {
        let is_marked = differs(reports, name);
        has_marks |= is_marked;
        let label = format!("{} {name}", if is_marked { '*' } else { ' ' });
        let mut per_node: Vec<_> =
            reports.iter().map(|(node, report)| (node.as_str(), cells(report.settings.get(name)))).collect();
        if per_node.len() > 1 && per_node.iter().all(|(_, cells)| *cells == per_node[0].1) {
            per_node.truncate(1);
            per_node[0].0 = "all";
        }
        for (node, [source, value]) in per_node {
            rows.push([label.clone(), node.to_owned(), source, value]);
        }
    }
    let mut lines = text_table::align(&rows, [0; 4]);
    if has_marks {
        lines.push("The settings with * differ between the nodes.".to_owned());
    }
    lines.iter().map(|line| escape(line) + "\n").collect()
}

/// Returns the source and the value. A node of another version may not know the setting.
fn cells(setting: Option<&ReportedSetting>) -> [String; 2] {
    let Some(ReportedSetting { value, source, place }) = setting else {
        return ["-".to_owned(), String::new()];
    };
    match place {
        Some(place) => [format!("{} {place}", source.name()), value.clone()],
        None => [source.name().to_owned(), value.clone()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::shared::settings_report::SettingSource;

    #[test]
    fn only_a_real_difference_is_marked() {
        let reports = [("a", ["1h", "off", "1", "off"]), ("b", ["60m", "1h", "2", "off"])].map(|(node, values)| {
            let mut report = SettingsReport::default();
            for (name, value) in ["GC_GRACE", "HISTORY", "NET_PORT", "TLS_MODE"].into_iter().zip(values) {
                report.set(name, value.to_owned(), SettingSource::Flag);
            }
            (node.to_owned(), report)
        });
        let expected = "  SETTING   NODE  SOURCE  VALUE
  GC_GRACE  a     flag    1h
  GC_GRACE  b     flag    60m
* HISTORY   a     flag    off
* HISTORY   b     flag    1h
  NET_PORT  a     flag    1
  NET_PORT  b     flag    2
  TLS_MODE  all   flag    off
The settings with * differ between the nodes.
";
        assert_eq!(format_table(&reports), expected);
    }
}
