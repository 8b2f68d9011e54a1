//! Finds every member of a cluster through the given URLs, and an address at which this host can reach it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use crate::base::slices::Slice;
use crate::cli::StartError;
use crate::cli::client::not_done;
use crate::cluster::majority;
use crate::cluster::ring::{Ring, Topology, ring_name};
use crate::data_dir::backup::label::Replication;
use crate::data_dir::backup::set::{BackupSet, MemberBackup};
use crate::remote::client::{Client, Options};
use crate::remote::{HTTPS, split_scheme};

/// How long `-allow-down` waits for a member that the cluster does not see either.
const DOWN_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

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
        Membership { epoch: status["epoch"].as_u64(), names: names.map(str::to_owned).collect() }
    }
}

/// Returns the membership, and a description of each member's part of the backup named `backup`.
pub(super) fn discover(
    nodes: &mut Client,
    backup: &str,
    allow_down: bool,
) -> Result<(Membership, BackupSet), StartError> {
    let status = nodes.cluster_status()?;
    let first = nodes.current().to_owned();
    let membership = Membership::of(&status);
    check_stable(&status, &first)?;
    if membership.names.is_empty() {
        let error = format!("{first} does not list the members of its cluster");
        return refused(error, "-url or KVSTORE_URL names a node");
    }
    let down = membership.names.iter().filter(|name| allow_down && is_down(&status, name));
    let mut probes = Probes {
        options: nodes.options().clone(),
        of_down_members: down.flat_map(|name| urls_of(name, &first)).collect(),
        answers: BTreeMap::new(),
    };
    let mut parts = Vec::new();
    let mut missing = Vec::new();
    for name in &membership.names {
        let (url, status) = if name.is_empty() {
            (first.clone(), Value::Null)
        } else {
            match locate(&mut probes, name, &first, &membership) {
                Ok(found) => found,
                // The member may have failed since the first status.
                Err(_) if allow_down && is_down(&nodes.cluster_status()?, name) => {
                    missing.push(name.clone());
                    continue;
                }
                Err(failure) => return Err(failure),
            }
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
    if !leaves_majorities(&status, &missing) {
        let error =
            format!("without {}, the backup would lack a majority of the replicas of some keys", missing.join(", "));
        return refused(error, "no backup was made; start more members, or save what is left with kvstore backup NAME");
    }
    Ok((membership, BackupSet::new(parts, missing)))
}

fn refused<T>(error: String, hint: &str) -> Result<T, StartError> {
    Err(not_done(StartError::new(error, hint)))
}

/// Fails unless the `status` from the URL `first` shows members that accept each other and are not changing.
fn check_stable(status: &Value, first: &str) -> Result<(), StartError> {
    if let Some(why) = status["not_member"].as_str() {
        return refused(why.to_owned(), "name a member of the cluster");
    }
    if let Some(what) = status["change"]["what"].as_str() {
        let hint = "kvstore cluster shows the change; make the backup after the change has finished";
        return refused(format!("the members are changing: {what}"), hint);
    }
    // A member on a wrong or empty directory would deliver a backup without its rows.
    let mut members = status["members"].as_array().into_iter().flatten();
    if let Some(member) = members.find(|member| member["state"] == "mismatch") {
        let [name, why] = ["name", "why"].map(|field| member[field].as_str().unwrap_or_default());
        let error = format!("{first} and {name} do not accept each other: {why}");
        return refused(error, "kvstore status shows the state of the nodes");
    }
    Ok(())
}

/// True if the node that has sent `status` gets no answers from the member `name`.
fn is_down(status: &Value, name: &str) -> bool {
    let mut members = status["members"].as_array().into_iter().flatten();
    members.any(|member| member["name"] == name && (member["state"] == "down" || member["state"] == "suspect"))
}

/// True if every key has a majority of its replicas without the `missing` members.
fn leaves_majorities(status: &Value, missing: &[String]) -> bool {
    let n = status["n"].as_u64().unwrap_or(1) as u16;
    let dispensable = usize::from(n.saturating_sub(majority(n)));
    // A standalone node has no topology.
    let Some(topology) = status["topology"].as_str().and_then(Topology::of_fields) else {
        return missing.is_empty();
    };
    let ring = Ring::new(&topology);
    let missing: Vec<_> = missing.iter().filter_map(|name| topology.find(name)).collect();
    Slice::all().all(|slice| {
        let replicas = ring.replicas(slice).iter();
        replicas.filter(|node| missing.contains(node)).count() <= dispensable
    })
}

/// Sends `GET /cluster` to each URL at most once, so that one that hangs costs only one timeout.
struct Probes {
    options: Options,
    /// The URLs that get [`DOWN_MEMBER_TIMEOUT`].
    of_down_members: Vec<String>,
    answers: BTreeMap<String, Result<Value, StartError>>,
}

impl Probes {
    fn status(&mut self, url: &str) -> &Result<Value, StartError> {
        self.answers.entry(url.to_owned()).or_insert_with(|| {
            let mut options = self.options.clone();
            if self.of_down_members.iter().any(|down| down == url) {
                options.timeout = options.timeout.min(DOWN_MEMBER_TIMEOUT);
            }
            Ok(Client::for_node(&options, url)?.cluster_status()?)
        })
    }
}

/// Returns the first URL that answers as the member `name`, with its response to `GET /cluster`.
fn locate(
    probes: &mut Probes,
    name: &str,
    first: &str,
    membership: &Membership,
) -> Result<(String, Value), StartError> {
    let derived = urls_of(name, first);
    // A single URL may be a load balancer, so it is tried last. Several URLs are how the operator reaches members under
    // other names, so they are tried first.
    let candidates = match &probes.options.nodes[..] {
        given @ [_] => [&derived[..], given].concat(),
        given => [given, &derived[..]].concat(),
    };
    let mut failure = None;
    for url in candidates {
        let found = match probes.status(&url) {
            Ok(status) if status["me"] != name => StartError::new(format!("{url} is another node"), "check its name"),
            Ok(status) if Membership::of(status) != *membership => StartError::new(
                format!("{url} has another list of members"),
                "kvstore status shows the state of the nodes",
            ),
            Ok(status) => return Ok((url, status.clone())),
            Err(failure) => StartError::new(failure.error.clone(), failure.hint.clone()),
        };
        if derived.contains(&url) {
            failure.get_or_insert(found);
        }
    }
    let failure = failure.expect("a member has a URL of its own");
    Err(not_done(StartError::new(
        format!("the member {name} cannot be backed up: {}", failure.error),
        format!(
            "a backup needs every member, or with -allow-down those that the cluster sees; if this machine reaches \
             them by other names, give the URLs of all; {}",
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
    let (Some(port), Some((host, _))) = (name.strip_prefix("localhost:"), authority.rsplit_once(':')) else {
        return vec![by_name];
    };
    let by_host = format!("{scheme}{host}:{port}");
    if ring_name(authority).starts_with("localhost:") && by_host != by_name {
        vec![by_name, by_host]
    } else {
        vec![by_host]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn members_may_be_missing_while_each_key_has_a_majority() {
        // Each zone has one replica of every key.
        let topology = "members=a:1,b:1,c:1,d:1;zones=x,x,y,z;n=3;vnodes=10";
        let zoned = json!({"n": 3, "topology": topology});
        for (status, missing, is_enough) in
            [(&zoned, "a:1 b:1", true), (&zoned, "a:1 c:1", false), (&zoned, "c:1", true), (&json!({"n": 1}), "", true)]
        {
            let missing: Vec<_> = missing.split_whitespace().map(str::to_owned).collect();
            assert_eq!(leaves_majorities(status, &missing), is_enough, "{status} {missing:?}");
        }
    }
}
