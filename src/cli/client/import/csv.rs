//! Pure. Rows in a CSV file whose header names the columns, as spreadsheets save it.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Chain, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};
use serde_json::json;

use super::records::{KEY_HINT, RecordKey};
use super::rows::{ParseError, Parsed, Parser};
use crate::base::limits::{IMPORT_HEADER_ROWS_MAX, IMPORT_LINE_BYTES_MAX};
use crate::cli::client::ndjson::{ExportLine, NOT_TEXT, Row, RowFields};

const COLUMNS: [&str; 6] = ["key", "value", "base64", "ttl", "ends", "version"];
/// A word that begins with one of these marks a column that says when a row ends. Leaving it out would keep rows that
/// were meant to expire or be deleted.
const LIFETIME_STEMS: [&str; 7] = ["expir", "ttl", "pttl", "ends", "until", "lifetime", "delet"];
/// The fewest lines that are refused as rows which a stray quote has joined. Values of two lines often look like rows.
const JOINED_LINES_MIN: usize = 3;
/// The share of those lines that must have the width of a row.
const JOINED_ROWS_PERCENT_MIN: usize = 90;
const TSV_HINT: &str = "if quotes are ordinary text in this file, use -format tsv";

/// A sentinel record that is appended to the input. The `csv` crate accepts a quote that is never closed, and the
/// sentinel then ends up inside a field. It is not UTF-8, so no valid file contains it.
const END_RECORD: &[u8] = b"\n\xffend\n";

/// How the fields of a record are separated.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    delimiter: u8,
    has_quoting: bool,
}

impl Dialect {
    pub(super) const CSV: &[Dialect] =
        &[Dialect::csv(b','), Dialect::csv(b';'), Dialect::csv(b'\t'), Dialect::csv(b'|')];
    pub(super) const TSV: &[Dialect] = &[Dialect { delimiter: b'\t', has_quoting: false }];

    const fn csv(delimiter: u8) -> Dialect {
        Dialect { delimiter, has_quoting: true }
    }

    /// Adds the hint for tab-separated files to a message about quotes.
    fn with_hint(self, text: &str) -> String {
        if self.delimiter == b'\t' { format!("{text}; {TSV_HINT}") } else { text.to_owned() }
    }
}

pub(super) fn has_delimiter(text: &[u8], dialects: &[Dialect]) -> bool {
    dialects.iter().any(|dialect| text.contains(&dialect.delimiter))
}

/// The dialect of a file, and the place of its header.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    dialect: Dialect,
    /// The number of non-blank records above the header, such as a title.
    preamble: usize,
}

impl Layout {
    pub(super) fn plain(dialect: Dialect) -> Layout {
        Layout { dialect, preamble: 0 }
    }

    /// Finds the header. If no record has the needed columns, a first record that resembles a header is taken, so that
    /// the error can say what it lacks.
    pub(super) fn of(sample: &[u8], dialects: &[Dialect], key: Option<&RecordKey>) -> Option<Layout> {
        let resembles_header =
            |record: &ByteRecord, _: &[ByteRecord]| record.len() > 1 && (key.is_some() || has_column(record, "key"));
        Layout::with_needed_columns(sample, dialects, key)
            .or_else(|| Layout::find(sample, dialects, 1, resembles_header))
    }

    /// True if no line after these can be the header.
    pub(super) fn is_settled_by(lines: &[u8], dialects: &[Dialect], key: Option<&RecordKey>) -> bool {
        if has_delimiter(lines, dialects) {
            return Layout::with_needed_columns(lines, dialects, key).is_some();
        }
        // Lines with one field may be titles, until there are too many.
        Layout::find(lines, dialects, IMPORT_HEADER_ROWS_MAX + 1, |_, above| above.len() == IMPORT_HEADER_ROWS_MAX)
            .is_some()
    }

    fn with_needed_columns(sample: &[u8], dialects: &[Dialect], key: Option<&RecordKey>) -> Option<Layout> {
        let width = |record: &ByteRecord| record.iter().filter(|cell| !cell.trim_ascii().is_empty()).count();
        Layout::find(sample, dialects, IMPORT_HEADER_ROWS_MAX, |record, above| {
            // A row of data may contain the name of the key's field too, but it is no wider than the real header.
            let is_widest = record.len() > 1 && above.iter().all(|title| width(title) < width(record));
            has_needed_columns(record, key) && (key.is_none() || is_widest)
        })
    }

