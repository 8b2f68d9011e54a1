//! Rules for the documentation: the length of the pages, links, and what the pages say about the code.
//!
//! Each fact is stated on one page and the others link to it, so every link must have a target. The lists of settings
//! and error codes, the names of tests, and quoted Rust paths are compared with the code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::rules::{check_documents, check_evidence, check_numbered_rows, evidence};
use crate::source::Source;
use crate::{NAMES, SOURCES};

/// The most lines of the front page.
const README_LINES_MAX: usize = 100;
/// The most words of a page directly in `docs`, as `wc -w` counts them. Internals and decisions may be longer.
const PAGE_WORDS_MAX: usize = 3000;

/// The pages that list all error codes and all settings.
const ERRORS: &str = "docs/errors.md";
const CONFIGURATION: &str = "docs/configuration.md";

/// A page in Markdown.
struct Page {
    /// The path from the root of the repository.
    path: String,
    text: String,
}

fn page(path: &str, text: &str) -> Page {
    let path = path.to_owned();
    let text = text.to_owned();
    Page { path, text }
}

impl Page {
    /// Returns the lines outside code blocks, with their numbers, counted from 1.
    fn prose(&self) -> impl Iterator<Item = (usize, &str)> {
        let mut is_code = false;
        let lines = self.text.lines().enumerate();
        lines.filter_map(move |(at, line)| {
            let is_fence = line.trim_start().starts_with("```");
            is_code ^= is_fence;
            (!is_code && !is_fence).then_some((at + 1, line))
        })
    }

    /// Returns the anchors of the headings, as GitHub generates them.
    fn anchors(&self) -> BTreeSet<String> {
        let mut anchors = BTreeSet::new();
        for (_, line) in self.prose() {
            let title = line.trim_start_matches('#');
            if title == line || !title.starts_with(' ') {
                continue;
            }
            let kept = title.trim().to_lowercase().replace(' ', "-");
            let name: String = kept.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
            let names = std::iter::once(name.clone()).chain((1..).map(|n| format!("{name}-{n}")));
            let free = names.into_iter().find(|name| !anchors.contains(name));
            anchors.extend(free);
        }
        anchors
    }

    /// Returns the targets of its links, with their lines.
    fn links(&self) -> Vec<(usize, &str)> {
        let found = self.prose().flat_map(|(number, line)| {
            let starts = line.match_indices("](");
            starts.filter_map(move |(at, _)| Some((number, line[at + 2..].split_once(')')?.0)))
        });
        found.collect()
    }

    /// Returns the cells of all tables, row by row.
    fn rows(&self) -> impl Iterator<Item = Vec<&str>> {
        let rows = self.text.lines().filter(|line| line.starts_with('|'));
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect())
    }
}

fn check_length(page: &Page) -> Option<String> {
    let lines = page.text.lines().count();
    let what = format!("README.md: {lines} lines, {README_LINES_MAX} is the limit");
    (page.path == "README.md" && lines > README_LINES_MAX).then_some(what)
}

fn check_words(page: &Page) -> Option<String> {
    let name = page.path.strip_prefix("docs/")?;
    let words = page.text.split_whitespace().count();
    let what = format!("{}: {words} words, {PAGE_WORDS_MAX} is the limit", page.path);
    (!name.contains('/') && words > PAGE_WORDS_MAX).then_some(what)
}

/// There is no changelog: the commits record the history, and the pages describe the current product.
fn check_no_changelog(pages: &[Page]) -> Vec<String> {
    let is_one = |page: &&Page| page.path.to_lowercase().contains("changelog");
    let found = pages.iter().filter(is_one);
    found.map(|page| format!("{}: pages say what is, commits what changed", page.path)).collect()
}

/// Returns the target of `link` on a page in `folder`, or `None` if it leaves the repository.
fn resolve(folder: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = folder.split('/').filter(|part| !part.is_empty()).collect();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// Every relative link leads to a file or folder, and its `#anchor` to a heading there.
fn check_links(pages: &[Page], exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut complaints = Vec::new();
    for page in pages {
        let folder = page.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        for (line, link) in page.links() {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => Some(page.path.clone()),
                file => resolve(folder, file),
            };
            let is_heading = |target: &str| {
                let named = pages.iter().find(|page| page.path == target);
                named.is_some_and(|page| page.anchors().contains(anchor))
            };
            let leads = target.is_some_and(|target| exists(&target) && (anchor.is_empty() || is_heading(&target)));
            if !leads {
                complaints.push(format!("{}:{line}: {link} leads nowhere", page.path));
            }
        }
    }
    complaints
}

