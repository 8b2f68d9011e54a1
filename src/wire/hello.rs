//! Pure. The handshake of a link, in which both nodes identify themselves in the header fields of an HTTP upgrade
//! request and of its 101 response.
//!
//! ```text
//! GET /internal/peer HTTP/1.1                      HTTP/1.1 101 Switching Protocols
//! Host: 10.0.0.2:8081                              Connection: Upgrade
//! Connection: Upgrade                              Upgrade: kvpeer/1
//! Upgrade: kvpeer/1                                X-KV-From: b:8081
//! X-KV-From: a:8081    ring name of the sender     X-KV-To: a:8081
//! X-KV-To: b:8081      ring name of the target     X-KV-Node: 18c7..
//! X-KV-Node: 9f86..    32 hex digits               X-KV-Core: 3
//! X-KV-Core: 3         the target core             X-KV-Topology: 00c0..
//! X-KV-Topology: 00c0..  digest, 16 hex digits     X-KV-Nonce: 77aa..
//! X-KV-Nonce: 51ee..   16 hex digits, random       X-KV-Secret: yes
//! X-KV-Secret: yes     whether it has one          X-KV-Cores: 8
//! X-KV-Fields: members=a:8081,..;n=3;vnodes=10     X-KV-Shards: 8
//! X-KV-Dialler: 0      the initiator's core        X-KV-Proof: 64 hex digits, only with a secret
//! X-KV-Speaks: 15      protocol version, in both
//!
//! X-KV-Call: yes    in a request, instead of X-KV-Dialler: the connection carries one membership RPC
//! X-KV-Epoch: 5     in both, from epoch 1 on: the sender's epoch
//! X-KV-Heard: 81..  in both, if there is one: the receiver's latest generation that the sender has seen, in decimal
//! X-KV-Purged: 17.. in both, unless it is 0: the sender may have purged tombstones up to this time (Unix ms)
//! X-KV-Groups: ::   in both heads of an RPC, if there is one: the percent-encoded group separator
//! ```
//!
//! The topology digest decides whether two nodes agree on the placement of replicas. The fields that it covers are sent
//! as well, so that a refusal can name the difference. Only the request carries them, because a 101 follows only if the
//! digests agree. They are truncated at `TOPOLOGY_BYTES_MAX` merely as a safeguard: a node with a longer topology does
//! not start.
//!
//! Both nodes check in the same order: identity, names, the secret, and then the topology. A refusal therefore does not
//! reveal the members to a node that says it has no secret. If only one node has a secret, the handshake fails. That
//! node would not serve the other, and without a stated reason this would look like a network fault.
//!
//! Unknown fields are ignored, because later releases may add some. Known fields are validated strictly, and must not
//! be repeated.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Write};
use std::str::FromStr;

use super::epochs::Generation;
use super::key_groups;
use super::proof::{HandshakeContext, Mac, Role, Secret};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::{RING_NAME_BYTES_MAX, SHARDS_MAX, TOPOLOGY_BYTES_MAX};

/// The HTTP path to which peers connect. It is not for clients.
pub(crate) const PATH: &str = "/internal/peer";
/// The protocol requested in the `Upgrade` field, with the version of its frames.
pub(crate) const PROTOCOL: &str = "kvpeer/1";
/// The protocol version of this release.
pub(crate) const PROTOCOL_VERSION: u16 = 15;
/// The first protocol version in which a scan can ask for the keys with open promises.
pub(crate) const PROTOCOL_VERSION_MARKED_PROMISES: u16 = 15;
/// The first protocol version whose `Cas` can say for how long it has been held back.
pub(crate) const PROTOCOL_VERSION_HELD_CAS: u16 = 15;
/// The first protocol version with fast rounds and fast transactions.
pub(crate) const PROTOCOL_VERSION_FAST_ROUNDS: u16 = 15;
/// The first protocol version in which a change feed has followers, and can leave out the values.
pub(crate) const PROTOCOL_VERSION_FOLLOWERS: u16 = 15;
/// The first protocol version whose nodes place receipts, hide them from clients, and can raise a lock.
pub(crate) const PROTOCOL_VERSION_RECEIPTS: u16 = 15;
/// The first protocol version in which one message reads many keys.
pub(crate) const PROTOCOL_VERSION_MULTI_READS: u16 = 15;
/// The oldest protocol version that a node accepts, which is that of the previous release.
pub(crate) const PROTOCOL_VERSION_MIN: u16 = 14;
/// What to do about a member whose protocol version is below [`PROTOCOL_VERSION_MIN`].
const UPGRADE_ADVICE: &str = "upgrade all members to 0.18.0 first, or stop all nodes and upgrade them together";

