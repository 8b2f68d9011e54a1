//! Pure. Rows inside a JSON document, read one at a time so that the document may be larger than memory.
//!
//! This file parses only the brackets and commas around the rows. `serde_json` parses each row.

use std::collections::VecDeque;
use std::io::BufRead;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::foreign::conversion_hint;
use super::json_text::Position;
use super::records::{Bytes, ENTRIES_HINT, KEY_HINT, RecordKey, is_record};
use super::rows::{ParseError, Parsed, Parser};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_ROWS, IMPORT_LINE_BYTES_MAX};
use crate::cli::client::ndjson::{Expiry, ExportLine, NOT_TEXT, RowFields};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli::client) enum Shape {
    /// `[{"key":"a","value":"1"}]`
    Array,
    /// `{"items":[{"key":"a","value":"1"}]}`, the body of `/batch`.
    Batch,
    /// `{"a":"1","b":{"base64":"/w=="}}`, the response of `/scan`.
    Object,
}

/// The fields of a batch that set its consistency level.
const CONSISTENCY_FIELDS: [&str; 2] = ["consistency", "w"];
const EXPIRY_FIELDS: [&str; 2] = ["ttl", "ends"];

/// Recognises an array of rows, or the body of a batch, from the first bytes of the input.
pub(super) fn shape_of(sample: &[u8]) -> Option<Shape> {
    let mut scanner = Scanner::new(sample);
    if scanner.expect(b'[').is_ok() {
        return matches!(scanner.peek(), Ok(None | Some(b'{' | b']'))).then_some(Shape::Array);
    }
    scanner.expect(b'{').ok()?;
    loop {
        let name = scanner.name().ok()?;
        if name == "items" {
            return scanner.expect(b'[').ok().map(|()| Shape::Batch);
        }
        if !CONSISTENCY_FIELDS.contains(&&*name) && !EXPIRY_FIELDS.contains(&&*name) {
            return None;
        }
        scanner.value().and_then(|_| scanner.expect(b',')).ok()?;
    }
}

/// Splits JSON into punctuation and values, and tracks their line and column.
struct Scanner<R> {
    input: R,
    /// The position of the next byte, counted from 1.
    line: u64,
    column: u64,
}

/// The text of one value, and where it begins.
struct Span {
    text: Vec<u8>,
    line: u64,
    column: u64,
}

impl<R: BufRead> Scanner<R> {
    fn new(input: R) -> Scanner<R> {
        Scanner { input, line: 1, column: 1 }
    }

    fn parse_error(&self, why: impl Into<String>) -> ParseError {
        ParseError { line: self.line, column: self.column, why: why.into() }
    }

    fn truncated_error(&self) -> ParseError {
        self.parse_error("the file is cut off")
    }

    fn peek_byte(&mut self) -> Result<Option<u8>, ParseError> {
        let byte = self.input.fill_buf().map(|bytes| bytes.first().copied());
        byte.map_err(|error| self.parse_error(error.to_string()))
    }

