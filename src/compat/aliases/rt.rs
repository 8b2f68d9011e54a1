//! The released names of `rt` that have since changed.

pub mod early {
    pub use crate::rt::blocking_fs::{AppendFile as Appended, *};
}

pub mod plain {
    pub use crate::rt::threaded::*;

    pub mod threads {
        pub use crate::rt::threaded::threads::{yield_cpu as give_way, *};
    }
}

pub mod reader {
    pub use crate::rt::read_handle::ReadHandle as Reader;
}

pub mod room {
    pub use crate::rt::memory_pool::{MemoryPool as Room, *};
}

pub(crate) mod in_jobs {
    pub use crate::rt::jobs::run_parallel as share_out;
}

pub(crate) mod in_notify {
    pub use crate::rt::notify::ServiceState as News;
}

pub(crate) mod in_reload {
    pub use crate::rt::reload::FileFingerprint as Stamp;
}

pub(crate) mod in_resolve {
    pub use crate::rt::resolve::AddressCache as Book;
}

mod methods {
    use crate::base::time::Instant;
    use crate::rt::blocking_fs::AppendFile;
    use crate::rt::file::Mapped;
    use crate::rt::net::Net;
    use crate::rt::resolve::AddressCache;
    use crate::rt::sim::World;
    use crate::rt::threaded::net::Sockets;
    use crate::rt::tls::Tls;
    use crate::rt::{Rt, memory_pool};
    use std::io;
    use std::net::SocketAddr;
    use std::path::Path;

    impl AppendFile {
        #[doc(hidden)]
        pub fn add(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.append(bytes)
        }

        #[doc(hidden)]
        pub fn cut(&self, bytes: u64) -> io::Result<()> {
            self.truncate(bytes)
        }
    }

    impl Mapped {
        #[doc(hidden)]
        pub fn pass(&self, upto: usize) {
            self.release_before(upto)
        }
    }

    impl Rt {
        #[doc(hidden)]
        pub async fn read_whole(&self, path: &Path) -> io::Result<Vec<u8>> {
            self.read_file(path).await
        }

        #[doc(hidden)]
        pub async fn give_way(&self, is_busy: bool) {
            self.yield_event_loop(is_busy).await
        }

        #[doc(hidden)]
        pub fn ring_trouble(&self) -> Option<String> {
            self.ring_error()
        }

        #[doc(hidden)]
        pub fn room(&self) -> &memory_pool::MemoryPool {
            self.memory_pool()
        }
    }

    impl Net {
        #[doc(hidden)]
        pub fn secured(self, tls: Option<Tls>) -> Net {
            self.with_tls(tls)
        }
    }

    impl AddressCache {
        #[doc(hidden)]
        pub fn doubt(&self, name: usize) {
            self.mark_stale(name)
        }

        #[doc(hidden)]
        pub fn take_wanted(&self) -> Vec<usize> {
            self.take_pending()
        }
    }

    impl World {
        #[doc(hidden)]
        pub fn rested(&self) -> Instant {
            self.last_idle()
        }
    }

    impl Sockets {
        #[doc(hidden)]
        pub fn open_secured(&mut self, number: usize, to: SocketAddr, authority: &str) -> io::Result<()> {
            self.open_tls(number, to, authority)
        }
    }

    impl Tls {
        #[doc(hidden)]
        pub fn end(&self) -> u64 {
            self.expiry()
        }
    }
}
