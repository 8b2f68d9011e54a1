//! Pure. Rows in a CSV file whose header names the columns, as spreadsheets save it.

mod quoting;

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Chain, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};
use serde_json::json;

use self::quoting::{Unpadded, misquoted_fields};
use super::records::{KEY_HINT, RecordKey};
use super::rows::{ParseError, Parsed, Parser};
use crate::base::limits::{IMPORT_HEADER_ROWS_MAX, IMPORT_LINE_BYTES_MAX};
use crate::cli::client::ndjson::{ExportLine, NOT_TEXT, Row, RowFields};

const COLUMNS: [&str; 6] = ["key", "value", "base64", "ttl", "ends", "version"];
/// The share of the lines in a quoted field that must have the width of a row, for its quote to count as a stray one.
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
    /// The header has spaces in front of its fields, as in `key, value`, so those in the rows are not data either.
    is_padded: bool,
}

impl Dialect {
    pub(super) const CSV: &[Dialect] =
        &[Dialect::csv(b','), Dialect::csv(b';'), Dialect::csv(b'\t'), Dialect::csv(b'|')];
    pub(super) const TSV: &[Dialect] = &[Dialect { delimiter: b'\t', has_quoting: false, is_padded: false }];

    const fn csv(delimiter: u8) -> Dialect {
        Dialect { delimiter, has_quoting: true, is_padded: false }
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
        Layout::find(sample, dialects, IMPORT_HEADER_ROWS_MAX, |record, above| {
            // A row of data may contain the name of the key's field too, but it is no wider than the real header.
            let is_widest = record.len() > 1 && above.iter().all(|title| filled_cells(title) < filled_cells(record));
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
            let is_padded =
                records[preamble].iter().any(|cell| cell.starts_with(b" ") && !cell.trim_ascii().is_empty());
            Some(Layout { dialect: Dialect { is_padded, ..dialect }, preamble })
        });
        layouts.min_by_key(|layout| layout.preamble)
    }
}

fn reader<R: Read>(input: R, dialect: Dialect) -> Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(dialect.delimiter).quoting(dialect.has_quoting).has_headers(false).flexible(true);
    builder.from_reader(input)
}

fn filled_cells(record: &ByteRecord) -> usize {
    record.iter().filter(|cell| !cell.trim_ascii().is_empty()).count()
}

fn is_number(cell: &[u8]) -> bool {
    !cell.is_empty() && cell.iter().all(u8::is_ascii_digit)
}

fn has_space_after_each(cell: &[u8], delimiter: u8) -> bool {
    cell.split(|byte| *byte == delimiter).skip(1).all(|rest| rest.starts_with(b" "))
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
    /// The header has spaces on both sides of its delimiters, as in `key | value`, and one follows this name.
    has_trailing_spaces: bool,
}

