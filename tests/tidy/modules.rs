//! Rules for modules: which submodule of `node` may use which, where methods are defined, and import cycles.

use std::collections::{BTreeMap, BTreeSet};

use crate::imports::{module_of, product_imports};
use crate::rules::Layer;
use crate::source::{Source, leading_word};

/// The most files that may import each other in a cycle.
const CYCLE_FILES_MAX: usize = 3;
/// The top row of the table in `src/node/mod.rs`. The items of that file itself belong to it.
const TOP_MODULE: &str = "event_loop";

/// Returns the submodule of `node` that a file belongs to. Tests belong to none.
fn node_module_of(source: &Source) -> Option<&str> {
    match source.path.strip_prefix("src/node/")?.split('/').next()? {
        "tests" => None,
        "mod.rs" => Some(TOP_MODULE),
        module => Some(module),
    }
}

/// The rows of `table` are exactly the folders of `src/node`, and each uses only the modules that its row allows.
pub(crate) fn check_node_modules(table: &[Layer], sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    let modules: BTreeSet<&str> = sources.iter().filter_map(node_module_of).collect();
    let rows: BTreeSet<&str> = table.iter().map(|row| row.name.as_str()).collect();
    for name in modules.symmetric_difference(&rows) {
        complaints.push(format!("src/node/mod.rs: {name} must be both a folder and a row of the table"));
    }
    let mut above = BTreeSet::new();
    for row in table {
        for named in row.may_name.iter().filter(|named| !above.contains(*named)) {
            let module = &row.name;
            complaints.push(format!("src/node/mod.rs: {module} may name {named}, which is not above it"));
        }
        above.insert(&row.name);
    }
    for source in sources {
        let own = node_module_of(source);
        let Some(row) = table.iter().find(|row| Some(row.name.as_str()) == own) else {
            continue;
        };
        for import in product_imports(source) {
            let named = match &import.path[..] {
                [layer, name, ..] if layer == "node" => name.as_str(),
                _ => continue,
            };
            let named = if modules.contains(named) { named } else { TOP_MODULE };
            if named != row.name && !row.may_name.iter().any(|name| name == named) {
                let what = format!("{} must not name {named}", row.name);
                complaints.push(source.complain(import.line, what));
            }
        }
    }
    complaints
}

/// Returns the files that each file of `src` imports, except for its ancestors and descendants.
fn import_graph(sources: &[Source]) -> BTreeMap<&str, BTreeSet<&str>> {
    let is_counted = |source: &&Source| source.path.starts_with("src/");
    let files: BTreeMap<Vec<String>, &Source> =
        sources.iter().filter(is_counted).map(|source| (module_of(&source.path), source)).collect();
    let mut graph = BTreeMap::new();
    for (module, source) in &files {
        let imported = product_imports(source).into_iter().filter_map(|import| {
            let mut lengths = (1..=import.path.len()).rev();
            let (other, file) = lengths.find_map(|length| files.get_key_value(&import.path[..length]))?;
            let is_related = other.starts_with(module) || module.starts_with(other);
            (!is_related).then_some(file.path.as_str())
        });
        graph.insert(source.path.as_str(), imported.collect());
    }
    graph
}

/// No more than [`CYCLE_FILES_MAX`] files import each other, directly or indirectly.
pub(crate) fn check_import_cycles(sources: &[Source]) -> Vec<String> {
    let graph = import_graph(sources);
    let mut reachable: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (&file, imported) in &graph {
        let mut found = BTreeSet::new();
        let mut waiting = Vec::from_iter(imported);
        while let Some(&next) = waiting.pop() {
            if found.insert(next) {
                waiting.extend(&graph[next]);
            }
        }
        reachable.insert(file, found);
    }
    let mut complaints = BTreeSet::new();
    for (file, found) in &reachable {
        let leads_back = |other: &&str| reachable[other].contains(file);
        let cycle: Vec<&str> = found.iter().copied().filter(leads_back).collect();
        if cycle.len() > CYCLE_FILES_MAX {
            complaints.insert(format!("{} files import each other: {}", cycle.len(), cycle.join(" ")));
        }
    }
    complaints.into_iter().collect()
}

