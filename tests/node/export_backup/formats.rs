//! `kvstore import` with the files that people have: arrays, batches, plain objects and CSV.

use std::io::Write;
use std::process::Stdio;

use serde_json::json;

use super::{TestNode, rows};
use crate::node::commands::{printed, url};
use crate::node::start::refused;
use crate::process::{command, finish};
use crate::three_nodes::wait_until;

/// Imports the input into an empty node, and returns the rows that it has then.
fn imported(test_node: &TestNode, flags: &str, input: &str) -> String {
    let run = test_node.run_with_input(format!("import {flags}").trim_end(), input);
    assert!(run.status.success(), "{input}: {run:?}");
    let rows = test_node.run_ok("scan");
    test_node.run_ok("del -prefix k");
    rows
}

#[test]
fn arrays_batches_objects_and_csv_give_the_same_rows() {
    let test_node = TestNode::new();
    let (one, two) = (r#"{"key":"k1","value":"a,;\"b\"]}\né"}"#, r#"{"key":"k2","value":""}"#);
    let quoted = "\"a,;\"\"b\"\"]}\né\"";
    for (flags, input) in [
        ("", format!("{one}\n{two}")),
        ("", format!("{one}\n{two}\n").replace("{\"", "{\n  \"").replace("\"}\n", "\"\n}\n")),
        ("", format!(",key,value\n0,k1,{quoted}\n1,k2,\n")),
        ("", format!("[{one},{two}]")),
        ("", format!("\u{feff}[\r\n  {one},\r\n  {two},\r\n  {{\"end\":true,\"rows\":2}}\r\n]\r\n")),
        ("", format!("{{\"items\":[{one},{two}]}}")),
        ("", format!("{{ \"w\": 1,\n \"items\": [{one}] }}\n{{\"items\":[]}}{{\"items\":[{two}]}}")),
        ("-format object", "{\"k1\":\"a,;\\\"b\\\"]}\\né\", \"k2\" : \"\"}\n".to_owned()),
        ("", format!("key,value\nk1,{quoted}\nk2,")),
        ("", format!("\u{feff}Key;VALUE;\r\nk1;{quoted};\r\n;;\r\n\r\nk2;;\r\n")),
        ("", format!("sep=;\r\n\"Value\";\"Key\"\r\n{quoted};k1\r\n;k2\r\n")),
        ("", format!("key, value\nk1, {quoted}\nk2, ")),
        ("", format!("\"value\",  \"key\"\n{quoted},  \"k1\"\n,  k2\n")),
        ("", format!("key | value\nk1  | {quoted}\nk2  |\n")),
        ("-format csv", format!("key\tvalue \tbase64\rk1\t{quoted}\t\rk2\t\t\r")),
    ] {
        assert_eq!(imported(&test_node, flags, &input), format!("{one}\n{two}\n"), "{input}");
    }
    let noted = test_node.run_with_input("import -force", "key,note,value,friends,bottles\nk2,unused,,,\n");
    assert!(noted.stderr.starts_with(b"warning: the column \"note\""), "{noted:?}");
    assert_eq!(imported(&test_node, "", "[]"), format!("{two}\n"));
    for (flags, empty) in [("", "[]"), ("", "{\"items\":[]}"), ("", "key,value\n"), ("-format object", "{}")] {
        assert_eq!(imported(&test_node, flags, empty), "");
    }
}

#[test]
fn a_streamed_scan_of_any_bytes_is_imported_exactly() {
    let test_node = TestNode::new();
    for (key, length) in [("k1", 1), ("k2", 3 << 20)] {
        assert_eq!(test_node.0.request(&format!("PUT /kv/{key}"), "", vec![0xff; length]).status, 200);
    }
    let rows = test_node.run_ok("scan");
    let scan = test_node.0.request("GET /scan", "", "");
    assert_eq!(scan.field("transfer-encoding"), Some("chunked"));
    test_node.run_ok("del -prefix k");
    assert!(imported(&test_node, "-format object", &scan.text()) == rows);
    test_node.run_with_input("import", r#"{"k":{"base64":"/w=="}}"#).exits(3).says("-format object");
}

#[test]
fn utf16_is_read_by_its_mark_and_no_byte_is_replaced() {
    let test_node = TestNode::new();
    let import = |bytes: &[u8]| {
        std::fs::write(test_node.1.path().join("file"), bytes).expect("a scratch file");
        test_node.run_with_input("import file", "")
    };
    for text in ["key\tvalue\r\nk\té#\r\n", r#"{"key":"k","value":"é#"}"#, r#"[{"key":"k","value":"é#"}]"#] {
        let utf16 = |last: u16| {
            let units = text.encode_utf16().map(|unit| if unit == u16::from(b'#') { last } else { unit });
            [0xfeff].into_iter().chain(units).flat_map(u16::to_le_bytes).collect::<Vec<u8>>()
        };
        let latin1: Vec<u8> = text.chars().map(|letter| letter as u8).collect();
        for undecodable in [utf16(0xd800), latin1] {
            import(&undecodable).exits(3).says("not UTF-8");
        }
        assert_eq!(test_node.run_ok("scan"), "");
        import(&utf16(0xfffd)).exits(0);
        assert_eq!(test_node.run_ok("get k"), "é\u{fffd}");
        test_node.run_ok("del k");
    }
}

#[test]
fn a_batch_keeps_its_deletions_and_expiries() {
    let test_node = TestNode::with("{\"key\":\"k0\",\"value\":\"\"}\n");
    let items = r#""items":[{"key":"k0","delete":true},{"key":"k1","base64":"/w=="},{"key":"k2","value":"","ends":1000000000000}]"#;
    for input in [
        format!("{{{items},\"ttl\":\"1h\"}}"),
        format!("{{\"ttl\":3600,{items}}}"),
        "key,value,base64,ttl\nk1,,/w==,1h\n".to_owned(),
    ] {
        let rows = imported(&test_node, "", &input);
        assert!(rows.starts_with(r#"{"key":"k1","base64":"/w==","ends":"#) && rows.lines().count() == 1, "{rows}");
    }
    let late = format!("{{\"items\":[{}],\"ttl\":60}}", rows(1001).trim_end().replace('\n', ","));
    assert!(refused(&test_node.run_with_input("import", &late), 3).0.contains("move it before items"));
}

/// Expects each input to end with exit code 3 and these words, and only the key `k` to be stored.
fn assert_refused(test_node: &TestNode, cases: &[(&str, String, &str)]) {
    for (flags, input, expected) in cases {
        let (error, hint) = refused(&test_node.run_with_input(format!("import {flags}").trim_end(), input), 3);
        assert!(format!("{error} {hint}").contains(expected), "{input}: {error}; {hint}");
    }
    assert_eq!(test_node.run_ok("scan -keys"), "k\n");
}

#[test]
fn bad_json_is_named_by_line_and_column_and_is_never_taken_for_complete() {
    let row = r#"{"key":"k","value":"1"}"#;
    let cases = [
        ("", String::new(), "the input is empty"),
        ("", "\n".to_owned(), "the input is empty"),
        ("", "{\"key\":\"k\",\"value\":\"1\",\"version\":\"1\"}\n".to_owned(), "cut off after line 1"),
        ("", format!("{row}\n{{\n  \"key\": \"b"), "cut off after line 1"),
        ("", format!("{row}\n{{\n  \"key\": 2\n}}\n"), "-skip 1 resumes at this line, -skip 4 after it"),
        ("", r#"{"a":"1"}"#.to_owned(), "-format object"),
        ("", "a,1\nb,2\n".to_owned(), "the columns key and value"),
        ("", format!("[{row},\n {{\"key\":\"b\",\"value\":2}}]"), "line 2, column 21: invalid type"),
        ("", format!("[{row}"), "line 1, column 25: the file is cut off"),
        ("", format!("[{row}{row}]"), "line 1, column 25: expected ','"),
        ("", format!("[{row}] x"), "line 1, column 27: expected '['"),
        ("", format!("[{row},[\"a\",\"b\"]]"), "line 1, column 26: expected {"),
        ("", format!("[{row},{{\"end\":true,\"rows\":2}}]"), "had 2 rows"),
        ("", format!("{{\"items\":[{row}]"), "cut off"),
        ("", format!("{{\"items\":[{row}],\"if\":\"absent\"}}"), "unknown field \"if\""),
        ("-key symbol", r#"{"elements":[{"symbol":"H"}]}"#.to_owned(), "jq -c '.elements[]'"),
        ("-format object", String::new(), "cut off"),
        ("-format object", "{\"k\":\"1\",\n\"b\":null}".to_owned(), "line 2, column 8: invalid type"),
    ];
    assert_refused(&TestNode::new(), &cases);
}

#[test]
fn the_lines_above_the_header_of_a_csv_file_are_skipped_and_named() {
    let test_node = TestNode::new();
    for (csv, warning) in [
        ("Prices,\n,\nkey,value\nk,1\n", "lines 1 to 2 are above"),
        ("Keys, values, and more\nkey,value\nk,1\n", "line 1 is above"),
        ("sep=;\r\n\"Two\r\nlines\"\r\nBy me;\r\n\r\nValue;Key\r\n1;k", "lines 1 to 5 are above"),
    ] {
        let run = test_node.run_with_input("import", csv);
        assert!(run.err().contains(warning), "{run:?}");
        assert_eq!(imported(&test_node, "", csv), "{\"key\":\"k\",\"value\":\"1\"}\n");
    }
    let late = "a,1\n".repeat(10) + "key,value\nk,1\n";
    refused(&test_node.run_with_input("import", &late), 3);
}

#[test]
fn a_bad_csv_row_is_named_and_can_be_skipped() {
    let test_node = TestNode::new();
    let cases = [
        ("-format csv", String::new(), "the file is empty"),
        ("", "key,value,note,Expires\n".to_owned(), "line 1, column 3: a row has no column note or expires"),
        ("", "Prices\na,1\nb,2\nkey,value\nc,3\n".to_owned(), "line 2, column 1: this looks like a row"),
        ("", ",key,value\nAnn,b,1\n".to_owned(), "line 2, column 1: the header has no name for this field"),
        ("", "key,value\na,\"big\nb,screen 27\"\n".to_owned(), "lines 2 to 3 look like rows"),
        ("", "key, value\na, \"big\nb, screen 27\"\n".to_owned(), "lines 2 to 3 look like rows"),
        ("", "key,value\r\n\r\nk,\"1\r\n\"\r\nb,1,5\r\n".to_owned(), "line 5, column 3: "),
        ("", "key,value\nk,1\nb\n".to_owned(), "line 3, column 2: the row has too few"),
        ("", "key,value\nk,\"1\nb,2\n".to_owned(), "line 2, column 2: a quote is not closed"),
        ("", "key\tvalue\nb\t\"quoted\" text\n".to_owned(), "line 2, column 2: text follows the closing quote"),
        ("", "key,value,ttl\nb,1,\"a\nc,2,\"b\n".to_owned(), "line 2, column 3: text follows the closing quote"),
    ];
    assert_refused(&test_node, &cases);
    let csv = "key,value\nk1,1\nbad\nk3,3\n";
    assert!(refused(&test_node.run_with_input("import", csv), 3).1.contains("-skip 2 goes on after it"));
    test_node.run_ok("del -prefix k");
    assert_eq!(imported(&test_node, "-skip 2", csv), "{\"key\":\"k3\",\"value\":\"3\"}\n");
}

#[test]
fn records_are_stored_whole_under_the_key_in_one_field() {
    let test_node = TestNode::new();
    let numbers = r#"{"id":12345678901234567890123,"items":[1.10,1e400],"name":"A n"}"#;
    let texts = r#"{"name":"A, \"n\"","id":"007","ttl":""}"#;
    for (input, key, value) in [
        (format!("{numbers}\n"), "k/12345678901234567890123", numbers),
        (numbers.replace(',', ",\r\n  "), "k/12345678901234567890123", numbers),
        (format!("[\n  {texts}\n]"), "k/007", texts),
        ("name,id,ttl\n\"A, \"\"n\"\"\",007,\n".to_owned(), "k/007", texts),
        ("Users\n;name;id;ttl\n0;A, \"n\";007;\n".to_owned(), "k/007", texts),
        ("id,country\n1,ID\n".to_owned(), "k/1", r#"{"id":"1","country":"ID"}"#),
        ("country,id\nID,u1\n".to_owned(), "k/u1", r#"{"country":"ID","id":"u1"}"#),
        ("id,name\nID,Indonesia\n".to_owned(), "k/ID", r#"{"id":"ID","name":"Indonesia"}"#),
        ("id , name\n7 , \" A, n\"\n".to_owned(), "k/7", r#"{"id":"7","name":" A, n"}"#),
        ("ID\n7\n".to_owned(), "k/7", r#"{"ID":"7"}"#),
    ] {
        let row = json!({"key": key, "value": value});
        assert_eq!(imported(&test_node, "-key id -prefix k/", &input), format!("{row}\n"), "{input}");
    }
    let cases = [
        ("-key id", "{\"id\":\"k\"}\n{\"name\":\"b\"}\n".to_owned(), "line 2: the record has no field \"id\""),
        ("-key id", "[{\"id\":true}]".to_owned(), "not a text or a number"),
        ("-key id", "name,kind\nAnn,x\nuser,id\n1,2\n".to_owned(), r#"no column "id", only ["kind", "name"]"#),
        ("-key id", "a;b\n1;2\n".to_owned(), r#"no column "id", only ["a", "b"]"#),
        ("-key id", "id,a,a\n".to_owned(), "two columns"),
        ("-key id", "id,a\n1\n".to_owned(), "too few fields"),
        ("-key id -prefix p", "id,a\n,1\n".to_owned(), "is empty"),
        ("-key id", String::new(), "the file is empty"),
    ];
    assert_refused(&test_node, &cases);
    for line in ["import -prefix p", "import -key=", "import -key id -format object"] {
        refused(&test_node.run_with_input(line, ""), 2);
    }
}

#[test]
fn a_refusal_has_only_the_hints_that_apply() {
    let test_node = TestNode::new();
    for (input, expected) in [
        (&b"\x1f\x8b\x08,\0"[..], &["-skip"][..]),
        (b"{\"id\":1}\n{\"id\":2}\n", &["-key"]),
        (b"{\"a\":\"1\"}", &["-key", "-format object"]),
        (b"[{\"id\":1}]", &["-key", "-skip"]),
        (b"id,name,email\n1,Ann,a@b\n", &["-key"]),
        (b"key,name\n1,Ann\n", &["-key"]),
        (b"{\"key\":\"a\",\"value\":1}\n", &["-skip"]),
        (b"{\"key\":\"a", &["-skip"]),
    ] {
        std::fs::write(test_node.1.path().join("file.txt"), input).expect("a scratch file");
        let (error, hint) = refused(&test_node.run_with_input("import file.txt", ""), 3);
        let named = ["-key", "-format object", "-skip", "-partial"].into_iter();
        let named: Vec<_> = named.filter(|flag| error.contains(flag) || hint.contains(flag)).collect();
        assert_eq!(named, expected, "{error}; {hint}");
    }
}

#[test]
#[ignore = "long run"]
fn rows_are_stored_while_the_input_is_still_arriving() {
    let test_node = TestNode::new();
    for (flags, opening, row) in [
        ("-q", "[", r#"{"key":"k#","value":""},"#),
        ("-q", "{\"items\":[", r#"{"key":"k#","value":""},"#),
        ("-format=object", "{", r#""k#":"","#),
        ("-q", "key,value\n", "k#,\n"),
    ] {
        let mut import = command(test_node.1.path());
        import.args(["import", flags, &url(&test_node.0)]).stdin(Stdio::piped()).stderr(Stdio::null());
        let mut child = import.spawn().expect("it starts");
        let mut input = child.stdin.take().expect("a pipe");
        input.write_all(opening.as_bytes()).expect("it reads");
        let is_stored = (0..200).any(|round| {
            let rows: String = (0..2000).map(|n| row.replace('#', &format!("{round}-{n}"))).collect();
            input.write_all(rows.as_bytes()).expect("it reads");
            !test_node.run_ok("scan -keys -limit 1").is_empty()
        });
        drop(input);
        child.wait().expect("it is our child");
        assert!(is_stored, "{opening}");
        test_node.run_ok("del -prefix k");
    }
}

#[test]
fn a_file_name_is_not_taken_for_a_node() {
    let test_node = TestNode::new();
    let one = "{\"key\":\"k\",\"value\":\"1\"}\n";
    let node = url(&test_node.0);
    for name in ["rows.CSV", "./dump", "dump"] {
        std::fs::write(test_node.1.path().join(name), "key,value\nk,1\n").expect("a scratch file");
        assert_eq!(imported(&test_node, &format!("{node} {name}"), ""), one, "{name}");
    }
    assert_eq!(imported(&test_node, "rows.CSV", ""), one);
    assert_eq!(imported(&test_node, "-", "key,value\nk,1\n"), one);
    assert_eq!(imported(&test_node, &format!("dump -url {node}"), "key,value\nk,2\n"), one);
    // An argument that is both a port and a file name is taken as the node.
    let port = test_node.0.port.to_string();
    std::fs::write(test_node.1.path().join(&port), "key,value\nk,2\n").expect("a scratch file");
    assert_eq!(imported(&test_node, &port, "key,value\nk,1\n"), one);
    for (line, expected) in [
        (format!("import {node} none.json"), "No such file"),
        (format!("import {node} rows.CSV ./dump"), "one FILE"),
        (format!("export {node} all.ndjson"), "> FILE"),
        ("export localhost".to_owned(), "-prefix PREFIX"),
        ("import localhost".to_owned(), "a port or a scheme"),
        ("status localhost".to_owned(), "not an address"),
        ("verify localhost".to_owned(), "not an address"),
        ("bench localhost/get?key=a".to_owned(), "not an address"),
        (format!("backup nightly {node} /mnt/safe"), "-to DIR"),
    ] {
        let (error, hint) = refused(&test_node.run_with_input(&line, ""), 2);
        assert!(format!("{error} {hint}").contains(expected), "{line}: {error}; {hint}");
    }
    assert_eq!(printed(&test_node.run_with_input("scan", ""), 0), "");
}

#[test]
fn a_file_that_would_lose_rows_is_refused_unless_it_is_forced() {
    let test_node = TestNode::new();
    let quotes = "id\ttext\n1\t\"Wait\n2\tplain\n3\t5\"\n4\tlast\n";
    let ragged = format!("id,text\n1,\"Wait\n{}2\n3,5\"\n", "2,plain\n".repeat(97));
    for (input, cause) in [
        (quotes, "use -format tsv"),
        (&quotes.replace('\t', ","), "lines 2 to 4 look like rows"),
        (&ragged, "lines 2 to 101 look like rows"),
        ("Sorted by,id\nid,name\n1,Ann\n", "line 2, column 1: this looks like a header"),
        ("id,name\n1,Ann\nID,Name\n2,Bob\n", "line 3, column 1: this looks like a header"),
        ("Sorted by,id\nMade by,Ann\nid,name\n1,Bob\n", "line 3, column 1: this looks like a header"),
        ("id,name\n1,Ann\nid,email\n2,b@c\n", "line 3, column 1: this looks like a header"),
        ("1,Ann,\nid,name,note\n2,Bob,\n", "line 1, column 1: this looks like a row"),
        ("id,name\n1,a\n2,b\n2,c\n1,d\n2,e\n", "the key \"k2\": an earlier record"),
    ] {
        test_node.run_with_input("import -key id -prefix k", input).exits(3).says(cause);
        test_node.run_with_input("import -key id -prefix k -force", input).exits(0);
    }
    test_node.run_ok("del -prefix k");
    let address = "key,value\nk,1\nk,\"1 Main St\nSpringfield, IL\"\n";
    assert_eq!(imported(&test_node, "", address), "{\"key\":\"k\",\"value\":\"1 Main St\\nSpringfield, IL\"}\n");
    test_node.run_with_input("import -format tsv", "\"key\"\t\"value\"\n").exits(3).says("the header is in quotes");
    for (format, input) in [("csv", "id,text\n1,\"two\nlines\"\n"), ("tsv", quotes)] {
        let notes = test_node.run_with_input(&format!("import -key id -format {format}"), input).exits(0).err();
        assert!(!notes.contains("warning"), "{notes}");
    }
    for (id, text) in [("1", "\"Wait"), ("2", "plain"), ("3", "5\""), ("4", "last")] {
        assert_eq!(test_node.run_ok(&format!("get {id}")), json!({"id": id, "text": text}).to_string());
    }
}

#[test]
fn inner_objects_nested_keys_and_the_deletions_of_a_watch_are_imported() {
    let test_node = TestNode::with(r#"{"key":"k","value":""}"#);
    assert_eq!(imported(&test_node, "", r#"{"key":"k","deleted":true,"version":"1"}"#), "");
    for (field, record) in [
        ("id", "{\n\"id\":\"k\",\"a\":[\n{},\n{\"id\":2}\n],\"b\":\n{}\n}\n"),
        ("_id.$oid", r#"{"_id":{"$oid":"k"}}"#),
        ("a.b", r#"{"a":{"b":"inner"},"a.b":"k"}"#),
    ] {
        let row = json!({"key": "k", "value": record.replace('\n', "")});
        assert_eq!(imported(&test_node, &format!("-key {field}"), record), format!("{row}\n"));
    }
    // A line that has lost its end does not take the next record with it.
    let cut = "{\"id\":\n{\"id\":\"k1\"}\n{\"id\":\"k2\"}\n";
    test_node.run_with_input("import -key id", cut).exits(3).says("-skip 1 after it");
    assert_eq!(imported(&test_node, "-key id -skip 1", cut).lines().count(), 2);
}

#[test]
fn the_rows_of_a_pipe_are_stored_when_it_stalls_in_the_middle_of_the_next() {
    let test_node = TestNode::new();
    for (first, rest) in [
        ("{\"key\":\"k1\",\"value\":\"\"}\n{\"key\":\"k", "2\",\"value\":\"\"}\n"),
        (r#"[{"key":"k1","value":""},{"key":"k"#, r#"2","value":""}]"#),
        ("key,value\nk1,\nk", "2,\n"),
    ] {
        let mut import = test_node.0.command().args(["import", "-q"]).stdin(Stdio::piped()).spawn().expect("it starts");
        let mut input = import.stdin.take().expect("a pipe");
        for (part, expected) in [(first, "k1\n"), (rest, "k1\nk2\n")] {
            input.write_all(part.as_bytes()).expect("it reads");
            wait_until(part, || {
                let keys = test_node.run_ok("scan -keys");
                if keys == expected { Ok(()) } else { Err(keys) }
            });
        }
        drop(input);
        finish(import).exits(0);
        test_node.run_ok("del -prefix k");
    }
}

#[test]
fn an_expiry_means_the_same_as_in_a_batch() {
    let test_node = TestNode::new();
    let seconds = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600;
    let value_and_expiry = || {
        let row: serde_json::Value = serde_json::from_str(&test_node.run_ok("scan")).unwrap_or_default();
        test_node.run_ok("put k old");
        (row["value"].clone(), row["ends"].is_u64())
    };
    test_node.run_ok("put k old");
    for ends in ["0", "0,\"ttl\":600", "1", "1000000000000", "-1", "NOW", "NOW000", "\"NOW000\"", "NOW000000"] {
        let ends = ends.replace("NOW", &seconds.to_string());
        let body = format!(r#"{{"items":[{{"key":"k","value":"new","ends":{ends}}}]}}"#);
        let is_accepted = test_node.0.request("POST /batch", "", &body).status == 200;
        let expected = value_and_expiry();
        let run = test_node.run_with_input("import -q", &body).exits(if is_accepted { 0 } else { 3 });
        assert_eq!((run.stderr.is_empty(), value_and_expiry()), (is_accepted, expected), "{ends}");
    }
}

#[test]
fn the_export_of_another_store_is_referred_to_the_manual() {
    let test_node = TestNode::new();
    for (store, input) in [
        ("Consul", r#"[{"key":"a","flags":0,"value":"aGk="}]"#),
        ("etcd", r#"{"header":{},"kvs":[{"key":"YQ==","value":"aGk="}]}"#),
        ("Cloudflare", r#"[{"key":"a","value":"aGk=","base64":true}]"#),
        ("Cloudflare", r#"[{"key":"a","value":"hi","expiration_ttl":60}]"#),
        ("Redis", r#"{"key":"a","ttl":-1,"value":"hi"}"#),
    ] {
        let remedy = if ["etcd", "Redis"].contains(&store) { "-from " } else { "import.md#from-other-stores" };
        let run = test_node.run_with_input("import", input).exits(3).says(store).says(remedy);
        assert!(!run.err().contains("-key"), "{run:?}");
    }
}

#[test]
fn an_object_of_records_is_referred_to_jq() {
    let test_node = TestNode::new();
    let compact = r#"{"a":{"id":1},"b":{"id":2}}"#;
    for input in [compact.to_owned(), compact.replace('{', "{\n  ") + "\n"] {
        for line in ["import", "import -key id"] {
            let run = test_node.run_with_input(line, &input).exits(3).says("to_entries");
            assert!(!run.err().contains("-skip"), "{run:?}");
        }
        test_node.run_with_input("import -format object", &input).exits(3).says("to_entries");
    }
}
