//! Pure. The consistent-hash ring: computes the replicas of every slice from the member list alone.
//!
//! ```text
//! token(name, i)  = xxh3_64(name ‖ 0x00 ‖ le32(i))          i < virtual nodes, smaller name first on a tie
//!
//!        slice s          slice s+1                          clockwise: from the slice's smallest token
//!   ...|---b----------a--|-----b----c---|...                 slice s   -> b a c
//!                                                            slice s+1 -> b c a
//! ```
//!
//! The replicas of a slice are the first N distinct members clockwise, chosen in two passes. The first pass takes a
//! member only if its zone has no replica yet, and the second fills the remaining positions in ring order. Members
//! without a zone count as one zone, because nothing says that they fail independently. If there are at most N zones,
//! the only member of a zone replicates every slice, whatever that does to its load; see [`Ring::load`].
//!
//! If the topology says how many replicas each zone keeps, one pass takes every member whose zone still lacks one.
//!
//! Invariants:
//! - A ring depends only on the topology, and a topology does not depend on the order in which its members were given.
//!   Members that agree on [`Topology::digest`] therefore agree on every slice without communicating.
//! - A joining member takes over slices, each from exactly one member, and no other slice moves.
//!
//! The order of a slice's replicas only breaks ties: there is no primary. Placing slices instead of exact token ranges
//! does not harm the balance, because the random distances between tokens are much larger than a slice.
//!
//! A ring is immutable, and each epoch has its own. It knows nothing about liveness, which never changes the replicas.

pub(crate) mod balance;
pub(crate) mod zone_replicas;

use std::collections::BTreeSet;
use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64;

use self::zone_replicas::ZoneReplicas;
use crate::base::limits::{MEMBERS_MAX, RING_NAME_BYTES_MAX, TOPOLOGY_BYTES_MAX};
use crate::base::member::NodeId;
use crate::base::slices::{SLICES, Slice};

/// The maximum number of virtual nodes (tokens) of one member.
pub(crate) const VIRTUAL_NODES_MAX: u32 = 1024;
/// A prefix of the input of the topology digest, which identifies the placement algorithm. It must change whenever the
/// algorithm does, or old and new releases would wrongly believe that they agree.
const DIGEST_PREFIX: &str = "ring=1;slices=4096;hash=xxh3;";

const _: () = assert!(SLICES == 4096, "the digest prefix says so");
// A `NodeId` has 16 bits.
const _: () = assert!(MEMBERS_MAX <= u16::MAX as usize);

/// A member, as far as it affects placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    /// The member's ring name, which determines its tokens. The member's address may change, but this name must not.
    pub name: String,
    /// The member's zone, or empty if none was given. Members that may fail together, such as those in one rack, share
    /// a zone.
    pub zone: String,
}

/// All inputs of the ring, on which the members must agree. Each process has one, and each core a copy of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Topology {
    /// The members, sorted by name and without duplicates. The index is the [`NodeId`].
    members: Vec<Member>,
    /// For each member, the name from which its tokens are computed: its own, unless it has joined through a vote.
    token_names: Vec<String>,
    replication_factor: usize,
    virtual_nodes: u32,
    /// The replicas of each zone, if they were chosen. Their sum is then the replication factor.
    zone_replicas: Option<ZoneReplicas>,
}

impl Topology {
    /// Sorts and validates the members. The error is a message for the operator. The replication factor is capped at
    /// the number of members, so that a single node serves with one replica.
    pub(crate) fn new(members: Vec<Member>, replication_factor: usize, virtual_nodes: u32) -> Result<Topology, String> {
        let named = members.into_iter().map(|member| {
            let token_name = member.name.clone();
            (member, token_name)
        });
        Topology::with_token_names(named.collect(), replication_factor, virtual_nodes)
    }

