//! Selects and writes the reports of a run. One goes to standard output, and any others go to files.

use std::io;
use std::path::Path;

use super::flags::{Bench, invalid_value};
use crate::cli::config::paths::check_output_path;
use crate::cli::{StartError, write_output};
use crate::load::outcome::Outcome;
use crate::load::report::json::Extras;
use crate::load::report::{csv, html, json, text};
use crate::rt::blocking_fs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReportFormat {
    Text,
    Json,
    Csv,
    Hdr,
    Html,
}

/// The reports a command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reports {
    /// The format of the report on standard output.
    printed: ReportFormat,
    /// The flag, format and path of each report file.
    files: Vec<(&'static str, ReportFormat, String)>,
}

impl Reports {
    /// Reads the report flags. The path `-` means standard output.
    pub(super) fn from_flags(flags: &Bench) -> Result<Reports, StartError> {
        let mut printed = match flags.output.as_deref() {
            None => None,
            Some("text") => Some(ReportFormat::Text),
            Some("csv") => Some(ReportFormat::Csv),
            Some("json") => Some(ReportFormat::Json),
            Some(other) => return Err(invalid_value("o", other, "text, csv or json")),
        };
        let mut files = Vec::new();
        for (flag, kind, path) in [
            ("json", ReportFormat::Json, &flags.json),
            ("csv", ReportFormat::Csv, &flags.csv),
            ("hdr", ReportFormat::Hdr, &flags.hdr),
            ("html", ReportFormat::Html, &flags.html),
        ] {
            match path.as_deref() {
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
        let printed = printed.unwrap_or(ReportFormat::Text);
        Ok(Reports { printed, files })
    }

    /// Checks, before anything is measured, that the files can be written.
    pub(super) fn check_files(&self) -> Result<(), StartError> {
        for (flag, _, path) in &self.files {
            check_output_path(Path::new(path))?;
            blocking_fs::check_named(Path::new(path)).map_err(|error| {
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
        extras: Extras<'_>,
    ) -> Result<(), StartError> {
        let mut printed = report(self.printed, outcome, hlog, extras);
        if self.printed == ReportFormat::Text {
            printed.extend(checked.map(|checked| format!("Verified:\t{checked} values are as they were written\n\n")));
            printed.extend(extras.within_timeout.map(|counts| counts.text(outcome.elapsed)));
            printed.extend(extras.nodes.map(text::nodes));
        }
        // The files are written even if standard output fails, for example because it is redirected to a full disk.
        let delivered = write_output(&mut io::stdout(), &printed);
        for (_, kind, path) in &self.files {
            let text = report(*kind, outcome, hlog, extras);
            blocking_fs::write_named(Path::new(path), text.as_bytes()).map_err(|error| {
                let error = format!("cannot write {path}: {error}");
                StartError::new(error, "the summary above is valid; is the disk full?")
            })?;
        }
        delivered
    }
}

fn report(kind: ReportFormat, outcome: &Outcome, hlog: &[u8], extras: Extras<'_>) -> String {
    match kind {
        ReportFormat::Text => text::text(outcome),
        ReportFormat::Json => json::json(outcome, extras),
        ReportFormat::Csv => csv::csv(outcome),
        ReportFormat::Hdr => String::from_utf8_lossy(hlog).into_owned(),
        ReportFormat::Html => html::html(outcome),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::command::parse;

    #[test]
    fn one_report_may_go_to_standard_output() {
        let reports = |line: &str| {
            let flags = parse(&Vec::from_iter(line.split(' '))).unwrap();
            Reports::from_flags(&flags).map_err(|refused| refused.error)
        };
        let of = |printed, files: &[(&'static str, ReportFormat)]| {
            let files = files.iter();
            let files = files.map(|(flag, kind)| (*flag, *kind, "a".to_string()));
            let files = files.collect();
            Ok(Reports { printed, files })
        };
        let csv = ("csv", ReportFormat::Csv);
        assert_eq!(reports("-json - -csv a h"), of(ReportFormat::Json, &[csv]));
        assert_eq!(reports("-hdr=- h"), of(ReportFormat::Hdr, &[]));
        assert_eq!(reports("-csv a h"), of(ReportFormat::Text, &[csv]));
        let refused = reports("-json - -csv - h").unwrap_err();
        assert!(refused.contains("one report too many"), "{refused}");
    }
}
