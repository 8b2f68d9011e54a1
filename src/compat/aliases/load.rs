//! The released names of `load` that have since changed.

pub use crate::checker::response as answer;
pub use crate::remote::once;

pub mod source {
    pub use crate::load::generator::{RequestGenerator as Source, RequestInfo as Asked, *};
}

pub mod tally {
    pub use crate::load::stats::{OpStats as OpTally, RequestStats as Tally, ResponseResult as Ending, *};
}

pub mod clients {
    pub use crate::checker::live::{
        Observations as Watched, find_cluster_mismatch as strangers, is_checkable as is_telling,
        replication_factor_of as copies_of, *,
    };
}

pub mod verify {
    pub use crate::checker::live::{
        Observations as Watched, find_cluster_mismatch as strangers, is_checkable as is_telling,
        replication_factor_of as copies_of, *,
    };
}

pub mod history {
    pub use crate::checker::history::*;
    pub use crate::checker::record::{Anomaly as Unexplained, ReadKind as How, ReadResult as Seen, RecordedOp as Act};
}

pub(crate) mod in_drive {
    pub use crate::load::drive::ThreadReport as Told;
}

pub(crate) mod in_phases {
    pub use crate::load::phases::PhaseTimes as Marks;
}

pub(crate) mod in_plan {
    pub use crate::load::plan::{KeySpace as Space, WorkloadOp as Act};
}

pub(crate) mod in_report_fail_if {
    pub use crate::load::report::fail_if::{ConditionParseError as Refused, TriggeredCondition as Held};
}

pub(crate) mod in_report_json {
    pub use crate::load::report::json::OpReport as Kind;
}

pub(crate) mod in_report {
    pub use crate::load::report::bottleneck as blame;
}

pub(crate) mod in_session {
    pub use crate::load::session::PendingRequest as Waiting;
}

pub(crate) mod in_template {
    pub use crate::load::template::PlaceholderValues as Filling;
}

pub(crate) mod in_worker {
    pub use crate::load::worker::SocketAction as Todo;
}

mod methods {
    use crate::base::time::Instant;
    use crate::http::client::Answer;
    use crate::load::generator::{RequestGenerator, RequestInfo};
    use crate::load::report::json::{Latencies, OpReport};
    use crate::load::session::{PendingRequest, Session};
    use crate::load::stats::{RequestStats, ResponseResult};
    use crate::load::template::Template;

    impl<'a> RequestGenerator<'a> {
        #[doc(hidden)]
        pub fn judge(&self, asked: RequestInfo, answer: &Answer<'_>) -> ResponseResult {
            self.validate(asked, answer)
        }
    }

    impl OpReport {
        #[doc(hidden)]
        pub fn judged(&self) -> &Latencies {
            self.headline_latencies()
        }
    }

    impl Session {
        #[doc(hidden)]
        pub fn asked(&mut self, waiting: PendingRequest) {
            self.push_pending(waiting)
        }

        #[doc(hidden)]
        pub fn hear(&mut self, now: Instant) {
            self.record_first_byte(now)
        }
    }

    impl RequestStats {
        #[doc(hidden)]
        pub fn hear(&mut self, status: u16, body: &[u8]) {
            self.record_error_body(status, body)
        }
    }

    impl Template {
        #[doc(hidden)]
        pub fn has_places(&self) -> bool {
            self.has_placeholders()
        }
    }
}
