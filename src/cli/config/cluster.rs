//! Pure. Validates the cluster settings that depend on each other: the members, their addresses, and N, W and R.
//!
//! The members are the nodes in `-peers` and this node, without duplicates. They determine the topology, which must be
//! the same on all of them.
//!
//! A member is identified by its ring name, the `host:port` under which the others list it, so all members must spell
//! it alike. Loopback addresses are normalized to `localhost`, since two nodes on one host could otherwise never agree.
//! Every handshake checks the agreement again. Settings that cannot work are rejected at startup, with an error that
//! names the setting.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Settings;
use super::settings::{Join, Source};
use super::zones::{check_default_level, place_replicas};
use crate::base::limits::ANTI_ENTROPY_AGE_MIN;
use crate::base::member::NodeId;
use crate::cli::StartError;
use crate::cluster::REPLICAS_MAX;
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::balance::SUGGESTED_VIRTUAL_NODES;
use crate::cluster::ring::{Member, Topology, ring_name};
use crate::node::peer::config::{AntiEntropyConfig, ClusterSettings, ReconfigOptions};
use crate::rt::reload::Latest;
use crate::wire::proof::{SECRET_BYTES_MIN, Secret};

/// The effective N, W and R, and the number of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Replication {
    /// The replication factor N: the configured value, capped at the number of members.
    pub replication_factor: u32,
    pub write_quorum: u32,
    pub read_quorum: u32,
    pub members: u32,
}

/// The cluster configuration that results from valid settings.
#[derive(Debug)]
pub(crate) struct MemberSetup {
    pub replication: Replication,
    /// `None` for a standalone node. The addresses of the members are still empty, because this module does not resolve
    /// names. Nor does it read `CLUSTER_SECRET_FILE`.
    pub cluster: Option<ClusterSettings>,
    /// Informational messages for the operator's log.
    pub notes: Vec<String>,
}

/// Validates the members, the quorums, the cluster secret and the authentication of the listen addresses.
/// `has_members` is true if the data directory records its members, in which case the flags need not list the current
/// ones.
pub(crate) fn validate_member(settings: &Settings, has_members: bool) -> Result<MemberSetup, StartError> {
    let (mut names, own_name) = members(settings)?;
    let membership_settings = membership_settings(settings, &own_name)?;
    let may_grow = has_members || settings.reform || settings.join != Join::No;
    check_exposure(settings, names.len() + usize::from(may_grow))?;
    let zones = zones(settings, &names, may_grow)?;
    if membership_settings.waits {
        names = vec![own_name.clone()];
    }
    let members = names.len() as u32;
    let replication_factor = settings.replication_factor.min(members);
    let configured = settings.replication_factor;
    let quorum_max = if may_grow { configured } else { replication_factor };
    check_quorums(settings, quorum_max, members)?;
    let replication = replication(settings, replication_factor, members);
    let is_provisional = membership_settings.waits || has_members && !settings.reform;
    let is_alone = members == 1 && !may_grow;
    let has_zone = !is_alone && zones.contains_key(&own_name);
    check_default_level(settings, has_zone || is_provisional)?;
    if is_alone && settings.zone_replicas.is_none() {
        return Ok(MemberSetup { replication, cluster: None, notes: Vec::new() });
    }
    let topology = build_topology(settings, &names, &zones, replication_factor)?;
    let topology = place_replicas(settings, topology, is_provisional)?;
    let me = topology.find(&own_name).unwrap_or(NodeId(0));
    let notes = notes(settings, &topology);
    let cluster = ClusterSettings {
        is_move_rate_given: settings.texts.contains_key("MOVE_RATE"),
        me,
        addresses: names.iter().map(|_| Vec::new()).collect(),
        chosen_quorums: capped_quorums(settings, quorum_max),
        timeout: settings.network_timeout,
        anti_entropy: AntiEntropyConfig {
            every: (!settings.repair_interval.is_zero()).then_some(settings.repair_interval),
            age_min: ANTI_ENTROPY_AGE_MIN.min(settings.gc_grace),
            ..AntiEntropyConfig::default()
        },
        gc_grace: settings.gc_grace,
        secrets: secret(settings)?.map(|secret| Latest::new(secret.into())),
        reconfig: membership_settings,
        topology,
    };
    Ok(MemberSetup { replication, cluster: Some(cluster), notes })
}

/// Returns the chosen W and R, lowered to at most `replicas`.
fn capped_quorums(settings: &Settings, replicas: u32) -> ChosenQuorums {
    let cap = |quorum: u16| quorum.min(replicas as u16);
    ChosenQuorums { write: settings.quorums.write.map(cap), read: settings.quorums.read.map(cap) }
}