    /// Finds the earliest header among the first `rows` records, in any dialect. `is_header` gets a record and
    /// those above it.
    fn find(
        sample: &[u8],
        dialects: &[Dialect],
        rows: usize,
        is_header: impl Fn(&ByteRecord, &[ByteRecord]) -> bool,
    ) -> Option<Layout> {
        let layouts = dialects.iter().filter_map(|&dialect| {
            let records = reader(sample, dialect).into_byte_records().map_while(Result::ok);
            let records = records.filter(|record| !is_blank(record) && !is_delimiter_line(record));
            // A row of an export may contain what looks like a header.
            let records = records.take_while(|record| !record.as_slice().starts_with(b"{\""));
            let records: Vec<ByteRecord> = records.take(rows).collect();
            let preamble = (0..records.len()).find(|at| is_header(&records[*at], &records[..*at]))?;
            Some(Layout { dialect, preamble })
        });
        layouts.min_by_key(|layout| layout.preamble)
    }
}

fn reader<R: Read>(input: R, dialect: Dialect) -> Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(dialect.delimiter).quoting(dialect.has_quoting).has_headers(false).flexible(true);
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
    String::from_utf8_lossy(cell).trim().trim_matches('"').to_owned()
}

/// True if the name of a column, such as `expires_at` or `validUntil`, speaks of an expiry or a deletion.
fn concerns_lifetime(name: &str) -> bool {
    let mut words = String::new();
    let mut is_after_lower_case = false;
    for letter in name.chars() {
        if is_after_lower_case && letter.is_uppercase() {
            words.push(' ');
        }
        is_after_lower_case = letter.is_lowercase();
        words.extend(letter.to_lowercase());
    }
    let mut words = words.split(|letter: char| !letter.is_alphabetic());
    words.any(|word| LIFETIME_STEMS.iter().any(|stem| word.starts_with(stem)))
}

/// True if a header has a column `name`, which is in lower case.
fn has_column(header: &ByteRecord, name: &str) -> bool {
    header.iter().any(|cell| column_name(cell).to_lowercase() == name)
}

fn has_needed_columns(header: &ByteRecord, key: Option<&RecordKey>) -> bool {
    match key {
        Some(key) => has_column(header, &key.field.to_lowercase()),
        None => has_column(header, "key") && (has_column(header, "value") || has_column(header, "base64")),
    }
}

/// Returns the indexes of the fields in the bytes of a record that go on after their closing quote. The `csv` crate
/// drops the quotes of such a field without an error.
fn misquoted_fields(record: &[u8], delimiter: u8) -> Vec<usize> {
    #[derive(Clone, Copy)]
    enum Place {
        Start,
        Unquoted,
        Quoted,
        AfterQuote,
    }
    let mut misquoted = Vec::new();
    let mut index = 0;
    let mut place = Place::Start;
    for &byte in record {
        place = match (place, byte) {
            (Place::Quoted, b'"') => Place::AfterQuote,
            (Place::Quoted, _) | (Place::Start | Place::AfterQuote, b'"') => Place::Quoted,
            (_, b'\r' | b'\n') => Place::Start,
            _ if byte == delimiter => {
                index += 1;
                Place::Start
            }
            (Place::AfterQuote, _) => {
                misquoted.push(index);
                Place::Unquoted
            }
            _ => Place::Unquoted,
        };
    }
    misquoted
}

/// A reader that keeps the bytes of the current record and limits its length. The `csv` crate does not show these
/// bytes, and its line numbers are wrong after CRLF and blank lines.
struct Recorder<R> {
    input: R,
    /// The bytes that no complete record has passed yet.
    pending: VecDeque<u8>,
    /// The offset of `pending` in the input.
    offset: u64,
}

/// Counts the line breaks in `bytes`, which follow the byte `before`. CR, LF and CRLF each count once.
fn count_breaks(before: u8, bytes: &[u8]) -> u64 {
    let pairs = std::iter::once(&before).chain(bytes).zip(bytes);
    pairs.filter(|(before, byte)| **byte == b'\r' || **byte == b'\n' && **before != b'\r').count() as u64
}

impl<R: Read> Read for Recorder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pending.len() > IMPORT_LINE_BYTES_MAX {
            return Err(io::Error::other("it is longer than any row; is a quote not closed?"));
        }
        let read = self.input.read(buffer)?;
        self.pending.extend(&buffer[..read]);
        Ok(read)
    }
}

struct Column {
    /// The name of the column, which is in lower case unless the file has records.
    name: String,
    is_imported: bool,
    /// The header has a space after the delimiter, so a space in front of a field may not belong to it.
    is_padded: bool,
}

