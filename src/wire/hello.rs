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
//! X-KV-Dialler: 0      the initiator's core        X-KV-Replaced: yes   the initiator had another data directory
//! X-KV-Speaks: 11      protocol version, in both   X-KV-Proof: 64 hex digits, only with a secret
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

use super::proof::{HandshakeContext, Mac, Role, Secret};
use crate::base::limits::{RING_NAME_BYTES_MAX, SHARDS_MAX, TOPOLOGY_BYTES_MAX};

/// The HTTP path to which peers connect. It is not for clients.
pub(crate) const PATH: &str = "/internal/peer";
/// The protocol requested in the `Upgrade` field, with the version of its frames.
pub(crate) const PROTOCOL: &str = "kvpeer/1";
/// The first protocol version with row metadata and the messages of [`crate::wire::paxos`].
pub(crate) const PROTOCOL_VERSION_PAXOS: u16 = 2;
/// The first protocol version with the messages of [`crate::wire::watch`].
pub(crate) const PROTOCOL_VERSION_WATCH: u16 = 3;
/// The first protocol version with the messages of [`crate::wire::epochs`].
pub(crate) const PROTOCOL_VERSION_EPOCHS: u16 = 4;
/// The first protocol version with the messages of `protocol::scan`.
pub(crate) const PROTOCOL_VERSION_SCAN_OPTIONS: u16 = 5;
/// The first protocol version whose members skip a slow proposer, and refuse a `Cas` that is meant for a successor.
pub(crate) const PROTOCOL_VERSION_SUCCESSORS: u16 = 6;
/// The first protocol version whose members decide the updates of `wire::protocol::cas`.
pub(crate) const PROTOCOL_VERSION_UPDATES: u16 = 6;
/// The first protocol version whose members can place a chosen number of replicas in each zone.
pub(crate) const PROTOCOL_VERSION_ZONE_REPLICAS: u16 = 6;
/// The first protocol version whose members report a counter's expiry, and decide increments with `if=present`.
pub(crate) const PROTOCOL_VERSION_COUNTER_EXPIRY: u16 = 7;
/// The first protocol version whose members answer a scan with the sizes of values.
pub(crate) const PROTOCOL_VERSION_SCAN_SIZES: u16 = 8;
/// The first protocol version with intents, records and the steps of transactions.
pub(crate) const PROTOCOL_VERSION_TRANSACTIONS: u16 = 8;
/// The first protocol version whose members report the timeline of a shard, and compare only its newer rows.
pub(crate) const PROTOCOL_VERSION_TIMELINE: u16 = 9;
/// The first protocol version whose members keep history.
pub(crate) const PROTOCOL_VERSION_HISTORY: u16 = 9;
/// The first protocol version whose members apply a commit version, make an expiry final, and measure a value.
pub(crate) const PROTOCOL_VERSION_COMMIT_VERSIONS: u16 = 9;
/// The first protocol version whose members report the sizes of prefixes.
pub(crate) const PROTOCOL_VERSION_PREFIX_SIZES: u16 = 9;
/// The first protocol version whose members expect further proofs of the secret on an open link.
pub(crate) const PROTOCOL_VERSION_RENEWED_PROOFS: u16 = 9;
/// The first protocol version whose members give watches durable positions.
pub(crate) const PROTOCOL_VERSION_DURABLE_WATCH: u16 = 10;
/// The first protocol version whose members serve reads with a ballot fence, and report their full shards.
pub(crate) const PROTOCOL_VERSION_FULL_DISKS: u16 = 11;
/// The first protocol version with the messages of `protocol::moving`.
pub(crate) const PROTOCOL_VERSION_PULLS: u16 = 12;
/// The first protocol version whose members read the past within a group of transactions.
pub(crate) const PROTOCOL_VERSION_GROUP_COMMIT: u16 = 12;
/// The protocol version of this release.
pub(crate) const PROTOCOL_VERSION_CURRENT: u16 = PROTOCOL_VERSION_GROUP_COMMIT;

/// The beginning of the text of a topology [`Mismatch`].
pub(crate) const TOPOLOGY_MISMATCH_PREFIX: &str = "topology differs in";
/// The suffix of a topology refusal if the refusing node has met more than half of the members with its own member
/// list.
pub(crate) const MAJORITY_LIST_SUFFIX: &str = "; most members have had this list";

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
}

/// Adds to a request the initiator's core that opens the connection.
pub(crate) fn put_initiator_core(request_head: &mut Vec<u8>, core: u16) {
    append_field(request_head, DIALLER, core);
}

/// Returns the initiator's core that has opened the connection, or `None` for release 0.1.0, which does not send it.
#[must_use]
pub(crate) fn initiator_core<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Option<u16> {
    field(fields, DIALLER)
}

