//! Tests `kvstore export`, `import` and `backup` on a single node: exact round trips, and interruptions.

mod downloads;
mod formats;

use std::net::TcpListener;
use std::process::{Command, Output};

use tempfile::TempDir;

use crate::commands::{drop_one_request, printed, run, run_with, url};
use crate::process::{Node, scratch};
use crate::start::refused;

/// A node in a directory of its own.
struct Site(Node, TempDir);

impl Site {
    fn new() -> Site {
        let dir = scratch();
        Site(Node::start(dir.path(), &[], &["-shards", "2"]), dir)
    }

    fn with(rows: &str) -> Site {
        let site = Site::new();
        printed(&site.feed("import -q -partial", rows), 0);
        site
    }

    fn feed(&self, line: &str, input: &str) -> Output {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let run = run_with(self.1.path(), &url(&self.0), &words, input.as_bytes());
        // Progress lines are removed, because whether they appear depends on the speed of the host.
        let told = String::from_utf8_lossy(&run.stderr);
        let rest: String = told
            .split_inclusive('\n')
            .filter(|line| !line.contains("rows/s, at "))
            .collect();
        Output {
            stderr: rest.into_bytes(),
            ..run
        }
    }

    fn ask(&self, line: &str) -> String {
        printed(&self.feed(line, ""), 0)
    }
}

fn rows(count: usize) -> String {
    (0..count)
        .map(|n| format!("{{\"key\":\"n{n:05}\",\"value\":\"{n}\"}}\n"))
        .collect()
}

#[test]
fn every_byte_goes_out_and_in_again() {
    let odd = [
        r#"{"key":"\u0000","value":"{\"end\":true,\"version\":\r\n"}"#.to_owned(),
        r#"{"key":"\n\"é &%+","value":""}"#.to_owned(),
        format!(
            r#"{{"key":"{}","base64":"{}//8="}}"#,
            "%".repeat(4096),
            "AP+A".repeat((8 << 20) / 3)
        ),
    ];
    let all = format!("{}\n{}", odd.join("\n"), rows(12_000));
    let (one, other) = (Site::with(&all), Site::new());
    let export = one.ask("export -q");
    let told = other.feed("import", &export);
    assert!(
        told.status.success()
            && String::from_utf8_lossy(&told.stderr).contains("imported 12003 rows"),
        "{told:?}"
    );
    assert!(other.ask("scan") == all);
    assert!(
        other
            .ask("scan -reverse n")
            .lines()
            .eq(rows(12_000).lines().rev())
    );
    assert_eq!(other.ask("del -prefix n"), "12000 keys deleted\n");
    assert!(
        refused(&one.feed("export -dir data", ""), 3)
            .1
            .contains("stop the node")
    );
    one.0.kill();
    assert!(printed(&run(one.1.path(), "", "export -q -dir data"), 0) == export);
}

#[test]
fn an_import_that_breaks_off_says_where_and_goes_on_there() {
    let (site, all) = (Site::new(), rows(9000));
    let whole = format!("{all}{{\"end\":true,\"rows\":9000}}\n");
    let (error, hint) = refused(&site.feed("import", &whole.replace("\"50\"", "50")), 3);
    assert!(
        error.starts_with("line 51: ") && hint.contains("-skip 50 "),
        "{error}: {hint}"
    );
    assert_eq!(site.ask("scan"), rows(50));
    let (error, _) = refused(
        &site.feed("import -skip 50", &whole[..rows(70).len() + 9]),
        3,
    );
    assert!(error.contains("cut off after line 70"), "{error}");
    assert!(
        refused(&site.feed("import -skip 70 -w 2", &whole), 3)
            .1
            .starts_with("-skip 70 ")
    );
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let line = format!(
        "import -q -skip 70 {} {}",
        listener.local_addr().expect("it has one"),
        url(&site.0)
    );
    let dying = std::thread::spawn(move || drop_one_request(&listener));
    printed(&site.feed(&line, &whole), 0);
    dying.join().expect("a request came");
    assert!(site.ask("scan") == all);
}

#[test]
fn an_export_that_breaks_off_is_completed_and_no_other_file_is_touched() {
    let site = Site::with(&rows(3));
    let (whole, file) = (site.ask("export -q"), site.1.path().join("part"));
    let go_on = |text: &str| {
        std::fs::write(&file, text).expect("a scratch file");
        let code = site.feed("export -continue part", "").status.code();
        (code, std::fs::read_to_string(&file).expect("it stays"))
    };
    let line = whole.find('\n').expect("a line");
    for end in [
        0,
        3,
        line,
        line + 1,
        line + 20,
        whole.len() - 5,
        whole.len() - 1,
    ] {
        assert_eq!(go_on(&whole[..end]), (Some(0), whole.clone()), "{end}");
    }
    for other in [&*whole, "my notes"] {
        assert_eq!(go_on(other), (Some(3), other.to_owned()));
    }
}