    /// Like [`Topology::new`], but each member comes with the name from which its tokens are computed.
    pub(crate) fn with_token_names(
        mut members: Vec<(Member, String)>,
        replication_factor: usize,
        virtual_nodes: u32,
    ) -> Result<Topology, String> {
        members.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        let (members, token_names): (Vec<Member>, Vec<String>) = members.into_iter().unzip();
        if members.is_empty() || members.len() > MEMBERS_MAX {
            return Err(format!("a cluster has 1 to {MEMBERS_MAX} members, not {}", members.len()));
        }
        if replication_factor == 0 {
            return Err("a key needs at least 1 replica".to_string());
        }
        if virtual_nodes == 0 || virtual_nodes > VIRTUAL_NODES_MAX {
            return Err(format!("a member has 1 to {VIRTUAL_NODES_MAX} virtual nodes, not {virtual_nodes}"));
        }
        for member in &members {
            check_word("member name", &member.name)?;
            check_word("zone", &member.zone)?;
            if member.name.is_empty() {
                return Err("a member has an empty name".to_string());
            }
            if member.name.len() > RING_NAME_BYTES_MAX {
                return Err(format!("a member's name has more than {RING_NAME_BYTES_MAX} bytes"));
            }
        }
        token_names.iter().try_for_each(|token_name| check_word("place", token_name))?;
        if let Some(pair) = members.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(format!("member {} is listed twice", pair[0].name));
        }
        let topology = Topology {
            replication_factor: replication_factor.min(members.len()),
            members,
            token_names,
            virtual_nodes,
            zone_replicas: None,
        };
        topology.within_limit()
    }

    /// Returns this topology with the given replicas in each zone, or unchanged for `None`. The error is a message for
    /// the operator.
    pub(crate) fn with_zone_replicas(self, zone_replicas: Option<ZoneReplicas>) -> Result<Topology, String> {
        let Some(replicas) = &zone_replicas else {
            return Ok(self);
        };
        replicas.check(self.members.iter().map(|member| (&*member.name, &*member.zone)))?;
        let topology = Topology { replication_factor: usize::from(replicas.total()), zone_replicas, ..self };
        topology.within_limit()
    }

    /// Returns the replicas of each zone, if they were chosen.
    pub(crate) fn zone_replicas(&self) -> Option<&ZoneReplicas> {
        self.zone_replicas.as_ref()
    }

    /// Fails if the topology is too long for a handshake.
    fn within_limit(self) -> Result<Topology, String> {
        let bytes = self.fields().len();
        if bytes > TOPOLOGY_BYTES_MAX {
            return Err(format!("names and zones of the members take {bytes} bytes, more than {TOPOLOGY_BYTES_MAX}"));
        }
        Ok(self)
    }

    /// Returns the members, sorted by name.
    #[must_use]
    pub(crate) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns the names from which the tokens are computed, in the order of the members.
    pub(crate) fn token_names(&self) -> &[String] {
        &self.token_names
    }

    /// Returns the id of the member with this name.
    #[must_use]
    pub(crate) fn find(&self, name: &str) -> Option<NodeId> {
        self.members.binary_search_by(|member| member.name.as_str().cmp(name)).ok().map(node)
    }

    /// Returns the number of replicas of each slice: N, but at most the number of members.
    #[must_use]
    pub(crate) fn replication_factor(&self) -> usize {
        self.replication_factor
    }

    /// Returns the number of tokens of each member.
    #[must_use]
    pub(crate) fn virtual_nodes(&self) -> u32 {
        self.virtual_nodes
    }

    /// Returns a 64-bit hash of the topology. Different topologies have different digests, except for hash collisions.
    /// Peers compare their digests before they exchange any data.
    #[must_use]
    pub(crate) fn digest(&self) -> u64 {
        xxh3_64(format!("{DIGEST_PREFIX}{}", self.fields()).as_bytes())
    }

    /// Parses the text that [`Topology::fields`] returns. Returns `None` for any other text.
    #[must_use]
    pub(crate) fn of_fields(fields: &str) -> Option<Topology> {
        let part = |name: &str| {
            let mut parts = fields.split(';');
            parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
        };
        let zone_replicas = part("replicas").map(ZoneReplicas::parse).transpose().ok()?;
        let names = part("members")?;
        let zones = part("zones")?;
        let replication_factor = part("n")?.parse().ok()?;
        let virtual_nodes = part("vnodes")?.parse().ok()?;
        let token_names = part("places").unwrap_or(names).split(',').map(str::to_owned);
        let members = names.split(',').zip(zones.split(','));
        let members = members.map(|(name, zone)| Member { name: name.to_owned(), zone: zone.to_owned() });
        let topology =
            Topology::with_token_names(members.zip(token_names).collect(), replication_factor, virtual_nodes)
                .and_then(|topology| topology.with_zone_replicas(zone_replicas))
                .ok()?;
        (topology.fields() == fields).then_some(topology)
    }

    /// Returns the text that the digest covers, such as `members=a,b;zones=east,;n=2;vnodes=10`. The zones are in the
    /// order of the members. A suffix such as `;replicas=east:2` follows if the replicas of each zone were chosen, and
    /// one such as `;places=a,c` if a member has the tokens of another name.
    #[must_use]
    pub(crate) fn fields(&self) -> String {
        let names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        let zones: Vec<&str> = self.members.iter().map(|member| member.zone.as_str()).collect();
        let token_names =
            if self.token_names == names { String::new() } else { format!(";places={}", self.token_names.join(",")) };
        let replicas = self.zone_replicas.as_ref();
        let replicas = replicas.map_or_else(String::new, |replicas| format!(";replicas={replicas}"));
        format!(
            "members={};zones={};n={};vnodes={}{replicas}{token_names}",
            names.join(","),
            zones.join(","),
            self.replication_factor,
            self.virtual_nodes
        )
    }
}

