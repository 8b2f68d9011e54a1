//! The rooms of `src/node`, as the table at the top of its `mod.rs` has them: who may name whom, no large circle of files
//! within one, and the methods of a type beside it.

use std::collections::{BTreeMap, BTreeSet};

use crate::rules::Layer;
use crate::source::{Source, names_below};

/// The folder whose files are sorted into rooms.
const NODE: &str = "src/node/";
/// Files beside the rooms that belong to `core`; all others are leaves.
const CORE: [&str; 6] = [
    "mod",
    "start",
    "core",
    "core_credentials",
    "core_members",
    "core_stop",
];
/// The most files of one room that may import each other in a circle, `mod.rs` not counted.
const CIRCLE_MAX: usize = 7;

/// The room of a file below `src/node`, tests excepted.
fn room_of(path: &str) -> Option<&str> {
    let inner = path.strip_prefix(NODE)?.strip_suffix(".rs")?;
    match inner.split_once('/') {
        Some((room, _)) if room.ends_with("tests") => None,
        Some((room, _)) => Some(room),
        None if inner.ends_with("tests") => None,
        None if CORE.contains(&inner) => Some("core"),
        None => Some("leaves"),
    }
}

/// Modules of `src/node` that a file names, each with its place: `crate::node::x` and `super::x`, as `x` and what
/// follows.
fn modules_named(source: &Source) -> Vec<(usize, Vec<String>)> {
    let mut named = Vec::new();
    let mut follow = |root: &str, before: Vec<String>| {
        for (at, name) in names_below(&source.code, root) {
            let chained =
                source.code[..at].ends_with("super::super::") && !root.contains("super::super");
            if source.line_of(at) > source.tests_from || name == "super" || chained {
                continue;
            }
            let rest = &source.code[at..];
            let next = rest
                .strip_prefix(&format!("{name}::"))
                .map_or("", |next| next);
            let next: String = next
                .chars()
                .take_while(|c| c.is_alphanumeric() || *c == '_')
                .collect();
            let mut path = before.clone();
            path.extend([name, next].into_iter().filter(|part| !part.is_empty()));
            named.push((at, path));
        }
    };
    follow("crate::node", Vec::new());
    // The module of this file, below `node`.
    let inner = source.path.trim_start_matches(NODE).trim_end_matches(".rs");
    let mut module: Vec<String> = inner.split('/').map(str::to_owned).collect();
    module.retain(|part| part != "mod");
    follow("self", module.clone());
    let mut root = String::new();
    while module.pop().is_some() {
        root = if root.is_empty() {
            "super".to_owned()
        } else {
            format!("super::{root}")
        };
        follow(&root, module.clone());
    }
    named
}

/// A room names only those that its row allows.
pub(crate) fn check_rooms(table: &[Layer], sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    let rooms: BTreeSet<&str> = sources.iter().filter_map(|s| room_of(&s.path)).collect();
    let rows: BTreeSet<&str> = table.iter().map(|row| row.name.as_str()).collect();
    for odd in rooms.symmetric_difference(&rows) {
        complaints.push(format!(
            "src/node/mod.rs: {odd} is a room or a row, not both"
        ));
    }
    let mut above = BTreeSet::new();
    for row in table {
        for named in row.may_name.iter().filter(|named| !above.contains(*named)) {
            let room = &row.name;
            complaints.push(format!(
                "src/node/mod.rs: {room} may name {named}, which is no row above it"
            ));
        }
        above.insert(&row.name);
    }
    let is_file = |name: &str| sources.iter().any(|s| s.path == format!("{NODE}{name}.rs"));
    for source in sources {
        let Some(own) = room_of(&source.path) else {
            continue;
        };
        let may_name = table
            .iter()
            .find(|row| row.name == own)
            .map(|row| &row.may_name);
        for (at, path) in modules_named(source) {
            let room = match path[0].as_str() {
                name if rooms.contains(name) && name != "leaves" && name != "core" => name,
                name if is_file(name) => {
                    room_of(&format!("{NODE}{name}.rs")).map_or(own, |room| match room {
                        "core" => "core",
                        _ => "leaves",
                    })
                }
                // What `mod.rs` itself defines.
                name if name.starts_with(char::is_uppercase) => "core",
                _ => own,
            };
            if room != own && !may_name.is_some_and(|may| may.iter().any(|name| name == room)) {
                complaints.push(
                    source.complain(source.line_of(at), format!("{own} must not name {room}")),
                );
            }
        }
    }
    complaints
}

