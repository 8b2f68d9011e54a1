//! Pure. Parses the arguments of `kvstore cluster`.

use std::collections::BTreeMap;

use super::RawFlags;
use crate::cli::StartError;
use crate::cli::client::members::ClusterAction;
use crate::cluster::change::{ChangeRequest, Setting};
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

/// Parses words of the form NAME=VALUE.
fn parse_settings(words: &[String], raw: &RawFlags) -> Result<BTreeMap<String, Setting>, StartError> {
    let setting = |word: &String| {
        let pair = word.split_once('=');
        let (name, value) = pair.ok_or_else(|| raw.usage_error(format!("{word:?} is not NAME=VALUE")))?;
        Ok((name.to_ascii_lowercase(), Setting::Text(value.to_owned())))
    };
    words.iter().map(setting).collect()
}

pub(super) fn members(raw: &RawFlags) -> Result<ClusterAction, StartError> {
    let words: Vec<String> = raw.positionals().iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
    let Some((verb, rest)) = words.split_first() else {
        return Ok(ClusterAction::Show { json: raw.is_on("json")? });
    };
    let (settings, rest): (Vec<String>, Vec<String>) =
        rest.iter().cloned().partition(|word| verb == "set" || verb != "cancel" && word.contains('='));
    let names = names(&rest);
    let mut change = ChangeRequest {
        dry_run: raw.is_on("dry-run")?,
        force: raw.is_on("force")?,
        set: parse_settings(&settings, raw)?,
        ..ChangeRequest::default()
    };
    match (verb.as_str(), &names[..]) {
        ("status" | "list", _) if words.len() == 1 => return Ok(ClusterAction::Show { json: raw.is_on("json")? }),
        ("status" | "list", _) => {
            return Err(raw.usage_error(format!("{verb} takes no names; -url names the node to ask")));
        }
        ("cancel", []) if !change.dry_run => return Ok(ClusterAction::Cancel),
        ("add", [_, ..]) => change.add = names,
        ("remove", [_, ..]) => change.remove = names,
        ("replace", [old, new @ ..]) if new.len() < 2 => {
            change.replace = [(old.clone(), new.first().unwrap_or(old).clone())].into()
        }
        ("set", _) if !settings.is_empty() => {}
        ("cancel", _) => return Err(raw.usage_error("cancel takes no names, and no -dry-run")),
        ("add" | "remove", _) => {
            return Err(raw.usage_error(format!("{verb} needs a NAME, as host:port")));
        }
        ("replace", _) => {
            return Err(raw.usage_error("replace needs a NAME and, if another node takes its place, a NEW one"));
        }
        ("set", _) => return Err(raw.usage_error("set needs NAME=VALUE, such as n=5")),
        _ => {
            return Err(
                raw.usage_error(format!("{verb:?} is none of add, remove, replace, set and cancel, nor status"))
            );
        }
    }
    if raw.is_on("lost")? {
        change.lost = change.remove.iter().chain(change.replace.keys()).cloned().collect();
        if change.lost.is_empty() {
            return Err(raw.usage_error("-lost goes with remove or replace"));
        }
    }
    Ok(ClusterAction::Change { change: Box::new(change), yes: raw.is_on("yes")?, waits: !raw.is_on("detach")? })
}
