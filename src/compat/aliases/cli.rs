//! The released names of `cli` that have since changed.

pub use crate::base::units;
pub use crate::cli::bench::compare;
pub use crate::cli::commands::{sim, status, verify};
pub use crate::cli::config::{env_file, settings, tls};
pub use crate::cli::offline::{check, salvage};
pub use crate::cli::server::{banner, identity, log, serve};

pub mod cluster {
    pub use crate::cli::config::cluster::{ClusterSetup as Judged, validate as judge, *};
}

pub(crate) mod in_bench {
    pub use crate::cli::args::url;
}

mod methods {
    use crate::cli::server::log::Log;

    impl Log {
        #[doc(hidden)]
        pub fn tell(&self, text: &str) {
            self.notice(text)
        }
    }
}
