//! Pure. Reads the rows of an export: one in each line, followed by an end marker with the row count. `-skip` counts
//! lines.

use std::io::BufRead;

use super::rows::Rows;
use crate::cli::StartError;
use crate::cli::client::ndjson;
use crate::cli::client::ndjson::{ExportLine, Row};

const OTHER_FORMATS: &str = "a plain object as /scan returns it needs -format object, and a CSV file a first line with \
    the columns key and value";

pub(super) struct NdjsonRows<R> {
    input: R,
    line: Vec<u8>,
    /// The number of leading lines that are not stored.
    skip: u64,
    /// Accept an export whose end marker is missing or has the wrong row count.
    partial: bool,
    /// The number of lines read so far.
    lines: u64,
    /// The number of rows since the last end marker.
    rows: u64,
    /// The number of skipped lines since the last end marker that could not be parsed, and may have been rows.
    unparsed: u64,
    /// True if an end marker has been read, and no row after it.
    has_end_marker: bool,
}

impl<R> NdjsonRows<R> {
    pub(super) fn new(input: R, skip: u64, partial: bool) -> NdjsonRows<R> {
        NdjsonRows { input, line: Vec::new(), skip, partial, lines: 0, rows: 0, unparsed: 0, has_end_marker: false }
    }
}

impl<R: BufRead> Rows for NdjsonRows<R> {
    fn position(&self) -> u64 {
        self.lines.max(self.skip)
    }

    fn next(&mut self) -> Result<Option<(Row, usize)>, StartError> {
        loop {
            let before = self.lines;
            let number = self.lines + 1;
            let bad = |why: &str| {
                let hint = format!(
                    "only the lines before it are stored; -skip {before} resumes at this line, -skip {number} after it"
                );
                StartError::new(format!("line {number}: {why}"), hint)
            };
            if !ndjson::read(&mut self.input, &mut self.line).map_err(|error| bad(&error.to_string()))? {
                return self.end().map(|()| None);
            }
            let parsed = ndjson::parse(&self.line);
            let is_skipped = number <= self.skip;
            if parsed.is_err() && ndjson::is_truncated(&self.line) {
                return Err(self.truncated_error("within the next line"));
            }
            self.lines = number;
            match parsed {
                Ok(ExportLine::Blank) => {}
                Ok(ExportLine::Row(row)) => {
                    self.rows = self.rows + 1;
                    self.has_end_marker = false;
                    if !is_skipped {
                        return Ok(Some((row, self.line.len())));
                    }
                }
                Ok(ExportLine::End(rows)) => {
                    let is_count_correct = (self.rows..=self.rows + self.unparsed).contains(&rows);
                    if !(is_count_correct || self.partial || is_skipped) {
                        let error = format!("line {number}: the export had {rows} rows, and here are {}", self.rows);
                        return Err(StartError::new(
                            error,
                            "those are stored; -partial accepts a file that was changed",
                        ));
                    }
                    self.rows = 0;
                    self.unparsed = 0;
                    self.has_end_marker = true;
                }
                Err(_) if is_skipped => self.unparsed += 1,
                Err(why) if self.rows == 0 && !self.has_end_marker => {
                    let StartError { error, hint, .. } = bad(&why);
                    return Err(StartError::new(error, format!("{OTHER_FORMATS}; {hint}")));
                }
                Err(why) => return Err(bad(&why)),
            }
        }
    }
}

impl<R> NdjsonRows<R> {
    fn end(&self) -> Result<(), StartError> {
        if self.lines < self.skip {
            let error = format!("-skip {}, but the file has {} lines", self.skip, self.lines);
            return Err(StartError::new(error, "nothing was stored"));
        }
        if self.has_end_marker || self.partial {
            Ok(())
        } else if self.lines == 0 {
            Err(StartError::new(
                "the file is cut off after line 0: the input is empty",
                "nothing was stored; kvstore import URL < FILE reads a file",
            ))
        } else {
            Err(self.truncated_error("without the {\"end\":true,..} of an export"))
        }
    }

    fn truncated_error(&self, detail: &str) -> StartError {
        let lines = self.lines;
        StartError::new(
            format!("the file is cut off after line {lines}, {detail}"),
            format!(
                "its rows are stored; -skip {lines} resumes in the complete file, and -partial accepts an incomplete export"
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::client::import::batches::BatchGroup;

    /// Reads an input with one line for each character of `script`: `r` is a row, a digit is an end marker with that
    /// count, `x` is a bad line, and a space is a blank line.
    fn read(script: &str, skip: u64, partial: bool) -> (usize, String) {
        let line = |letter| match letter {
            'r' => "{\"key\":\"k\",\"value\":\"\"}\n".to_owned(),
            '0'..='9' => format!("{{\"end\":true,\"rows\":{letter}}}\n"),
            '{' => "{".to_owned(),
            other => format!("{other}\n"),
        };
        let text: String = script.chars().map(line).collect();
        let group = BatchGroup::read(&mut NdjsonRows::new(text.as_bytes(), skip, partial));
        let end = group.end.unwrap().map_or_else(|failure| failure.error, |()| "whole".to_owned());
        (group.batches.iter().map(Vec::len).max().unwrap(), end)
    }

    #[test]
    fn rows_are_stored_up_to_the_first_error_which_is_reported() {
        for (script, skip, partial, rows, end) in [
            ("r r2 ", 0, false, 2, "whole"),
            ("r1rr2", 0, false, 3, "whole"),
            ("", 0, false, 0, "the file is cut off after line 0"),
            ("r1r", 0, false, 2, "the file is cut off after line 3"),
            ("r{", 0, true, 1, "the file is cut off after line 1"),
            ("rr", 0, true, 2, "whole"),
            ("rr3", 0, false, 2, "line 3: the export had 3 rows"),
            ("rxr3", 0, false, 1, "line 2: expected"),
            ("rxr3", 2, false, 1, "whole"),
            ("xr1", 1, false, 1, "whole"),
            ("r1", 3, false, 0, "-skip 3, but"),
        ] {
            let found = read(script, skip, partial);
            assert!(found.0 == rows && found.1.starts_with(end), "{script}: {found:?}");
        }
    }
}
