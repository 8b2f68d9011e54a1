//! The released names of `checker` that have since changed.

pub(crate) mod in_root {

    pub mod judge {
        pub use crate::checker::{response as answer, *};

        pub mod ask {
            pub use crate::checker::request::{ClientRequest as Asking, Operation as Ask, *};
        }

        pub mod client {
            pub use crate::checker::client::{ClientConfig as Terms, OpMix as Odds, *};
        }

        pub mod contender {
            pub use crate::checker::cas_workload::{CasOp as Bid, CasWorkload as Contender, *};
        }

        pub mod history {
            pub use crate::checker::history::*;
            pub use crate::checker::record::{
                Anomaly as Unexplained, ReadKind as How, ReadResult as Seen, RecordedOp as Act,
            };
        }

        pub mod live {
            pub use crate::checker::live::{
                Observations as Watched, find_cluster_mismatch as strangers, is_checkable as is_telling,
                replication_factor_of as copies_of, *,
            };
        }

        pub mod record {
            pub use crate::checker::record::{
                Anomaly as Unexplained, ReadKind as How, ReadResult as Seen, RecordedOp as Act, *,
            };
        }

        pub mod register {
            pub use crate::checker::linearizability::{CallResult as Told, Tolerance as Leeway, *};
        }

        pub mod wording {
            pub use crate::checker::encoding::{Encoding as Wording, *};
        }
    }
}

mod methods {
    use crate::base::time::Instant;
    use crate::checker::cas_workload::{CasOp, CasWorkload};
    use crate::checker::client::Client;
    use crate::checker::linearizability::Call;
    use crate::checker::live::Plan;
    use crate::checker::record::{Anomaly, Record};
    use crate::checker::request::ClientRequest;
    use crate::checker::response::Reply;

    impl CasWorkload {
        #[doc(hidden)]
        pub fn note(
            &mut self,
            op: &CasOp,
            argument2: (Instant, Instant),
            reply: &Reply,
        ) -> Result<Option<Call>, String> {
            self.record_reply(op, argument2, reply)
        }
    }

    impl Client {
        #[doc(hidden)]
        pub fn note(
            &mut self,
            op: &ClientRequest,
            invoke: Instant,
            complete: Instant,
            reply: &Reply,
        ) -> Result<Vec<Record>, String> {
            self.record_reply(op, invoke, complete, reply)
        }
    }

    impl Plan {
        #[doc(hidden)]
        pub fn judge(&self, history: &[Record]) -> Result<(), Anomaly> {
            self.check_history(history)
        }

        #[doc(hidden)]
        pub fn judge_across(&self, history: &[Record], moves: bool) -> Result<(), Anomaly> {
            self.check_history_across_changes(history, moves)
        }

        #[doc(hidden)]
        pub fn judge_calls(&self, calls: &[Call]) -> Result<(), Anomaly> {
            self.check_calls(calls)
        }
    }
}