pub(super) struct CsvParser<'a, R> {
    reader: Reader<Recorder<Chain<Unpadded<R>, &'static [u8]>>>,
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
        let input = Unpadded::new(input, layout.dialect).chain(END_RECORD);
        let recorder = Recorder { input, pending: VecDeque::new(), offset: 0 };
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

    /// Takes the current record as the header. `titles` are the records above it, each with its line.
    fn read_header(&mut self, titles: &[(u64, ByteRecord)]) -> Result<(), ParseError> {
        self.header_line = self.first_line;
        match self.record_key {
            Some(key) => self.read_record_columns(&key.field)?,
            None => self.read_row_columns()?,
        }
        if !self.is_forced {
            self.check_header(titles)?;
        }
        match self.header_line - 1 {
            _ if titles.is_empty() => {}
            1 => (self.warn)("line 1 is above the header, and is skipped"),
            last => (self.warn)(&format!("lines 1 to {last} are above the header, and are skipped")),
        }
        if self.is_forced && self.columns[0].name.is_empty() {
            (self.warn)("the first column has no name, and is not imported");
        }
        for (_, name) in self.unknown_columns() {
            (self.warn)(&format!("the column {name:?} is not imported"));
        }
        Ok(())
    }

    /// Refuses a header with which data would be left out or changed.
    fn check_header(&self, titles: &[(u64, ByteRecord)]) -> Result<(), ParseError> {
        if let Some((line, _)) = titles.iter().find(|(_, title)| self.has_shape_of_row(title)) {
            let why = format!(
                "this looks like a row, but is above the header in line {}; move the header to the top, or skip all \
                 lines above it with -force",
                self.header_line
            );
            return Err(ParseError { line: *line, column: 1, why });
        }
        if !self.layout.dialect.has_quoting && self.record.as_slice().starts_with(b"\"") {
            let why = "the header is in quotes, which -format tsv would keep in keys and values; -format csv reads tabs \
                       too, and -force keeps the quotes";
            return Err(self.parse_error(0, why));
        }
        let (indexes, names): (Vec<usize>, Vec<&str>) = self.unknown_columns().unzip();
        if let Some(&index) = indexes.first() {
            let why = format!(
                "a row has no column {:.300}, only key, value or base64, and ttl or ends for an expiry; -force leaves \
                 out other columns, and {KEY_HINT}",
                names.join(" or ")
            );
            return Err(self.parse_error(index, why));
        }
        Ok(())
    }

    /// True if a record above the header may be data. A title has one cell with text, or another width than a row.
    fn has_shape_of_row(&self, record: &ByteRecord) -> bool {
        let width_min = if self.record_key.is_some() { self.columns.len() } else { 2 };
        filled_cells(record) >= 2 && (width_min..=self.columns.len()).contains(&record.len())
    }

    /// Returns the index and the name of each column that has a name, but is not imported.
    fn unknown_columns(&self) -> impl Iterator<Item = (usize, &str)> {
        let columns = self.columns.iter().enumerate();
        let unknown = columns.filter(|(_, column)| !column.is_imported && !column.name.is_empty());
        unknown.map(|(index, column)| (index, &*column.name))
    }

    fn read_row_columns(&mut self) -> Result<(), ParseError> {
        if !has_needed_columns(&self.record, None) {
            return Err(self.parse_error(0, format!("the header needs the columns key and value, or else {KEY_HINT}")));
        }
        for (index, cell) in self.record.iter().enumerate() {
            let name = column_name(cell).to_lowercase();
            let is_imported = COLUMNS.contains(&&*name);
            if is_imported && self.columns.iter().any(|column| column.name == name) {
                return Err(self.parse_error(index, format!("there are two columns {name}")));
            }
            if name == "key" {
                self.key_column = index;
            }
            let has_trailing_spaces = self.layout.dialect.is_padded && cell.ends_with(b" ");
            self.columns.push(Column { name, is_imported, has_trailing_spaces });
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
            let has_trailing_spaces = self.layout.dialect.is_padded && cell.ends_with(b" ");
            self.columns.push(Column { name, is_imported, has_trailing_spaces });
        }
        let exact = self.columns.iter().position(|column| column.name == field);
        let in_other_case = self.columns.iter().position(|column| column.name.to_lowercase() == field.to_lowercase());
        self.key_column = exact.or(in_other_case).ok_or_else(|| {
            let names = format!("{:?}", Vec::from_iter(names));
            self.parse_error(0, format!("the header has no column {field:?}, only {names:.300}"))
        })?;
        Ok(())
    }

    /// Refuses the current record if it is probably not what its author meant.
    fn check_misreading(&self) -> Result<(), ParseError> {
        let CsvParser { first_line, last_line, header_line, .. } = *self;
        if self.is_header() {
            let why = format!(
                "this looks like a header, but line {header_line} was taken for that; remove the title or the second \
                 header, or import it as a row with -force"
            );
            return Err(self.parse_error(0, why));
        }
        if first_line < last_line && self.has_joined_rows() {
            let why = format!(
                "lines {first_line} to {last_line} look like rows, but quotes join them into one; remove a stray \
                 quote, or import them as one row with -force"
            );
            return Err(self.parse_error(0, self.layout.dialect.with_hint(&why)));
        }
        let mut unnamed = self.record.iter().zip(&self.columns).take_while(|(_, column)| column.name.is_empty());
        if let Some(index) = unnamed.position(|(cell, _)| !cell.is_empty() && !is_number(cell)) {
            let why = "the header has no name for this field, which is not a row number; name the column, or leave it \
                       out with -force";
            return Err(self.parse_error(index, why));
        }
        Ok(())
    }

    /// True for the real header below a title that was taken for it, and for the header of a file that was appended.
    fn is_header(&self) -> bool {
        if !has_needed_columns(&self.record, self.record_key) {
            return false;
        }
        let named = self.columns.iter().filter(|column| !column.name.is_empty());
        if self.record_key.is_none()
            || named.filter(|column| has_column(&self.record, &column.name.to_lowercase())).count() > 1
        {
            return true;
        }
        // One name alone may be a value, such as the country `ID` in a file whose key is `id`.
        let key = &self.record[self.key_column];
        let has_numbers = key.iter().any(u8::is_ascii_digit) || self.record.iter().any(is_number);
        let is_near_top = self.first_line <= self.header_line + IMPORT_HEADER_ROWS_MAX as u64;
        // A title such as `Sorted by,id` does not begin with the name.
        let may_follow_title = is_near_top && self.key_column > 0;
        !has_numbers && (may_follow_title || key == self.columns[self.key_column].name.as_bytes())
    }

    /// True if the lines of the current record are probably rows, which a stray quote has joined.
    fn has_joined_rows(&self) -> bool {
        let Dialect { delimiter, is_padded, .. } = self.layout.dialect;
        if delimiter == b'\t' && self.record.as_slice().contains(&b'\t') {
            return true;
        }
        let lines = self.record_bytes.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty());
        let lines: Vec<&[u8]> = lines.collect();
        let is_row = |line: &[u8]| line.split(|byte| *byte == delimiter).count() == self.columns.len();
        match lines[..] {
            [] | [_] => false,
            [first, second] => {
                // In text, such as an address that ends with `Springfield, IL`, a space follows each comma.
                let is_text = !is_padded && self.record.iter().all(|cell| has_space_after_each(cell, delimiter));
                // Whoever has doubled a quote has also meant those around it.
                let is_escaped = self.record_bytes.windows(2).any(|pair| pair == b"\"\"");
                is_row(first) && is_row(second) && !is_text && !is_escaped
            }
            _ => lines.iter().filter(|line| is_row(line)).count() * 100 >= lines.len() * JOINED_ROWS_PERCENT_MIN,
        }
    }

    fn utf8<'c>(&self, index: usize, cell: &'c [u8]) -> Result<&'c str, ParseError> {
        str::from_utf8(cell).map_err(|_| self.parse_error(index, NOT_TEXT))
    }

    /// Returns the imported fields of the current record, each with its index and its column.
    fn imported_fields(&self) -> Result<Vec<(usize, &Column, &str)>, ParseError> {
        let dialect = self.layout.dialect;
        let misquoted = misquoted_fields(&self.record_bytes, dialect);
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
            let text = if column.has_trailing_spaces { text.trim_end_matches(' ') } else { text };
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
        let (_, _, id) = fields.iter().find(|(index, ..)| *index == self.key_column).expect("the key is imported");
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
        let mut titles = Vec::new();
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
                // The names of the columns make the value of a record longer than its line.
                let bytes = match &content {
                    Ok(ExportLine::Row(Row { value: Some(value), .. })) => bytes.max(value.len()),
                    _ => bytes,
                };
                return Ok(Some(Parsed::new(content, bytes, &self.record_bytes)));
            }
            if titles.len() < self.layout.preamble {
                titles.push((self.first_line, self.record.clone()));
                continue;
            }
            self.read_header(&titles)?;
        }
        if self.columns.is_empty() {
            Err(ParseError { line: 1, column: 1, why: "the file is empty".to_owned() })
        } else {
            Ok(None)
        }
    }
}
