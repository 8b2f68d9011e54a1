//! Checks the house rules: layers, purity, sizes, layout, and the agreement of the documentation with the code.
//!
//! Each rule is a function from sources to complaints of the form `file:line: what`, and the repository must cause
//! none. Each rule also has a test with a planted mistake, which shows that the rule detects it. The tables of layers
//! are read from the comments at the top of `src/lib.rs` and `src/node/mod.rs`.
//!
//! - A module imports only what those tables allow. Only `rt` does I/O, and a pure file has no `async` code.
//! - At most 3 files import each other. Imports between a module and its own submodules do not count.
//! - A function has at most 70 lines, a file 600 lines of code, a comment line 120 columns, the README 100 lines, and a
//!   page directly in `docs` 3,000 words.
//! - The tests of a module `x` are inline, in `x/tests.rs`, or in `x/tests/topic.rs`.
//! - Links, cited tests and Rust paths in backquotes exist. The tables of settings and error codes match the code.
//! - A disabled lint has a `reason`, and an `unsafe` block has a `SAFETY` comment.

#![expect(clippy::disallowed_methods, reason = "it reads the sources")]

mod docs;
mod imports;
mod layout;
mod modules;
mod paths;
mod planted;
mod rules;
mod source;

use std::path::Path;
use std::sync::LazyLock;

use layout::{check_comment_width, check_test_layout};
use modules::{check_import_cycles, check_methods, check_node_modules};
use paths::Names;
use rules::*;
use source::Source;

/// Adds every `.rs` file below `folder` to `into`, in path order.
fn read_sources(folder: &Path, name: &str, into: &mut Vec<Source>) {
    let mut entries: Vec<_> = std::fs::read_dir(folder)
        .expect("the sources are readable")
        .map(|entry| entry.expect("the sources are readable").path())
        .collect();
    entries.sort();
    for path in entries {
        let file = path.file_name().and_then(|name| name.to_str()).expect("names are UTF-8");
        let name = format!("{name}/{file}");
        if path.is_dir() {
            read_sources(&path, &name, into);
        } else if file.ends_with(".rs") {
            let text = std::fs::read_to_string(&path).expect("sources are UTF-8");
            into.push(Source::new(&name, &text));
        }
    }
}

/// All Rust files. They are read only once, because that takes seconds without optimisation.
static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    for folder in ["src", "tests", "benches"] {
        if root.join(folder).is_dir() {
            read_sources(&root.join(folder), folder, &mut sources);
        }
    }
    sources
});

static NAMES: LazyLock<Names<'static>> = LazyLock::new(|| Names::of(&SOURCES));

#[test]
fn the_repository_is_tidy() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let sources = &SOURCES[..];
    let lib = std::fs::read_to_string(root.join("src/lib.rs")).expect("src/lib.rs is readable");
    let table = layer_table(&lib);
    assert!(table.len() >= 6 && sources.len() > 20, "the repository was not found");
    let mut complaints = check_table(&table, sources);
    complaints.extend(check_dead_files(sources));
    let node = std::fs::read_to_string(root.join("src/node/mod.rs")).expect("the node is there");
    complaints.extend(check_node_modules(&layer_table(&node), sources));
    complaints.extend(check_import_cycles(sources));
    complaints.extend(check_methods(sources));
    for source in sources {
        let exists = |name: &str| root.join(name).exists();
        if source.path.starts_with("src/") {
            complaints.extend(check_layers(&table, source));
            complaints.extend(check_io(source));
            complaints.extend(check_purity(&table, source));
        }
        complaints.extend(check_file_size(source));
        complaints.extend(check_function_sizes(source));
        complaints.extend(check_header(source));
        complaints.extend(check_test_layout(source));
        complaints.extend(check_comment_width(source));
        complaints.extend(NAMES.check_quoted(&source.path, source.comment_lines()));
        complaints.extend(check_words(source));
        complaints.extend(check_reasons(source));
        complaints.extend(check_unsafe(source));
        if source.path != "tests/tidy/planted.rs" {
            complaints.extend(check_documents(&source.path, &source.text, exists));
        }
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}
