//! The released names of `wire` that have since changed.

pub mod compare {
    pub use crate::wire::anti_entropy::{KeyVersion as Head, RangeDigest as Sum, RepairFilter as Window, *};
}

pub mod observe {
    pub use crate::wire::watch::WatchMessage as Observe;
}

pub mod order {
    pub use crate::wire::paxos::PaxosMessage as Order;
}

pub(crate) mod in_epochs {
    pub use crate::wire::epochs::{
        EpochMessage as Epochs, Generation as Beat, is_rpc as is_call, put_rpc as put_call,
        put_seen_generation as put_heard, seen_generation as heard,
    };
}

pub(crate) mod in_frame {
    pub use crate::wire::frame::{
        FrameError as Broken, GOAWAY as FAREWELL, UNSOLICITED_ID as UNASKED, next_unauthenticated as next_unproven,
    };
}

pub(crate) mod in_hello {
    pub use crate::wire::hello::{
        BadHandshake as Bad, HelloResponse as Answer, MAJORITY_LIST_SUFFIX as BACKED,
        PROTOCOL_VERSION_CURRENT as SPEAKS_CURRENT, PROTOCOL_VERSION_PAXOS as SPEAKS_ORDER,
        PROTOCOL_VERSION_WATCH as SPEAKS_OBSERVE, TOPOLOGY_MISMATCH_PREFIX as DIFFERS, check_compatible as judge,
        initiator_core as dialler, protocol_version as speaks, put_initiator_core as put_dialler,
        put_protocol_version as put_speaks,
    };
}

pub(crate) mod in_message {
    pub use crate::wire::message::RefusalReason as Why;
}

pub(crate) mod in_proof {
    pub use crate::wire::proof::HandshakeContext as Ends;
}

mod methods {
    use crate::base::record::Entry;
    use crate::base::version::Version;
    use crate::wire::anti_entropy::RepairFilter;
    use crate::wire::message::Message;

    impl RepairFilter {
        #[doc(hidden)]
        pub fn holds(&self, entry: &Entry<'_>) -> bool {
            self.includes(entry)
        }

        #[doc(hidden)]
        pub fn is_young(&self, version: Version) -> bool {
            self.is_recent(version)
        }
    }

    impl<'a> Message<'a> {
        #[doc(hidden)]
        pub fn has_fields(&self) -> bool {
            self.has_row_meta()
        }

        #[doc(hidden)]
        pub fn is_answer(&self) -> bool {
            self.is_reply()
        }
    }
}
