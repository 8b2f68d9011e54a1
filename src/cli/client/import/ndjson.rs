//! Pure. Reads JSON objects that each begin on a new line. In an export, whose rows have versions, an end marker with
//! the row count must follow them. `-skip` counts lines.

use std::borrow::Cow;
use std::io::{self, BufRead};

use super::csv::{Dialect, has_delimiter};
use super::foreign::conversion_hint;
use super::json_text::Position;
use super::records::{ENTRIES_HINT, KEY_HINT, RecordKey, is_map_of_records, is_plain_object, is_record};
use super::rows::Rows;
use crate::cli::StartError;
use crate::cli::client::ndjson;
use crate::cli::client::ndjson::{BYTE_ORDER_MARK, ExportLine, Row};

pub(super) struct NdjsonRows<'a, R> {
    input: R,
    record_key: Option<&'a RecordKey>,
    /// The current line, or the lines of the current object.
    text: Vec<u8>,
    /// The number of leading lines that are not stored.
    skip: u64,
    /// Accept an export whose end marker is missing or has the wrong row count.
    partial: bool,
    /// The number of lines read so far.
    lines: u64,
    /// The line after which the current object may have lost its end, because the next line begins with `{`.
    possible_end: Option<u64>,
    /// The number of rows since the last end marker.
    rows: u64,
    /// The number of lines since the last end marker that could not be parsed, and may have been rows.
    unparsed: u64,
    bad_row: Option<Vec<u8>>,
    /// True if a row with a version has been read, and no end marker after it.
    needs_end_marker: bool,
    /// True while there has been neither a row nor an end marker.
    is_empty: bool,
}

impl<R: BufRead> Rows for NdjsonRows<'_, R> {
    fn position(&self) -> u64 {
        self.lines.max(self.skip)
    }

    fn take_bad_row(&mut self) -> Option<Vec<u8>> {
        self.bad_row.take()
    }

    fn next(&mut self) -> Result<Option<(Row, usize)>, StartError> {
        loop {
            let before = self.lines;
            let number = before + 1;
            let unreadable = |error: io::Error| bad_line(number, &error.to_string(), resume_hint(before, number));
            if !ndjson::read(&mut self.input, &mut self.text).map_err(unreadable)? {
                return self.end().map(|()| None);
            }
            self.lines = number;
            self.possible_end = None;
            let mut parsed = self.parse();
            if parsed.is_err() {
                if ndjson::is_truncated(&self.text) || !self.read_rest_of_object().map_err(unreadable)? {
                    return Err(truncated_error(before, "within the next row", ""));
                }
                parsed = self.parse();
            }
            let is_skipped = number <= self.skip;
            match parsed {
                Ok(ExportLine::Blank) => {}
                Ok(ExportLine::Row(row)) => {
                    self.rows += 1;
                    // A deletion comes from a watch, and never from an export.
                    self.needs_end_marker |= row.version.is_some() && row.value.is_some();
                    self.is_empty = false;
                    if !is_skipped {
                        return Ok(Some((row, self.text.len())));
                    }
                }
                Ok(ExportLine::End(rows)) => self.on_end_marker(number, rows)?,
                Err(_) if is_skipped => self.unparsed += 1,
                Err(why) => {
                    let failure = bad_line(number, &why, self.hint(before));
                    self.unparsed += 1;
                    self.is_empty = false;
                    self.bad_row = Some(self.trimmed_text().to_vec());
                    return Err(failure);
                }
            }
        }
    }
}

impl<'a, R: BufRead> NdjsonRows<'a, R> {
    pub(super) fn new(input: R, record_key: Option<&'a RecordKey>, skip: u64, partial: bool) -> NdjsonRows<'a, R> {
        NdjsonRows {
            input,
            record_key,
            text: Vec::new(),
            skip,
            partial,
            lines: 0,
            possible_end: None,
            rows: 0,
            unparsed: 0,
            bad_row: None,
            needs_end_marker: false,
            is_empty: true,
        }
    }

    fn parse(&self) -> Result<ExportLine, Cow<'static, str>> {
        match self.record_key {
            Some(key) => ndjson::parse_record(&self.text)?.map_or(Ok(ExportLine::Blank), |text| key.json_row(text)),
            None => ndjson::parse(&self.text),
        }
    }