/// The beginning of the text of a topology [`Mismatch`].
pub(crate) const TOPOLOGY_MISMATCH_PREFIX: &str = "topology differs in";

/// What a node says about itself in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hello<'a> {
    /// The ring name of the sender; see [`is_ring_name`].
    pub from: &'a str,
    /// The ring name of the receiver. In a response, that is the initiator.
    pub to: &'a str,
    /// The identity of the sender's data directory.
    pub node: u128,
    /// In a request, the responder's core that should serve the connection. In a response, the core that does, which
    /// differs if the responder has fewer cores than the initiator assumed.
    pub core: u16,
    /// The digest of the sender's topology.
    pub topology: u64,
    /// The text that the digest covers, as `name=value;name=value`. A value may be a list such as `a,b,c`.
    pub fields: &'a str,
    /// A random number that is never used twice.
    pub nonce: u64,
    /// Whether the sender has a cluster secret.
    pub secret: bool,
    /// The sender's protocol version. Releases before 0.5.0 send none, and count as 1.
    pub protocol_version: u16,
    /// The number of the sender's epoch.
    pub epoch: u64,
    /// The receiver's latest generation that the sender has seen.
    pub seen_generation: Option<Generation>,
    /// The sender may have purged tombstones up to this time.
    pub purged_ms: u64,
    /// The sender's partitioner in an RPC. On a link it is ungrouped, because the topology covers the separator.
    pub partitioner: Partitioner,
}

/// The request that opens a connection to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HelloRequest<'a> {
    pub hello: Hello<'a>,
    pub purpose: Purpose,
}

/// What a connection is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A link between members, which this core of the initiator opens.
    Link { initiator_core: u16 },
    /// One membership RPC. Neither node needs to be a member.
    Rpc,
}

/// The response to a [`HelloRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HelloResponse<'a> {
    pub hello: Hello<'a>,
    /// The responder's number of cores, which is at least one.
    pub cores: u16,
    /// The responder's number of shards, which is at least one.
    pub shards: u16,
    /// The responder's proof. It is present if and only if the responder has a secret.
    pub proof: Option<Mac>,
}

/// The error that a head is not a valid handshake. A responder replies 400, or 426 if `field` is `Upgrade`. An
/// initiator closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadHandshake {
    pub field: &'static str,
    pub problem: &'static str,
}

/// The reason why two nodes refuse to serve each other. Its text names both nodes, so that it makes sense in the log of
/// either.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mismatch {
    pub field: Field,
    pub mine: String,
    pub theirs: String,
    /// The ring names of this node and of the other node.
    pub ends: [String; 2],
}

/// The item in which two hellos disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// The other node meant to reach a different node than this one.
    Dialled,
    /// This node meant to reach a different node than the one that has responded.
    Reached,
    /// Both nodes have the same identity: a node has connected to itself, or a data directory was copied.
    Node,
    /// Only one node has a cluster secret.
    Secret,
    /// The named part of the topology differs. The nodes would disagree on replica placement, so each treats the other
    /// as down.
    Topology(String),
}

/// The reason why the initiator closes the connection after a 101.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Mismatch(Mismatch),
    /// The node with this ring name has a different secret, or is not a member.
    Unproven {
        from: String,
    },
}

/// True if the text is a valid ring name: printable ASCII without spaces, and without the separators of name lists.
#[must_use]
pub(crate) fn is_ring_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_graphic() && !b",;".contains(&byte);
    (1..=RING_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(plain)
}

/// Says that the members `old` are too old for the node `new`, and what to do.
pub(crate) fn describe_too_old(old: &str, new: &str) -> String {
    format!("{new} cannot work with the older release of {old}: {UPGRADE_ADVICE}")
}