pub(super) struct CsvParser<'a, R> {
    reader: Reader<Recorder<Chain<R, &'static [u8]>>>,
    layout: Layout,
    record_key: Option<&'a RecordKey>,
    /// True if rows and columns that are probably mistakes are accepted.
    is_forced: bool,
    record: ByteRecord,
    /// The bytes of `record` in the input, with any blank lines before it.
    record_bytes: Vec<u8>,
    /// The lines on which the last record begins and ends.
    first_line: u64,
    last_line: u64,
    /// Empty until the header has been read.
    columns: Vec<Column>,
    /// The index of the column that has the key.
    key_column: usize,
    header_line: u64,
    has_read_row: bool,
    /// Each of these warnings is given once.
    has_warned_of_header: bool,
    has_warned_of_quotes: bool,
    warn: Box<dyn Fn(&str)>,
}

impl<'a, R: Read> CsvParser<'a, R> {
    pub(super) fn new(
        input: R,
        layout: Layout,
        record_key: Option<&'a RecordKey>,
        is_forced: bool,
        warn: Box<dyn Fn(&str)>,
    ) -> CsvParser<'a, R> {
        let recorder = Recorder { input: input.chain(END_RECORD), pending: VecDeque::new(), offset: 0 };
        CsvParser {
            reader: reader(recorder, layout.dialect),
            layout,
            record_key,
            is_forced,
            record: ByteRecord::new(),
            record_bytes: Vec::new(),
            first_line: 0,
            last_line: 0,
            columns: Vec::new(),
            key_column: 0,
            header_line: 0,
            has_read_row: false,
            has_warned_of_header: false,
            has_warned_of_quotes: false,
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
        let recorder = self.reader.get_mut();
        let length = end - std::mem::replace(&mut recorder.offset, end);
        let before = self.record_bytes.last().copied().unwrap_or_default();
        self.record_bytes.clear();
        self.record_bytes.extend(recorder.pending.drain(..length as usize));
        // The file itself may contain the bytes of `END_RECORD`.
        let is_last = recorder.input.get_ref().1.is_empty() && recorder.pending.is_empty();
        self.last_line += count_breaks(before, &self.record_bytes);
        let content = self.record.as_slice();
        let inner = count_breaks(0, content);
        if is_last && content.ends_with(END_RECORD) {
            self.first_line = (self.last_line + 1).saturating_sub(inner);
            let why = self.layout.dialect.with_hint("a quote is not closed, or the file is cut off");
            return Err(self.parse_error(self.record.len() - 1, why));
        }
        self.first_line = self.last_line.saturating_sub(inner);
        Ok(has_record && !is_last)
    }

    fn read_header(&mut self) -> Result<(), ParseError> {
        self.header_line = self.first_line;
        if self.layout.preamble > 0 {
            (self.warn)(&match self.first_line - 1 {
                1 => "line 1 is above the header, and is skipped".to_owned(),
                last => format!("lines 1 to {last} are above the header, and are skipped"),
            });
        }
        if self.record.get(0).is_some_and(|cell| column_name(cell).is_empty()) {
            (self.warn)("the first column has no name, and is not imported");
        }
        if !self.layout.dialect.has_quoting && self.record.as_slice().starts_with(b"\"") {
            (self.warn)(
                "the header is in quotes, which -format tsv keeps in keys and values; -format csv reads tabs too",
            );
        }
        match self.record_key {
            Some(key) => self.read_record_columns(&key.field),
            None => self.read_row_columns(),
        }
    }

    fn read_row_columns(&mut self) -> Result<(), ParseError> {
        if !has_needed_columns(&self.record, None) {
            return Err(self.parse_error(0, format!("the header needs the columns key and value, or else {KEY_HINT}")));
        }
        for (index, cell) in self.record.iter().enumerate() {
            let name = column_name(cell).to_lowercase();
            let is_imported = COLUMNS.contains(&&*name);
            if !is_imported && !self.is_forced && concerns_lifetime(&column_name(cell)) {
                let why = format!(
                    "the column {name} is not supported; an expiry is called ttl or ends, and -force leaves it out"
                );
                return Err(self.parse_error(index, why));
            }
            if is_imported && self.columns.iter().any(|column| column.name == name) {
                return Err(self.parse_error(index, format!("there are two columns {name}")));
            }
            if name == "key" {
                self.key_column = index;
            }
            if !is_imported && !name.is_empty() {
                (self.warn)(&format!("the column {name:?} is not imported"));
            }
            self.columns.push(Column { name, is_imported, is_padded: cell.starts_with(b" ") });
        }
        Ok(())
    }

