//! Pure. The formats that `kvstore import` reads, and their detection from the first bytes of the input.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use super::csv::{CsvParser, Dialect, Layout};
use super::decoder::Decoded;
use super::json::{self, JsonParser, Shape};
use super::ndjson::NdjsonRows;
use super::records::RecordKey;
use super::rows::{CountedRows, Rows};
use crate::cli::StartError;

/// The most bytes that are examined to detect the format.
const SAMPLE_BYTES: usize = 4096;

/// How the input of an import is read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InputOptions {
    /// The format, or `None` to detect it from the first bytes.
    pub(super) format: Option<Format>,
    /// Set if the input has records with any fields, instead of rows.
    pub(super) record_key: Option<RecordKey>,
    /// The number of lines of NDJSON, or rows of another format, that an earlier run has already processed.
    pub(super) skip: u64,
    /// Accept an export whose end marker is missing or has the wrong row count.
    pub(super) partial: bool,
    /// Accept what is probably a mistake: repeated keys of records, and suspicious rows and columns of CSV.
    pub(super) force: bool,
    /// The command line has a consistency level, which overrides that of a batch.
    pub(super) has_level: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON objects that each begin on a new line, as `kvstore export` and `jq` write them.
    Ndjson,
    Json(Shape),
    Csv,
    /// Fields that are separated by tabs, and in which a quote is ordinary text.
    Tsv,
}

impl Format {
    /// Parses the value of `-format`. `None` means automatic detection. The error lists the allowed values.
    pub(super) fn from_name(word: &str) -> Result<Option<Format>, String> {
        Ok(Some(match &*word.to_ascii_lowercase() {
            "auto" | "json" => return Ok(None),
            "ndjson" | "jsonl" => Format::Ndjson,
            "array" => Format::Json(Shape::Array),
            "batch" => Format::Json(Shape::Batch),
            "object" => Format::Json(Shape::Object),
            "csv" => Format::Csv,
            "tsv" => Format::Tsv,
            _ => return Err("auto, ndjson, array, batch, object, csv or tsv".to_owned()),
        }))
    }

    /// Detects the format. A plain object is never detected, because an export truncated after its first line is one
    /// too.
    fn detect(sample: &[u8]) -> Format {
        match json::shape_of(sample) {
            Some(shape) => Format::Json(shape),
            // The first row of an export may contain what looks like the header of a CSV file.
            None if sample.trim_ascii_start().starts_with(b"{") => Format::Ndjson,
            None if Layout::of(sample, Dialect::CSV, None).is_some() => Format::Csv,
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
    pub(super) fn can_hold_records(self) -> bool {
        !matches!(self, Format::Json(Shape::Batch | Shape::Object))
    }
}

impl InputOptions {
    fn dialects(&self) -> &'static [Dialect] {
        if self.format == Some(Format::Tsv) { Dialect::TSV } else { Dialect::CSV }
    }

    /// True if the first bytes settle how the input is read, whatever follows them.
    fn is_settled_by(&self, sample: &[u8]) -> bool {
        let is_json = sample.trim_ascii_start().starts_with(b"{") || json::shape_of(sample).is_some();
        if is_json && !matches!(self.format, Some(Format::Csv | Format::Tsv)) {
            // The items of a batch begin before any object ends. A plain object is not detected, and ends late.
            let is_plain_object = self.format == Some(Format::Json(Shape::Object));
            return sample.contains(if is_plain_object { &b':' } else { &b'}' });
        }
        let lines_end = sample.iter().rposition(|byte| b"\r\n".contains(byte)).unwrap_or(0);
        Layout::is_settled_by(&sample[..lines_end], self.dialects(), self.record_key.as_ref())
    }
}

/// Returns the first bytes. It waits for no more than it needs, because a pipe may be slow.
fn read_sample(input: &mut impl Read, options: &InputOptions) -> io::Result<Vec<u8>> {
    let mut buffer = [0; SAMPLE_BYTES];
    let mut length = 0;
    loop {
        let read = input.read(&mut buffer[length..])?;
        length += read;
        let sample = &buffer[..length];
        if read == 0 || length == SAMPLE_BYTES || options.is_settled_by(sample) {
            return Ok(sample.to_vec());
        }
    }
}

/// Returns the rows of `input`.
pub(super) fn open<'a>(
    input: impl Read + 'a,
    options: &'a InputOptions,
    warn: Box<dyn Fn(&str)>,
) -> Result<Box<dyn Rows + 'a>, StartError> {
    let mut input = Decoded::new(input);
    let sample = read_sample(&mut input, options)
        .map_err(|error| StartError::new(format!("the input cannot be read: {error}"), "nothing was stored"))?;
    let key = options.record_key.as_ref();
    let detected = if key.is_some() { Format::detect_records(&sample) } else { Format::detect(&sample) };
    let layout = Layout::of(&sample, options.dialects(), key).unwrap_or(Layout::plain(options.dialects()[0]));
    let input: Box<dyn BufRead> = Box::new(BufReader::new(Cursor::new(sample).chain(input)));
    let InputOptions { skip, partial, force, has_level, .. } = *options;
    Ok(match options.format.unwrap_or(detected) {
        Format::Ndjson => Box::new(NdjsonRows::new(input, key, skip, partial)),
        Format::Json(shape) => Box::new(CountedRows::new(JsonParser::new(input, shape, key, has_level), skip, partial)),
        Format::Csv | Format::Tsv => {
            Box::new(CountedRows::new(CsvParser::new(input, layout, key, force, warn), skip, partial))
        }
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
    fn a_pause_at_any_byte_does_not_change_the_format() {
        for file in [
            "\u{feff}key,values\nkey;value\nk;1\n",
            r#"{"w":1,"items":[{"key":"k","value":"1"}]}"#,
            "[a]\nkey|value\nk|1",
        ] {
            for pause in 0..file.len() {
                let (first, rest) = file.as_bytes().split_at(pause);
                let options = InputOptions::default();
                let mut rows = open(first.chain(rest), &options, Box::new(|_| {})).unwrap();
                assert_eq!(rows.next().unwrap().unwrap().0.key, "k", "{file}: {pause}");
            }
        }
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
