//! Rules for Rust paths: code does not use the released aliases, and the paths that comments and pages quote exist.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports::{imports_from, module_of};
use crate::source::{Source, identifiers, is_word_char, leading_word};

/// Returns the names that the items directly inside a module's `body` export.
fn exported_names(body: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut depth = 0;
    for (at, c) in body.char_indices() {
        depth += i32::from(c == '{') - i32::from(c == '}');
        match body[at..].strip_prefix("pub ").and_then(|item| item.split_once(' ')) {
            _ if depth < 0 => break,
            Some(("use", rest)) if depth == 0 => {
                let entries = rest.split(';').next().unwrap_or("").split(',');
                let entries = entries.map(|entry| entry.trim_end_matches(|c: char| c == '}' || c.is_whitespace()));
                names.extend(entries.filter_map(|entry| entry.rsplit(|c| !is_word_char(c)).next()));
            }
            Some((_, rest)) if depth == 0 => names.push(leading_word(rest)),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// What a public path that leads into `compat` names.
#[derive(Clone, Copy, PartialEq)]
enum Released {
    /// The old name of an item, which is re-exported with a glob from `src/compat/aliases`.
    Alias,
    /// A frozen copy, which is re-exported by its name.
    FrozenCopy,
}

fn released_paths(sources: &[Source]) -> BTreeMap<Vec<String>, Released> {
    let mut paths = BTreeMap::new();
    let is_product = |source: &&Source| source.path.starts_with("src/") && !source.has_released_names();
    for source in sources.iter().filter(is_product) {
        for (at, start) in source.code.match_indices("pub use crate::compat::") {
            let item = source.code[at..].split(';').next().unwrap_or("");
            let (body, kind) = match item[start.len()..].strip_prefix("aliases::") {
                Some(path) => (aliases_at(path, sources), Released::Alias),
                None => (item, Released::FrozenCopy),
            };
            for name in exported_names(body) {
                paths.insert([module_of(&source.path), vec![name.to_owned()]].concat(), kind);
            }
        }
    }
    paths
}

/// Returns the code that `LAYER::*` or `LAYER::PART::*` names in `src/compat/aliases`.
fn aliases_at<'a>(path: &str, sources: &'a [Source]) -> &'a str {
    let mut segments = path.trim_end_matches("::*").split("::");
    let file = format!("src/compat/aliases/{}.rs", segments.next().unwrap_or(""));
    let code = sources.iter().find(|source| source.path == file).map_or("", |source| &source.code);
    match segments.next() {
        Some(part) => code.split_once(&format!("mod {part} {{")).map_or("", |(_, body)| body),
        None => code,
    }
}

/// No import or qualified path goes through a released alias, and none in `src` through a frozen copy. Tests and
/// benches may use those, because they see only public items. Methods are not checked.
pub(crate) fn check_released_aliases(sources: &[Source]) -> Vec<String> {
    let released = released_paths(sources);
    let mut complaints = Vec::new();
    for source in sources.iter().filter(|source| !source.has_released_names()) {
        let is_product = source.path.starts_with("src/");
        let roots: &[&str] = if is_product { &["crate", "self", "super"] } else { &["kvstore"] };
        let is_forbidden = |kind: &Released| is_product || *kind == Released::Alias;
        for import in imports_from(source, roots) {
            let mut prefixes = (1..=import.path.len()).map(|length| &import.path[..length]);
            if let Some(path) = prefixes.find(|prefix| released.get(*prefix).is_some_and(is_forbidden)) {
                let what = format!("{} is part of compat: use the current item", path.join("::"));
                complaints.push(source.complain(import.line, what));
            }
        }
    }
    complaints
}

/// The modules and identifiers of the code, against which quoted paths are checked.
pub(crate) struct Names<'a> {
    /// The module of each file, and the identifiers in its code.
    files: Vec<(Vec<String>, BTreeSet<&'a str>)>,
}

impl<'a> Names<'a> {
    pub(crate) fn of(sources: &'a [Source]) -> Names<'a> {
        let index = |source: &'a Source| (module_of(&source.path), identifiers(&source.code).collect());
        let files = sources.iter().filter(|source| !source.has_released_names()).map(index).collect();
        Names { files }
    }

    /// Returns true if each segment of the path occurs in the file of the module before it or, after a type, in a file
    /// that also names the type. A path may begin at any module or type. This approximation needs no compiler.
    fn contains(&self, path: &[&str]) -> bool {
        path.windows(2).all(|pair| {
            let (outer, inner) = (pair[0], pair[1]);
            let is_outer = |module: &[String]| module.last().is_some_and(|last| last == outer);
            let is_module = self.files.iter().any(|(module, _)| is_outer(module));
            self.files.iter().any(|(module, words)| {
                let has_outer = if is_module { is_outer(module) } else { words.contains(outer) };
                has_outer && words.contains(inner)
            })
        })
    }

    /// Every path in backquotes on these lines exists, such as `store::wal` or `Store::write`.
    pub(crate) fn check_quoted<'t>(&self, file: &str, lines: impl Iterator<Item = (usize, &'t str)>) -> Vec<String> {
        let mut complaints = Vec::new();
        for (number, line) in lines {
            for quoted in line.split('`').skip(1).step_by(2) {
                let path: Vec<&str> = quoted.trim_end_matches("()").split("::").collect();
                let is_name = |word: &&str| word.starts_with(char::is_alphabetic) && word.chars().all(is_word_char);
                let relative =
                    path.iter().take_while(|segment| ["crate", "super", "self", "Self"].contains(segment)).count();
                if path.iter().all(is_name) && path[0] != "std" && !self.contains(&path[relative..]) {
                    complaints.push(format!("{file}:{number}: {quoted} does not exist"));
                }
            }
        }
        complaints
    }
}