impl Hello<'_> {
    /// Refuses a sender that is older than the previous release. A later release decides for itself about this one.
    pub(crate) fn check_version(&self) -> Result<(), String> {
        if self.protocol_version < PROTOCOL_VERSION_MIN {
            return Err(describe_too_old(self.from, self.to));
        }
        Ok(())
    }

    /// Appends the fields that requests and responses have in common.
    fn put(&self, head: &mut String) {
        assert!(is_ring_name(self.from) && is_ring_name(self.to), "ring names are checked at start");
        put_field(head, CONNECTION, "Upgrade");
        put_field(head, UPGRADE, PROTOCOL);
        put_field(head, FROM, self.from);
        put_field(head, TO, self.to);
        put_field(head, NODE, format_args!("{:032x}", self.node));
        put_field(head, CORE, self.core);
        put_field(head, TOPOLOGY, format_args!("{:016x}", self.topology));
        put_field(head, NONCE, format_args!("{:016x}", self.nonce));
        put_field(head, SECRET, if self.secret { "yes" } else { "no" });
        put_field(head, SPEAKS, self.protocol_version);
        if self.epoch > 0 {
            put_field(head, EPOCH, self.epoch);
        }
        if let Some(generation) = self.seen_generation {
            put_field(head, HEARD, generation.0);
        }
        if self.purged_ms > 0 {
            put_field(head, PURGED, self.purged_ms);
        }
        if self.partitioner.has_groups() {
            put_field(head, GROUPS, key_groups::encode(self.partitioner));
        }
    }
}