    fn read_record_columns(&mut self, field: &str) -> Result<(), ParseError> {
        let mut names = BTreeSet::new();
        for (index, cell) in self.record.iter().enumerate() {
            self.utf8(index, cell)?;
            let name = column_name(cell);
            let is_imported = !name.is_empty();
            if is_imported && !names.insert(name.clone()) {
                return Err(self.parse_error(index, format!("there are two columns {name:?}")));
            }
            self.columns.push(Column { name, is_imported, is_padded: cell.starts_with(b" ") });
        }
        let exact = self.columns.iter().position(|column| column.name == field);
        let in_other_case = self.columns.iter().position(|column| column.name.to_lowercase() == field.to_lowercase());
        self.key_column = exact.or(in_other_case).ok_or_else(|| {
            let names = format!("{:?}", Vec::from_iter(names));
            self.parse_error(0, format!("the header has no column {field:?}, only {names:.300}"))
        })?;
        Ok(())
    }

    /// Refuses the current record if it is probably not what its author meant, and warns if it may not be.
    fn check_misreading(&mut self) -> Result<(), ParseError> {
        let CsvParser { first_line, last_line, header_line, .. } = *self;
        if self.is_header() {
            let why = format!(
                "this looks like a header, but line {header_line} was taken for that; remove the title or the second \
                 header, or import it as a row with -force"
            );
            return Err(self.parse_error(0, why));
        }
        if first_line < last_line && self.has_joined_rows(JOINED_LINES_MIN) {
            let why = format!(
                "lines {first_line} to {last_line} look like rows, but quotes join them into one; remove a stray \
                 quote, or import them as one row with -force"
            );
            return Err(self.parse_error(0, self.layout.dialect.with_hint(&why)));
        }
        if !self.has_warned_of_header && self.looks_like_header() {
            self.has_warned_of_header = true;
            (self.warn)(&format!(
                "line {first_line} looks like a header, but is read as a row, because line {header_line} was taken \
                 for the header; if that is a title, remove it"
            ));
        }
        if !self.has_warned_of_quotes && first_line < last_line && self.looks_like_several_rows() {
            self.has_warned_of_quotes = true;
            let text = format!("lines {first_line} to {last_line} look like rows, but quotes join them into one");
            (self.warn)(&self.layout.dialect.with_hint(&text));
        }
        Ok(())
    }

    /// True for the real header right below a title, and for the header of a file that was appended.
    fn is_header(&self) -> bool {
        let mut cells = self.record.iter().zip(&self.columns);
        let repeats_header = self.columns.len() > 1
            && self.is_key_name()
            && cells.all(|(cell, column)| column_name(cell).to_lowercase() == column.name.to_lowercase());
        repeats_header || !self.has_read_row && has_needed_columns(&self.record, self.record_key)
    }

    /// True if the key of the current record is the name of its column.
    fn is_key_name(&self) -> bool {
        let key_name = self.columns[self.key_column].name.as_bytes();
        self.record.get(self.key_column).is_some_and(|cell| cell.eq_ignore_ascii_case(key_name))
    }

    /// True for a record that may be a header, but may as well be a row that has the name of a column as a value.
    fn looks_like_header(&self) -> bool {
        let is_near_top = self.first_line <= self.header_line + IMPORT_HEADER_ROWS_MAX as u64;
        (is_near_top || self.is_key_name()) && has_needed_columns(&self.record, self.record_key)
    }

    /// True if a field has a tab that would separate fields, or if the lines of the record have the width of a row.
    fn looks_like_several_rows(&self) -> bool {
        self.layout.dialect.delimiter == b'\t' && self.record.as_slice().contains(&b'\t') || self.has_joined_rows(2)
    }

