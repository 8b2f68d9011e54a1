//! Runs the commands of the tutorial in one shell, and compares their output with the page. Its Python program
//! then runs on the cluster that they leave.

use super::blocks;
use super::sandbox::Sandbox;
use crate::cluster::applications::has_python;

const END_OF_BLOCK: &str = "END-OF-BLOCK";

/// Replacements for what the reader does by hand: using other terminals, copying from them, and waiting.
const EDITS: [(&str, &str); 3] = [
    (
        "kvstore dev",
        "kvstore dev >dev.out 2>&1 &
        retry grep -e Ctrl-C -e ^error: dev.out
        cat dev.out
        grep -q Ctrl-C dev.out || exit",
    ),
    (
        "kill -9 PID",
        r#"kill -9 "$(awk '/8083  pid/ { print $3 }' dev.out)"
        retry grep '^ *env ' dev.out
        retry sh -c 'curl localhost:8081/health | grep down'"#,
    ),
    (
        "kvstore get -url localhost:8083",
        "grep '^ *env ' dev.out | bash >node3.out 2>&1 &
        for port in 808{1,2,3}; do retry is_settled $port; done
        retry sh -c 'curl localhost:8081/metrics | jq .hints_replayed | grep ^[1-9]'
        kvstore get -url localhost:8083",
    ),
];

/// Whether `printed` is what the page shows, where `…` stands for any text. White space is ignored, because
/// `kvstore get` ends its line only on a terminal.
fn is_as_shown(printed: &str, shown: &str) -> bool {
    let printed: String = printed.split_whitespace().collect();
    let shown: String = shown.split_whitespace().collect();
    let parts: Vec<&str> = shown.split('…').collect();
    let [first, middle @ .., last] = &parts[..] else {
        return printed == shown;
    };
    let Some(mut rest) = printed.strip_prefix(first) else {
        return false;
    };
    for part in middle {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[test]
#[ignore = "long run"]
fn the_tutorial_prints_what_it_shows() {
    let Some(mut sandbox) = Sandbox::open() else {
        return;
    };
    let mut blocks = blocks::all();
    blocks.retain(|block| block.page == "docs/tutorial.md");

    // Some commands are meant to fail. An unexpected failure shows in the output.
    let mut script = String::from("set +e\n");
    for block in &blocks {
        script += &format!("{}printf {END_OF_BLOCK}\n", block.script);
    }
    for (old, new) in EDITS {
        assert_eq!(script.matches(old).count(), 1, "{old}");
        script = script.replace(old, new);
    }

    let output = sandbox.run_ok(&script);
    let outputs: Vec<&str> = output.split_terminator(END_OF_BLOCK).collect();
    assert_eq!(outputs.len(), blocks.len(), "{output}");
    for (block, printed) in blocks.iter().zip(outputs) {
        assert!(is_as_shown(printed, &block.output), "{block:#?} printed\n{printed}");
    }
    if has_python() {
        assert_eq!(run_python_program(&mut sandbox), "b'18'\n100");
    }
}

/// Returns what the program prints, followed by the report that it has written.
fn run_python_program(sandbox: &mut Sandbox) -> String {
    let (_, rest) = include_str!("../../../docs/tutorial.md").split_once("```python\n").expect("a program");
    let (program, _) = rest.split_once("```").expect("the block ends");
    std::fs::write(sandbox.home("service.py"), program).expect("the directory is writable");
    let root = env!("CARGO_MANIFEST_DIR");
    sandbox.run_ok(&format!(
        "PYTHONPATH='{root}/clients/python:{root}/target/python-packages' python3 -B ~/service.py
        kvstore get report/total"
    ))
}
