//! Compiles and runs the example on the front page of `cargo doc`. It needs the built program, whose path Cargo does
//! not give to a doctest.

use std::process::Command;

use crate::process::{Run, command, command_of, output, scratch};

#[test]
fn the_example_of_the_front_page_passes() {
    let (_, rest) = include_str!("../../src/lib.rs").split_once("```no_run\n").expect("an example");
    let (example, _) = rest.split_once("```").expect("its end");
    let dir = scratch();
    std::fs::write(dir.path().join("example.rs"), example.replace("//!", "")).expect("a scratch file");
    Command::new("rustc").current_dir(dir.path()).run("--edition 2024 --test -D warnings example.rs").exits(0);

    let program = std::fs::canonicalize(command(dir.path()).get_program()).expect("the program exists");
    std::os::unix::fs::symlink(program, dir.path().join("kvstore")).expect("a scratch file");
    let mut test = command_of(dir.path().join("example"), dir.path());
    test.env("PATH", dir.path()).env("TMPDIR", dir.path());
    let printed = output(&mut test).exits(0).out();
    assert!(printed.contains("1 passed"), "{printed}");
}
