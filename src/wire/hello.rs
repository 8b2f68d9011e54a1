//! Pure. The handshake: who dials whom, as header fields of an HTTP Upgrade and of its 101.
//!
//! ```text
//! GET /internal/peer HTTP/1.1                      HTTP/1.1 101 Switching Protocols
//! Host: 10.0.0.2:8081                              Connection: Upgrade
//! Connection: Upgrade                              Upgrade: kvpeer/1
//! Upgrade: kvpeer/1                                X-KV-From: b:8081
//! X-KV-From: a:8081    ring name of the sender     X-KV-To: a:8081
//! X-KV-To: b:8081      ring name it dialled        X-KV-Node: 18c7..
//! X-KV-Node: 9f86..    32 hex digits               X-KV-Core: 3
//! X-KV-Core: 3         the core it is for          X-KV-Topology: 00c0..
//! X-KV-Topology: 00c0..  digest, 16 hex digits     X-KV-Nonce: 77aa..
//! X-KV-Nonce: 51ee..   16 hex digits, random       X-KV-Secret: yes
//! X-KV-Secret: yes     whether it has one          X-KV-Cores: 8
//! X-KV-Fields: members=a:8081,..;n=3;vnodes=10     X-KV-Shards: 8
//! X-KV-Dialler: 0      its core that dials         X-KV-Replaced: yes   the dialler had another data directory
//! X-KV-Speaks: 4       in the answer too           X-KV-Proof: 64 hex digits, only with a secret
//! ```
//!
//! The digest decides whether two nodes agree on who owns what; the fields that it covers are sent so that a refusal
//! can name what differs. They stand in the request only: a 101 follows only if the digests agree. The cut at
//! `TOPOLOGY_BYTES_MAX` is a safeguard: a node with a longer topology does not start.
//!
//! Both ends check in one order: identity, names, the secret, then the topology, so that a refusal does not tell the
//! members to a node that says it has no secret. If only one end has a secret there is no connection: that end would
//! not serve the other, and without a reason this would look like a broken network.
//!
//! Unknown fields are ignored (later versions may add some); known ones are checked strictly and come once.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Write};

use super::proof::{Ends, Mac, Role, Secret};
use crate::base::limits::{RING_NAME_BYTES_MAX, SHARDS_MAX, TOPOLOGY_BYTES_MAX};

/// Where peers dial; the route is for them only.
pub const PATH: &str = "/internal/peer";
/// The protocol asked for in `Upgrade`, with the version of its frames.
pub const PROTOCOL: &str = "kvpeer/1";
/// What members speak that know fields and the messages of `order`.
pub const SPEAKS_ORDER: u16 = 2;
/// Those of `observe` as well.
pub const SPEAKS_OBSERVE: u16 = 3;
/// What this version speaks: those of `epochs` too.
pub const SPEAKS_CURRENT: u16 = 4;

/// How the text of a [`Mismatch`] in the topology begins.
pub const DIFFERS: &str = "topology differs in";
/// Ends such a refusal if more than half of the members have been met with the refuser's list.
pub const BACKED: &str = "; most members have had this list";

/// What an end says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    /// Ring name of the sender; see [`is_ring_name`].
    pub from: &'a str,
    /// Ring name of the node it is for: in an answer, the one that dialled.
    pub to: &'a str,
    /// Identity of the sender's data directory.
    pub node: u128,
    /// In the request, the core of the answerer that the connection is for; in the answer, the core that has it
    /// (another one when there are fewer cores than the dialler thought).
    pub core: u16,
    /// Digest of the topology.
    pub topology: u64,
    /// What the digest covers, as `name=value;name=value`; a value may be a list `a,b,c`.
    pub fields: &'a str,
    /// Random, and never used twice.
    pub nonce: u64,
    /// Whether the sender has a cluster secret.
    pub secret: bool,
}

/// Adds to a request which core of the dialler it comes from.
pub fn put_dialler(request_head: &mut Vec<u8>, core: u16) {
    put_last(request_head, DIALLER, core);
}

/// Which core of the dialler a request comes from; `None`: version 0.1.0 does not say.
#[must_use]
pub fn dialler<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Option<u16> {
    field(fields, DIALLER)
}