/// Adds to a response that the initiator's data directory was accepted in place of an earlier one.
pub(crate) fn put_replaced(answer_head: &mut Vec<u8>) {
    append_field(answer_head, REPLACED, "yes");
}

/// True if a response says that the initiator's data directory was accepted in place of an earlier one. Releases before
/// 0.3.0 never say so.
#[must_use]
pub(crate) fn is_replaced<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> bool {
    let mut fields = fields.into_iter();
    fields.any(|(name, value)| name.eq_ignore_ascii_case(REPLACED) && value.trim_ascii() == b"yes")
}

/// Adds the sender's protocol version to a request or response head.
pub(crate) fn put_protocol_version(head: &mut Vec<u8>) {
    append_field(head, PROTOCOL_VERSION_FIELD, PROTOCOL_VERSION_CURRENT);
}

/// Returns the protocol version of a head's sender. Releases before 0.5.0 do not send one, and have version 1.
#[must_use]
pub(crate) fn protocol_version<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> u16 {
    field(fields, PROTOCOL_VERSION_FIELD).unwrap_or(1)
}

/// Parses the first header field with the given name. Returns `None` if it is missing or invalid.
pub(super) fn field<'a, T: std::str::FromStr>(
    fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    wanted_name: &str,
) -> Option<T> {
    let mut fields = fields.into_iter();
    let (_, text) = fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted_name))?;
    str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}

/// Appends a field to a head that already ends with its blank line.
pub(super) fn append_field(head: &mut Vec<u8>, name: &str, value: impl Display) {
    let end = head.len() - 2;
    let line = format!("{name}: {value}\r\n");
    head.splice(end..end, line.bytes());
}

/// The response to a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HelloResponse<'a> {
    pub hello: Hello<'a>,
    /// The responder's number of cores, which is at least one.
    pub cores: u16,
    /// The responder's number of shards, which is at least one.
    pub shards: u16,
    /// The responder's proof, which is not verified yet. It is present if and only if the responder has a secret.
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

impl<'a> Hello<'a> {
    /// Returns the complete request head. `host` is the address that was connected to.
    ///
    /// # Panics
    /// If a name is not a ring name, or `host` or `fields` contain characters that a header field cannot. All of these
    /// are checked at startup.
    #[must_use]
    pub(crate) fn request_head(&self, host: &str) -> Vec<u8> {
        assert!(is_text(host) && is_text(self.fields), "checked at start");
        let mut head = format!("GET {PATH} HTTP/1.1\r\nHost: {host}\r\n");
        self.put(&mut head);
        put_field(&mut head, FIELDS, truncate_for_head(self.fields));
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// Returns the complete 101 head for a request that [`check_compatible`] has accepted. It includes the proof
    /// if there is a secret.
    ///
    /// # Panics
    /// If a name is not a ring name, or if `self.secret` does not match the presence of `secret`.
    #[must_use]
    pub(crate) fn answer_head(&self, request: &Hello<'_>, cores: u16, shards: u16, secret: Option<&Secret>) -> Vec<u8> {
        assert_eq!(self.secret, secret.is_some(), "the hello must match the secret");
        let mut head = String::from("HTTP/1.1 101 Switching Protocols\r\n");
        self.put(&mut head);
        put_field(&mut head, CORES, cores);
        put_field(&mut head, SHARDS, shards);
        if let Some(secret) = secret {
            let mac = secret.prove(Role::Answerer, &HandshakeContext::of(request, self));
            let digits: String = mac.iter().map(|byte| format!("{byte:02x}")).collect();
            put_field(&mut head, PROOF, digits);
        }
        head.push_str("\r\n");
        head.into_bytes()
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
    }

    /// Reads the header fields of a request to [`PATH`].
    pub(crate) fn read_request(
        fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Hello<'a>, BadHandshake> {
        HandshakeFields::collect(fields)?.hello()
    }
}

impl<'a> HelloResponse<'a> {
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
const REPLACED: &str = "X-KV-Replaced";
pub(crate) const PROTOCOL_VERSION_FIELD: &str = "X-KV-Speaks";
const PROOF: &str = "X-KV-Proof";

/// The fields that must not occur more than once.
const SINGLE: [&str; 11] = [FROM, TO, NODE, CORE, TOPOLOGY, NONCE, SECRET, FIELDS, CORES, SHARDS, PROOF];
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
            secret: match self.require(SECRET)? {
                "yes" => true,
                "no" => false,
                _ => return Err(bad(SECRET, "neither yes nor no")),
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

fn number_of(field: &'static str, text: &str) -> Result<u16, BadHandshake> {
    let problem = bad(field, "not a number below 65536");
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
