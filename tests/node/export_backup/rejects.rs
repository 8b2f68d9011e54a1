//! `kvstore import` with `-dry-run` and `-rejects` on files, and the consistency level in a batch.

use serde_json::Value;

use super::{TestNode, rows};

#[test]
fn a_dry_run_finds_every_bad_row_and_rejects_let_the_rest_go_on() {
    let test_node = TestNode::new();
    let long_key = "k".repeat(4097);
    let bad = [r#"{"key":"x","value":1}"#.to_owned(), format!(r#"{{"key":"{long_key}","value":""}}"#)];
    let [first, second] = [0, 1].map(|n| format!(r#"{{"key":"n0000{n}","value":"{n}"}}"#));
    let all = [&*bad[0], &first, &bad[1], &second];
    let csv = format!("key,value\nx,1,2\nn00000,0\n{long_key},\nn00001,1\n");
    for (number, (input, first_bad)) in
        [(all.join("\n"), &*bad[0]), (format!("[{}]", all.join(",")), &bad[0]), (csv, "x,1,2\n")].iter().enumerate()
    {
        let dry_run = test_node.run_with_input("import -dry-run", input).exits(1).says("would import 2 rows");
        dry_run.says("left out: 1 (the key is empty or too long)\n  line ").says("left out: 1 (the row is invalid)");
        assert_eq!(test_node.run_ok("scan"), "");

        let line = format!("import -rejects rejects{number}");
        test_node.run_with_input(&line, input).exits(1).says("2 rows cannot be imported");
        assert_eq!(test_node.run_ok("scan"), rows(2));
        let rejects = std::fs::read_to_string(test_node.1.path().join(format!("rejects{number}"))).expect("a file");
        let rejects: Vec<Value> = rejects.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert_eq!((rejects.len(), rejects[0]["row"].as_str()), (2, Some(*first_bad)));
        test_node.run_with_input(&line, input).exits(2).says("already has content");
        test_node.run_ok("del -prefix n");
    }
    test_node.run_with_input("import -dry-run", &rows(3)).exits(0).says("would import 3 rows");
    test_node.run_with_input("import -dry-run -key id", "{\"id\":1}\n{\"id\":1}").exits(1).says("the same key");
    test_node.run_with_input("import -dry-run", &format!("[{first},")).exits(3).says("nothing was stored");
    assert_eq!(test_node.run_ok("scan"), "");
}

/// A single node refuses a write to two replicas.
#[test]
fn the_level_of_a_batch_applies_unless_the_command_line_has_one() {
    let test_node = TestNode::new();
    let items = r#""items":[{"key":"k","value":"1"}]"#;
    for (flags, input, code) in [
        ("", format!(r#"{{"w":2,{items}}}"#), 3),
        ("", format!(r#"{{{items},"w":2}}"#), 3),
        ("", format!(r#"{{"consistency":"most",{items}}}"#), 3),
        ("", format!(r#"{{"w":1,"consistency":"all",{items}}}"#), 3),
        ("", format!(r#"{{"consistency":"all",{items}}}"#), 0),
        ("", format!(r#"{{"w":2,"items":[]}}{{{items}}}"#), 0),
        (" -w 1", format!(r#"{{"w":2,{items}}}"#), 0),
    ] {
        test_node.run_with_input(&format!("import{flags}"), &input).exits(code);
        assert_eq!(test_node.run_ok("scan").is_empty(), code != 0, "{input}");
        test_node.run_ok("del k");
    }
}
