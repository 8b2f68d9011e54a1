//! The released names of `store` that have since changed.

pub use crate::store::wal::replay;
pub use crate::store::{Lookup as Got, WriteRejected as Refused};

pub mod anew {
    pub use crate::store::recovery::reset::{ReopenError as Closed, reset_shard as begin_anew};
}

pub mod rescue {
    pub use crate::store::offline::{
        CheckStats as Seen, KeyRange as Keys, LostWrites as Writes, ShardFiles as Tree, writer_uuid as writer, *,
    };
}

pub mod room {
    pub use crate::store::space::disk_space::DiskSpace as Room;
}

pub mod unreadable {
    pub use crate::store::error::FileError as Unreadable;
}

pub(crate) mod in_completions {
    pub use crate::store::completions::{Completion as Done, WriteFailure as Failed};
}

pub(crate) mod in_format_block {
    pub use crate::store::format::block::StoredEntry as Held;
}

pub(crate) mod in_format {
    pub use crate::store::format::{DAMAGED_SUFFIX as ASIDE_SUFFIX, initial_current as newborn};

    pub mod headless {
        pub use crate::store::format::header_recovery::recover_header as header_of;
    }

    pub mod walk {
        pub use crate::store::format::log_reader::{LogReader as Walk, *};
    }
}

mod methods {
    use crate::base::slices::Slices;
    use crate::rt::Rt;
    use crate::store::format::log_reader::LogReader;
    use crate::store::shared::Shared;
    use crate::store::{Page, ReadError, Store};
    use std::io;
    use std::path::Path;

    impl Store {
        #[doc(hidden)]
        pub async fn snapshot(&self, to: &Path, node: u128) -> io::Result<()> {
            self.checkpoint(to, node).await
        }

        #[doc(hidden)]
        pub fn unclean_bytes(&self) -> u64 {
            self.cleanup_pending_bytes()
        }

        #[doc(hidden)]
        pub fn is_hollow(&self) -> bool {
            self.is_wiped()
        }

        #[doc(hidden)]
        pub fn vouch(&self) -> Result<Page, ReadError> {
            self.check_intact()
        }
    }

    impl<'a> LogReader<'a> {
        #[doc(hidden)]
        pub fn pass_damage(&mut self) -> u64 {
            self.skip_damage()
        }
    }

    impl Shared {
        #[doc(hidden)]
        pub fn give_up(&self, slices: &Slices) {
            self.start_cleanup(slices)
        }

        #[doc(hidden)]
        pub fn limit_tables(&self, bytes: u64) {
            self.limit_table_memory(bytes)
        }

        #[doc(hidden)]
        pub fn queue_requests(&self, rt: &Rt) {
            self.use_request_memory_for_wal_queues(rt)
        }
    }
}