#[cfg(test)]
mod planted {
    use super::*;

    fn tree(path: &str, text: &str) -> Vec<Source> {
        let released = "pub use crate::a::{New as Old, new as old};\npub mod gone {\n pub use crate::a::Kept;\n}\n\
                        pub(crate) mod in_new {\n pub use crate::a::new::Item as Thing;\n}\n";
        let files = BTreeMap::from([
            (
                "src/a/mod.rs",
                "pub mod new; pub use crate::compat::aliases::a::*; pub use crate::compat::x::{Frozen, f}; pub struct New;",
            ),
            ("src/a/new.rs", "pub use crate::compat::aliases::a::in_new::*; pub enum Item { One }"),
            ("src/compat/aliases/a.rs", released),
            (path, text),
        ]);
        files.iter().map(|(path, text)| Source::new(path, text)).collect()
    }

    #[test]
    fn a_use_of_a_released_alias_is_found() {
        for (path, text, count) in [
            ("src/b.rs", "use crate::a::{Kept, New, Thing, new::Item};", 0),
            ("src/b.rs", "use crate::a::{New, Old};", 1),
            ("src/b.rs", "fn f() { crate::a::old::f() }", 1),
            ("src/a/c.rs", "use super::new::Thing;", 1),
            ("tests/t.rs", "use kvstore::a::gone::Kept;", 1),
            ("src/b.rs", "use crate::a::Frozen;", 1),
            ("tests/t.rs", "use kvstore::a::Frozen;", 0),
            ("tests/compat/api/v1.rs", "use kvstore::a::Old;", 0),
        ] {
            assert_eq!(check_released_aliases(&tree(path, text)).len(), count, "{path}: {text}");
        }
    }

    #[test]
    fn a_quoted_path_that_does_not_exist_is_found() {
        let sources = tree("src/b.rs", "");
        let check = |text| Names::of(&sources).check_quoted("p", [(1, text)].into_iter()).len();
        assert_eq!(check("`crate::a::new`, `new::Item`, `Item::One`, `std::fs`, `[::1]:80`, `::1`, `other`"), 0);
        for bad in ["`a::old`", "`router::new`", "`new::Thing`", "`Item::Two`", "`a::new::Item::Two()`"] {
            assert_eq!(check(bad), 1, "{bad}");
        }
    }
}