/// Adds to an answer that the dialler came with another data directory once, and was accepted with this one.
pub fn put_replaced(answer_head: &mut Vec<u8>) {
    put_last(answer_head, REPLACED, "yes");
}

/// Whether an answer says so. Versions before 0.3.0 never do.
#[must_use]
pub fn is_replaced<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> bool {
    let mut fields = fields.into_iter();
    fields.any(|(name, value)| name.eq_ignore_ascii_case(REPLACED) && value.trim_ascii() == b"yes")
}

/// Adds to either head which messages its sender knows.
pub fn put_speaks(head: &mut Vec<u8>) {
    put_last(head, SPEAKS, SPEAKS_CURRENT);
}

/// What the sender of a head speaks; 1: it is of a version before 0.5.0, which does not say.
#[must_use]
pub fn speaks<'a>(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> u16 {
    field(fields, SPEAKS).unwrap_or(1)
}

pub(super) fn field<'a, T: std::str::FromStr>(
    fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    of: &str,
) -> Option<T> {
    let mut fields = fields.into_iter();
    let (_, text) = fields.find(|(name, _)| name.eq_ignore_ascii_case(of))?;
    str::from_utf8(text.trim_ascii()).ok()?.parse().ok()
}

/// Adds a field to a whole head.
pub(super) fn put_last(head: &mut Vec<u8>, name: &str, value: impl Display) {
    let end = head.len() - 2;
    let line = format!("{name}: {value}\r\n");
    head.splice(end..end, line.bytes());
}

/// The answer to a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer<'a> {
    pub hello: Hello<'a>,
    /// Cores of the answerer, at least one.
    pub cores: u16,
    /// Shards of the answerer, at least one.
    pub shards: u16,
    /// Present exactly when it has a secret; not verified yet.
    pub proof: Option<Mac>,
}

/// A head that is not a handshake: answer 400 (or 426 when `field` is `Upgrade`), or hang up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bad {
    pub field: &'static str,
    pub problem: &'static str,
}

/// Why two nodes do not serve each other. The text names both, so that it can be read in either's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub field: Field,
    pub mine: String,
    pub theirs: String,
    /// Ring names of this end and of the other.
    pub ends: [String; 2],
}

/// Where two hellos disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// The other end dialled another node than this one.
    Dialled,
    /// This end dialled another node than the one that answers.
    Reached,
    /// Both ends have the same identity: a node that dialled itself, or a copied data directory.
    Node,
    /// Only one end has a cluster secret.
    Secret,
    /// The named part of the topology: they would own different data, so each counts the other as down.
    Topology(String),
}

/// Why the dialler hangs up after a 101.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Mismatch(Mismatch),
    /// The node with this ring name has a different secret, or is not a member.
    Unproven {
        from: String,
    },
}