/// The page has exactly one row for each of `settings`, which are given as environment variable, flag and default.
fn check_settings(page: &Page, settings: &[(&str, Option<&str>, &str)]) -> Vec<String> {
    let has = |cell: &str, name: &str| match name {
        "" => cell.is_empty(),
        name => cell == format!("`{name}`"),
    };
    let mut complaints = Vec::new();
    for (env, flag, default) in settings {
        let flag = flag.map_or(String::new(), |flag| format!("-{flag}"));
        let wanted = [*env, &flag, default];
        let is_it = |row: Vec<&str>| row.len() == 4 && (0..3).all(|at| has(row[at], wanted[at]));
        if !page.rows().any(is_it) {
            complaints.push(format!("{}: no row with {wanted:?}", page.path));
        }
    }
    let known = |name: &str| settings.iter().any(|(env, ..)| has(name, env));
    let unknown = page.rows().filter(|row| row[0].starts_with('`') && !known(row[0]));
    complaints.extend(unknown.map(|row| format!("{}: no setting {}", page.path, row[0])));
    complaints
}

/// Returns the error codes in the sources, each with the HTTP statuses that can be read from the text.
///
/// A code is written as `(status, "code", text)`, or as `("code", why)` by files that refuse requests as
/// `NotServing`. The response for a missing key is a literal: `{"error":"not_found",`.
fn codes_in(sources: &[Source], numbers: &str) -> BTreeMap<String, BTreeSet<u16>> {
    let mut codes: BTreeMap<String, BTreeSet<u16>> = BTreeMap::new();
    for source in sources.iter().filter(|source| source.path.starts_with("src/node/")) {
        let refuses = source.code.contains("NotServing {");
        for (at, _) in source.text.match_indices('"') {
            let after = &source.text[at + 1..];
            let code: String = after.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').collect();
            let before = source.text[..at].trim_end();
            let rest = &after[code.len()..];
            if code.is_empty() || source.line_of(at) > source.tests_from {
                continue;
            }
            let status = if rest.starts_with("\\\",") && before.ends_with(r#"\"error\":\"#) {
                Some(None)
            } else if !rest.starts_with("\",") {
                None
            } else if let Some(before) = before.strip_suffix(',') {
                status_of(before, sources, numbers)
            } else {
                (refuses && (before.ends_with('(') || before.ends_with("code:"))).then_some(Some(503))
            };
            if let Some(status) = status {
                codes.entry(code).or_default().extend(status);
            }
        }
    }
    codes
}

/// Returns the status at the end of `before`, which is a variant of `Status` or a name for one. Returns `Some(None)`
/// for a field `status`, whose value is unknown, and `None` if `before` does not end with a status.
fn status_of(before: &str, sources: &[Source], numbers: &str) -> Option<Option<u16>> {
    let is_part = |c: char| c.is_alphanumeric() || "_:.".contains(c);
    let name = &before[before.trim_end_matches(is_part).len()..];
    if name.is_empty() || name.ends_with(".status") {
        return name.ends_with(".status").then_some(None);
    }
    let variant = name.strip_prefix("Status::").or_else(|| {
        let named = [format!(" {name} = Status::"), format!(" {name}: Status = Status::")];
        let find = |named: &String| {
            let mut after = sources.iter().filter_map(|source| source.code.split_once(named.as_str()));
            Some(after.next()?.1)
        };
        let rest = named.iter().find_map(find)?;
        rest.split_once(';').map(|(variant, _)| variant)
    })?;
    let line = numbers.split_once(&format!(" {variant} = "))?.1;
    Some(line.split_once(',')?.0.parse().ok())
}

