//! The released names of `base` that have since changed.

pub mod durations {
    pub use crate::base::histogram::LatencyHistogram as Durations;
}

pub mod fields {
    pub use crate::base::row_meta::{RowMeta as Fields, *};
}

pub mod follow {
    pub use crate::base::changefeed::{
        FeedPosition as Position, FeedRequest as Follow, FeedResponse as Followed, WatchedKeys as Keys,
    };
}

pub mod level {
    pub use crate::base::consistency::GlobalLevel as Level;
}

pub mod planted {
    pub use crate::base::injected_bugs::{
        CAS_BUGS as ORDER_BUGS, DISK_SPACE_BUGS as ROOM_BUGS, inject as plant, is_active as is, *,
    };
}

pub mod sealed {
    pub use crate::base::checksummed::{InvalidFile as Bad, *};
}

pub(crate) mod in_budget {
    pub use crate::base::budget::WaitQueue as Turns;
}

pub(crate) mod in_limits {
    pub use crate::base::limits::{
        ANTI_ENTROPY_AGE_MIN as COMPARE_AGE_MIN, ANTI_ENTROPY_PAGE_BYTES_MAX as COMPARE_BYTES_MAX,
        ANTI_ENTROPY_PAGE_ROWS as COMPARE_ROWS, ANTI_ENTROPY_PAGES_MAX as COMPARE_PAGES_MAX,
        ANTI_ENTROPY_VERSIONS_MAX as COMPARE_HEADS_MAX, CERTIFICATE_EXPIRY_WARNING as CERTIFICATE_NOTICE,
        CHANGE_REQUEST_BYTES_MAX as ORDER_BYTES_MAX, CLOCK_SKEW_LOGGED as CLOCK_SKEW_TOLD,
        EPOCH_RPC_BYTES_MAX as QUESTION_BYTES_MAX, FEED_WAIT as FOLLOW_WAIT,
        FEED_WAIT_RESPONSE_BYTES as FOLLOW_SMALL_BYTES, FEED_WAITERS_BYTES_MAX as FOLLOWERS_BYTES_MAX,
        LOOP_ITERATION_BUDGET as TURN_BUDGET, MEMBER_STATUS_BYTES_MAX as VITALS_BYTES_MAX,
        MEMORY_WAIT_TIMEOUT as ROOM_PATIENCE, SHUTDOWN_DRAIN_PERIOD as STOP_NOTICE,
        SMALL_REQUEST_BYTES_MAX as HELD_BYTES_FREE, TIME_QUANTUM as SLICE, WATCH_EXPIRIES_MAX as WATCH_ENDS_MAX,
        WATCH_HEARTBEAT as WATCH_BEAT, WATCH_RESYNC_PAUSE as WATCH_RESTATE_PAUSE,
        WATCHDOG_TIMEOUT as WATCHDOG_PATIENCE,
    };

    /// A fixed limit of the first release, which the memory budget has replaced.
    pub const HELD_BYTES_PER_CORE_MAX: usize = 1 << 30;
    /// A fixed limit of the first release, which the memory budget has replaced.
    pub const PEER_QUEUE_BYTES_MAX: usize = 96 << 20;
}

mod methods {
    use crate::base::budget::{Budget, WaitQueue};
    use crate::base::condition::Condition;
    use crate::base::consistency::{ConsistencyLevel, GlobalLevel};
    use crate::base::record::{Entry, OwnedEntry, State};
    use crate::base::row_meta::RowMeta;
    use crate::base::slices::Slices;
    use crate::base::version::{Clock, Version};
    use std::time::Duration;

    impl Budget {
        #[doc(hidden)]
        pub fn least(cores: usize, shards: u16) -> u64 {
            Self::min_limit(cores, shards)
        }
    }

    impl WaitQueue {
        #[doc(hidden)]
        pub fn call(&mut self) -> Option<u64> {
            self.grant_next()
        }

        #[doc(hidden)]
        pub fn count_others(&mut self, delta: i64) {
            self.add_unreserved(delta)
        }

        #[doc(hidden)]
        pub fn give_back(&mut self, bytes: u64) {
            self.release(bytes)
        }
    }

    impl Condition {
        #[doc(hidden)]
        pub fn of_word(text: &[u8]) -> Option<Condition> {
            Self::parse(text)
        }
    }

    impl GlobalLevel {
        #[doc(hidden)]
        pub fn of_word(text: &[u8]) -> Option<GlobalLevel> {
            GlobalLevel::of(ConsistencyLevel::parse(text)?)
        }
    }

    impl<'a> Entry<'a> {
        #[doc(hidden)]
        pub fn remains(&self, now_ms: u64) -> Option<OwnedEntry> {
            self.expiry_tombstone(now_ms)
        }

        #[doc(hidden)]
        pub fn shown(&self, now_ms: u64) -> (Entry<'a>, Option<u64>) {
            self.client_view(now_ms)
        }

        #[doc(hidden)]
        pub fn unwrapped(&self) -> (RowMeta, State<'a>) {
            self.split_meta()
        }
    }

    impl RowMeta {
        #[doc(hidden)]
        pub fn ending(ttl: Option<Duration>, state: State<'_>, now_ms: u64) -> RowMeta {
            Self::with_ttl(ttl, state, now_ms)
        }
    }

    impl Slices {
        #[doc(hidden)]
        pub fn meets(&self, other: &Slices) -> bool {
            self.intersects(other)
        }
    }

    impl Clock {
        #[doc(hidden)]
        pub fn reached(&self) -> Version {
            self.current()
        }

        #[doc(hidden)]
        pub fn stamp(&mut self, wall_ms: u64) -> Version {
            self.next_version(wall_ms)
        }

        #[doc(hidden)]
        pub fn stamp_beyond(&self, seen: Version, random: u64) -> Version {
            self.version_above(seen, random)
        }
    }

    impl Version {
        #[doc(hidden)]
        pub fn has_fields(self) -> bool {
            self.has_meta()
        }

        #[doc(hidden)]
        pub fn with_fields(self, has_meta: bool) -> Version {
            self.with_meta(has_meta)
        }
    }
}