    fn advance(&mut self, byte: u8) {
        self.input.consume(1);
        (self.line, self.column) = match byte {
            b'\n' => (self.line + 1, 1),
            _ => (self.line, self.column + 1),
        };
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn peek(&mut self) -> Result<Option<u8>, ParseError> {
        loop {
            match self.peek_byte()? {
                Some(byte) if byte.is_ascii_whitespace() => self.advance(byte),
                other => return Ok(other),
            }
        }
    }

    fn expect(&mut self, expected: u8) -> Result<(), ParseError> {
        match self.peek()? {
            Some(byte) if byte == expected => {
                self.advance(byte);
                Ok(())
            }
            Some(_) => Err(self.parse_error(format!("expected {:?}", char::from(expected)))),
            None => Err(self.truncated_error()),
        }
    }

    /// Consumes the next value, which ends before the first `,`, `:` or closing bracket that is not inside it.
    fn value(&mut self) -> Result<Span, ParseError> {
        self.peek()?;
        let mut span = Span { text: Vec::new(), line: self.line, column: self.column };
        let mut position = Position::default();
        loop {
            let byte = self.peek_byte()?.ok_or_else(|| self.truncated_error())?;
            if byte == b'\n' && position.is_in_string {
                return Err(self.parse_error("a string is not closed"));
            }
            if position.is_outside() && b",:]}".contains(&byte) {
                return if span.text.is_empty() { Err(self.parse_error("expected a value")) } else { Ok(span) };
            }
            position.advance(byte);
            self.advance(byte);
            span.text.push(byte);
            if position.is_outside() && b"\"]}".contains(&byte) {
                return Ok(span);
            }
            if span.text.len() > IMPORT_LINE_BYTES_MAX {
                return Err(span.parse_error("it is longer than any row"));
            }
        }
    }

    /// Consumes the name of a field and the colon after it.
    fn name(&mut self) -> Result<String, ParseError> {
        let name = self.value()?.parse()?;
        self.expect(b':').map(|()| name)
    }
}

impl Span {
    fn parse_error(&self, why: impl Into<String>) -> ParseError {
        ParseError { line: self.line, column: self.column, why: why.into() }
    }

    fn parse<T: DeserializeOwned>(&self) -> Result<T, ParseError> {
        serde_json::from_slice(&self.text).map_err(|error| {
            let (line, column) = (error.line().max(1) as u64, error.column().max(1) as u64);
            let text = error.to_string();
            let why = match str::from_utf8(&self.text) {
                Ok(_) => text.rsplit_once(" at line ").map_or(&*text, |parts| parts.0),
                Err(_) => NOT_TEXT,
            };
            ParseError {
                line: self.line + line - 1,
                column: column + if line == 1 { self.column - 1 } else { 0 },
                why: why.to_owned(),
            }
        })
    }

    /// Parses this span as the value of `key` in a plain object.
    fn member(&self, key: String) -> Result<RowFields, ParseError> {
        let fields = RowFields { key: Some(key), ..RowFields::default() };
        if !self.text.starts_with(b"{") {
            return Ok(RowFields { value: Some(self.parse()?), ..fields });
        }
        match self.parse() {
            Ok(Bytes { base64 }) => Ok(RowFields { base64: Some(base64), ..fields }),
            Err(_) => Err(self.parse_error(format!("the value is not a text; {ENTRIES_HINT}"))),
        }
    }

    /// Converts the fields that were parsed from this span into an element of the input.
    fn parsed(&self, fields: Result<RowFields, ParseError>) -> Parsed {
        let content = fields.and_then(|fields| fields.into_line().map_err(|why| self.parse_error(why)));
        Parsed::new(content, self.text.len(), &self.text)
    }