    /// Appends the further lines of an object that is still open. Returns false if the input ends among them.
    ///
    /// A line that has only lost its end must not hide the rows after it. The object therefore also ends before a line
    /// that begins with `{` where no inner object can stand, and where `-skip` ends.
    fn read_rest_of_object(&mut self) -> io::Result<bool> {
        if !self.trimmed_text().starts_with(b"{") {
            return Ok(true);
        }
        let mut position = Position::default();
        let mut seen = 0;
        loop {
            self.text[seen..].iter().for_each(|byte| position.advance(*byte));
            let is_first_line = seen == 0;
            seen = self.text.len();
            let is_open = position.depth > 0 && !(position.is_in_string && self.text.ends_with(b"\n"));
            if !is_open || self.lines == self.skip {
                return Ok(true);
            }
            if self.input.fill_buf()?.starts_with(b"{") {
                let expects_value = match self.trimmed_text().last() {
                    Some(b':' | b'[') => true,
                    Some(b',') => position.depth > 1,
                    _ => false,
                };
                // Only records have inner objects.
                if !expects_value || self.record_key.is_none() {
                    return Ok(true);
                }
                self.possible_end.get_or_insert(self.lines);
            }
            if !ndjson::append_line(&mut self.input, &mut self.text)? {
                return Ok(is_first_line);
            }
            self.lines += 1;
        }
    }

    fn trimmed_text(&self) -> &[u8] {
        self.text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.text).trim_ascii()
    }

    fn on_end_marker(&mut self, line: u64, rows: u64) -> Result<(), StartError> {
        let is_count_correct = (self.rows..=self.rows + self.unparsed).contains(&rows);
        if !(is_count_correct || self.partial || line <= self.skip) {
            let why = format!("the export had {rows} rows, and here are {}", self.rows);
            return Err(bad_line(line, &why, "those are stored; -partial accepts a file that was changed".into()));
        }
        self.rows = 0;
        self.unparsed = 0;
        self.needs_end_marker = false;
        self.is_empty = false;
        Ok(())
    }

    /// Returns the hint for the current text, which is invalid and follows line `before`.
    fn hint(&mut self, before: u64) -> String {
        let resume = resume_hint(before, self.possible_end.unwrap_or(self.lines));
        if let Some(conversion) = conversion_hint(self.trimmed_text()).filter(|_| self.record_key.is_none()) {
            return format!("{conversion}; {resume}");
        }
        if self.is_empty && self.record_key.is_some_and(|key| key.inner_array(self.trimmed_text()).is_some()) {
            return "nothing was stored; pipe the output of jq to this command".to_owned();
        }
        if self.is_empty
            && is_map_of_records(self.trimmed_text())
            && self.input.fill_buf().is_ok_and(|rest| rest.trim_ascii().is_empty())
        {
            return format!("nothing was stored; {ENTRIES_HINT}");
        }
        let may_be_other_format = self.is_empty && self.record_key.is_none();
        let Some(other) = may_be_other_format.then(|| other_format_hint(self.trimmed_text())).flatten() else {
            return resume;
        };
        let is_before_row = self.input.fill_buf().is_ok_and(|next| next.starts_with(b"{\"key\""));
        if is_before_row { format!("{other}; {resume}") } else { format!("nothing was stored; {other}") }
    }

    fn end(&self) -> Result<(), StartError> {
        if self.lines < self.skip {
            let error = format!("-skip {}, but the file has {} lines", self.skip, self.lines);
            Err(StartError::new(error, "nothing was stored"))
        } else if self.partial {
            Ok(())
        } else if self.is_empty {
            Err(StartError::new(
                format!("the file is cut off after line {}: the input is empty", self.lines),
                "nothing was stored; kvstore import URL < FILE reads a file",
            ))
        } else if self.needs_end_marker {
            let detail = "without the {\"end\":true,..} of an export";
            Err(truncated_error(self.lines, detail, ", and -partial accepts an incomplete export"))
        } else {
            Ok(())
        }
    }
}