/// Whether a text may be a ring name: printable ASCII without blanks, and without the separators of lists of names.
#[must_use]
pub fn is_ring_name(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_graphic() && !b",;".contains(&byte);
    (1..=RING_NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(plain)
}

impl<'a> Hello<'a> {
    /// The whole request; `host` is the address that was dialled.
    ///
    /// # Panics
    /// If a name is not a ring name, or `host` or `fields` hold what a header field cannot: all are checked at start.
    #[must_use]
    pub fn request_head(&self, host: &str) -> Vec<u8> {
        assert!(is_text(host) && is_text(self.fields), "checked at start");
        let mut head = format!("GET {PATH} HTTP/1.1\r\nHost: {host}\r\n");
        self.put(&mut head);
        put_field(&mut head, FIELDS, cut(self.fields));
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// The whole 101 to a request that [`judge`] has accepted, with the proof if there is a secret.
    ///
    /// # Panics
    /// As `request_head`, and if `self.secret` does not say whether there is a secret.
    #[must_use]
    pub fn answer_head(
        &self,
        request: &Hello<'_>,
        cores: u16,
        shards: u16,
        secret: Option<&Secret>,
    ) -> Vec<u8> {
        assert_eq!(self.secret, secret.is_some(), "a hello tells the truth");
        let mut head = String::from("HTTP/1.1 101 Switching Protocols\r\n");
        self.put(&mut head);
        put_field(&mut head, CORES, cores);
        put_field(&mut head, SHARDS, shards);
        if let Some(secret) = secret {
            let mac = secret.prove(Role::Answerer, &Ends::of(request, self));
            let digits: String = mac.iter().map(|byte| format!("{byte:02x}")).collect();
            put_field(&mut head, PROOF, digits);
        }
        head.push_str("\r\n");
        head.into_bytes()
    }

    /// Appends what both heads have in common.
    fn put(&self, head: &mut String) {
        assert!(
            is_ring_name(self.from) && is_ring_name(self.to),
            "ring names are checked at start"
        );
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
    pub fn read_request(
        fields: impl IntoIterator<Item = (&'a str, &'a [u8])>,
    ) -> Result<Hello<'a>, Bad> {
        Fields::collect(fields)?.hello()
    }
}

impl<'a> Answer<'a> {
    /// Reads the header fields of a 101.
    pub fn read(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Result<Answer<'a>, Bad> {
        let fields = Fields::collect(fields)?;
        let hello = fields.hello()?;
        let proof = fields.get(PROOF).map(mac_of).transpose()?;
        match (hello.secret, proof) {
            (true, None) => return Err(bad(PROOF, "missing, although X-KV-Secret is yes")),
            (false, Some(_)) => return Err(bad(PROOF, "present, although X-KV-Secret is no")),
            _ => {}
        }
        Ok(Answer {
            hello,
            cores: count_of(CORES, fields.demand(CORES)?, u16::MAX)?,
            shards: count_of(SHARDS, fields.demand(SHARDS)?, SHARDS_MAX)?,
            proof,
        })
    }

    /// Checks the answer for the dialler, and returns the proof to send as the first frame; `None` without a secret.
    /// That proof leaves only after the other end's has been verified.
    pub fn accept(
        &self,
        mine: &Hello<'_>,
        secret: Option<&Secret>,
    ) -> Result<Option<Mac>, Refusal> {
        assert_eq!(mine.secret, secret.is_some(), "a hello tells the truth");
        judge(mine, &self.hello).map_err(Refusal::Mismatch)?;
        let Some(secret) = secret else {
            return Ok(None);
        };
        let ends = Ends::of(mine, &self.hello);
        let proven = self
            .proof
            .is_some_and(|mac| secret.verify(Role::Answerer, &ends, &mac));
        if !proven {
            return Err(Refusal::Unproven {
                from: self.hello.from.to_string(),
            });
        }
        Ok(Some(secret.prove(Role::Dialler, &ends)))
    }
}

/// Checks whether two nodes may serve each other; each end does so with the hello it got. In the answerer's own hello
/// `to` is whoever dialled.
pub fn judge(mine: &Hello<'_>, theirs: &Hello<'_>) -> Result<(), Mismatch> {
    let says = |has: bool| if has { "a secret" } else { "none" }.to_string();
    let (field, here, there) = if mine.node == theirs.node {
        let node = format!("{:032x}", mine.node);
        (Field::Node, node.clone(), node)
    } else if theirs.to != mine.from {
        (Field::Dialled, mine.from.to_string(), theirs.to.to_string())
    } else if theirs.from != mine.to {
        (Field::Reached, mine.to.to_string(), theirs.from.to_string())
    } else if mine.secret != theirs.secret {
        (Field::Secret, says(mine.secret), says(theirs.secret))
    } else if mine.topology != theirs.topology {
        topology_difference(mine, theirs)
    } else {
        return Ok(());
    };
    Err(Mismatch {
        field,
        mine: here,
        theirs: there,
        ends: [mine.from.to_string(), theirs.from.to_string()],
    })
}

/// The first field whose values differ, with both. The digests if none does: then the text was cut, or the two programs
/// compute the ring differently.
fn topology_difference(mine: &Hello<'_>, theirs: &Hello<'_>) -> (Field, String, String) {
    let (here, there) = (cut(mine.fields), theirs.fields);
    let names: Vec<&str> = parts(here).map(|(name, _)| name).collect();
    // Their names are looked up among ours, which are few: never all of theirs among all of theirs.
    let foreign = parts(there)
        .map(|(name, _)| name)
        .find(|name| !names.contains(name));
    for name in names.iter().copied().chain(foreign) {
        let (mine, theirs) = (part(here, name), part(there, name));
        if mine != theirs {
            let field = Field::Topology(shown(name));
            return match (only(mine, theirs), only(theirs, mine)) {
                // The same items in another order: show the order.
                (here, there) if here == there => (field, shown(mine), shown(theirs)),
                (here, there) => (field, here, there),
            };
        }
    }
    (
        Field::Topology("digest".to_string()),
        format!("{:016x}", mine.topology),
        format!("{:016x}", theirs.topology),
    )
}

/// Splits `name=value;name=value`.
fn parts(fields: &str) -> impl Iterator<Item = (&str, &str)> {
    fields.split(';').filter_map(|part| part.split_once('='))
}

/// The value of that name; empty when there is none.
fn part<'a>(fields: &'a str, name: &str) -> &'a str {
    let mut of_name = parts(fields).filter(|(found, _)| *found == name);
    of_name.next().map_or("", |(_, value)| value)
}

