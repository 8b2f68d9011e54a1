//! The released names of `node` that have since changed.

pub use crate::node::{LogHandler as Journal, repair as healing};

pub mod client {
    pub use crate::node::api::auth::tokens;
    pub use crate::node::api::request::body;

    pub mod admission {
        pub use crate::node::api::auth::access_policy::{AccessPolicy as Admission, *};
    }

    pub mod hosts {
        pub use crate::node::api::auth::access_policy::{AccessPolicy as Door, Origin};
    }
}

pub(crate) mod in_peer_config {
    pub use crate::node::peer::config::{AntiEntropyConfig as Comparing, ReconfigOptions as Changes};
}

pub(crate) mod in_peer {

    pub mod cluster {
        pub use crate::base::consistency::GlobalLevel as Level;
        pub use crate::node::peer::config::{AntiEntropyConfig as Comparing, ClusterConfig as Cluster};
    }
}

mod methods {
    use crate::base::member::NodeId;
    use crate::node::repair::hint_log::{Damaged, HintLog};
    use crate::node::repair::hint_row::Hint;
    use crate::store::WriteRejected;
    use std::rc::Rc;

    impl HintLog {
        #[doc(hidden)]
        pub async fn forget(self: &Rc<Self>, target: NodeId, hints: &[Hint]) -> Result<(), WriteRejected> {
            self.remove(target, hints).await
        }

        #[doc(hidden)]
        pub fn begin_anew(self: &Rc<Self>, damaged: &Damaged) -> bool {
            self.replace_corrupt(damaged)
        }
    }
}