/// Says how to import a file that begins with `text` instead of a row, if it resembles another format.
fn other_format_hint(text: &[u8]) -> Option<String> {
    if is_record(text) {
        let object =
            if is_plain_object(text) { "; a plain object as /scan returns it needs -format object" } else { "" };
        return Some(format!("{KEY_HINT}{object}"));
    }
    let is_csv =
        !matches!(text, [b'{' | b'[', ..]) && str::from_utf8(text).is_ok() && has_delimiter(text, Dialect::CSV);
    is_csv.then(|| format!("a CSV file needs a header with the columns key and value, or else {KEY_HINT}"))
}

fn bad_line(number: u64, why: &str, hint: String) -> StartError {
    StartError::new(format!("line {number}: {why}"), hint)
}

fn resume_hint(before: u64, last: u64) -> String {
    format!("only the lines before it are stored; -skip {before} resumes at this line, -skip {last} after it")
}

fn truncated_error(lines: u64, detail: &str, more_hints: &str) -> StartError {
    StartError::new(
        format!("the file is cut off after line {lines}, {detail}"),
        format!("its rows are stored; -skip {lines} resumes in the complete file{more_hints}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads an input with one element for each character of `script`: `r` is a row of an export, `m` is one on three
    /// lines, `p` is a row without a version, a digit is an end marker with that count, `x` is a bad line, `o` is a row
    /// that has lost its end, and a space is a blank line.
    fn read(script: &str, skip: u64, partial: bool) -> (usize, String) {
        let line = |letter| match letter {
            'r' => "{\"key\":\"k\",\"value\":\"\",\"version\":\"1\"}\n".to_owned(),
            'm' => "{\n  \"key\": \"}\", \"value\": \"\", \"version\": \"1\"\n}\n".to_owned(),
            'p' => "{\"key\":\"k\",\"value\":\"\"}\n".to_owned(),
            'o' => "{\"key\":\"k\",\n".to_owned(),
            '0'..='9' => format!("{{\"end\":true,\"rows\":{letter}}}\n"),
            '{' => "{".to_owned(),
            other => format!("{other}\n"),
        };
        let text: String = script.chars().map(line).collect();
        let mut rows = NdjsonRows::new(text.as_bytes(), None, skip, partial);
        let mut count = 0;
        loop {
            match rows.next() {
                Ok(Some(_)) => count += 1,
                Ok(None) => return (count, "whole".to_owned()),
                Err(failure) => return (count, failure.error),
            }
        }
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
            ("pp", 0, false, 2, "whole"),
            ("r1p", 0, false, 2, "whole"),
            ("rp", 1, false, 1, "the file is cut off after line 2"),
            ("pp3", 0, false, 2, "line 3: the export had 3 rows"),
            ("  ", 0, false, 0, "the file is cut off after line 2: the input is empty"),
            ("mm2", 0, false, 2, "whole"),
            ("mm2", 3, false, 1, "whole"),
            ("mm2", 1, false, 0, "line 2: expected"),
            ("mm", 0, false, 2, "the file is cut off after line 6"),
            ("pop", 0, false, 1, "line 2: EOF"),
            ("pop", 2, false, 1, "whole"),
            ("pox", 0, false, 1, "the file is cut off after line 1"),
            ("r1", 3, false, 0, "-skip 3, but"),
        ] {
            let found = read(script, skip, partial);
            assert!(found.0 == rows && found.1.starts_with(end), "{script}: {found:?}");
        }
    }
}