/// The table of error codes lists exactly the codes of the sources, with their statuses.
fn check_codes(page: &Page, codes: &BTreeMap<String, BTreeSet<u16>>) -> Vec<String> {
    let mut complaints = Vec::new();
    let mut listed = BTreeMap::new();
    for row in page.rows().filter(|row| row.len() > 2) {
        let statuses: Result<BTreeSet<u16>, _> = row[0].split(", ").map(str::parse).collect();
        if let (Ok(statuses), Some(code)) = (statuses, row[1].strip_prefix('`')) {
            listed.insert(code.trim_end_matches('`'), statuses);
        }
    }
    for (code, statuses) in codes {
        match listed.remove(code.as_str()) {
            None => complaints.push(format!("{}: no row for the error {code}", page.path)),
            Some(listed) if !statuses.is_subset(&listed) => {
                let what = format!("{}: {code} is {statuses:?}, not {listed:?}", page.path);
                complaints.push(what);
            }
            Some(_) => {}
        }
    }
    let unknown = listed.keys();
    complaints.extend(unknown.map(|code| format!("{}: no error is called {code}", page.path)));
    complaints
}

/// Adds every page below `folder` to `into`.
fn read_pages(root: &Path, folder: &str, into: &mut Vec<Page>) {
    let entries = std::fs::read_dir(root.join(folder)).expect("the pages are readable");
    for entry in entries {
        let entry = entry.expect("the pages are readable");
        let name = entry.file_name().into_string().expect("names are UTF-8");
        let path = format!("{folder}{name}");
        if entry.path().is_dir() {
            // Builds, dependencies and hidden folders have none of our pages, and another user may own `data`.
            if name != "target" && name != "node_modules" && path != "data" && !name.starts_with('.') {
                read_pages(root, &format!("{path}/"), into);
            }
        } else if name.ends_with(".md") {
            let text = std::fs::read_to_string(entry.path()).expect("pages are UTF-8");
            into.push(page(&path, &text));
        }
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn pages() -> Vec<Page> {
    let mut pages = Vec::new();
    read_pages(root(), "", &mut pages);
    pages.sort_by(|a, b| a.path.cmp(&b.path));
    pages
}

fn named<'a>(pages: &'a [Page], path: &str) -> &'a Page {
    let found = pages.iter().find(|page| page.path == path);
    found.expect("the page exists")
}

