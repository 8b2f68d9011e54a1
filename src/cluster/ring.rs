//! Pure. Who owns what: derives from the member list alone which members keep each slice.
//!
//! ```text
//! token(name, i)  = xxh3_64(name ‖ 0x00 ‖ le32(i))          i < virtual nodes, smaller name first on a tie
//!
//!        slice s          slice s+1                          clockwise: from the slice's smallest token
//!   ...|---b----------a--|-----b----c---|...                 slice s   -> b a c
//!                                                            slice s+1 -> b c a
//! ```
//!
//! A slice is kept by the first `copies` distinct members met clockwise, in two passes: the first takes a member only
//! if its zone has none yet, the second fills up in ring order. Members without a zone count as one zone: nothing says
//! that they lie apart. With no more zones than copies, a zone of one member gets a copy of every slice, whatever that
//! does to its load; see [`Ring::load`].
//!
//! Invariants: a ring depends only on the topology, and a topology does not depend on the order in which its members
//! were given. So members that agree on [`Topology::digest`] agree on every slice without talking to each other. A
//! member that joins takes over slices, each from exactly one member, and moves nothing else.
//!
//! The order within a list of replicas is only a tie-break: there is no primary. Placing whole slices instead of exact
//! token ranges costs no balance: the random distances between tokens are far coarser than a slice.
//!
//! What it does not do: change (each epoch has its own), or know who is alive. Liveness never moves ownership.

use std::collections::BTreeSet;
use std::net::IpAddr;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{MEMBERS_MAX, TOPOLOGY_BYTES_MAX};
use crate::base::member::NodeId;
use crate::base::slices::{SLICES, Slice};

/// The most tokens one member can have.
pub const VIRTUAL_NODES_MAX: u32 = 1024;
/// Stands before the fields when they are digested, and names the way the ring is computed. Whoever changes that must
/// change this too, or old and new programs would believe that they agree.
const CANON: &str = "ring=1;slices=4096;hash=xxh3;";

const _: () = assert!(SLICES == 4096, "CANON says so");
// A `NodeId` has 16 bits.
const _: () = assert!(MEMBERS_MAX <= u16::MAX as usize);

/// One member as the ring sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Ring name: chosen once, it decides where the tokens lie. The address may change, this may not.
    pub name: String,
    /// Members that may fail together (a rack, a room) have the same zone. Empty if none was given.
    pub zone: String,
}

/// Everything the ring depends on. All members must agree on it. One per process, copied to each core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// Sorted by name, without duplicates; the index is the [`NodeId`].
    members: Vec<Member>,
    /// For each member, the name whose tokens it has: its own, unless it took the place of another.
    places: Vec<String>,
    copies: usize,
    virtual_nodes: u32,
}

impl Topology {
    /// Sorts the members, and refuses what no ring can be made of, with an error for people to read. Copies are capped
    /// at the number of members, so that a lone node serves with one.
    pub fn new(
        members: Vec<Member>,
        copies: usize,
        virtual_nodes: u32,
    ) -> Result<Topology, String> {
        let placed = members.into_iter().map(|member| {
            let place = member.name.clone();
            (member, place)
        });
        Topology::placed(placed.collect(), copies, virtual_nodes)
    }

    /// The same for members that have the tokens of these names.
    pub fn placed(
        mut members: Vec<(Member, String)>,
        copies: usize,
        virtual_nodes: u32,
    ) -> Result<Topology, String> {
        members.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        let (members, places): (Vec<Member>, Vec<String>) = members.into_iter().unzip();
        if members.is_empty() || members.len() > MEMBERS_MAX {
            return Err(format!(
                "a cluster has 1 to {MEMBERS_MAX} members, not {}",
                members.len()
            ));
        }
        if copies == 0 {
            return Err("a key needs at least 1 copy".to_string());
        }
        if virtual_nodes == 0 || virtual_nodes > VIRTUAL_NODES_MAX {
            return Err(format!(
                "a member has 1 to {VIRTUAL_NODES_MAX} virtual nodes, not {virtual_nodes}"
            ));
        }
        for member in &members {
            check_word("member name", &member.name)?;
            check_word("zone", &member.zone)?;
            if member.name.is_empty() {
                return Err("a member has an empty name".to_string());
            }
        }
        places
            .iter()
            .try_for_each(|place| check_word("place", place))?;
        if let Some(pair) = members.windows(2).find(|pair| pair[0].name == pair[1].name) {
            return Err(format!("member {} is listed twice", pair[0].name));
        }
        let topology = Topology {
            copies: copies.min(members.len()),
            members,
            places,
            virtual_nodes,
        };
        let bytes = topology.fields().len();
        if bytes > TOPOLOGY_BYTES_MAX {
            return Err(format!(
                "names and zones of the members take {bytes} bytes, more than {TOPOLOGY_BYTES_MAX}"
            ));
        }
        Ok(topology)
    }

