//! Pure. The flags and operands of `kvstore cluster`.

use std::collections::BTreeMap;

use crate::cli::StartError;
use crate::cli::args::usage_error;
use crate::cli::client::shared_flags::Connection;
use crate::cluster::change::{ChangeRequest, Setting};
use crate::cluster::ring::ring_name;

#[derive(clap::Args)]
pub(in crate::cli) struct Cluster {
    /// A verb, and its names and settings.
    words: Vec<String>,
    /// print the full cluster status as JSON
    #[arg(long)]
    pub(super) json: bool,
    /// print the plan and change nothing
    #[arg(long)]
    dry_run: bool,
    /// the disks of the removed or replaced members are permanently lost; asks first on a terminal
    #[arg(long)]
    lost: bool,
    /// do not ask for confirmation
    #[arg(long)]
    pub(super) yes: bool,
    /// continue even if disk space is short, or some keys have no other replica
    #[arg(long)]
    force: bool,
    /// exit once the change is decided; the change continues, as it does after Ctrl-C
    #[arg(long)]
    pub(super) detach: bool,
    #[command(flatten)]
    pub(super) connection: Connection,
    #[arg(long, value_name = "url,..")]
    pub(super) at: Option<String>,
}

/// What the operands ask for.
pub(super) enum Task {
    Show,
    Change(Box<ChangeRequest>),
    Cancel,
}

impl Cluster {
    pub(super) fn task(&self) -> Result<Task, StartError> {
        let Some((verb, rest)) = self.words.split_first() else {
            return Ok(Task::Show);
        };
        let (settings, rest): (Vec<String>, Vec<String>) =
            rest.iter().cloned().partition(|word| verb == "set" || verb != "cancel" && word.contains('='));
        let names = names(&rest);
        let mut change = ChangeRequest {
            dry_run: self.dry_run,
            force: self.force,
            set: parse_settings(&settings)?,
            ..ChangeRequest::default()
        };
        match (verb.as_str(), &names[..]) {
            ("status" | "list", _) if self.words.len() == 1 => return Ok(Task::Show),
            ("status" | "list", _) => {
                return Err(usage_error(format!("{verb} takes no names; -url names the node to ask")));
            }
            ("cancel", []) if !change.dry_run => return Ok(Task::Cancel),
            ("add", [_, ..]) => change.add = names,
            ("remove", [_, ..]) => change.remove = names,
            ("replace", [_, ..]) if rest.len() == 1 => {
                change.replace = names.iter().map(|name| (name.clone(), name.clone())).collect();
            }
            ("replace", [old, new]) => change.replace = [(old.clone(), new.clone())].into(),
            ("set", _) if !settings.is_empty() => {}
            ("cancel", _) => return Err(usage_error("cancel takes no names, and no -dry-run")),
            ("add" | "remove", _) => {
                return Err(usage_error(format!("{verb} needs a NAME, as host:port")));
            }
            ("replace", _) => {
                return Err(usage_error("replace needs a NAME and, if another node takes its place, a NEW one"));
            }
            ("set", _) => return Err(usage_error("set needs NAME=VALUE, such as n=5")),
            _ => {
                return Err(usage_error(format!(
                    "{verb:?} is none of add, remove, replace, set and cancel, nor status"
                )));
            }
        }
        if self.lost {
            change.lost = change.remove.iter().chain(change.replace.keys()).cloned().collect();
            if change.lost.is_empty() {
                return Err(usage_error("-lost goes with remove or replace"));
            }
        }
        Ok(Task::Change(Box::new(change)))
    }
}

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
fn parse_settings(words: &[String]) -> Result<BTreeMap<String, Setting>, StartError> {
    let setting = |word: &String| {
        let pair = word.split_once('=');
        let (name, value) = pair.ok_or_else(|| usage_error(format!("{word:?} is not NAME=VALUE")))?;
        Ok((name.to_ascii_lowercase(), Setting::Text(value.to_owned())))
    };
    words.iter().map(setting).collect()
}