/// The methods of a type of `node` are defined in the same submodule as the type.
pub(crate) fn check_methods(sources: &[Source]) -> Vec<String> {
    let files = || sources.iter().filter_map(|source| Some((source, node_module_of(source)?)));
    let mut defined_in: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (source, module) in files() {
        for (_, line) in source.product_lines() {
            for (_, rest) in ["struct ", "enum "].iter().filter_map(|kind| line.split_once(kind)) {
                defined_in.entry(leading_word(rest)).or_default().insert(module);
            }
        }
    }
    let mut complaints = Vec::new();
    for (source, module) in files() {
        for (number, line) in source.product_lines() {
            let inherent = line.strip_prefix("impl ").filter(|rest| !rest.contains(" for "));
            let name = inherent.map_or("", leading_word);
            if defined_in.get(name).is_some_and(|modules| !modules.contains(module)) {
                let what = format!("methods of {name} are defined outside its module");
                complaints.push(source.complain(number, what));
            }
        }
    }
    complaints
}

#[cfg(test)]
mod planted {
    use super::*;
    use crate::rules::layer_table;

    const TABLE: &str = "//! | module | may name | pure | what\n//! | shared | | | types\n//! | low | shared | | data\n\
                         //! | high | shared low | | requests\n//! | event_loop | shared low high | | loop\n";

    /// Returns a valid tree of sources, with the file `path` added or replaced.
    fn tree_with(path: &str, text: &str) -> Vec<Source> {
        let mut files = BTreeMap::from([
            ("src/node/mod.rs", "use self::high::x;"),
            ("src/node/shared/words.rs", "pub struct Word;\nimpl Word {}"),
            ("src/node/low/mod.rs", "use super::shared::words::Word;"),
            ("src/node/high/x.rs", "use crate::node::low::Data;"),
            ("src/node/event_loop/mod.rs", "use super::Config;"),
        ]);
        files.insert(path, text);
        files.iter().map(|(path, text)| Source::new(path, text)).collect()
    }

    #[test]
    fn a_module_uses_only_what_its_row_allows() {
        let table = layer_table(TABLE);
        let check = |path, text| check_node_modules(&table, &tree_with(path, text));
        assert_eq!(check("src/node/low/a.rs", "use super::Data;"), [""; 0]);
        for (path, bad) in [
            ("src/node/low/a.rs", "use crate::node::high::x;"),
            ("src/node/low/a.rs", "use super::super::high;"),
            ("src/node/low/a.rs", "use crate::node::{Config, low::b};"),
            ("src/node/low/a.rs", "use crate::{node::{low::{b as c, d::*}, high::{self}}};"),
            ("src/node/shared/mod.rs", "use super::low::Data;"),
            ("src/node/high/a.rs", "fn f() { crate::node::event_loop::f() }"),
            ("src/node/attic/mod.rs", ""),
            ("src/node/loose.rs", ""),
        ] {
            assert_eq!(check(path, bad).len(), 1, "{path}: {bad}");
        }
    }

    #[test]
    fn a_large_import_cycle_is_found() {
        let ring = |count: usize| -> Vec<Source> {
            let file = |at: usize| {
                let text = format!("use crate::cli::d{}::{{f::F}};", (at + 1) % count);
                Source::new(&format!("src/cli/d{at}/f.rs"), &text)
            };
            (0..count).map(file).collect()
        };
        assert_eq!(check_import_cycles(&ring(CYCLE_FILES_MAX)), [""; 0]);
        assert_eq!(check_import_cycles(&ring(CYCLE_FILES_MAX + 1)).len(), 1);
    }

    #[test]
    fn a_parent_and_its_children_are_no_cycle() {
        let children = 0..=CYCLE_FILES_MAX;
        let parent: String = children.clone().map(|at| format!("use self::f{at}::F;")).collect();
        let child = |at| Source::new(&format!("src/store/f{at}.rs"), "use super::Store;");
        let mut sources: Vec<Source> = children.map(child).collect();
        sources.push(Source::new("src/store/mod.rs", &parent));
        assert_eq!(check_import_cycles(&sources), [""; 0]);
    }

    #[test]
    fn methods_stay_with_their_type() {
        let check = |text| check_methods(&tree_with("src/node/low/a.rs", text)).len();
        assert_eq!(check("impl Display for Word {}"), 0);
        assert_eq!(check("impl Word {}"), 1);
    }
}