impl<'a> HelloRequest<'a> {
    /// Returns the complete head. `host` is the address that was connected to.
    ///
    /// # Panics
    /// If a name is not a ring name, or `host` or `fields` contain characters that a header field cannot. All of these
    /// are checked at startup.
    #[must_use]
    pub(crate) fn head(&self, host: &str) -> Vec<u8> {
        assert!(is_text(host) && is_text(self.hello.fields), "checked at start");
        let mut head = format!("GET {PATH} HTTP/1.1\r\nHost: {host}\r\n");
        self.hello.put(&mut head);
        put_field(&mut head, FIELDS, truncate_for_head(self.hello.fields));
        match self.purpose {
            Purpose::Link { initiator_core } => put_field(&mut head, DIALLER, initiator_core),
            Purpose::Rpc => put_field(&mut head, CALL, "yes"),
        }
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// Reads the header fields of a request to [`PATH`].
    pub(crate) fn read(
        fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<HelloRequest<'a>, BadHandshake> {
        let fields = HandshakeFields::collect(fields)?;
        let hello = fields.hello()?;
        // Release 0.1.0 names no core. Its request must parse, so that it is told to upgrade.
        let initiator_core = fields.number(DIALLER)?.unwrap_or(0);
        let purpose = if fields.flag(CALL)? { Purpose::Rpc } else { Purpose::Link { initiator_core } };
        Ok(HelloRequest { hello, purpose })
    }
}

impl<'a> HelloResponse<'a> {
    /// Returns the complete 101 head.
    ///
    /// # Panics
    /// If a name is not a ring name, or if `hello.secret` does not match the presence of a proof.
    #[must_use]
    pub(crate) fn head(&self) -> Vec<u8> {
        assert_eq!(self.hello.secret, self.proof.is_some(), "a node with a secret proves it");
        let mut head = String::from("HTTP/1.1 101 Switching Protocols\r\n");
        self.hello.put(&mut head);
        put_field(&mut head, CORES, self.cores);
        put_field(&mut head, SHARDS, self.shards);
        if let Some(mac) = self.proof {
            put_field(&mut head, PROOF, hex::encode(mac));
        }
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// Reads the header fields of a 101.
    pub(crate) fn read(
        fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<HelloResponse<'a>, BadHandshake> {
        let fields = HandshakeFields::collect(fields)?;
        let hello = fields.hello()?;
        let proof = fields.get(PROOF).map(mac_of).transpose()?;
        match (hello.secret, proof) {
            (true, None) => return Err(bad(PROOF, "missing, although X-KV-Secret is yes")),
            (false, Some(_)) => return Err(bad(PROOF, "present, although X-KV-Secret is no")),
            _ => {}
        }
        Ok(HelloResponse {
            hello,
            cores: count_of(CORES, fields.require(CORES)?, u16::MAX)?,
            shards: count_of(SHARDS, fields.require(SHARDS)?, SHARDS_MAX)?,
            proof,
        })
    }

    /// Validates the response on the initiator. Returns the proof to send as the first frame, or `None` if there is no
    /// secret. The initiator's proof is produced only after the responder's has been verified.
    pub(crate) fn accept(&self, mine: &Hello<'_>, secret: Option<&Secret>) -> Result<Option<Mac>, Refusal> {
        assert_eq!(mine.secret, secret.is_some(), "the hello must match the secret");
        check_compatible(mine, &self.hello).map_err(Refusal::Mismatch)?;
        let Some(secret) = secret else {
            return Ok(None);
        };
        let context = HandshakeContext::of(mine, &self.hello);
        let proven = self.proof.is_some_and(|mac| secret.verify(Role::Answerer, &context, &mac));
        if !proven {
            return Err(Refusal::Unproven { from: self.hello.from.to_string() });
        }
        Ok(Some(secret.prove(Role::Dialler, &context)))
    }
}

/// Checks whether two nodes may serve each other. Each node calls this with its own hello and the one that it has
/// received. In the responder's own hello, `to` is the initiator.
pub(crate) fn check_compatible(mine: &Hello<'_>, theirs: &Hello<'_>) -> Result<(), Mismatch> {
    let describe = |has: bool| if has { "a secret" } else { "none" }.to_string();
    let (field, here, there) = if mine.node == theirs.node {
        let node = format!("{:032x}", mine.node);
        (Field::Node, node.clone(), node)
    } else if theirs.to != mine.from {
        (Field::Dialled, mine.from.to_string(), theirs.to.to_string())
    } else if theirs.from != mine.to {
        (Field::Reached, mine.to.to_string(), theirs.from.to_string())
    } else if mine.secret != theirs.secret {
        (Field::Secret, describe(mine.secret), describe(theirs.secret))
    } else if mine.topology != theirs.topology {
        topology_difference(mine, theirs)
    } else {
        return Ok(());
    };
    Err(Mismatch { field, mine: here, theirs: there, ends: [mine.from.to_string(), theirs.from.to_string()] })
}

/// Returns the first topology field that differs, with both values. If none does, returns the digests: the text was
/// then truncated, or the two releases compute the ring differently.
fn topology_difference(mine: &Hello<'_>, theirs: &Hello<'_>) -> (Field, String, String) {
    let (here, there) = (truncate_for_head(mine.fields), theirs.fields);
    let names: Vec<&str> = parts(here).map(|(name, _)| name).collect();
    // The peer's names are looked up only among the few local ones, so a long text from the peer cannot cause quadratic
    // work.
    let foreign = parts(there).map(|(name, _)| name).find(|name| !names.contains(name));
    for name in names.iter().copied().chain(foreign) {
        let (mine, theirs) = (part(here, name), part(there, name));
        if mine != theirs {
            let field = Field::Topology(truncate_for_log(name));
            return match (items_only_in(mine, theirs), items_only_in(theirs, mine)) {
                // The lists have the same items in a different order, so show them in full.
                (here, there) if here == there => (field, truncate_for_log(mine), truncate_for_log(theirs)),
                (here, there) => (field, here, there),
            };
        }
    }
    (Field::Topology("digest".to_string()), format!("{:016x}", mine.topology), format!("{:016x}", theirs.topology))
}

/// Splits `name=value;name=value`.
fn parts(fields: &str) -> impl Iterator<Item = (&str, &str)> {
    fields.split(';').filter_map(|part| part.split_once('='))
}

/// Returns the value of the named part, or an empty string if there is none.
fn part<'a>(fields: &'a str, name: &str) -> &'a str {
    let mut of_name = parts(fields).filter(|(found, _)| *found == name);
    of_name.next().map_or("", |(_, value)| value)
}

/// Returns the items of the first list that the second lacks.
fn items_only_in(list: &str, other: &str) -> String {
    let others: BTreeSet<&str> = other.split(',').collect();
    let lacking: Vec<&str> = list.split(',').filter(|item| !others.contains(item)).collect();
    truncate_for_log(&lacking.join(","))
}

/// Truncates a text for a log line, however long a text the peer has sent.
fn truncate_for_log(text: &str) -> String {
    match text.get(..SHOWN_BYTES_MAX) {
        Some(start) if start.len() < text.len() => format!("{start}.."),
        _ => text.to_string(),
    }
}

/// Truncates the topology text to the length that fits into a head. Printable ASCII can be cut at any byte.
fn truncate_for_head(fields: &str) -> &str {
    fields.get(..TOPOLOGY_BYTES_MAX).unwrap_or(fields)
}

