//! Finds every member of a cluster through the given URLs, and an address at which this host can reach it.

use serde_json::Value;

use crate::cli::StartError;
use crate::cli::backups::set::MemberBackup;
use crate::cli::client::nodes::Nodes;
use crate::cli::client::not_done;
use crate::cluster::ring::ring_name;
use crate::node::shared::backup_files::Replication;
use crate::remote::{HTTPS, split_scheme};

/// The epoch and member list. They must be the same on all members from before the first backup until after the last.
#[derive(PartialEq, Eq)]
pub(super) struct Membership {
    epoch: Option<u64>,
    /// The member names. A standalone node has one empty name.
    names: Vec<String>,
}

impl Membership {
    /// Extracts the membership from `status`, the response to `GET /cluster`.
    pub(super) fn of(status: &Value) -> Membership {
        let members = status["members"].as_array().into_iter().flatten();
        let names = members.filter_map(|member| member["name"].as_str());
        Membership {
            epoch: status["epoch"].as_u64(),
            names: names.map(str::to_owned).collect(),
        }
    }
}

/// Returns the membership, and a description of each member's part of the backup named `backup`.
pub(super) fn discover(
    nodes: &mut Nodes,
    backup: &str,
) -> Result<(Membership, Vec<MemberBackup>), StartError> {
    let status = nodes.cluster_status()?;
    let (first, membership) = (nodes.current().to_owned(), Membership::of(&status));
    let refused = |error: String, hint| Err(not_done(StartError::new(error, hint)));
    if let Some(why) = status["not_member"].as_str() {
        return refused(why.to_owned(), "name a member of the cluster");
    }
    if let Some(what) = status["change"]["what"].as_str() {
        let hint =
            "kvstore cluster shows the change; make the backup after the change has finished";
        return refused(format!("the members are changing: {what}"), hint);
    }
    // A member on a wrong or empty directory would deliver a backup without its rows.
    let mut members = status["members"].as_array().into_iter().flatten();
    if let Some(member) = members.find(|member| member["state"] == "mismatch") {
        let [name, why] = ["name", "why"].map(|field| member[field].as_str().unwrap_or_default());
        let error = format!("{first} and {name} do not accept each other: {why}");
        return refused(error, "kvstore status shows the state of the nodes");
    }
    if membership.names.is_empty() {
        let error = format!("{first} does not list the members of its cluster");
        return refused(error, "-url or KVSTORE_URL names a node");
    }
    let mut parts: Vec<MemberBackup> = Vec::new();
    for name in &membership.names {
        let (url, status) = match name.is_empty() {
            true => (first.clone(), Value::Null),
            false => locate(nodes, name, &first, &membership)?,
        };
        let member = Some(name.clone()).filter(|name| !name.is_empty());
        parts.push(MemberBackup {
            folder: MemberBackup::folder_for(member.as_deref(), &parts),
            backup: backup.to_owned(),
            replication: serde_json::from_value::<Replication>(status).ok(),
            member,
            url,
        });
    }
    Ok((membership, parts))
}

/// Returns the first URL that answers as the member `name`, with its response to `GET /cluster`.
fn locate(
    nodes: &Nodes,
    name: &str,
    first: &str,
    membership: &Membership,
) -> Result<(String, Value), StartError> {
    let derived = urls_of(name, first);
    // A single URL may be a load balancer, so it is tried last. Several URLs are how the operator reaches members under
    // other names, so they are tried first.
    let candidates = match &nodes.options().nodes[..] {
        given @ [_] => [&derived[..], given].concat(),
        given => [given, &derived[..]].concat(),
    };
    let mut failure = None;
    for url in candidates {
        let found = match Nodes::for_node(nodes.options(), &url)?.cluster_status() {
            Ok(status) if status["me"] != name => {
                StartError::new(format!("{url} is another node"), "check its name")
            }
            Ok(status) if Membership::of(&status) != *membership => StartError::new(
                format!("{url} has another list of members"),
                "kvstore status shows the state of the nodes",
            ),
            Ok(status) => return Ok((url, status)),
            Err(failure) => failure,
        };
        if derived.contains(&url) {
            failure.get_or_insert(found);
        }
    }
    let failure = failure.expect("a member has a URL of its own");
    Err(not_done(StartError::new(
        format!("the member {name} cannot be backed up: {}", failure.error),
        format!(
            "a backup needs every member; if this machine reaches them by other names, give the URLs of all; {}",
            failure.hint
        ),
    )))
}

/// Returns the URLs derived from a member's name, with the scheme of the URL `first`. A member named `localhost` runs
/// on the host of that URL.
fn urls_of(name: &str, first: &str) -> Vec<String> {
    let (is_secure, authority) = split_scheme(first);
    let scheme = if is_secure { HTTPS } else { "" };
    let by_name = format!("{scheme}{name}");
    let (Some(port), Some((host, _))) =
        (name.strip_prefix("localhost:"), authority.rsplit_once(':'))
    else {
        return vec![by_name];
    };
    let by_host = format!("{scheme}{host}:{port}");
    match ring_name(authority).starts_with("localhost:") && by_host != by_name {
        true => vec![by_name, by_host],
        false => vec![by_host],
    }
}