#[test]
fn pages_are_short_and_their_links_lead_somewhere() {
    let pages = pages();
    let exists = |name: &str| root().join(name).exists();
    assert!(pages.len() > 10, "the pages were not found");
    let mut complaints: Vec<String> = pages.iter().filter_map(check_length).collect();
    complaints.extend(pages.iter().filter_map(check_words));
    complaints.extend(check_no_changelog(&pages));
    complaints.extend(check_links(&pages, exists));
    for page in &pages {
        complaints.extend(check_documents(&page.path, &page.text, exists));
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn every_setting_has_a_row() {
    let settings = kvstore::cli::config::settings::SETTINGS;
    let settings: Vec<_> = settings.iter().map(|row| (row.env, row.flag, row.default)).collect();
    let complaints = check_settings(named(&pages(), CONFIGURATION), &settings);
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn every_error_code_has_a_row() {
    let numbers = SOURCES.iter().find(|source| source.path == "src/http/server/status.rs");
    let codes = codes_in(&SOURCES, &numbers.expect("the statuses").text);
    let complaints = check_codes(named(&pages(), ERRORS), &codes);
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Every test, script and file that a page names exists, and no fault of the original is left out.
#[test]
fn pages_name_real_tests() {
    const FAULTS: u32 = 34;
    let read = |name: &str| {
        let path = root().join(name);
        path.exists().then(|| std::fs::read_to_string(path).unwrap_or_default())
    };
    let pages = pages();
    let [guarantees, faults] = ["docs/internals/evidence.md", "docs/internals/original-bugs.md"];
    let guarantees = &named(&pages, guarantees).text;
    assert!(evidence(guarantees).count() > 20, "the guarantees cite their tests");
    let mut complaints = check_numbered_rows(faults, &named(&pages, faults).text, FAULTS);
    for page in &pages {
        complaints.extend(check_evidence(&page.path, &page.text, read));
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn pages_quote_real_rust_paths() {
    let check = |page: &Page| NAMES.check_quoted(&page.path, page.prose());
    let complaints: Vec<String> = pages().iter().flat_map(check).collect();
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

// Each rule detects its planted mistake, and accepts a correct page.

#[test]
fn planted_lengths_and_changelogs() {
    for (path, lines, is_good) in [
        ("README.md", README_LINES_MAX, true),
        ("README.md", README_LINES_MAX + 1, false),
        ("docs/api.md", README_LINES_MAX + 1, true),
    ] {
        let found = check_length(&page(path, &"x\n".repeat(lines)));
        assert_eq!(found.is_none(), is_good, "{path}, {lines} lines");
    }
    assert_eq!(check_no_changelog(&[page("CHANGELOG.md", "")]).len(), 1);
    assert!(check_no_changelog(&[page("docs/api.md", "")]).is_empty());
}

#[test]
fn planted_word_counts() {
    for (path, words, is_good) in [
        ("docs/api.md", PAGE_WORDS_MAX, true),
        ("docs/api.md", PAGE_WORDS_MAX + 1, false),
        ("docs/internals/cas.md", PAGE_WORDS_MAX + 1, true),
    ] {
        let found = check_words(&page(path, &"x ".repeat(words)));
        assert_eq!(found.is_none(), is_good, "{path}, {words} words");
    }
}

#[test]
fn planted_links() {
    let here = "# A page\n## Who's `in`?\n## Twice\n## Twice\n```\n# no heading\n[x](nowhere)\n```\n";
    let exists = |name: &str| ["pages/a.md", "pages/b.md", "src"].contains(&name);
    for (link, is_good) in [
        ("a.md", true),
        ("a.md#whos-in", true),
        ("#there", true),
        ("a.md#twice-1", true),
        ("../src", true),
        ("https://example.org/x#y", true),
        ("c.md", false),
        ("a.md#who", false),
        ("a.md#no-heading", false),
        ("a.md#twice-2", false),
        ("#whos-in", false),
        ("../../pages/a.md", false),
    ] {
        let text = format!("# There\nsee [this]({link}).\n");
        let pages = [page("pages/a.md", here), page("pages/b.md", &text)];
        assert_eq!(check_links(&pages, exists).is_empty(), is_good, "{link}");
    }
}

#[test]
fn planted_settings() {
    let settings = [("PORT", Some("port"), "1"), ("PEERS", None, "")];
    let check = |text: &str| check_settings(&page("p", text), &settings).len();
    let [port, peers] = ["| `PORT` | `-port` | `1` | x |\n", "| `PEERS` | | | x |\n"];
    assert_eq!(check(&format!("{port}{peers}")), 0);
    assert_eq!(check(port), 1);
    assert_eq!(check(&format!("{port}{peers}| `OLD` | | | x |\n")), 1);
    assert_eq!(check(&format!("{}{peers}", port.replace("`1`", "`12`"))), 1);
    assert_eq!(check(&format!("{}{peers}", port.replace("-port", "-prt"))), 1);
}

#[test]
fn planted_error_codes() {
    let numbers = "    Gone = 410,\n    Bad = 400,\n";
    let words = "let bad = Status::Bad; (bad, \"odd\", x); (Status::Gone,\n \"gone\", x); (it.status, \"any\", x);\n\
                 f(1, \"none\", x); Some(\"none\");\n#[cfg(test)]\nmod tests { (bad, \"none\", x) }";
    let serving = "(\"away\", why); Refusal::NotServing { code }; b\"{\\\"error\\\":\\\"lost\\\",\"";
    let sources = [Source::new("src/node/a.rs", words), Source::new("src/node/b.rs", serving)];
    let codes = codes_in(&sources, numbers);
    let found: Vec<&str> = codes.keys().map(String::as_str).collect();
    assert_eq!(found, ["any", "away", "gone", "lost", "odd"]);
    let good = "| 400, 413 | `any` | x |\n| 503 | `away` | x |\n| 410 | `gone` | x |\n| 404 | `lost` | x |\n| 400 | `odd` | x |\n";
    let check = |text: &str| check_codes(&page("p", text), &codes).len();
    assert_eq!(check(good), 0);
    assert_eq!(check(&good.replace("| 410 | `gone` | x |\n", "")), 1);
    assert_eq!(check(&good.replace("410", "411")), 1);
    assert_eq!(check(&format!("{good}| 400 | `old` | x |\n")), 1);
}
