//! Pure. Parses the arguments of `kvstore cluster`.

use super::Given;
use crate::cli::StartError;
use crate::cli::client::members::Members;
use crate::cluster::change::{Order, Setting};
use crate::cluster::ring::ring_name;

/// Normalises member names, which may be written as in `-peers` or as URLs, and may be separated by commas.
fn names(words: &[String]) -> Vec<String> {
    let bare = |name: &str| {
        let name = name.rsplit("//").next().unwrap_or(name);
        ring_name(name.trim_end_matches('/'))
    };
    let names = words.iter().flat_map(|word| word.split(','));
    names.filter(|name| !name.is_empty()).map(bare).collect()
}

pub(super) fn members(given: &Given<'_>) -> Result<Members, StartError> {
    let words: Vec<String> = given
        .words()
        .iter()
        .map(|word| String::from_utf8_lossy(word).into_owned())
        .collect();
    let Some((verb, rest)) = words.split_first() else {
        return Ok(Members::Show {
            json: given.is_on("json")?,
        });
    };
    let names = names(rest);
    let mut order = Order {
        dry_run: given.is_on("dry-run")?,
        force: given.is_on("force")?,
        ..Order::default()
    };
    match (verb.as_str(), &names[..]) {
        ("cancel", []) if !order.dry_run => return Ok(Members::Cancel),
        ("add", [_, ..]) => order.add = names,
        ("remove", [_, ..]) => order.remove = names,
        ("replace", [old, new @ ..]) if new.len() < 2 => {
            order.replace = [(old.clone(), new.first().unwrap_or(old).clone())].into()
        }
        ("set", [_, ..]) => {
            for word in rest {
                let (name, value) = word
                    .split_once('=')
                    .ok_or_else(|| given.refused(format!("{word:?} is not NAME=VALUE")))?;
                order
                    .set
                    .insert(name.to_ascii_lowercase(), Setting::Text(value.to_owned()));
            }
        }
        ("cancel", _) => return Err(given.refused("cancel takes no names, and no -dry-run")),
        ("add" | "remove", _) => {
            return Err(given.refused(format!("{verb} needs a NAME, as host:port")));
        }
        ("replace", _) => {
            return Err(given
                .refused("replace needs a NAME and, if another node takes its place, a NEW one"));
        }
        ("set", _) => return Err(given.refused("set needs NAME=VALUE, such as n=5")),
        _ => {
            return Err(given.refused(format!(
                "{verb:?} is none of add, remove, replace, set and cancel"
            )));
        }
    }
    if given.is_on("lost")? {
        order.lost = order
            .remove
            .iter()
            .chain(order.replace.keys())
            .cloned()
            .collect();
        if order.lost.is_empty() {
            return Err(given.refused("-lost goes with remove or replace"));
        }
    }
    Ok(Members::Change {
        order: Box::new(order),
        yes: given.is_on("yes")?,
        waits: !given.is_on("detach")?,
    })
}
