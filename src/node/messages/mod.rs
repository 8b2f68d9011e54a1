//! What the parts of a node send each other, within a core and between cores, and the addresses of their replies.

pub(super) mod address;
pub(crate) mod backup;
pub(crate) mod epoch;
pub(crate) mod mesh;
pub(crate) mod opened_shards;
pub(super) mod outcome;
pub(super) mod purge;
pub(super) mod request_batch;
pub(super) mod status;
pub(crate) mod top;
pub(super) mod waits;