    /// Sorted by name.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    #[must_use]
    pub fn find(&self, name: &str) -> Option<NodeId> {
        self.members
            .binary_search_by(|member| member.name.as_str().cmp(name))
            .ok()
            .map(node)
    }

    /// The number of members that keep each slice: N, at most the number of members.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// The number of tokens of each member.
    #[must_use]
    pub fn virtual_nodes(&self) -> u32 {
        self.virtual_nodes
    }

    /// Equal topologies have equal digests; different ones differ, but for a collision of 64 bits. Peers compare the
    /// digest before they exchange any data.
    #[must_use]
    pub fn digest(&self) -> u64 {
        xxh3_64(format!("{CANON}{}", self.fields()).as_bytes())
    }

    /// Parses the text of [`Topology::fields`]; `None` for any other text.
    #[must_use]
    pub fn of_fields(fields: &str) -> Option<Topology> {
        let mut parts = fields.split(';');
        let mut part = |name: &str| parts.next()?.strip_prefix(name)?.strip_prefix('=');
        let (names, zones) = (part("members")?, part("zones")?);
        let (copies, virtual_nodes) = (part("n")?.parse().ok()?, part("vnodes")?.parse().ok()?);
        let places = part("places")
            .unwrap_or(names)
            .split(',')
            .map(str::to_owned);
        let members = names.split(',').zip(zones.split(','));
        let members = members.map(|(name, zone)| Member {
            name: name.to_owned(),
            zone: zone.to_owned(),
        });
        let topology =
            Topology::placed(members.zip(places).collect(), copies, virtual_nodes).ok()?;
        (topology.fields() == fields).then_some(topology)
    }

    /// What the digest covers, for people: `members=a,b;zones=east,;n=2;vnodes=10`, zones in the order of the members.
    /// Then `;places=a,c`, if a member has the tokens of another name.
    #[must_use]
    pub fn fields(&self) -> String {
        let names: Vec<&str> = self.members.iter().map(|m| m.name.as_str()).collect();
        let zones: Vec<&str> = self.members.iter().map(|m| m.zone.as_str()).collect();
        let places = match self.places == names {
            true => String::new(),
            false => format!(";places={}", self.places.join(",")),
        };
        format!(
            "members={};zones={};n={};vnodes={}{places}",
            names.join(","),
            zones.join(","),
            self.copies,
            self.virtual_nodes
        )
    }
}

/// `host:port` as all members must spell it: lower case, and `localhost` for every loopback address.
#[must_use]
pub fn ring_name(peer: &str) -> String {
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

/// Names and zones go unescaped into [`Topology::fields`] and a header field, so they must not contain the separators
/// used there. Host names and addresses never do, not even IPv6 in brackets.
fn check_word(what: &str, word: &str) -> Result<(), String> {
    match word
        .chars()
        .find(|c| !c.is_ascii_graphic() || ",;=".contains(*c))
    {
        None => Ok(()),
        Some(bad) => Err(format!(
            "{what} {word:?} holds {bad:?}; allowed are visible ASCII characters except , ; and ="
        )),
    }
}

fn node(index: usize) -> NodeId {
    NodeId(u16::try_from(index).expect("a topology holds at most MEMBERS_MAX members"))
}

/// The replicas of every slice: 4096 lists of `copies` members, 24 KiB for three copies. Computed once an epoch;
/// each core has its own and only reads it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ring {
    replicas: Vec<NodeId>,
    copies: usize,
    members: usize,
}

/// How evenly the slices are spread.
#[derive(Clone, Debug, PartialEq)]
pub struct Load {
    /// Slices each member keeps a copy of, by [`NodeId`].
    pub slices: Vec<usize>,
    /// The load of the fullest member over the average: 1.0 is even, 1.4 means 40 % more data than planned for.
    pub max_over_mean: f64,
}

impl Ring {
    #[must_use]
    pub fn new(topology: &Topology) -> Ring {
        Ring::place(topology, tokens(topology))
    }

