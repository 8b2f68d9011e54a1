//! Pure. Rows in a CSV file whose header names the columns, as spreadsheets save it.

use std::collections::VecDeque;
use std::io::{self, Chain, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};

use super::rows::{ParseError, Parsed, Parser};
use crate::base::limits::{IMPORT_HEADER_ROWS_MAX, IMPORT_LINE_BYTES_MAX};
use crate::cli::client::ndjson::{ExportLine, RowFields};

const DELIMITERS: [u8; 4] = *b",;\t|";
const COLUMNS: [&str; 6] = ["key", "value", "base64", "ttl", "ends", "version"];
/// Columns that are rejected instead of ignored, because ignoring them would keep rows that were meant to expire or be
/// deleted.
const MISLEADING: [&str; 6] = ["expires", "expiry", "expire", "ttl_seconds", "delete", "deleted"];

/// A sentinel record that is appended to the input. The `csv` crate accepts a quote that is never closed, and the
/// sentinel then ends up inside a field. It is not UTF-8, so no valid file contains it.
const END_RECORD: &[u8] = b"\n\xffend\n";

/// The delimiter of a file, and the place of its header.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    delimiter: u8,
    /// The number of non-blank records above the header, such as a title.
    preamble: usize,
}

impl Layout {
    pub(super) const PLAIN: Layout = Layout { delimiter: b',', preamble: 0 };

    /// Finds the first record with the columns that an import needs. If there is none, a first record with a column
    /// `key` is the header, so that the error can say what it lacks.
    pub(super) fn of(sample: &[u8]) -> Option<Layout> {
        let has = |record: &ByteRecord, name: &str| record.iter().any(|field| column_name(field) == name);
        let find = |rows: usize, is_header: &dyn Fn(&ByteRecord) -> bool| {
            let layouts = DELIMITERS.into_iter().filter_map(|delimiter| {
                let records = reader(sample, delimiter).into_byte_records().map_while(Result::ok);
                let records = records.filter(|record| !is_blank(record) && !is_delimiter_line(record));
                // A row of an export may contain what looks like a header.
                let records = records.take_while(|record| !record.as_slice().starts_with(b"{\""));
                let preamble = records.take(rows).position(|record| has(&record, "key") && is_header(&record))?;
                Some(Layout { delimiter, preamble })
            });
            layouts.min_by_key(|layout| layout.preamble)
        };
        find(IMPORT_HEADER_ROWS_MAX, &|record| has(record, "value") || has(record, "base64"))
            .or_else(|| find(1, &|record| record.len() > 1))
    }
}

fn reader<R: Read>(input: R, delimiter: u8) -> Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    builder.from_reader(input)
}

fn is_blank(record: &ByteRecord) -> bool {
    record.as_slice().trim_ascii().is_empty()
}

/// True for the line `sep=;` that Excel writes above the header.
fn is_delimiter_line(record: &ByteRecord) -> bool {
    record.as_slice().starts_with(b"sep=") && record.as_slice().len() <= "sep=;".len()
}

fn column_name(cell: &[u8]) -> String {
    String::from_utf8_lossy(cell).trim().trim_matches('"').to_lowercase()
}

/// A reader that records the offsets of line breaks and limits the length of a record. It is needed because the line
/// numbers of the `csv` crate are wrong after CRLF and blank lines.
struct LineTracker<R> {
    input: R,
    offset: u64,
    last_byte: u8,
    /// The offsets of the line breaks that no complete record has passed yet.
    breaks: VecDeque<u64>,
    /// The offset at which the record that is being read begins.
    record_start: u64,
}

/// Whether a byte begins a line break: CR, LF and CRLF each count once.
fn begins_break(before: u8, byte: u8) -> bool {
    byte == b'\r' || byte == b'\n' && before != b'\r'
}

impl<R: Read> Read for LineTracker<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset - self.record_start > IMPORT_LINE_BYTES_MAX as u64 {
            return Err(io::Error::other("it is longer than any row; is a quote not closed?"));
        }
        let read = self.input.read(buffer)?;
        for &byte in &buffer[..read] {
            if begins_break(std::mem::replace(&mut self.last_byte, byte), byte) {
                self.breaks.push_back(self.offset);
            }
            self.offset += 1;
        }
        Ok(read)
    }
}

struct Column {
    /// The column name in lower case.
    name: String,
    /// The header has a space after the delimiter, so a space in front of a field may not belong to it.
    is_padded: bool,
}

pub(super) struct CsvParser<R> {
    reader: Reader<LineTracker<Chain<R, &'static [u8]>>>,
    record: ByteRecord,
    /// The lines on which the last record begins and ends.
    first_line: u64,
    last_line: u64,
    /// The number of non-blank records above the header.
    preamble: usize,
    /// Empty until the header has been read.
    columns: Vec<Column>,
    warn: Box<dyn Fn(&str)>,
}

impl<R: Read> CsvParser<R> {
    pub(super) fn new(input: R, layout: Layout, warn: Box<dyn Fn(&str)>) -> CsvParser<R> {
        let tracker = LineTracker {
            input: input.chain(END_RECORD),
            offset: 0,
            last_byte: 0,
            breaks: VecDeque::new(),
            record_start: 0,
        };
        CsvParser {
            reader: reader(tracker, layout.delimiter),
            preamble: layout.preamble,
            record: ByteRecord::new(),
            first_line: 0,
            last_line: 0,
            columns: Vec::new(),
            warn,
        }
    }

