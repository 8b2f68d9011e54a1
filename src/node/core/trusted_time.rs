//! Passes the trusted time of `cluster::trusted_clock` to the shards, and keeps it in the file `TIME`.
//!
//! Each core follows the wall clock on its own, from the state that core 0 has loaded. Only core 0 writes the file. A
//! file that is out of date merely delays the freeing of space, so nothing waits for a write.

use std::path::Path;
use std::time::Duration;

use crate::base::time::{Instant, millis, show_time};
use crate::base::version::Version;
use crate::cluster::trusted_clock::TrustedClock;
use crate::data_dir::time_file;
use crate::node::peer::small_file::SmallFile;
use crate::node::shards::Shards;

/// How often a core that is awake looks for steps of the wall clock. The shards need no reading to distrust one.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How often the file is written. A crash sets the trusted time back by at most this much.
const SAVE_INTERVAL: Duration = Duration::from_mins(1);
/// The least lag of the trusted time that is logged. It is more than an ordinary restart causes.
const LAG_LOGGED: Duration = Duration::from_hours(1);

/// One core's trusted time.
pub(crate) struct TrustedTime {
    /// `None` until all shards of the node are open.
    clock: Option<TrustedClock>,
    file: SmallFile,
    read_at: Instant,
    save_at: Instant,
    is_lag_logged: bool,
}

/// Returns the clock with which all cores start. `newest` is the highest version that the directory knows of.
///
/// Without a usable file, as after a restore, the time of that version is the last that is trusted. An empty directory
/// has nothing to lose, and trusts the wall clock.
pub(crate) async fn load(shards: &Shards, newest: Version) -> TrustedClock {
    let rt = &shards.rt;
    match time_file::read(rt, &shards.data_dir).await {
        Ok(Some(saved)) => return TrustedClock::restore(rt.now(), &saved),
        Ok(None) => {}
        Err(bad) => shards.logger.warn(&format!("{bad}; it is replaced, and expired values may stay a day longer")),
    }
    TrustedClock::new(rt.now(), if newest.wall_ms() == 0 { rt.wall_ms() } else { newest.wall_ms() })
}

impl TrustedTime {
    pub(super) fn new(dir: &Path) -> TrustedTime {
        let file = SmallFile::new(dir.join(time_file::FILE));
        TrustedTime { clock: None, file, read_at: Instant(0), save_at: Instant(0), is_lag_logged: false }
    }

    /// Lets the shards drop data by `clock` from now on.
    pub(crate) fn start(&mut self, shards: &Shards, clock: TrustedClock) {
        let now = shards.rt.now();
        shards.shared.set_trusted_lead_ms(clock.lead_ms());
        shards.shared.wake();
        self.clock = Some(clock);
        self.save_at = now + SAVE_INTERVAL;
        self.file.schedule_write(now);
    }

    pub(crate) fn wake_at(&self) -> Instant {
        self.save_at
    }

    /// Follows the wall clock of this iteration of the event loop. `is_confirmed` is as for [`TrustedClock::observe`].
    #[inline]
    pub(crate) fn poll(&mut self, shards: &Shards, now: Instant, is_confirmed: bool) {
        if now >= self.read_at {
            self.advance(shards, now, is_confirmed);
        }
    }

    #[inline(never)]
    fn advance(&mut self, shards: &Shards, now: Instant, is_confirmed: bool) {
        let Some(clock) = &mut self.clock else {
            return;
        };
        clock.observe(now, shards.wall_ms, is_confirmed);
        shards.shared.set_trusted_lead_ms(clock.lead_ms());
        let is_save_due = now >= self.save_at;
        if is_save_due {
            self.save_at = now + SAVE_INTERVAL;
            self.file.schedule_write(now);
        }
        self.read_at = self.save_at.min(now + READ_INTERVAL);
        if shards.rt.core() != 0 {
            return;
        }
        // A failed write is retried. The shards report a disk that is full or broken.
        self.file.write_if_due(&shards.rt, || time_file::encode(clock.save(now))).ok();
        // This is not done at each reading, because after a start the other members have yet to confirm the clock.
        if is_save_due {
            let warning = lag_warning(clock, now, shards.wall_ms);
            if let Some(warning) = warning.as_ref().filter(|_| !self.is_lag_logged) {
                shards.logger.warn(warning);
            }
            self.is_lag_logged = warning.is_some();
        }
    }

    /// Writes the file at a graceful shutdown.
    pub(crate) async fn save(&mut self, shards: &Shards) {
        let rt = &shards.rt;
        if let Some(clock) = self.clock.as_ref().filter(|_| rt.core() == 0) {
            self.file.write_now(rt, &time_file::encode(clock.save(rt.now()))).await.ok();
        }
    }
}

/// Returns what to log if the trusted time is far behind the wall clock.
fn lag_warning(clock: &TrustedClock, now: Instant, wall_ms: u64) -> Option<String> {
    let trusted_ms = now.ms_with_lead(clock.lead_ms());
    let until_ms = wall_ms + millis(clock.catches_up_at()?.since(now));
    (wall_ms >= trusted_ms + millis(LAG_LOGGED)).then(|| {
        format!(
            "the clock has stepped forward, or the node was off: in case the clock is wrong, values that have expired \
             since {} keep their space until {} at the latest",
            show_time(trusted_ms),
            show_time(until_ms)
        )
    })
}
