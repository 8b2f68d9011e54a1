//! The Rust paths that comments and pages quote exist.

use std::collections::BTreeSet;

use crate::imports::module_of;
use crate::source::{Source, identifiers, is_word_char};

/// The modules and identifiers of the code, against which quoted paths are checked.
pub(crate) struct Names<'a> {
    /// The module of each file, and the identifiers in its code.
    files: Vec<(Vec<String>, BTreeSet<&'a str>)>,
}

impl<'a> Names<'a> {
    pub(crate) fn of(sources: &'a [Source]) -> Names<'a> {
        let index = |source: &'a Source| (module_of(&source.path), identifiers(&source.code).collect());
        Names { files: sources.iter().map(index).collect() }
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

    #[test]
    fn a_quoted_path_that_does_not_exist_is_found() {
        let sources =
            [Source::new("src/a/mod.rs", "pub mod new;"), Source::new("src/a/new.rs", "pub enum Item { One }")];
        let check = |text| Names::of(&sources).check_quoted("p", [(1, text)].into_iter()).len();
        assert_eq!(check("`crate::a::new`, `new::Item`, `Item::One`, `std::fs`, `[::1]:80`, `::1`, `other`"), 0);
        for bad in ["`a::old`", "`router::new`", "`new::Thing`", "`Item::Two`", "`a::new::Item::Two()`"] {
            assert_eq!(check(bad), 1, "{bad}");
        }
    }
}
