//! Selects and writes the reports of a run. One goes to standard output, and any others go to files.

use std::io;
use std::path::Path;

use super::flags::{Given, wrong};
use crate::cli::{StartError, deliver};
use crate::load::outcome::Outcome;
use crate::load::report::{csv, html, json, text};
use crate::rt::early;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Json,
    Csv,
    Hdr,
    Html,
}

/// The flags that name report files.
const FILES: [(&str, Kind); 4] = [
    ("json", Kind::Json),
    ("csv", Kind::Csv),
    ("hdr", Kind::Hdr),
    ("html", Kind::Html),
];

/// The reports a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reports {
    /// The format of the report on standard output.
    printed: Kind,
    /// The flag, format and path of each report file.
    files: Vec<(&'static str, Kind, String)>,
}

impl Reports {
    /// Reads the report flags. The path `-` means standard output.
    pub(super) fn of(given: &Given<'_>) -> Result<Reports, StartError> {
        let mut printed = match given.text("o") {
            None => None,
            Some("text") => Some(Kind::Text),
            Some("csv") => Some(Kind::Csv),
            Some("json") => Some(Kind::Json),
            Some(other) => return Err(wrong("o", other, "text, csv or json")),
        };
        let mut files = Vec::new();
        for (flag, kind) in FILES {
            match given.text(flag) {
                Some("-") if printed.replace(kind).is_some_and(|other| other != kind) => {
                    return Err(StartError::usage(
                        format!("-{flag} - is one report too many for standard output"),
                        format!("name a file: -{flag} <file>"),
                    ));
                }
                Some("-") | None => {}
                Some(path) => files.push((flag, kind, path.to_string())),
            }
        }
        let printed = printed.unwrap_or(Kind::Text);
        Ok(Reports { printed, files })
    }

    /// Checks, before anything is measured, that the files can be written.
    pub(super) fn check_files(&self) -> Result<(), StartError> {
        for (flag, _, path) in &self.files {
            early::check_named(Path::new(path)).map_err(|error| {
                StartError::new(
                    format!("-{flag} {path}: cannot be written: {error}"),
                    "name a file in a folder that exists",
                )
            })?;
        }
        Ok(())
    }

    /// Writes all reports. With `-verify`, `checked` is the number of values that matched the written ones.
    pub(super) fn write(
        &self,
        outcome: &Outcome,
        hlog: &[u8],
        checked: Option<u64>,
    ) -> Result<(), StartError> {
        let mut printed = report(self.printed, outcome, hlog);
        if let (Kind::Text, Some(checked)) = (self.printed, checked) {
            let verified = format!("Verified:\t{checked} values are as they were written\n\n");
            printed.push_str(&verified);
        }
        // The files are written even if standard output fails, for example because it is redirected to a full disk.
        let delivered = deliver(&mut io::stdout(), &printed);
        for (_, kind, path) in &self.files {
            let text = report(*kind, outcome, hlog);
            early::write_named(Path::new(path), text.as_bytes()).map_err(|error| {
                let error = format!("cannot write {path}: {error}");
                StartError::new(error, "the summary above is valid; is the disk full?")
            })?;
        }
        delivered
    }
}

fn report(kind: Kind, outcome: &Outcome, hlog: &[u8]) -> String {
    match kind {
        Kind::Text => text::text(outcome),
        Kind::Json => json::json(outcome),
        Kind::Csv => csv::csv(outcome),
        Kind::Hdr => String::from_utf8_lossy(hlog).into_owned(),
        Kind::Html => html::html(outcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::rewrite;
    use crate::cli::bench::flags::command;

    #[test]
    fn one_report_may_go_to_standard_output() {
        let reports = |line: &str| {
            let argv: Vec<String> = line.split(' ').map(str::to_string).collect();
            let command = command();
            let argv = rewrite(&command, &argv);
            let matches = command.try_get_matches_from(argv).unwrap();
            Reports::of(&Given(&matches)).map_err(|refused| refused.error)
        };
        let of = |printed, files: &[(&'static str, Kind)]| {
            let files = files.iter();
            let files = files.map(|(flag, kind)| (*flag, *kind, "a".to_string()));
            let files = files.collect();
            Ok(Reports { printed, files })
        };
        let csv = ("csv", Kind::Csv);
        assert_eq!(reports("-json - -csv a h"), of(Kind::Json, &[csv]));
        assert_eq!(reports("-hdr=- h"), of(Kind::Hdr, &[]));
        assert_eq!(reports("-csv a h"), of(Kind::Text, &[csv]));
        let refused = reports("-json - -csv - h").unwrap_err();
        assert!(refused.contains("one report too many"), "{refused}");
    }
}