/// Returns the effective N, W and R.
fn replication(settings: &Settings, replication_factor: u32, members: u32) -> Replication {
    let n = replication_factor as u16;
    let (w, r) = settings.default_level.quorums(capped_quorums(settings, replication_factor).resolve(n, n), n);
    Replication { replication_factor, write_quorum: w.into(), read_quorum: r.into(), members }
}

/// Returns the messages for the log of a member that starts.
fn notes(settings: &Settings, topology: &Topology) -> Vec<String> {
    imbalance_note(topology).into_iter().chain(overridden_quorums_note(settings)).collect()
}

/// Returns the message that W or R is set in vain, if `CLUSTER_CONSISTENCY` is set too.
fn overridden_quorums_note(settings: &Settings) -> Option<String> {
    let level = settings.default_level.name()?;
    let mut names = vec!["CLUSTER_WRITE_QUORUM", "CLUSTER_READ_QUORUM"];
    names.retain(|name| settings.source(name) != Source::Default);
    (!names.is_empty()).then(|| format!("CLUSTER_CONSISTENCY={level} applies instead of {}", names.join(" and ")))
}

/// Builds the topology of the members `names`.
fn build_topology(
    settings: &Settings,
    names: &[String],
    zones: &BTreeMap<String, String>,
    replication_factor: u32,
) -> Result<Topology, StartError> {
    let member = |name: &String| Member { name: name.clone(), zone: zones.get(name).cloned().unwrap_or_default() };
    let token_name = |name: &String| {
        let given = settings.token_names.iter().find(|(member, _)| ring_name(member) == *name);
        given.map_or(name, |(_, token_name)| token_name).clone()
    };
    let list = names.iter().map(|name| (member(name), token_name(name))).collect();
    let topology = Topology::with_token_names(list, replication_factor as usize, settings.virtual_nodes);
    topology.map_err(|why| {
        let error = format!("KVSTORE_PEERS ({}): {why}", settings.source("KVSTORE_PEERS"));
        StartError::new(error, "list each member once, as host:port")
    })
}

/// Returns the sorted ring names of all members, without duplicates, and the ring name of this node.
pub(in crate::cli) fn members(settings: &Settings) -> Result<(Vec<String>, String), StartError> {
    let mut names: Vec<String> = settings.peers.iter().map(|peer| ring_name(peer)).collect();
    let listed = settings.peers.iter().find(|peer| is_self(settings, peer));
    let own_name = match (&settings.advertise, listed) {
        (Some(name), _) => ring_name(name),
        (None, Some(peer)) => ring_name(peer),
        (None, None) => format!("localhost:{}", settings.port),
    };
    let remote = names.iter().find(|name| !name.starts_with("localhost:"));
    if let Some(remote) = remote
        && own_name.starts_with("localhost:")
    {
        return Err(StartError::new(
            format!(
                "KVSTORE_PEERS ({}): {remote} is on another machine, and cannot reach this node as {own_name}",
                settings.source("KVSTORE_PEERS")
            ),
            "set -advertise host:port to the name under which the other members list this node in -peers",
        ));
    }
    names.push(own_name.clone());
    names.sort();
    names.dedup();
    Ok((names, own_name))
}

/// Collects and validates the settings for joining, reforming and other membership changes.
fn membership_settings(settings: &Settings, own_name: &str) -> Result<ReconfigOptions, StartError> {
    let ring_names = |names: &[String]| names.iter().map(|name| ring_name(name)).collect::<Vec<_>>();
    let peers = ring_names(&settings.peers);
    let waits = settings.join != Join::No && !peers.iter().any(|peer| peer == own_name);
    if waits && settings.reform {
        return Err(StartError::new(
            format!("-reform with -join: -peers does not name this node, {own_name}"),
            "give all remaining members the same -peers, which must list them all",
        ));
    }
    if waits && settings.join == Join::Asks && peers.is_empty() {
        return Err(StartError::new(
            format!(
                "KVSTORE_JOIN ({}): auto needs a member to contact, but -peers is empty",
                settings.source("KVSTORE_JOIN")
            ),
            "name some members with -peers",
        ));
    }
    Ok(ReconfigOptions {
        replication_factor: settings.replication_factor.min(REPLICAS_MAX as u32) as u16,
        waits,
        asks: if waits && settings.join == Join::Asks { peers } else { Vec::new() },
        has_peers: !settings.peers.is_empty(),
        reforms: settings.reform,
        move_rate: settings.move_rate,
    })
}

