//! The released cluster settings, which have a single secret.

use std::time::Duration;

use crate::base::member::NodeId;
use crate::cluster::ring::Topology;
use crate::node::peer::config::{AntiEntropyConfig, ClusterSettings, ReconfigOptions};
use crate::rt::reload::Latest;
use crate::rt::resolve::AddressCache;
use crate::wire::proof::Secret;

macro_rules! released_config {
    ($($field:ident: $type:ty,)*) => {
        /// The cluster settings of a process. Each core gets its own clone.
        #[derive(Clone, Debug)]
        pub struct ClusterConfig {
            $(pub $field: $type,)*
            pub secret: Option<Secret>,
        }

        impl From<ClusterSettings> for ClusterConfig {
            fn from(current: ClusterSettings) -> Self {
                Self { $($field: current.$field,)* secret: current.secrets.map(|all| all.get().first().clone()) }
            }
        }

        impl From<ClusterConfig> for ClusterSettings {
            fn from(released: ClusterConfig) -> Self {
                let secrets = released.secret.map(|only| Latest::new(only.into()));
                Self { $($field: released.$field,)* secrets, is_move_rate_given: false }
            }
        }
    };
}

released_config! {
    topology: Topology,
    me: NodeId,
    addresses: AddressCache,
    write_quorum: u16,
    read_quorum: u16,
    timeout: Duration,
    comparing: AntiEntropyConfig,
    gc_grace: Duration,
    accept: Vec<NodeId>,
    changes: ReconfigOptions,
}