#[test]
fn a_backup_brings_back_a_key_and_starts_as_a_node() {
    let site = Site::with(&rows(20_000));
    assert_eq!(site.ask("backup b"), site.ask("backup -list"));
    assert!(refused(&site.feed("backup b", ""), 3).0.contains("exists"));
    site.ask("del n00007 n00008");
    let one = site.ask("export -q -dir data/backups/b -start n00007 -end n00007");
    printed(&site.feed("import -q", &one), 0);
    assert_eq!(
        site.ask("scan -keys -start n00007 -limit 2"),
        "n00007\nn00009\n"
    );

    let get = |target| site.0.connect().get(target).expect("an answer");
    let keeps_space = || !get("/metrics").text().contains("\"backup_bytes\":0,");
    let dir = scratch();
    std::fs::write(dir.path().join("b.tar"), get("/backup?name=b").body).expect("a scratch file");
    assert!(keeps_space());
    site.ask("backup -rm b");
    assert!(!keeps_space());
    refused(&site.feed("backup -rm b", ""), 1);
    let tar = Command::new("sh")
        .args(["-c", "mkdir data && tar -xf b.tar -C data"])
        .current_dir(dir.path())
        .output();
    printed(&tar.expect("there is a shell"), 0);
    let origin = "began as the backup b of a single node";
    assert!(printed(&run(dir.path(), "", "check data"), 0).contains(origin));
    let copy = Site(Node::start(dir.path(), &[], &[]), dir);
    assert!(copy.ask("scan") == rows(20_000) && copy.0.printed().contains(origin));
}

#[test]
fn a_backup_in_use_is_not_removed_and_half_a_backup_is_not_used() {
    let site = Site::with(&rows(3));
    let path = |name: &str| {
        site.1
            .path()
            .join("data/backups")
            .join(name)
            .display()
            .to_string()
    };
    site.ask("backup used");
    let dir = scratch();
    let _copy = Node::start(dir.path(), &[("KVSTORE_DIR", &path("used"))], &[]);
    assert!(
        refused(&site.feed("backup -rm used", ""), 3)
            .0
            .contains("started on")
    );
    site.ask("backup half");
    for name in ["half/NODE", "half/NODE.bak"] {
        std::fs::remove_file(path(name)).expect("it was made");
    }
    assert!(site.ask("backup -list").contains("half  not complete"));
    assert!(
        refused(&site.feed("export -dir data/backups/half", ""), 3)
            .0
            .contains("not whole")
    );
}

#[test]
fn rows_keep_their_ends_and_if_absent_keeps_what_is_there() {
    let site = Site::new();
    for line in [
        "put -ttl 1s gone 0",
        "put -ttl 1h a 1",
        "put -if absent b 2",
        "put c 3",
        "del -if present c",
    ] {
        site.ask(line);
    }
    refused(&site.feed("put -if absent b 3", ""), 1);
    while site.feed("get gone", "").status.success() {
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let export = site.ask("export -q");
    site.ask("backup b");
    assert_eq!(site.ask("export -q -dir data/backups/b"), export);
    let ends = |lines: &str| {
        let row: serde_json::Value =
            serde_json::from_str(lines.lines().next().expect("a row")).expect("JSON");
        row["ends"].as_u64().expect("an end")
    };
    let input = format!("{export}{{\"key\":\"old\",\"value\":\"\",\"ends\":1}}\n");
    for (flags, b, counts) in [
        ("-partial", "2", "1 ended, 0 present"),
        ("-partial -if absent", "mine", "1 ended, 1 present"),
    ] {
        site.ask("del a");
        site.ask("put b mine");
        let told = site.feed(&format!("import {flags}"), &input);
        assert!(
            String::from_utf8_lossy(&told.stderr).contains(counts),
            "{told:?}"
        );
        assert_eq!([site.ask("scan -keys"), site.ask("get b")], ["a\nb\n", b]);
        assert!(ends(&site.ask("scan")).abs_diff(ends(&export)) < 600_000);
    }
    let (dir, backup) = (scratch(), site.1.path().join("data/backups/b"));
    std::fs::rename(backup, dir.path().join("data")).expect("one file system");
    let copy = Site(Node::start(dir.path(), &[], &[]), dir);
    assert_eq!(copy.ask("export -q"), export);
}

/// The manifest must have the format for row metadata. Otherwise an older release would return the metadata as part of
/// the value.
#[test]
fn a_backup_of_rows_with_fields_has_their_format() {
    let dir = scratch();
    let site = Site(Node::start(dir.path(), &[], &["-shards", "1"]), dir);
    site.ask("put -if absent k 1");
    site.ask("backup b");
    let manifest = site
        .1
        .path()
        .join("data/backups/b/shards/0000/MANIFEST-000001");
    assert_eq!(std::fs::read(manifest).expect("it was made")[8], 3);
}
