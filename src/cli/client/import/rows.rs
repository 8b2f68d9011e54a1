//! Pure. The row source of an import, independent of the format, and `-skip` for the formats that are not line-based.

use std::fmt;

use crate::base::consistency::ConsistencyLevel;
use crate::cli::StartError;
use crate::cli::client::ndjson::{ExportLine, Row};

pub(super) trait Rows {
    /// Returns the next row to store and its length in the input, or `None` if the input has ended correctly.
    fn next(&mut self) -> Result<Option<(Row, usize)>, StartError>;

    /// Returns the value of `-skip` that resumes after the rows returned so far.
    fn position(&self) -> u64;

    /// Returns the text of the row that has caused the last error, if the rows after it can still be read.
    fn take_bad_row(&mut self) -> Option<Vec<u8>>;

    /// Returns the level at which the input asks to store the last row.
    fn level(&self) -> ConsistencyLevel {
        ConsistencyLevel::Default
    }
}

/// An error in the input, with its position.
#[derive(Debug)]
pub(super) struct ParseError {
    pub(super) line: u64,
    pub(super) column: u64,
    pub(super) why: String,
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.why)
    }
}

impl std::error::Error for ParseError {}

/// One element of the input. If it is invalid, the elements after it can still be read.
pub(super) struct Parsed {
    pub(super) content: Result<ExportLine, ParseError>,
    pub(super) bytes: usize,
    /// The text of an invalid element.
    pub(super) text: Vec<u8>,
}

impl Parsed {
    pub(super) fn new(content: Result<ExportLine, ParseError>, bytes: usize, text: &[u8]) -> Parsed {
        Parsed { text: if content.is_err() { text.to_vec() } else { Vec::new() }, content, bytes }
    }
}

pub(super) trait Parser {
    /// Returns the next element. After an error nothing more can be read.
    fn next(&mut self) -> Result<Option<Parsed>, ParseError>;

    /// See [`Rows::level`].
    fn level(&self) -> ConsistencyLevel {
        ConsistencyLevel::Default
    }
}

/// Adapts a `Parser` to `Rows`. `-skip` counts every row, valid or not.
pub(super) struct CountedRows<P> {
    parser: P,
    skip: u64,
    /// Accept an end marker with the wrong row count.
    partial: bool,
    rows: u64,
    /// The number of rows before the last end marker.
    counted: u64,
    bad_row: Option<Vec<u8>>,
}

impl ParseError {
    fn with_hint(self, hint: String) -> StartError {
        StartError::new(self.to_string(), hint)
    }
}

impl<P: Parser> CountedRows<P> {
    pub(super) fn new(parser: P, skip: u64, partial: bool) -> CountedRows<P> {
        CountedRows { parser, skip, partial, rows: 0, counted: 0, bad_row: None }
    }
}

impl<P: Parser> Rows for CountedRows<P> {
    fn next(&mut self) -> Result<Option<(Row, usize)>, StartError> {
        loop {
            let before = self.rows;
            let stored = || match before {
                0 => "nothing was stored".to_owned(),
                _ => format!("only the rows before it are stored; -skip {before} resumes at this row"),
            };
            let Some(parsed) = self.parser.next().map_err(|failure| failure.with_hint(stored()))? else {
                if self.rows < self.skip {
                    let error = format!("-skip {}, but the file has {before} rows", self.skip);
                    return Err(StartError::new(error, "nothing was stored"));
                }
                return Ok(None);
            };
            match parsed.content {
                Ok(ExportLine::Blank) => {}
                Ok(ExportLine::End(rows)) => {
                    let found = before - std::mem::replace(&mut self.counted, before);
                    if rows != found && !self.partial {
                        return Err(StartError::new(
                            format!("the export had {rows} rows, and here are {found}"),
                            "those are stored; -partial accepts a file that was changed",
                        ));
                    }
                }
                _ if before < self.skip => self.rows += 1,
                Ok(ExportLine::Row(row)) => {
                    self.rows += 1;
                    return Ok(Some((row, parsed.bytes)));
                }
                Err(parse_error) => {
                    self.rows += 1;
                    self.bad_row = Some(parsed.text);
                    let hint = format!("{}; -skip {} goes on after it", stored(), before + 1);
                    return Err(parse_error.with_hint(hint));
                }
            }
        }
    }

    fn position(&self) -> u64 {
        self.rows.max(self.skip)
    }

    fn take_bad_row(&mut self) -> Option<Vec<u8>> {
        self.bad_row.take()
    }

    fn level(&self) -> ConsistencyLevel {
        self.parser.level()
    }
}