const CONNECTION: &str = "Connection";
const UPGRADE: &str = "Upgrade";
const FROM: &str = "X-KV-From";
const TO: &str = "X-KV-To";
const NODE: &str = "X-KV-Node";
const CORE: &str = "X-KV-Core";
const TOPOLOGY: &str = "X-KV-Topology";
const NONCE: &str = "X-KV-Nonce";
const SECRET: &str = "X-KV-Secret";
const FIELDS: &str = "X-KV-Fields";
const CORES: &str = "X-KV-Cores";
const SHARDS: &str = "X-KV-Shards";
/// Names the core that opened the connection.
const DIALLER: &str = "X-KV-Dialler";
/// Names the sender's protocol version.
pub(crate) const SPEAKS: &str = "X-KV-Speaks";
const CALL: &str = "X-KV-Call";
const EPOCH: &str = "X-KV-Epoch";
const HEARD: &str = "X-KV-Heard";
const PURGED: &str = "X-KV-Purged";
const GROUPS: &str = "X-KV-Groups";
const PROOF: &str = "X-KV-Proof";

/// The fields that must not occur more than once.
const SINGLE: [&str; 18] = [
    FROM, TO, NODE, CORE, TOPOLOGY, NONCE, SECRET, FIELDS, CORES, SHARDS, PROOF, DIALLER, SPEAKS, CALL, EPOCH, HEARD,
    PURGED, GROUPS,
];
const SHOWN_BYTES_MAX: usize = 200;

/// The header fields that the handshake uses.
struct HandshakeFields<'a> {
    values: [Option<&'a str>; SINGLE.len()],
    /// Whether `Connection` names the upgrade. Like `Upgrade`, it is a list that may be split over several fields (RFC
    /// 9110 5.3).
    connection: bool,
    upgrade: bool,
}

impl<'a> HandshakeFields<'a> {
    fn collect(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Result<HandshakeFields<'a>, BadHandshake> {
        let mut found = HandshakeFields { values: [None; SINGLE.len()], connection: false, upgrade: false };
        for (name, value) in fields {
            if name.eq_ignore_ascii_case(CONNECTION) {
                found.connection |= list_contains(value, "Upgrade");
            } else if name.eq_ignore_ascii_case(UPGRADE) {
                found.upgrade |= list_contains(value, PROTOCOL);
            } else {
                found.insert(name, value)?;
            }
        }
        Ok(found)
    }

    fn insert(&mut self, name: &str, value: &'a [u8]) -> Result<(), BadHandshake> {
        let mut slots = SINGLE.into_iter().zip(&mut self.values);
        let Some((name, slot)) = slots.find(|(known, _)| known.eq_ignore_ascii_case(name)) else {
            return Ok(());
        };
        let text = str::from_utf8(value.trim_ascii()).ok();
        let text = text.filter(|text| is_text(text)).ok_or(bad(name, "not printable ASCII"))?;
        match slot.replace(text) {
            None => Ok(()),
            Some(_) => Err(bad(name, "occurs twice")),
        }
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        let mut slots = SINGLE.iter().zip(self.values);
        slots.find(|(known, _)| **known == name).and_then(|(_, value)| value)
    }

    fn require(&self, name: &'static str) -> Result<&'a str, BadHandshake> {
        self.get(name).ok_or(bad(name, "missing"))
    }

    /// Reads an optional decimal number.
    fn number<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, BadHandshake> {
        self.get(name).map(|text| number_of(name, text)).transpose()
    }

    /// Reads an optional `yes` or `no`.
    fn flag(&self, name: &'static str) -> Result<bool, BadHandshake> {
        self.get(name).map_or(Ok(false), |text| flag_of(name, text))
    }

    /// Reads the fields that requests and responses have in common.
    fn hello(&self) -> Result<Hello<'a>, BadHandshake> {
        if !self.connection {
            return Err(bad(CONNECTION, "does not say Upgrade"));
        }
        if !self.upgrade {
            return Err(bad(UPGRADE, "does not name kvpeer/1"));
        }
        let fields = self.get(FIELDS).unwrap_or_default();
        if fields.len() > TOPOLOGY_BYTES_MAX {
            return Err(bad(FIELDS, "too long"));
        }
        Ok(Hello {
            from: name_of(FROM, self.require(FROM)?)?,
            to: name_of(TO, self.require(TO)?)?,
            node: hex_of(NODE, self.require(NODE)?, 32)?,
            core: number_of(CORE, self.require(CORE)?)?,
            topology: hex_of(TOPOLOGY, self.require(TOPOLOGY)?, 16)? as u64,
            fields,
            nonce: hex_of(NONCE, self.require(NONCE)?, 16)? as u64,
            secret: flag_of(SECRET, self.require(SECRET)?)?,
            protocol_version: self.number(SPEAKS)?.unwrap_or(1),
            epoch: self.number(EPOCH)?.unwrap_or(0),
            seen_generation: self.number(HEARD)?.map(Generation),
            purged_ms: self.number(PURGED)?.unwrap_or(0),
            partitioner: match self.get(GROUPS) {
                Some(text) => key_groups::decode(text).ok_or(bad(GROUPS, "not a group separator"))?,
                None => Partitioner::UNGROUPED,
            },
        })
    }
}

