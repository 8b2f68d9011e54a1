//! `kvstore check DIR`: reads every file of a stopped node and names what is damaged. It changes nothing there.
//!
//! Exit codes: 0 whole, 1 damaged, 2 usage, 3 not readable: no data directory, one in use, or one that this user may
//! not read.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::Arg;
use serde_json::json;

use super::args::{command_of, is_on, matches, switch};
use super::log::escape;
use super::stopped::{Stopped, contents, run};
use super::{StartError, damage, help, say};
use crate::rt::linux;
use crate::store::rescue::{self, Damage, Seen};

const USAGE: &str = "kvstore check [-json] DIR\n\
    \x20 DIR     the data directory of a stopped node; nothing in it is changed\n\
    \x20 -json   print the same for programs\n\n\
    Exit codes: 0 whole, 1 damaged, 2 usage, 3 not readable";

/// Runs `kvstore check` with the arguments after that word.
pub fn check(argv: &[String], out: &mut dyn Write) -> Result<ExitCode, StartError> {
    if let Some(code) = help(argv, USAGE, out) {
        return Ok(code);
    }
    let (dir, json) = parse(argv)?;
    linux::prepare_process();
    let stopped = Stopped::open(Path::new(&dir))?;
    if let Some(origin) = super::identity::origin(&stopped.dir).filter(|_| !json) {
        say(out, &format!("{}\n", escape(&origin)));
    }
    if let Some(resharded) = super::identity::check_not_resharded(&stopped.dir)
        .err()
        .filter(|_| !json)
    {
        say(out, &format!("{}\n", escape(&resharded.error)));
    }
    let mut report = Report { json, damages: 0 };
    stopped
        .damages
        .iter()
        .for_each(|damage| report.tell(damage, out));
    let (folder, identity) = (stopped.dir.clone(), stopped.identity);
    let (shards, seen, report) = run(&stopped.dir, None, move |rt| {
        let (folder, mut report) = (folder.clone(), report);
        async move {
            let contents = contents(&rt, &folder, identity).await?;
            let mut seen = Seen::default();
            let mut tell = |damage: Damage| report.tell(&damage, &mut std::io::stdout());
            for tree in &contents.trees {
                seen += rescue::check(&rt, tree, &mut tell).await?;
            }
            Ok((contents.shards, seen, report))
        }
    })?;
    report.end(&dir, shards, seen, out);
    Ok(match report.damages {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

fn parse(argv: &[String]) -> Result<(String, bool), StartError> {
    let hint = "kvstore check -help";
    let command = command_of([switch("json")]).arg(Arg::new("dir").num_args(0..));
    let matches = matches(&command, argv, hint)?;
    let dirs = matches.get_many::<String>("dir").unwrap_or_default();
    match dirs.collect::<Vec<_>>()[..] {
        [dir] if !dir.is_empty() => Ok((dir.clone(), is_on(&matches, "json", hint)?)),
        _ => Err(StartError::usage("check needs one data directory", hint)),
    }
}

/// What has been printed.
#[derive(Clone, Copy)]
struct Report {
    json: bool,
    damages: u64,
}

impl Report {
    /// Prints a damage at once: there may be many.
    fn tell(&mut self, damage: &Damage, out: &mut dyn Write) {
        let text = match (self.json, self.damages) {
            (true, 0) => format!("{{\"damages\":[\n{}", damage::as_json(damage)),
            (true, _) => format!(",\n{}", damage::as_json(damage)),
            (false, _) => {
                let lost = damage::loss(damage).unwrap_or_else(|| "nothing".to_owned());
                format!("{}\n  lost: {lost}\n", damage::place(damage))
            }
        };
        self.damages += 1;
        say(out, &text);
    }

    fn end(&self, dir: &str, shards: u16, seen: Seen, out: &mut dyn Write) {
        let Seen {
            tables,
            entries,
            logged,
        } = seen;
        let text = if self.json {
            let begin = if self.damages == 0 {
                "{\"damages\":["
            } else {
                ""
            };
            let rest = json!({
                "whole": self.damages == 0,
                "shards": shards,
                "tables": tables,
                "entries": entries,
                "logged": logged,
            });
            format!("{begin}],\n{}\n", rest.to_string().trim_start_matches('{'))
        } else {
            let read = format!(
                "{shards} shards, {tables} tables with {entries} entries, {logged} writes in logs"
            );
            match self.damages {
                0 => format!("{} is whole: {read}\n", escape(dir)),
                count => format!(
                    "{0} is damaged in {count} {1}: {read}\nkvstore salvage {0} OUT copies what is left to a new directory\n",
                    escape(dir),
                    if count == 1 { "place" } else { "places" }
                ),
            }
        };
        say(out, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_directory_is_asked_for() {
        let parsed = |line: &str| {
            let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            parse(&argv).map_err(|error| error.exit)
        };
        assert_eq!(parsed("data"), Ok(("data".to_owned(), false)));
        assert_eq!(parsed("-json data"), Ok(("data".to_owned(), true)));
        for line in ["", "a b", "-dir a", "-json"] {
            assert_eq!(parsed(line), Err(2), "{line}");
        }
    }
}