/// Returns the canonical form of `host:port`, which all members must use: lower case, with `localhost` for every
/// loopback address.
#[must_use]
pub(crate) fn ring_name(peer: &str) -> String {
    let peer = peer.to_ascii_lowercase();
    let Some((host, port)) = peer.rsplit_once(':') else {
        return peer;
    };
    let port = port.trim_start_matches('0');
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => format!("localhost:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// Checks that a name or zone contains none of the separators of [`Topology::fields`], where it appears unescaped, as
/// it does in a header field. Host names and addresses never contain them, not even IPv6 addresses in brackets.
fn check_word(what: &str, word: &str) -> Result<(), String> {
    match word.chars().find(|c| !c.is_ascii_graphic() || ",;=".contains(*c)) {
        None => Ok(()),
        Some(bad) => {
            Err(format!("{what} {word:?} holds {bad:?}; allowed are visible ASCII characters except , ; and ="))
        }
    }
}

fn node(index: usize) -> NodeId {
    NodeId(u16::try_from(index).expect("a topology holds at most MEMBERS_MAX members"))
}

/// The replicas of every slice: 4096 lists of N members, which take 24 KiB for N = 3. A ring is computed once for each
/// epoch, and each core has its own read-only instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ring {
    replicas: Vec<NodeId>,
    replication_factor: usize,
    members: usize,
}

/// How evenly the slices are spread over the members.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Load {
    /// The number of slices that each member replicates, indexed by [`NodeId`].
    pub slices: Vec<usize>,
    /// The load of the fullest member divided by the average: 1.0 is even, and 1.4 means 40 % more data than planned.
    pub max_over_mean: f64,
}

impl Ring {
    #[must_use]
    pub(crate) fn new(topology: &Topology) -> Ring {
        Ring::from_tokens(topology, tokens(topology))
    }

    /// Builds the ring from the given tokens. Each slice takes at most members × tokens steps, and usually a few dozen.
    fn from_tokens(topology: &Topology, mut tokens: Vec<(u64, NodeId)>) -> Ring {
        // Of equal tokens, the one of the member with the smaller name comes first.
        tokens.sort_unstable();
        let mut replicas = Vec::with_capacity(SLICES * topology.replication_factor);
        ReplicaChooser::new(topology).for_each_run(&tokens, |chosen, slices| {
            replicas.extend_from_slice(&chosen.repeat(slices));
        });
        assert_eq!(replicas.len(), SLICES * topology.replication_factor, "every slice has all its replicas");
        Ring { replicas, replication_factor: topology.replication_factor, members: topology.members.len() }
    }

    /// Returns the same ring with other ids: member i of the topology becomes `nodes[i]`. All new ids are below
    /// `id_limit`.
    #[must_use]
    pub(crate) fn renumbered(mut self, nodes: &[NodeId], id_limit: usize) -> Ring {
        self.replicas.iter_mut().for_each(|node| *node = nodes[node.index()]);
        debug_assert!(nodes.iter().all(|node| node.index() < id_limit), "the load is indexed by id");
        Ring { members: id_limit, ..self }
    }

    /// Returns the number of replicas of each slice.
    #[must_use]
    pub(crate) fn replication_factor(&self) -> u16 {
        self.replication_factor as u16
    }

    /// Returns the replicas of a slice, which are distinct members. Their order only breaks ties.
    #[must_use]
    pub(crate) fn replicas(&self, slice: Slice) -> &[NodeId] {
        let from = slice.index() * self.replication_factor;
        &self.replicas[from..from + self.replication_factor]
    }

    #[must_use]
    pub(crate) fn is_replica(&self, slice: Slice, node: NodeId) -> bool {
        self.replicas(slice).contains(&node)
    }

    /// Returns how evenly the slices are spread over the members.
    #[must_use]
    pub(crate) fn load(&self) -> Load {
        let mut slices = vec![0; self.members];
        for node in &self.replicas {
            slices[node.index()] += 1;
        }
        let fullest = slices.iter().max().copied().unwrap_or(0);
        let mean = self.replicas.len() as f64 / self.members as f64;
        Load { slices, max_over_mean: fullest as f64 / mean }
    }
}

