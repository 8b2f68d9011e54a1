//! Paces background work: a job uses the CPU for a short time quantum, and then pauses for about as long.
//!
//! ```text
//! poll ─ work ─ wait for the disk      poll ─ work ... SLICE ─ pause      poll ─ work ...
//!      └─ counted ─┘ (a pause too)          └─ counted ──────┘
//! ```
//!
//! The pause is necessary because the core's reactor runs only when every task waits, so a core that is never idle
//! handles disk completions late (docs/decisions/0002-yields.md). Only the time since the job was last polled counts,
//! because it uses no CPU while it waits for the disk.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use crate::base::limits::TIME_QUANTUM;
use crate::base::time::{DutyCycle, Instant};
use crate::rt::Rt;

/// The longest pause makes up for a quantum in which the cache has grown by a huge page, which can take 3 ms to clear.
const DUTY_CYCLE: DutyCycle =
    DutyCycle { pause_per_work: 1, pause_min: TIME_QUANTUM, pause_max: TIME_QUANTUM.saturating_mul(20) };

/// Tracks the time quantum of one lane of background jobs.
pub(crate) struct Pace {
    rt: Rt,
    quantum: Duration,
    /// The time at which the job was last polled.
    resumed: Cell<Instant>,
}

impl Pace {
    pub(crate) fn new(rt: &Rt, quantum: Duration) -> Pace {
        Pace { rt: rt.clone(), quantum, resumed: Cell::new(rt.now()) }
    }

    /// Runs a job that calls `yield_if_due` on this pace.
    pub(crate) async fn drive<T>(&self, job: impl Future<Output = T>) -> T {
        let mut job = pin!(job);
        poll_fn(|cx| {
            self.resumed.set(self.rt.now());
            job.as_mut().poll(cx)
        })
        .await
    }

    /// Pauses if the time quantum is used up. A job should call this after every few microseconds of work. If
    /// `is_urgent` returns true, because writers are waiting for the job, it only yields once to the other tasks of the
    /// core.
    pub(crate) async fn yield_if_due(&self, is_urgent: impl FnOnce() -> bool) {
        let worked = self.rt.now() - self.resumed.get();
        if worked >= self.quantum {
            if is_urgent() {
                self.rt.yield_now().await;
            } else {
                self.rt.sleep(DUTY_CYCLE.pause_after(worked)).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::sim::World;

    #[test]
    fn cpu_time_causes_a_pause_but_io_wait_does_not() {
        let world = World::new(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            let pace = Pace::new(&rt, TIME_QUANTUM);
            let job = async {
                rt.sleep(Duration::from_millis(10)).await;
                let idle = rt.now();
                pace.yield_if_due(|| false).await;
                assert_eq!(rt.now(), idle, "waiting for the disk does not count as work");
                // Simulated work takes no time, so pretend that the job was resumed two quanta ago.
                pace.resumed.set(Instant(idle.0 - 2 * TIME_QUANTUM.as_nanos() as u64));
                pace.yield_if_due(|| true).await;
                assert!(rt.now() - idle < TIME_QUANTUM, "an urgent job only yields");
                for worked in [2 * TIME_QUANTUM, Duration::from_millis(3)] {
                    let before = rt.now();
                    pace.resumed.set(Instant(before.0 - worked.as_nanos() as u64));
                    pace.yield_if_due(|| false).await;
                    assert!(rt.now() - before >= worked);
                }
            };
            pace.drive(job).await;
        });
    }
}
