//! The client API: the HTTP server that turns the bytes of a socket into requests, and their outcomes into responses.
//!
//! ```text
//!  socket ─▶ conn ─▶ request: check access (auth), find the route, validate the body ─▶ operations ─▶ coordinator
//!     ▲                                                                                                   │
//!     └─── conn: send ◀── operations, response: encode ◀── conn: restore the request order ◀──────────────┘
//! ```
//!
//! `conn` only reads requests and writes responses in order. What a request does is in `operations`.
//!
//! All of this runs within one iteration of the core's event loop, which provides the sockets, the coordinator and the
//! buffers. There are no tasks and no timers here.
//!
//! Other modules decide where a key is stored and how many replicas must agree (the coordinator), and find out which
//! sockets are ready (the event loop). A link from a peer begins as a connection here, and is transferred to the
//! `replica` module after its HTTP upgrade.

pub(crate) mod auth;
pub(super) mod conn;
pub(crate) mod monitor;
mod operations;
pub(super) mod overload;
pub(crate) mod prefix_rules;
pub mod request;
pub(crate) mod response;
mod ui;