/// Returns the tokens of all members, unsorted.
fn tokens(topology: &Topology) -> Vec<(u64, NodeId)> {
    let mut tokens = Vec::with_capacity(topology.members.len() * topology.virtual_nodes as usize);
    for (index, token_name) in topology.token_names.iter().enumerate() {
        for i in 0..topology.virtual_nodes {
            tokens.push((token(token_name, i), node(index)));
        }
    }
    tokens
}

/// Returns the `i`th token of a name. The zero byte, which no name contains, distinguishes `a` + `11…` from `a1` +
/// `1…`.
fn token(name: &str, i: u32) -> u64 {
    let mut bytes = Vec::with_capacity(name.len() + 5);
    bytes.extend_from_slice(name.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(&i.to_le_bytes());
    xxh3_64(&bytes)
}

/// The state of the clockwise walk that chooses the replicas of a slice.
struct ReplicaChooser {
    /// The zone of each member, numbered from 0.
    zone_of: Vec<usize>,
    zones: usize,
    replication_factor: usize,
    /// The members that the second pass would take, in ring order.
    fallback: Vec<NodeId>,
    /// The replicas of each zone by its number, if they were chosen.
    zone_replicas: Option<Vec<usize>>,
}

impl ReplicaChooser {
    /// With too few members for its replicas, a topology or a zone has one replica on each.
    fn new(topology: &Topology) -> ReplicaChooser {
        let members = &topology.members;
        let zones: BTreeSet<&str> = members.iter().map(|member| member.zone.as_str()).collect();
        let zone_size = |zone: &str| members.iter().filter(|member| member.zone == zone).count();
        let zone_replicas: Option<Vec<usize>> = topology
            .zone_replicas
            .as_ref()
            .map(|replicas| zones.iter().map(|zone| usize::from(replicas.of(zone)).min(zone_size(zone))).collect());
        ReplicaChooser {
            zone_of: members.iter().map(|member| zones.range(..member.zone.as_str()).count()).collect(),
            zones: zones.len(),
            replication_factor: match &zone_replicas {
                Some(counts) => counts.iter().sum(),
                None => topology.replication_factor.min(members.len()),
            },
            fallback: Vec::new(),
            zone_replicas,
        }
    }

    /// Visits the slices in order. Those between the same two tokens have the same replicas, so `visit` gets these
    /// once, with the number of the slices.
    fn for_each_run(&mut self, tokens: &[(u64, NodeId)], mut visit: impl FnMut(&[NodeId], usize)) {
        let mut chosen = Vec::new();
        let mut visited = 0;
        for first in 0..=tokens.len() {
            // The slices after the last token wrap around to the first.
            let end = tokens.get(first).map_or(SLICES, |(token, _)| Slice::of(*token).index() + 1);
            debug_assert!(end >= visited, "the tokens are sorted");
            if end > visited {
                let clockwise = tokens[first..].iter().chain(&tokens[..first]);
                chosen.clear();
                self.choose(clockwise.map(|(_, node)| *node), &mut chosen);
                visit(&chosen, end - visited);
                visited = end;
            }
        }
    }

    /// Runs both passes in one walk, and fills the empty `replicas` with its choice. The walk ends once no further zone
    /// can be added and `fallback` fills the remaining positions.
    fn choose(&mut self, clockwise: impl Iterator<Item = NodeId>, replicas: &mut Vec<NodeId>) {
        if let Some(counts) = &self.zone_replicas {
            return self.choose_per_zone(counts, clockwise, replicas);
        }
        let zone = |node: &NodeId| self.zone_of[node.index()];
        self.fallback.clear();
        for node in clockwise {
            let spread = &replicas[..];
            let is_full = spread.len() + self.fallback.len() >= self.replication_factor;
            if spread.len() == self.replication_factor.min(self.zones) && is_full {
                break;
            }
            if !spread.iter().any(|other| zone(other) == zone(&node)) {
                replicas.push(node);
            } else if !(is_full || spread.contains(&node) || self.fallback.contains(&node)) {
                self.fallback.push(node);
            }
        }
        replicas.extend_from_slice(&self.fallback);
        replicas.truncate(self.replication_factor);
    }

    /// Fills the empty `replicas` with the first members of each zone, as many as `counts` says.
    fn choose_per_zone(&self, counts: &[usize], clockwise: impl Iterator<Item = NodeId>, replicas: &mut Vec<NodeId>) {
        let zone = |node: &NodeId| self.zone_of[node.index()];
        for node in clockwise {
            let chosen = &replicas[..];
            if chosen.len() == self.replication_factor {
                break;
            }
            let in_zone = chosen.iter().filter(|other| zone(other) == zone(&node));
            if in_zone.count() < counts[zone(&node)] && !chosen.contains(&node) {
                replicas.push(node);
            }
        }
    }
}

#[cfg(test)]
mod tests;