    /// Returns an error for the current record. `index` is the zero-based index of the field.
    fn parse_error(&self, index: usize, why: impl Into<String>) -> ParseError {
        ParseError { line: self.first_line, column: index as u64 + 1, why: why.into() }
    }

    /// Reads the next record, and returns whether there is one.
    fn read_record(&mut self) -> Result<bool, ParseError> {
        self.first_line = self.last_line + 1;
        let read = self.reader.read_byte_record(&mut self.record);
        let has_record = read.map_err(|error| self.parse_error(0, error.to_string()))?;
        let end = self.reader.position().byte();
        let tracker = self.reader.get_mut();
        tracker.record_start = end;
        // The file itself may contain the bytes of `END_RECORD`.
        let is_last = tracker.input.get_ref().1.is_empty() && end == tracker.offset;
        let passed = tracker.breaks.partition_point(|offset| *offset < end);
        self.last_line += tracker.breaks.drain(..passed).count() as u64;
        let content = self.record.as_slice();
        let pairs = std::iter::once(&0).chain(content).zip(content);
        let inner = pairs.filter(|(before, byte)| begins_break(**before, **byte)).count() as u64;
        if is_last && content.ends_with(END_RECORD) {
            self.first_line = (self.last_line + 1).saturating_sub(inner);
            return Err(self.parse_error(self.record.len() - 1, "a quote is not closed, or the file is cut off"));
        }
        self.first_line = self.last_line.saturating_sub(inner);
        Ok(has_record && !is_last)
    }

    fn read_header(&mut self) -> Result<(), ParseError> {
        if self.preamble > 0 {
            (self.warn)(&match self.first_line - 1 {
                1 => "line 1 is above the header, and is skipped".to_owned(),
                last => format!("lines 1 to {last} are above the header, and are skipped"),
            });
        }
        for (index, cell) in self.record.iter().enumerate() {
            let name = column_name(cell);
            let is_known = COLUMNS.contains(&&*name);
            if MISLEADING.contains(&&*name) {
                let why = format!("the column {name} is not supported; an expiry is called ttl or ends");
                return Err(self.parse_error(index, why));
            }
            if is_known && self.has_column(&name) {
                return Err(self.parse_error(index, format!("there are two columns {name}")));
            }
            if !is_known && !name.is_empty() {
                (self.warn)(&format!("the column {name:?} is not imported"));
            }
            self.columns.push(Column { name, is_padded: cell.starts_with(b" ") });
        }
        if self.has_column("key") && (self.has_column("value") || self.has_column("base64")) {
            Ok(())
        } else {
            Err(self.parse_error(0, "the header needs the columns key and value"))
        }
    }

    fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.name == name)
    }

    fn read_row(&self) -> Result<ExportLine, ParseError> {
        let mut fields = RowFields::default();
        for (index, cell) in self.record.iter().enumerate() {
            let column = self.columns.get(index).filter(|column| !column.name.is_empty());
            let Some(column) = column else {
                if cell.is_empty() {
                    continue;
                }
                return Err(self.parse_error(
                    index,
                    "the header has no name for this field; a value with a delimiter needs quotes",
                ));
            };
            if !COLUMNS.contains(&&*column.name) {
                continue;
            }
            let text =
                str::from_utf8(cell).map_err(|_| self.parse_error(index, "not UTF-8; save the file as CSV UTF-8"))?;
            if column.is_padded && text.starts_with(' ') {
                return Err(self.parse_error(index, "it is unclear whether the space in front belongs to the field; remove the spaces after the delimiters, or only those in the header to keep it"));
            }
            match (&*column.name, text.trim()) {
                ("key", _) => fields.key = Some(text.to_owned()),
                ("value", _) => fields.value = Some(text.to_owned()),
                ("base64", text) => fields.base64 = Some(text.to_owned()),
                (_, "") | ("version", _) => {}
                ("ttl", text) => fields.ttl = Some(text.into()),
                (_, text) => {
                    let not_a_time = |_| self.parse_error(index, format!("ends is in ms since 1970, not {text:.40?}"));
                    fields.ends = Some(text.parse().map_err(not_a_time)?);
                }
            }
        }
        // If both the columns `value` and `base64` exist, a row uses only one of them.
        if fields.value.is_some() && fields.base64.is_some() {
            match fields.base64.as_deref() {
                Some("") => fields.base64 = None,
                _ => fields.value = fields.value.filter(|text| !text.is_empty()),
            }
        }
        if fields.key.is_none() || fields.value.is_none() && fields.base64.is_none() {
            return Err(self.parse_error(self.record.len(), "the row has too few fields"));
        }
        fields.into_line().map_err(|why| self.parse_error(0, why))
    }
}

impl<R: Read> Parser for CsvParser<R> {
    fn next(&mut self) -> Result<Option<Parsed>, ParseError> {
        let mut skipped = 0;
        while self.read_record()? {
            let has_header = !self.columns.is_empty();
            if is_blank(&self.record) || !has_header && is_delimiter_line(&self.record) {
                continue;
            }
            if has_header {
                let bytes = self.record.as_slice().len() + self.record.len();
                return Ok(Some(Parsed { content: self.read_row(), bytes }));
            }
            if skipped < self.preamble {
                skipped += 1;
                continue;
            }
            self.read_header()?;
        }
        if self.columns.is_empty() {
            Err(ParseError { line: 1, column: 1, why: "the file is empty".to_owned() })
        } else {
            Ok(None)
        }
    }
}
