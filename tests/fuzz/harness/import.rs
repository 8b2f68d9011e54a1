//! The formats of `kvstore import`. This is a submodule of that command, because its parsers are private to it.

use super::{Format, Item, Row, format};
use crate::cli::fuzz::{Case, prepend};

/// The first byte selects one of `FORMATS`, and the rest is the file.
pub(in crate::cli) const IMPORT: Case = Case::new(seeds, import);

const FORMATS: [&str; 6] = ["auto", "ndjson", "array", "batch", "object", "csv"];

fn seeds() -> Vec<Vec<u8>> {
    let items = [
        Item { key: "a", value: Some("é\n"), ..Item::default() },
        Item { key: "b", base64: Some("/wA=".into()), ttl: Some("90s".into()), ..Item::default() },
        Item { key: "c", delete: true, ..Item::default() },
    ];
    let mut rows = items.map(|item| serde_json::to_string(&item).expect("it has only strings")).to_vec();
    rows.push(r#"{"key":"d","value":"","ends":1800000000000,"version":"1"}"#.into());
    rows.push(r#"{"end":true,"rows":4}"#.into());
    let files = [
        rows.join("\n"),
        format!("[{}]", rows.join(",\n")),
        format!(r#"{{"w":1,"items":[{}],"ttl":60}}"#, rows.join(",")),
        r#"{"a":"1","b":"\u00e9"} {}"#.into(),
        "\u{feff}sep=;\r\ntitle\r\nKey;value;base64;ttl;ends;other\r\na;\"x\n\"\"y\";;7d;;\r\nb;;/wA=;;1;z\r\n".into(),
    ];
    (1..).zip(files).flat_map(|(at, file)| [prepend(0, &file), prepend(at, &file)]).collect()
}

/// Returns the rows up to the first error, each with the `-skip` that resumes after it.
fn read(file: &[u8], format: Option<Format>, skip: u64) -> Vec<(Row, u64)> {
    let Ok(mut rows) = format::open(file, format, skip, false, Box::new(|_| {})) else {
        return Vec::new();
    };
    std::iter::from_fn(|| Some((rows.next().ok()??.0, rows.position()))).collect()
}

/// An import that is resumed in the middle must read exactly the remaining rows.
fn import(input: &[u8]) {
    if let [at, file @ ..] = input
        && let Some(name) = FORMATS.get(usize::from(*at))
    {
        let format = Format::from_name(name).expect("it is a format");
        let rows = read(file, format, 0);
        if let [(_, skip), remaining @ ..] = &rows[rows.len() / 3..] {
            assert_eq!(read(file, format, *skip), remaining);
        }
    }
}
