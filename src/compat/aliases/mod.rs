//! The old names of released items that were renamed or moved. No code of this repository uses them.
//!
//! Each layer re-exports its file with a glob, and its module `x` re-exports the part `in_x`.

pub(crate) mod base;
pub(crate) mod checker;
pub(crate) mod cli;
pub(crate) mod cluster;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod node;
pub(crate) mod remote;
pub(crate) mod rt;
pub(crate) mod sim;
pub(crate) mod store;
pub(crate) mod wire;