/// True if a comma-separated list contains the word, ignoring case.
fn list_contains(value: &[u8], word: &str) -> bool {
    value.split(|&byte| byte == b',').any(|item| item.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
}

/// True if a header field can hold this text.
fn is_text(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn bad(field: &'static str, problem: &'static str) -> BadHandshake {
    BadHandshake { field, problem }
}

fn name_of<'a>(field: &'static str, text: &'a str) -> Result<&'a str, BadHandshake> {
    let problem = bad(field, "not a ring name");
    is_ring_name(text).then_some(text).ok_or(problem)
}

/// Parses a fixed number of lower-case hex digits, which is how nodes write them. `from_str_radix` alone would accept
/// more, such as a sign.
fn hex_of(field: &'static str, text: &str, digits: usize) -> Result<u128, BadHandshake> {
    if text.len() != digits {
        return Err(bad(field, "wrong number of hex digits"));
    }
    let problem = bad(field, "not lower-case hex digits");
    if !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(problem);
    }
    u128::from_str_radix(text, 16).map_err(|_| problem)
}

fn flag_of(field: &'static str, text: &str) -> Result<bool, BadHandshake> {
    match text {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(bad(field, "neither yes nor no")),
    }
}

fn number_of<T: FromStr>(field: &'static str, text: &str) -> Result<T, BadHandshake> {
    let problem = bad(field, "not a number in range");
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(problem);
    }
    text.parse().map_err(|_| problem)
}

fn count_of(field: &'static str, text: &str, max: u16) -> Result<u16, BadHandshake> {
    let count = number_of(field, text)?;
    let problem = bad(field, "out of range");
    (1..=max).contains(&count).then_some(count).ok_or(problem)
}

/// Parses a proof of 64 hex digits, as two big-endian halves.
fn mac_of(text: &str) -> Result<Mac, BadHandshake> {
    let (first, second) = text.split_at_checked(32).ok_or(bad(PROOF, "wrong number of hex digits"))?;
    let mut mac = Mac::default();
    let halves = [hex_of(PROOF, first, 32)?, hex_of(PROOF, second, 32)?];
    for (slot, half) in mac.as_chunks_mut::<16>().0.iter_mut().zip(halves) {
        *slot = half.to_be_bytes();
    }
    Ok(mac)
}

fn put_field(head: &mut String, name: &str, value: impl Display) {
    write!(head, "{name}: {value}\r\n").expect("writing to a string cannot fail");
}

impl Display for BadHandshake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

impl std::error::Error for BadHandshake {}

impl Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mine, theirs) = (&self.mine, &self.theirs);
        let [me, peer] = &self.ends;
        let or_nothing = |text: &str| match text {
            "" => "nothing more".to_string(),
            _ => text.to_string(),
        };
        match &self.field {
            Field::Node => {
                write!(f, "{me} and {peer} are one node, {mine}: it dialled itself, or its data directory was copied")
            }
            Field::Dialled => write!(f, "{peer} dialled {theirs} and reached {mine}"),
            Field::Reached => write!(f, "{me} dialled {mine} and reached {theirs}"),
            Field::Secret => write!(f, "cluster secret: {me} has {mine}, {peer} has {theirs}"),
            Field::Topology(name) => write!(
                f,
                "{TOPOLOGY_MISMATCH_PREFIX} {name}: {me} has {}, {peer} has {}",
                or_nothing(mine),
                or_nothing(theirs)
            ),
        }
    }
}

impl std::error::Error for Mismatch {}

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Mismatch(mismatch) => mismatch.fmt(f),
            Refusal::Unproven { from } => write!(f, "{from} does not know our cluster secret"),
        }
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests;