fn check_quorums(settings: &Settings, replication_factor: u32, members: u32) -> Result<(), StartError> {
    if replication_factor as usize > REPLICAS_MAX {
        return Err(StartError::new(
            format!(
                "CLUSTER_REPLICATION_FACTOR ({}): {replication_factor} replicas are too many",
                settings.source("CLUSTER_REPLICATION_FACTOR")
            ),
            format!("3 or 5 are usual, at most {REPLICAS_MAX} are possible"),
        ));
    }
    for (name, quorum) in
        [("CLUSTER_WRITE_QUORUM", settings.quorums.write), ("CLUSTER_READ_QUORUM", settings.quorums.read)]
    {
        let source = settings.source(name);
        if let Some(quorum) = quorum
            && u32::from(quorum) > replication_factor
            && source != Source::Default
        {
            return Err(StartError::new(
                format!(
                    "{name} ({source}): {quorum} replicas can never be reached: N is {replication_factor} with {members} member(s)"
                ),
                format!("set {name} to at most {replication_factor}, or name more members with -peers"),
            ));
        }
    }
    Ok(())
}

/// True if all access to the data is authenticated: clients need a token and, unless the node is alone, members need
/// the cluster secret, because a member can read everything.
pub(in crate::cli) fn requires_auth(settings: &Settings, members: usize) -> bool {
    settings.token.is_set()
        && (members == 1 || settings.cluster_secret.is_some() || settings.cluster_secret_file.is_some())
}

/// Rejects settings that would allow unauthenticated access, unless `-insecure-no-auth` is set. In a cluster, a token
/// without a cluster secret is rejected even on loopback addresses, because it only appears to protect the data.
fn check_exposure(settings: &Settings, members: usize) -> Result<(), StartError> {
    if settings.insecure_no_auth || requires_auth(settings, members) {
        return Ok(());
    }
    if settings.token.is_set() {
        return Err(StartError::new(
            "CLIENT_TOKEN is set and CLUSTER_SECRET is not: whoever reaches the port could join in as a member, and read \
             and write without a token",
            "set CLUSTER_SECRET as well, the same on all members (openssl rand -hex 32 makes one)",
        ));
    }
    let mut addresses = settings.listen.iter();
    match addresses.find(|address| !address.is_loopback()) {
        None => Ok(()),
        Some(open) => Err(StartError::new(
            format!(
                "NET_LISTEN ({}): {open} is reachable from other machines, and clients need no token",
                settings.source("NET_LISTEN")
            ),
            "set CLIENT_TOKEN (openssl rand -hex 32 makes one), or add -insecure-no-auth to let everybody who can reach \
             it read and write",
        )),
    }
}

/// Returns the zone of each member that has one, by ring name.
fn zones(settings: &Settings, names: &[String], may_grow: bool) -> Result<BTreeMap<String, String>, StartError> {
    let mut zones = BTreeMap::new();
    for (member, zone) in &settings.zones {
        let name = ring_name(member);
        let bad = |what: &str| {
            StartError::new(
                format!("CLUSTER_ZONES ({}): {member} {what}", settings.source("CLUSTER_ZONES")),
                "name each member once, as it appears in -peers",
            )
        };
        if !names.contains(&name) && !may_grow {
            return Err(bad("is no member of this cluster"));
        }
        if zones.insert(name, zone.clone()).is_some() {
            return Err(bad("is listed twice"));
        }
    }
    Ok(zones)
}

fn secret(settings: &Settings) -> Result<Option<Secret>, StartError> {
    let Some(secret) = &settings.cluster_secret else {
        return Ok(None);
    };
    Secret::new(secret.as_bytes()).map(Some).map_err(|_| {
        StartError::new(
            format!("CLUSTER_SECRET ({}): shorter than {SECRET_BYTES_MIN} bytes", settings.source("CLUSTER_SECRET")),
            "use a random one, the same on all members: openssl rand -hex 32",
        )
    })
}

/// Returns a note if more virtual nodes would spread the data more evenly. That is possible only with more members than
/// replicas.
fn imbalance_note(topology: &Topology) -> Option<String> {
    let (current, improved) = topology.imbalance()?;
    Some(format!(
        "with the member list in the settings, the fullest member keeps {current:.2} times the average with {} virtual \
         nodes; CLUSTER_VIRTUAL_NODES={SUGGESTED_VIRTUAL_NODES} would make it {improved:.2} (the same on all members)",
        topology.virtual_nodes(),
    ))
}

/// True if `peer`, a `host:port`, is this node. A host name other than `localhost` matches only if it is in
/// `-host-names`, because resolving it would make startup depend on DNS.
fn is_self(settings: &Settings, peer: &str) -> bool {
    let Some((host, port)) = peer.rsplit_once(':') else {
        return false;
    };
    if port.parse() != Ok(settings.port) {
        return false;
    }
    let host = host.trim_start_matches('[').trim_end_matches(']');
    match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || settings.listen.contains(&address),
        Err(_) => {
            host.eq_ignore_ascii_case("localhost")
                || settings.host_names.iter().any(|name| name.eq_ignore_ascii_case(host))
        }
    }
}

#[cfg(test)]
mod tests;
