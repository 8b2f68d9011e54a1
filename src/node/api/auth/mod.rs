//! Access control for the client API: bearer tokens, the Host check and CORS.

pub mod access_policy;
pub mod tokens;