    /// Takes at most members × tokens steps per slice, and usually a few dozen.
    fn place(topology: &Topology, mut tokens: Vec<(u64, NodeId)>) -> Ring {
        // On equal tokens the smaller member, that is the smaller name, comes first.
        tokens.sort_unstable();
        let zones: BTreeSet<&str> = topology.members.iter().map(|m| m.zone.as_str()).collect();
        let zone_of: Vec<usize> = topology
            .members
            .iter()
            .map(|member| zones.range(..member.zone.as_str()).count())
            .collect();
        let mut walk = Walk {
            zone_of,
            zones: zones.len(),
            copies: topology.copies,
            rest: Vec::new(),
        };
        let mut replicas = Vec::with_capacity(SLICES * topology.copies);
        let (mut first, mut before) = (0, None);
        for slice in Slice::all() {
            while tokens
                .get(first)
                .is_some_and(|(token, _)| *token < slice.first_token())
            {
                first += 1;
            }
            // Slices between the same two tokens have the same replicas.
            if before.replace(first) == Some(first) {
                for _ in 0..topology.copies {
                    replicas.push(replicas[replicas.len() - topology.copies]);
                }
                continue;
            }
            let clockwise = tokens[first..].iter().chain(&tokens[..first]);
            walk.choose(clockwise.map(|(_, node)| *node), &mut replicas);
        }
        assert_eq!(
            replicas.len(),
            SLICES * topology.copies,
            "every slice has all its copies"
        );
        Ring {
            replicas,
            copies: topology.copies,
            members: topology.members.len(),
        }
    }

    /// The same with other ids for its members, all below `ids`.
    #[must_use]
    pub fn renumbered(mut self, nodes: &[NodeId], ids: usize) -> Ring {
        self.replicas
            .iter_mut()
            .for_each(|node| *node = nodes[node.index()]);
        Ring {
            members: ids,
            ..self
        }
    }

    /// Of each slice.
    #[must_use]
    pub fn copies(&self) -> u16 {
        self.copies as u16
    }

    /// The members that keep a slice, all different. Their order is only a tie-break.
    #[must_use]
    pub fn replicas(&self, slice: Slice) -> &[NodeId] {
        let from = slice.index() * self.copies;
        &self.replicas[from..from + self.copies]
    }

    #[must_use]
    pub fn is_replica(&self, slice: Slice, node: NodeId) -> bool {
        self.replicas(slice).contains(&node)
    }

    #[must_use]
    pub fn load(&self) -> Load {
        let mut slices = vec![0; self.members];
        for node in &self.replicas {
            slices[node.index()] += 1;
        }
        let fullest = slices.iter().max().copied().unwrap_or(0);
        let mean = self.replicas.len() as f64 / self.members as f64;
        Load {
            slices,
            max_over_mean: fullest as f64 / mean,
        }
    }
}

/// Every member's tokens, unsorted.
fn tokens(topology: &Topology) -> Vec<(u64, NodeId)> {
    let mut tokens = Vec::with_capacity(topology.members.len() * topology.virtual_nodes as usize);
    for (index, place) in topology.places.iter().enumerate() {
        for i in 0..topology.virtual_nodes {
            tokens.push((token(place, i), node(index)));
        }
    }
    tokens
}

/// The zero byte keeps `a` + `11…` and `a1` + `1…` apart; names cannot hold one.
fn token(name: &str, i: u32) -> u64 {
    let mut bytes = Vec::with_capacity(name.len() + 5);
    bytes.extend_from_slice(name.as_bytes());
    bytes.push(0);
    bytes.extend_from_slice(&i.to_le_bytes());
    xxh3_64(&bytes)
}

/// Chooses the replicas of a slice.
struct Walk {
    /// The zone of each member, numbered from 0.
    zone_of: Vec<usize>,
    zones: usize,
    copies: usize,
    /// What the second pass would find, in its order.
    rest: Vec<NodeId>,
}

impl Walk {
    /// Makes both passes in one walk, and appends what they take. The walk may end once no further zone can be added
    /// and `rest` fills the remaining places.
    fn choose(&mut self, clockwise: impl Iterator<Item = NodeId>, replicas: &mut Vec<NodeId>) {
        let from = replicas.len();
        let zone = |node: &NodeId| self.zone_of[node.index()];
        self.rest.clear();
        for node in clockwise {
            let spread = &replicas[from..];
            let is_full = spread.len() + self.rest.len() >= self.copies;
            if spread.len() == self.copies.min(self.zones) && is_full {
                break;
            }
            if !spread.iter().any(|other| zone(other) == zone(&node)) {
                replicas.push(node);
            } else if !(is_full || spread.contains(&node) || self.rest.contains(&node)) {
                self.rest.push(node);
            }
        }
        replicas.extend_from_slice(&self.rest);
        replicas.truncate(from + self.copies);
    }
}

#[cfg(test)]
mod tests;