/// No more than [`CIRCLE_MAX`] files of a room import each other, directly or not.
pub(crate) fn check_circles(sources: &[Source]) -> Vec<String> {
    let files: BTreeMap<&str, &Source> = sources
        .iter()
        .filter(|source| room_of(&source.path).is_some() && !source.path.ends_with("/mod.rs"))
        .map(|source| (source.path.as_str(), source))
        .collect();
    let mut reached: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, source) in &files {
        let named = modules_named(source).into_iter().filter_map(|(_, module)| {
            let long = format!("{NODE}{}.rs", module.join("/"));
            let short = format!("{NODE}{}.rs", module[0]);
            let found = files
                .get_key_value(long.as_str())
                .or(files.get_key_value(short.as_str()));
            found.map(|(path, _)| *path)
        });
        reached.insert(
            path,
            named
                .filter(|other| room_of(other) == room_of(path))
                .collect(),
        );
    }
    for _ in 0..files.len() {
        let before = reached.clone();
        for found in reached.values_mut() {
            let further: Vec<&str> = found
                .iter()
                .flat_map(|path| &before[path])
                .copied()
                .collect();
            found.extend(further);
        }
        if reached == before {
            break;
        }
    }
    let mut complaints = BTreeSet::new();
    for (path, found) in &reached {
        let circle: Vec<&str> = found
            .iter()
            .filter(|other| reached[*other].contains(path))
            .copied()
            .collect();
        if circle.len() > CIRCLE_MAX {
            complaints.insert(format!(
                "{} files import each other: {}",
                circle.len(),
                circle.join(" ")
            ));
        }
    }
    complaints.into_iter().collect()
}

/// Methods of a type of the node stand in the type's room.
pub(crate) fn check_methods(sources: &[Source]) -> Vec<String> {
    let word = |text: &str| -> String {
        text.chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut rooms_of: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for source in sources {
        let Some(room) = room_of(&source.path) else {
            continue;
        };
        for (_, line) in source.product_lines() {
            for kind in ["struct ", "enum "] {
                if let Some(at) = line.find(kind) {
                    rooms_of
                        .entry(word(&line[at + kind.len()..]))
                        .or_default()
                        .insert(room);
                }
            }
        }
    }
    let mut complaints = Vec::new();
    for source in sources {
        let Some(room) = room_of(&source.path) else {
            continue;
        };
        for (number, line) in source.product_lines() {
            let Some(rest) = line
                .strip_prefix("impl ")
                .filter(|rest| !rest.contains(" for "))
            else {
                continue;
            };
            let name = word(rest);
            if rooms_of
                .get(&name)
                .is_some_and(|rooms| !rooms.contains(room))
            {
                complaints.push(
                    source.complain(number, format!("methods of {name} stand outside its room")),
                );
            }
        }
    }
    complaints
}

#[cfg(test)]
mod planted {
    use super::*;
    use crate::rules::layer_table;

    const TABLE: &str = "//! | room | may name | pure | what\n//! | leaves | | | words\n//! | low | leaves | | data\n//! | high | leaves low | | requests\n//! | core | leaves low high | | loop\n";

    fn tree(odd: &str, text: &str) -> Vec<Source> {
        let mut files = BTreeMap::from([
            ("src/node/mod.rs", "use self::high::x;"),
            ("src/node/words.rs", "pub struct Word;\nimpl Word {}"),
            ("src/node/low/mod.rs", "use super::words::Word;"),
            ("src/node/high/x.rs", "use crate::node::low::Data;"),
        ]);
        files.insert(odd, text);
        files
            .iter()
            .map(|(path, text)| Source::new(path, text))
            .collect()
    }

    #[test]
    fn a_room_names_those_of_its_row() {
        let table = layer_table(TABLE);
        assert_eq!(check_rooms(&table, &tree("src/node/words.rs", "")), [""; 0]);
        for (path, bad) in [
            ("src/node/low/a.rs", "use crate::node::high::x;"),
            ("src/node/low/a.rs", "use super::super::high;"),
            ("src/node/low/a.rs", "use crate::node::{Config, low::b};"),
            ("src/node/words.rs", "use super::low::Data;"),
            ("src/node/high/a.rs", "use crate::node::core::Core;"),
            ("src/node/attic/mod.rs", ""),
        ] {
            let mut sources = tree(path, bad);
            sources.push(Source::new("src/node/core.rs", ""));
            assert_eq!(check_rooms(&table, &sources).len(), 1, "{path}: {bad}");
        }
    }

    #[test]
    fn a_large_circle_of_files_is_found() {
        let ring = |count: usize| -> Vec<Source> {
            let file = |at: usize| {
                let text = format!("use super::f{}::F;", (at + 1) % count);
                Source::new(&format!("src/node/low/f{at}.rs"), &text)
            };
            (0..count).map(file).collect()
        };
        assert_eq!(check_circles(&ring(CIRCLE_MAX)), [""; 0]);
        assert_eq!(check_circles(&ring(CIRCLE_MAX + 1)).len(), 1);
    }

    #[test]
    fn methods_stay_with_their_type() {
        assert_eq!(
            check_methods(&tree("src/node/low/a.rs", "impl Display for Word {}")),
            [""; 0]
        );
        assert_eq!(
            check_methods(&tree("src/node/low/a.rs", "impl Word {}")).len(),
            1
        );
    }
}
