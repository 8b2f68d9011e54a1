//! `kvstore backup`: has each of the nodes make, list or remove backups of its own data, all at once.

use serde_json::Value;

use super::answer::Kind;
use super::flags::How;
use super::nodes::Nodes;
use super::progress::megabytes;
use super::{UNKNOWN, not_done, print, warn};
use crate::cli::{StartError, log};
use crate::http::request::Method;
use crate::node::backups::Listed;
use crate::remote::Request;
use crate::rt::plain::threads;

/// The names need no encoding.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Backup {
    Make(String),
    Remove(String),
    List,
}

pub(super) fn backup(backup: &Backup, how: How) -> Result<(), StartError> {
    let quiet = how.quiet;
    let mut all = Nodes::each(how)?;
    let told = threads::each(&mut all, |(name, node)| ask(backup, name, node), || ());
    let mut failures = Vec::new();
    for text in told {
        match text {
            Ok(text) => drop(print(text.as_bytes())?),
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(worst) = failures.iter().max_by_key(|failure| failure.exit) {
        let errors: Vec<&str> = failures.iter().map(|failure| &*failure.error).collect();
        let hint = match worst.exit {
            UNKNOWN => "the node may still be at it: kvstore backup -list shows what it has",
            _ => &worst.hint,
        };
        return Err(StartError {
            exit: worst.exit,
            ..StartError::new(errors.join("; "), hint)
        });
    }
    if matches!(backup, Backup::Make(_))
        && let Some(members) = members(&mut all[0].1).filter(|members| *members > all.len())
    {
        warn(
            quiet,
            &format!(
                "this covers {} of {members} members; a backup of the cluster needs all",
                all.len()
            ),
        );
    }
    Ok(())
}

/// Returns the lines for one node.
fn ask(backup: &Backup, name: &str, node: &mut Nodes) -> Result<String, StartError> {
    let named = |method, name| Request::new(method, format!("/backup?name={name}"));
    let listed: Result<Vec<Listed>, _> = match backup {
        Backup::Make(name) => {
            serde_json::from_slice(&node.ask(named(Method::Post, name), Kind::Write)?.body)
                .map(|one| vec![one])
        }
        Backup::Remove(name) => {
            return node
                .ask(named(Method::Delete, name), Kind::Write)
                .map(|_| String::new());
        }
        Backup::List => serde_json::from_slice(
            &node
                .ask(Request::new(Method::Get, "/backup"), Kind::Read)?
                .body,
        ),
    };
    let strange = |error| {
        not_done(StartError::new(
            format!("{name} answers with no backup: {error}"),
            "kvstore status shows its version",
        ))
    };
    let line = |it: &Listed| {
        let what = match it.complete {
            true => format!(
                "{} files, {}, {}",
                it.files,
                megabytes(it.bytes),
                log::time(it.began_ms)
            ),
            false => "not complete".to_owned(),
        };
        format!("{name}  {}  {what}\n", log::escape(&it.path))
    };
    Ok(listed.map_err(strange)?.iter().map(line).collect())
}

/// The size of the node's cluster, if it says so.
fn members(node: &mut Nodes) -> Option<usize> {
    let answered = node
        .ask(Request::new(Method::Get, "/health"), Kind::Read)
        .ok()?;
    let health: Value = serde_json::from_slice(&answered.body).ok()?;
    Some(health["peers"].as_array()?.len() + 1)
}