/// What the first list has and the second lacks.
fn only(list: &str, other: &str) -> String {
    let others: BTreeSet<&str> = other.split(',').collect();
    let lacking: Vec<&str> = list
        .split(',')
        .filter(|item| !others.contains(item))
        .collect();
    shown(&lacking.join(","))
}

/// Shortens a text for one line of a log, whatever a peer sends.
fn shown(text: &str) -> String {
    match text.get(..SHOWN_BYTES_MAX) {
        Some(start) if start.len() < text.len() => format!("{start}.."),
        _ => text.to_string(),
    }
}

/// The part that fits a head. Printable ASCII can be cut anywhere.
fn cut(fields: &str) -> &str {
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
const DIALLER: &str = "X-KV-Dialler";
const REPLACED: &str = "X-KV-Replaced";
const SPEAKS: &str = "X-KV-Speaks";
const PROOF: &str = "X-KV-Proof";

/// Fields that come once.
const SINGLE: [&str; 11] = [
    FROM, TO, NODE, CORE, TOPOLOGY, NONCE, SECRET, FIELDS, CORES, SHARDS, PROOF,
];
const SHOWN_BYTES_MAX: usize = 200;

/// The header fields that mean something here.
struct Fields<'a> {
    values: [Option<&'a str>; SINGLE.len()],
    /// `Connection` and `Upgrade` are lists that may come in several fields (RFC 9110 5.3).
    connection: bool,
    upgrade: bool,
}

impl<'a> Fields<'a> {
    fn collect(fields: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Result<Fields<'a>, Bad> {
        let mut found = Fields {
            values: [None; SINGLE.len()],
            connection: false,
            upgrade: false,
        };
        for (name, value) in fields {
            if name.eq_ignore_ascii_case(CONNECTION) {
                found.connection |= lists(value, "Upgrade");
            } else if name.eq_ignore_ascii_case(UPGRADE) {
                found.upgrade |= lists(value, PROTOCOL);
            } else {
                found.keep(name, value)?;
            }
        }
        Ok(found)
    }

    fn keep(&mut self, name: &str, value: &'a [u8]) -> Result<(), Bad> {
        let mut places = SINGLE.into_iter().zip(&mut self.values);
        let Some((name, place)) = places.find(|(known, _)| known.eq_ignore_ascii_case(name)) else {
            return Ok(());
        };
        let text = str::from_utf8(value.trim_ascii()).ok();
        let text = text
            .filter(|text| is_text(text))
            .ok_or(bad(name, "not printable ASCII"))?;
        match place.replace(text) {
            None => Ok(()),
            Some(_) => Err(bad(name, "occurs twice")),
        }
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        let mut places = SINGLE.iter().zip(self.values);
        places
            .find(|(known, _)| **known == name)
            .and_then(|(_, value)| value)
    }

    fn demand(&self, name: &'static str) -> Result<&'a str, Bad> {
        self.get(name).ok_or(bad(name, "missing"))
    }

    /// Reads what requests and answers have in common.
    fn hello(&self) -> Result<Hello<'a>, Bad> {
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
            from: name_of(FROM, self.demand(FROM)?)?,
            to: name_of(TO, self.demand(TO)?)?,
            node: hex_of(NODE, self.demand(NODE)?, 32)?,
            core: number_of(CORE, self.demand(CORE)?)?,
            topology: hex_of(TOPOLOGY, self.demand(TOPOLOGY)?, 16)? as u64,
            fields,
            nonce: hex_of(NONCE, self.demand(NONCE)?, 16)? as u64,
            secret: match self.demand(SECRET)? {
                "yes" => true,
                "no" => false,
                _ => return Err(bad(SECRET, "neither yes nor no")),
            },
        })
    }
}