    /// Parses this span as a row with the fields `key` and `value`.
    fn row(&self) -> Parsed {
        let fields = match self.text.first() {
            Some(b'{') => self.parse(),
            _ => Err(self.parse_error(r#"expected {"key":..,"value":..}"#)),
        };
        self.parsed(fields)
    }

    /// Parses this span as a record with any fields.
    fn record(&self, key: &RecordKey) -> Parsed {
        let content = self.parse::<IgnoredAny>().and_then(|_| match str::from_utf8(&self.text) {
            Ok(object) if object.starts_with('{') => key.json_row(object).map_err(|why| self.parse_error(why)),
            Ok(_) => Err(self.parse_error("expected an object")),
            Err(_) => Err(self.parse_error(NOT_TEXT)),
        });
        Parsed::new(content, self.text.len(), &self.text)
    }

    /// Parses this span as the field `w` or `consistency` of a batch.
    fn level(&self, name: &str) -> Result<ConsistencyLevel, ParseError> {
        let level = match self.parse()? {
            Value::Null => Some(ConsistencyLevel::Default),
            Value::String(word) if name == "consistency" => ConsistencyLevel::parse(word.as_bytes()),
            number if name == "w" => {
                let replicas = number.as_u64().and_then(|number| u8::try_from(number).ok());
                replicas.filter(|replicas| *replicas > 0).map(|replicas| ConsistencyLevel::Exactly(replicas.into()))
            }
            _ => None,
        };
        let allowed = if name == "w" { "a number of replicas" } else { ConsistencyLevel::NAMES };
        level.ok_or_else(|| self.parse_error(format!("{name} is {allowed}")))
    }
}

/// The position of the parser in the structure of a document.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ParserState {
    BetweenDocuments,
    InObject,
    InArray,
}

/// Reads one document, or several of the same shape, such as the pages of a scan.
pub(super) struct JsonParser<'a, R> {
    scanner: Scanner<R>,
    shape: Shape,
    record_key: Option<&'a RecordKey>,
    state: ParserState,
    /// True if the next element is the first of its array or object, so that no comma precedes it.
    is_first: bool,
    has_document: bool,
    /// The expiry that a batch gives to the items without one of their own.
    expiry: Expiry,
    /// The level that a batch asks for, or `None` if the command line overrides it.
    level: Option<ConsistencyLevel>,
    /// Parsed items that have not been returned yet. The first items of a batch are held back, because the batch's
    /// other fields may come after them.
    held: VecDeque<Parsed>,
    held_bytes: usize,
    is_holding: bool,
    /// An error that is returned after the held items.
    pending_error: Option<ParseError>,
}

impl<'a, R: BufRead> JsonParser<'a, R> {
    pub(super) fn new(input: R, shape: Shape, record_key: Option<&'a RecordKey>, has_level: bool) -> JsonParser<'a, R> {
        JsonParser {
            scanner: Scanner::new(input),
            shape,
            record_key,
            state: ParserState::BetweenDocuments,
            is_first: true,
            has_document: false,
            expiry: Expiry::Unspecified,
            level: (!has_level).then_some(ConsistencyLevel::Default),
            held: VecDeque::new(),
            held_bytes: 0,
            is_holding: false,
            pending_error: None,
        }
    }

    /// Reads one opening or closing bracket, one field or one row.
    fn step(&mut self) -> Result<Option<Parsed>, ParseError> {
        match (self.state, self.shape) {
            (ParserState::BetweenDocuments, shape) => {
                self.has_document = true;
                self.expiry = Expiry::Unspecified;
                self.level = self.level.and(Some(ConsistencyLevel::Default));
                self.is_holding = shape == Shape::Batch;
                self.held_bytes = 0;
                match shape {
                    Shape::Array => self.enter(b'[', ParserState::InArray)?,
                    Shape::Batch | Shape::Object => self.enter(b'{', ParserState::InObject)?,
                }
            }
            (ParserState::InArray, _) if self.has_element(b']')? => {
                let span = self.scanner.value()?;
                return Ok(Some(self.element(&span)));
            }
            (ParserState::InArray, Shape::Batch) => self.state = ParserState::InObject,
            (ParserState::InObject, shape) if self.has_element(b'}')? => {
                let name = self.scanner.name()?;
                if shape == Shape::Batch {
                    return self.batch_field(&name).map(|()| None);
                }
                let span = self.scanner.value()?;
                let mut parsed = span.parsed(span.member(name.clone()));
                parsed.bytes += name.len();
                if parsed.content.is_err() {
                    parsed.text = [format!("{{{}:", Value::from(name)).as_bytes(), &span.text, b"}"].concat();
                }
                return Ok(Some(parsed));
            }
            _ => {
                self.state = ParserState::BetweenDocuments;
                self.is_holding = false;
            }
        }
        Ok(None)
    }

    /// Parses an element of an array.
    fn element(&self, span: &Span) -> Parsed {
        if let Some(key) = self.record_key {
            return span.record(key);
        }
        let mut parsed = span.row();
        if let Err(error) = &mut parsed.content
            && self.shape == Shape::Array
            && let Some(hint) =
                conversion_hint(&span.text).or_else(|| is_record(&span.text).then(|| KEY_HINT.to_owned()))
        {
            error.why = format!("{}; {hint}", error.why);
        }
        parsed
    }

    fn enter(&mut self, bracket: u8, state: ParserState) -> Result<(), ParseError> {
        self.state = state;
        self.is_first = true;
        self.scanner.expect(bracket)
    }

    /// Consumes the comma before the next element and returns true, or consumes the closing bracket and returns false.
    fn has_element(&mut self, closing: u8) -> Result<bool, ParseError> {
        let is_first = std::mem::take(&mut self.is_first);
        if self.scanner.peek()? == Some(closing) {
            return self.scanner.expect(closing).map(|()| false);
        }
        if !is_first {
            self.scanner.expect(b',')?;
        }
        Ok(true)
    }

    fn batch_field(&mut self, name: &str) -> Result<(), ParseError> {
        if name == "items" {
            return self.enter(b'[', ParserState::InArray);
        }
        let span = self.scanner.value()?;
        let is_level = CONSISTENCY_FIELDS.contains(&name);
        let (ttl, expires_at_ms): (Option<Value>, Option<Value>) = match name {
            _ if is_level && self.level.is_none() => return Ok(()),
            _ if !is_level && !EXPIRY_FIELDS.contains(&name) => {
                return Err(span.parse_error(format!("unknown field {name:?} beside items")));
            }
            _ if !self.is_holding => {
                return Err(span.parse_error(format!(
                    "{name} comes too late for so many items, which were stored without it; \
                     move it before items, and import all of them again without -skip"
                )));
            }
            _ if is_level => return self.set_level(&span, name),
            "ttl" => (span.parse()?, None),
            _ => (None, span.parse()?),
        };
        match (self.expiry, Expiry::of(ttl.as_ref(), expires_at_ms.as_ref()).map_err(|why| span.parse_error(why))?) {
            (_, Expiry::Unspecified) => {}
            (Expiry::Unspecified, expiry) => self.expiry = expiry,
            _ => return Err(span.parse_error("a batch has only one of ttl and ends")),
        }
        Ok(())
    }

    fn set_level(&mut self, span: &Span, name: &str) -> Result<(), ParseError> {
        match (Parser::level(self), span.level(name)?) {
            (_, ConsistencyLevel::Default) => {}
            (ConsistencyLevel::Default, level) => self.level = Some(level),
            _ => return Err(span.parse_error("a batch has only one of w and consistency")),
        }
        Ok(())
    }
}

impl<R: BufRead> Parser for JsonParser<'_, R> {
    fn level(&self) -> ConsistencyLevel {
        self.level.unwrap_or_default()
    }

    fn next(&mut self) -> Result<Option<Parsed>, ParseError> {
        loop {
            if !self.is_holding
                && let Some(mut parsed) = self.held.pop_front()
            {
                if let Ok(ExportLine::Row(row)) = &mut parsed.content
                    && row.expiry == Expiry::Unspecified
                {
                    row.expiry = self.expiry;
                }
                return Ok(Some(parsed));
            }
            if let Some(parse_error) = self.pending_error.take() {
                return Err(parse_error);
            }
            let may_end = self.state == ParserState::BetweenDocuments && self.has_document;
            if may_end && self.scanner.peek()?.is_none() {
                return Ok(None);
            }
            match self.step() {
                Ok(None) => {}
                Ok(Some(parsed)) => {
                    self.held_bytes += parsed.bytes;
                    self.held.push_back(parsed);
                    self.is_holding &= self.held.len() <= IMPORT_BATCH_ROWS && self.held_bytes <= IMPORT_BATCH_BYTES;
                }
                Err(parse_error) => {
                    self.pending_error = Some(parse_error);
                    self.is_holding = false;
                }
            }
        }
    }
}
