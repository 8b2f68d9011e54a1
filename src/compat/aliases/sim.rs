//! The released names of `sim` that have since changed.

pub mod wide {
    pub use crate::sim::scenarios::scale::{ScaleCluster as Wide, *};
}

pub(crate) mod in_plan {
    pub use crate::checker::client::OpMix as Odds;
}

mod methods {
    use crate::sim::plan::Plan;

    impl Plan {
        #[doc(hidden)]
        pub fn asked(&self, node: u16) -> u16 {
            self.target_node(node)
        }
    }
}
