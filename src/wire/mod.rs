//! Pure. The protocol between nodes: its handshake, frames and messages, and their encoding. Connections are handled
//! elsewhere.
//!
//! The node that opens a connection is the initiator (or dialler), and the node that accepts it is the responder (or
//! answerer).
//!
//! ```text
//!  initiator                                                   responder
//!    | GET /internal/peer, Upgrade: kvpeer/1, identity ----------> |  `HelloRequest`, `hello::check_compatible`
//!    | <--------- 101, identity, proof (or 4xx and a reason)       |  `HelloResponse`
//!    | [Proof] --------------------------------------------------> |  only with a cluster secret; `proof::Secret`
//!    | Ping Write Read Scan Compare, each with an id ------------> |  `frame::next`
//!    | <---- Pong Written Got Digest Page Same .., in any order    |  `frame::put`
//! ```
//!
//! Start reading at `protocol`, which defines the messages and the frame that carries them. [`anti_entropy`] has the
//! fields of a comparison. [`hello`], [`epochs`] and [`proof`] are the handshake and its authentication. `codec`
//! encodes the fields that several groups of messages share.
//!
//! Invariants:
//! - Requests flow only from the initiator to the responder, and replies only the other way. A reply repeats the id of
//!   its request. Each node opens its own connections for its requests, so simultaneous connection attempts never
//!   conflict.
//! - Decoding borrows from the input. Its allocations are bounded by the bytes received, never by a count or length
//!   that those bytes claim.
//! - A request of an unknown kind is answered with `Refused`, and the connection stays open, because nodes of two
//!   releases serve together during an upgrade. Any other unexpected input is a `FrameError` error.
//!
//! This module has no sockets, timeouts, table of requests in flight, HTTP parser or encryption (see `rt::tls`).
//! Without TLS, anyone who can alter bytes in transit can alter frames, because a checksum is not a signature.

pub(crate) mod anti_entropy;
mod codec;
pub(crate) mod epochs;
pub(crate) mod hello;
pub(crate) mod key_groups;
pub(crate) mod proof;
pub(crate) mod protocol;
pub(crate) mod secrets;
pub(crate) mod small_list;

/// A reader for golden files of bytes in hex, in which `#` starts the title of a block.
#[cfg(test)]
pub(crate) mod golden {
    /// Returns each titled block of bytes of a golden file, in order.
    pub(crate) fn blocks(file: &str) -> Vec<(&str, Vec<u8>)> {
        let mut blocks: Vec<(&str, Vec<u8>)> = Vec::new();
        for line in file.lines() {
            if let Some(title) = line.strip_prefix("# ") {
                blocks.push((title, Vec::new()));
                continue;
            }
            let (_, bytes) = blocks.last_mut().expect("a title comes first");
            let words = line.split_whitespace();
            bytes.extend(words.map(|word| u8::from_str_radix(word, 16).expect("two hex digits")));
        }
        blocks
    }
}