    /// True if the record has at least `lines_min` lines that are not empty, and nearly all have the width of a row.
    fn has_joined_rows(&self, lines_min: usize) -> bool {
        let delimiter = self.layout.dialect.delimiter;
        let lines = self.record_bytes.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty());
        let widths: Vec<usize> = lines.map(|line| line.split(|byte| *byte == delimiter).count()).collect();
        let rows = widths.iter().filter(|width| **width == self.columns.len()).count();
        widths.len() >= lines_min && rows * 100 >= widths.len() * JOINED_ROWS_PERCENT_MIN
    }

    fn utf8<'c>(&self, index: usize, cell: &'c [u8]) -> Result<&'c str, ParseError> {
        str::from_utf8(cell).map_err(|_| self.parse_error(index, NOT_TEXT))
    }

    /// Returns the imported fields of the current record, each with its index and its column.
    fn imported_fields(&self) -> Result<Vec<(usize, &Column, &str)>, ParseError> {
        let dialect = self.layout.dialect;
        let misquoted =
            if dialect.has_quoting { misquoted_fields(&self.record_bytes, dialect.delimiter) } else { Vec::new() };
        // pandas and R write their index in unnamed columns at the front.
        let index_columns = self.columns.iter().take_while(|column| column.name.is_empty()).count();
        let mut fields = Vec::new();
        for (index, cell) in self.record.iter().enumerate() {
            let column = self.columns.get(index).filter(|column| !column.name.is_empty());
            if column.is_none() && index >= index_columns && !cell.is_empty() {
                let why = "the header has no name for this field; a value with a delimiter needs quotes";
                return Err(self.parse_error(index, why));
            }
            let column = column.filter(|column| column.is_imported);
            // The columns of a row other than these two are trimmed and validated. In any column, a stray quote may
            // have joined several rows.
            let is_text = |column: &Column| self.record_key.is_some() || ["key", "value"].contains(&&*column.name);
            if misquoted.binary_search(&index).is_ok() && (column.is_some_and(is_text) || count_breaks(0, cell) > 0) {
                let why = "text follows the closing quote; put the whole field in quotes, and double those within it";
                return Err(self.parse_error(index, dialect.with_hint(why)));
            }
            let Some(column) = column else { continue };
            let text = self.utf8(index, cell)?;
            if column.is_padded && text.starts_with(' ') {
                return Err(self.parse_error(index, "it is unclear whether the space in front belongs to the field; remove the spaces after the delimiters, or only those in the header to keep it"));
            }
            fields.push((index, column, text));
        }
        Ok(fields)
    }

    /// Returns the row whose value is the current record, as a JSON object of strings in the order of the columns.
    fn record_row(&self, key: &RecordKey) -> Result<ExportLine, ParseError> {
        let fields = self.imported_fields()?;
        if self.columns.iter().skip(self.record.len()).any(|column| column.is_imported) {
            return Err(self.parse_error(self.record.len(), "the row has too few fields"));
        }
        let members: Vec<String> =
            fields.iter().map(|(_, column, text)| format!("{}:{}", json!(column.name), json!(text))).collect();
        let id = self.utf8(self.key_column, &self.record[self.key_column])?;
        key.row(id, format!("{{{}}}", members.join(","))).map_err(|why| self.parse_error(self.key_column, why))
    }

    fn read_row(&self) -> Result<ExportLine, ParseError> {
        let mut fields = RowFields::default();
        for (index, column, text) in self.imported_fields()? {
            match (&*column.name, text.trim()) {
                ("key", _) => fields.key = Some(text.to_owned()),
                ("value", _) => fields.value = Some(text.to_owned()),
                ("base64", text) => fields.base64 = Some(text.to_owned()),
                (_, "") | ("version", _) => {}
                ("ttl", text) => fields.ttl = Some(text.into()),
                (_, text) => {
                    let not_a_time = |_| self.parse_error(index, format!("ends is in ms since 1970, not {text:.40?}"));
                    fields.ends = Some(text.parse::<u64>().map_err(not_a_time)?.into());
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

impl<R: Read> Parser for CsvParser<'_, R> {
    fn next(&mut self) -> Result<Option<Parsed>, ParseError> {
        let mut skipped = 0;
        while self.read_record()? {
            let has_header = !self.columns.is_empty();
            if is_blank(&self.record) || !has_header && is_delimiter_line(&self.record) {
                continue;
            }
            if has_header {
                let bytes = self.record.as_slice().len() + self.record.len();
                let mut content = self.record_key.map_or_else(|| self.read_row(), |key| self.record_row(key));
                if !self.is_forced {
                    content = content.and_then(|row| self.check_misreading().map(|()| row));
                }
                self.has_read_row = true;
                // The names of the columns make the value of a record longer than its line.
                let bytes = match &content {
                    Ok(ExportLine::Row(Row { value: Some(value), .. })) => bytes.max(value.len()),
                    _ => bytes,
                };
                return Ok(Some(Parsed::new(content, bytes, &self.record_bytes)));
            }
            if skipped < self.layout.preamble {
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
