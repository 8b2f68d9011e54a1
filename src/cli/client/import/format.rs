//! Pure. The formats that `kvstore import` reads, and their detection from the first bytes of the input.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use super::csv::{CsvParser, Layout};
use super::json::{self, JsonParser, Shape};
use super::ndjson::NdjsonRows;
use super::records::RecordKey;
use super::rows::{CountedRows, Rows};
use crate::cli::StartError;
use crate::cli::client::ndjson;
use crate::cli::client::ndjson::BYTE_ORDER_MARK;

/// The number of bytes that are examined to detect the format.
const SAMPLE_BYTES: u64 = 4096;

/// How the input of an import is read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::cli::client) struct InputOptions {
    /// The format, or `None` to detect it from the first bytes.
    pub(in crate::cli::client) format: Option<Format>,
    /// Set if the input has records with any fields, instead of rows.
    pub(in crate::cli::client) record_key: Option<RecordKey>,
    /// The number of lines of NDJSON, or rows of another format, that an earlier run has already processed.
    pub(in crate::cli::client) skip: u64,
    /// Accept an export whose end marker is missing or has the wrong row count.
    pub(in crate::cli::client) partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli::client) enum Format {
    /// JSON objects that each begin on a new line, as `kvstore export` and `jq` write them.
    Ndjson,
    Json(Shape),
    Csv,
}

impl Format {
    /// Parses the value of `-format`. `None` means automatic detection. The error lists the allowed values.
    pub(in crate::cli::client) fn from_name(word: &str) -> Result<Option<Format>, String> {
        Ok(Some(match &*word.to_ascii_lowercase() {
            "auto" | "json" => return Ok(None),
            "ndjson" | "jsonl" => Format::Ndjson,
            "array" => Format::Json(Shape::Array),
            "batch" => Format::Json(Shape::Batch),
            "object" => Format::Json(Shape::Object),
            "csv" => Format::Csv,
            _ => return Err("auto, ndjson, array, batch, object or csv".to_owned()),
        }))
    }

    /// Detects the format. A plain object is never detected, because an export truncated after its first line is one
    /// too.
    fn detect(sample: &[u8]) -> Format {
        match json::shape_of(sample) {
            Some(shape) => Format::Json(shape),
            // The first row of an export may contain what looks like the header of a CSV file.
            None if sample.trim_ascii_start().starts_with(b"{") => Format::Ndjson,
            None if Layout::of(sample).is_some() => Format::Csv,
            None => Format::Ndjson,
        }
    }

    /// Detects the format of records. An object with a field `items` is a record here, and not a batch.
    fn detect_records(sample: &[u8]) -> Format {
        match json::shape_of(sample) {
            Some(Shape::Array) => Format::Json(Shape::Array),
            _ if sample.trim_ascii_start().starts_with(b"{") => Format::Ndjson,
            _ => Format::Csv,
        }
    }

    /// True if the format can hold records with any fields.
    pub(in crate::cli::client) fn can_hold_records(self) -> bool {
        !matches!(self, Format::Json(Shape::Batch | Shape::Object))
    }
}

/// Returns the rows of `input`.
pub(super) fn open<'a>(
    mut input: impl Read + 'a,
    options: &'a InputOptions,
    warn: Box<dyn Fn(&str)>,
) -> Result<Box<dyn Rows + 'a>, StartError> {
    let refused = |error: String| StartError::new(error, "nothing was stored");
    let mut sample = Vec::new();
    let read = (&mut input).take(SAMPLE_BYTES).read_to_end(&mut sample);
    read.map_err(|error: io::Error| refused(format!("the input cannot be read: {error}")))?;
    if sample.starts_with(BYTE_ORDER_MARK) {
        sample.drain(..BYTE_ORDER_MARK.len());
    }
    ndjson::check_encoding(&sample).map_err(|why| refused(format!("line 1: {why}")))?;
    let key = options.record_key.as_ref();
    let (detected, layout) = match key {
        Some(key) => (Format::detect_records(&sample), Layout::of_records(&sample, &key.field)),
        None => (Format::detect(&sample), Layout::of(&sample)),
    };
    let layout = layout.unwrap_or(Layout::PLAIN);
    let input: Box<dyn BufRead> = Box::new(BufReader::new(Cursor::new(sample).chain(input)));
    let InputOptions { skip, partial, .. } = *options;
    Ok(match options.format.unwrap_or(detected) {
        Format::Ndjson => Box::new(NdjsonRows::new(input, key, skip, partial)),
        Format::Json(shape) => Box::new(CountedRows::new(JsonParser::new(input, shape, key), skip, partial)),
        Format::Csv => Box::new(CountedRows::new(CsvParser::new(input, layout, key, warn), skip, partial)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_whose_first_value_looks_like_a_csv_header_is_an_export() {
        let export = br#"{"key":"a","value":"id,key,value,note"}"#;
        assert_eq!(Format::detect(export), Format::Ndjson);
        assert_eq!(Format::detect(&[b"a bad line\n", &export[..]].concat()), Format::Ndjson);
        assert_eq!(Format::detect(b"id,key,value,note\n"), Format::Csv);
    }

    #[test]
    fn no_line_of_a_csv_file_passes_for_its_end() {
        let file = &b"key,value\n\xffend\na,1\n"[..];
        let options = [0, 1].map(|skip| InputOptions { skip, ..InputOptions::default() });
        let [mut all, mut rest] = options.each_ref().map(|options| open(file, options, Box::new(|_| {})).unwrap());
        assert!(all.next().unwrap_err().error.contains("not UTF-8"));
        assert_eq!(rest.next().unwrap().unwrap().0.key, "a");
        assert_eq!(rest.next(), Ok(None));
    }
}
