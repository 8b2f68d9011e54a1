//! Resolves the paths that a file of `src` uses, in `use` declarations and elsewhere, from the root of the crate.

use crate::source::{Source, is_word_char, leading_word};

/// A path in the code that begins with `crate`, `self` or `super`.
pub(crate) struct Import {
    pub(crate) line: usize,
    /// The segments below the root of the crate, such as `["store", "wal", "Wal"]`.
    pub(crate) path: Vec<String>,
}

/// Returns the module of a file below `src`: `["store", "wal"]` for `src/store/wal/mod.rs`.
pub(crate) fn module_of(file: &str) -> Vec<String> {
    let inner = file.trim_start_matches("src/").trim_end_matches(".rs");
    let parts = inner.split('/').filter(|part| *part != "mod");
    match inner {
        "lib" | "main" => Vec::new(),
        _ => parts.map(str::to_owned).collect(),
    }
}

/// Expands the path or `use` tree at the start of `text` into `paths`, and returns the text after it.
fn expand<'a>(mut text: &'a str, mut path: Vec<&'a str>, paths: &mut Vec<Vec<&'a str>>) -> &'a str {
    loop {
        if let Some(mut group) = text.strip_prefix('{') {
            loop {
                group = group.trim_start_matches(|c: char| c == ',' || c.is_whitespace());
                if group.is_empty() || group.starts_with('}') {
                    return group.get(1..).unwrap_or("");
                }
                // Skips what follows the path of an entry: `as name` or `*`.
                group = expand(group, path.clone(), paths).trim_start_matches(|c| c != ',' && c != '}');
            }
        }
        let word = leading_word(text);
        path.extend(Some(word).filter(|word| !word.is_empty()));
        match text[word.len()..].strip_prefix("::") {
            Some(rest) => text = rest,
            None => {
                paths.push(path);
                return &text[word.len()..];
            }
        }
    }
}

/// Returns the paths into the crate that a file of `src` uses outside its tests.
pub(crate) fn product_imports(source: &Source) -> Vec<Import> {
    let code = &source.code;
    let module = module_of(&source.path);
    let mut imports = Vec::new();
    for root in ["crate", "self", "super"] {
        for (at, _) in code.match_indices(&format!("{root}::")) {
            let before = &code[..at];
            if before.ends_with(is_word_char) || before.ends_with("::") || before.ends_with("(in ") {
                continue;
            }
            let line = source.line_of(at);
            if line > source.tests_from {
                continue;
            }
            let mut paths = Vec::new();
            expand(&code[at..], Vec::new(), &mut paths);
            for segments in paths {
                let mut path = module.clone();
                for segment in segments {
                    match segment {
                        "crate" => path.clear(),
                        "self" => {}
                        "super" => drop(path.pop()),
                        name => path.push(name.to_owned()),
                    }
                }
                imports.push(Import { line, path });
            }
        }
    }
    imports
}
