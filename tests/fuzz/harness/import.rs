//! The formats of `kvstore import`. This is a submodule of that command, because its parsers are private to it.

use super::format::{self, Format};
use super::{InputOptions, Item, RecordKey, Row};
use crate::cli::fuzz::{Case, prepend};

/// The first byte selects one of `FORMATS`, and the rest is the file.
pub(in crate::cli) const IMPORT: Case = Case::new(seeds, import);

/// The values of `-format` and `-key`.
const FORMATS: [(&str, Option<&str>); 11] = [
    ("auto", None),
    ("ndjson", None),
    ("array", None),
    ("batch", None),
    ("object", None),
    ("csv", None),
    ("auto", Some("id")),
    ("array", Some("id")),
    ("csv", Some("id")),
    ("tsv", None),
    ("auto", Some("a.id")),
];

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
        "{\n  \"id\": 1.50,\n  \"a\": [{\"id\": \"}\"}]\n}\n{\"id\":\"\\u00e9\"}\n".into(),
        r#"[{"id": -1, "a": null}, {"id": "b"}]"#.into(),
        ",ID,name\n0,1,\"a\"\"\"\n1,2,\"b\" c\n".into(),
        "key\tvalue\na\t\"1\nb\t2\"\n".into(),
        "{\"a\":\n{\"id\":1}}\n".into(),
    ];
    (1..).zip(files).flat_map(|(at, file)| [prepend(0, &file), prepend(at, &file)]).collect()
}

/// Returns the rows up to the first error, each with the `-skip` that resumes after it.
fn read(file: &[u8], options: &InputOptions) -> Vec<(Row, u64)> {
    let Ok(mut rows) = format::open(file, options, Box::new(|_| {})) else {
        return Vec::new();
    };
    std::iter::from_fn(|| Some((rows.next().ok()??.0, rows.position()))).collect()
}

/// An import that is resumed in the middle must read exactly the remaining rows.
fn import(input: &[u8]) {
    if let [at, file @ ..] = input
        && let Some((name, field)) = FORMATS.get(usize::from(*at))
    {
        let format = Format::from_name(name).expect("it is a format");
        let record_key = field.map(|field| RecordKey { field: field.into(), prefix: "p/".into() });
        let options = InputOptions { format, record_key, ..InputOptions::default() };
        let rows = read(file, &options);
        if let [(_, skip), remaining @ ..] = &rows[rows.len() / 3..] {
            assert_eq!(read(file, &InputOptions { skip: *skip, ..options }), remaining);
        }
    }
}
