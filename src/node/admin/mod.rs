//! Operations for the operator: backups, and the status of the node and the cluster.

pub(super) mod backup;
pub(super) mod cluster_status;
pub(super) mod node_status;
