//! The peer API: inbound links from other members, and the requests that they send to this node as a replica.
//!
//! A member connects to the client port and requests an HTTP upgrade. After the handshake, the connection moves to the
//! core that the member asked for. There, `link` reads the frames, `requests` executes them on the shards, and the
//! replies return over the same link.
//!
//! A peer sends a request to the core that owns its key. If it picks another core, because it has just started or is
//! wrong about this node's number of cores, the request is still served, through the mesh. Rows keep the versions with
//! which they arrive: a replica never assigns one.

pub(super) mod link;
pub(super) mod requests;