/// Whether a comma-separated list has this word, in upper or lower case.
fn lists(value: &[u8], word: &str) -> bool {
    value
        .split(|&byte| byte == b',')
        .any(|item| item.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether a header field can hold this text.
fn is_text(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn bad(field: &'static str, problem: &'static str) -> Bad {
    Bad { field, problem }
}

fn name_of<'a>(field: &'static str, text: &'a str) -> Result<&'a str, Bad> {
    let problem = bad(field, "not a ring name");
    is_ring_name(text).then_some(text).ok_or(problem)
}

/// Reads exactly this many lower-case digits, as we write them. `from_str_radix` alone would take more, such as a sign.
fn hex_of(field: &'static str, text: &str, digits: usize) -> Result<u128, Bad> {
    if text.len() != digits {
        return Err(bad(field, "wrong number of hex digits"));
    }
    let problem = bad(field, "not lower-case hex digits");
    if !text
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    {
        return Err(problem);
    }
    u128::from_str_radix(text, 16).map_err(|_| problem)
}

fn number_of(field: &'static str, text: &str) -> Result<u16, Bad> {
    let problem = bad(field, "not a number below 65536");
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(problem);
    }
    text.parse().map_err(|_| problem)
}

fn count_of(field: &'static str, text: &str, max: u16) -> Result<u16, Bad> {
    let count = number_of(field, text)?;
    let problem = bad(field, "out of range");
    (1..=max).contains(&count).then_some(count).ok_or(problem)
}

/// Reads a proof of 64 digits: two halves, the first one first.
fn mac_of(text: &str) -> Result<Mac, Bad> {
    let (first, second) = text
        .split_at_checked(32)
        .ok_or(bad(PROOF, "wrong number of hex digits"))?;
    let mut mac = Mac::default();
    let halves = [hex_of(PROOF, first, 32)?, hex_of(PROOF, second, 32)?];
    for (place, half) in mac.as_chunks_mut::<16>().0.iter_mut().zip(halves) {
        *place = half.to_be_bytes();
    }
    Ok(mac)
}

fn put_field(head: &mut String, name: &str, value: impl Display) {
    write!(head, "{name}: {value}\r\n").expect("a string takes all");
}

impl Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.problem)
    }
}

impl Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mine, theirs) = (&self.mine, &self.theirs);
        let [me, peer] = &self.ends;
        let or_nothing = |text: &str| match text {
            "" => "nothing more".to_string(),
            _ => text.to_string(),
        };
        match &self.field {
            Field::Node => write!(
                f,
                "{me} and {peer} are one node, {mine}: it dialled itself, or its data directory was copied"
            ),
            Field::Dialled => write!(f, "{peer} dialled {theirs} and reached {mine}"),
            Field::Reached => write!(f, "{me} dialled {mine} and reached {theirs}"),
            Field::Secret => write!(f, "cluster secret: {me} has {mine}, {peer} has {theirs}"),
            Field::Topology(name) => write!(
                f,
                "{DIFFERS} {name}: {me} has {}, {peer} has {}",
                or_nothing(mine),
                or_nothing(theirs)
            ),
        }
    }
}

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Mismatch(mismatch) => mismatch.fmt(f),
            Refusal::Unproven { from } => write!(f, "{from} does not know our cluster secret"),
        }
    }
}

#[cfg(test)]
mod tests;
