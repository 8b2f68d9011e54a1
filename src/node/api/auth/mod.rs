//! Access control for the client API: bearer tokens and their prefixes, the Host check and CORS.

pub(crate) mod access_policy;
mod schemes;
pub(crate) mod scope;
pub(crate) mod tokens;
