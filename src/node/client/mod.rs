//! The client API: the HTTP server that turns the bytes of a socket into requests, and their outcomes into responses.
//!
//! ```text
//!  socket ─▶ conn ─▶ request: check access (auth), find the route, validate the body ─▶ dispatch ─▶ coordinator
//!     ▲                                                                                                 │
//!     └─── responder ◀── response, endpoints: encode ◀── pipeline: restore the request order ◀──────────┘
//! ```
//!
//! All of this runs within one iteration of the core's event loop, which provides the sockets, the coordinator and the
//! buffers. There are no tasks and no timers here.
//!
//! Other modules decide where a key is stored and how many replicas must agree (the coordinator), and find out which
//! sockets are ready (the event loop). A link from a peer begins as a connection here, and is transferred to the
//! `replica` module after its HTTP upgrade.

pub mod admission;
pub(super) mod api;
mod backup;
pub mod body;
pub(super) mod conn;
pub(super) mod context;
mod cursor;
mod dispatch;
pub(super) mod encode;
mod etags;
pub(crate) mod json;
mod metrics;
mod openapi;
pub(super) mod pipeline;
pub(super) mod refusal;
mod responder;
mod reverse;
mod room;
mod routes;
pub(crate) mod rows;
pub(super) mod scan;
mod several;
pub(crate) mod terms;
pub mod tokens;
mod ui;
mod watch;

/// The names that these types had in the first release.
pub mod hosts {
    pub use super::admission::{Admission as Door, Origin};
}
