//! Compares every kind of work on every kind of disk with the scheduler and without it.

use std::time::Duration;

use super::disks::{self, Model};
use super::machine::{Figures, Outcome, Setup, Work, run};
use crate::base::test_size::sized;
use crate::rt::disk::{DiskLimits, DiskSettings};

const READERS: usize = 32;
const COLD_READS: Work = Work {
    readers: READERS,
    has_large_values: false,
    reads: 0.0,
    writes: 0.0,
    compacts: false,
    is_urgent: false,
    warms: false,
};

/// Returns the kinds of work. Beside other work, reads and writes each take a sixth of the operations.
fn works(disk: Model) -> [Work; 4] {
    let rate = (disk.operations / 6.0).min(1000.0);
    [
        COLD_READS,
        Work { writes: 6.0 * rate, ..Work::default() },
        Work { writes: rate, ..COLD_READS },
        Work { reads: rate, writes: rate, compacts: true, ..Work::default() },
    ]
}

fn setup(disk: Model, cores: usize, work: Work, seconds: f64) -> Setup {
    Setup { disk, cores, cpu_delay: 0.00005, work, seconds, seed: 1 }
}

fn schedule(setup: Setup, limits: Option<DiskLimits>) -> Outcome {
    run(setup, Some(DiskSettings { limits, commit_interval: Duration::from_millis(5) }))
}

fn keeps(on: Figures, off: Figures, rate_min: f64, p99_max: f64) -> bool {
    on.rate >= rate_min * off.rate && on.p99 <= p99_max * off.p99
}

fn is_harmless(on: Outcome, off: Outcome) -> bool {
    let do_writes_gain = on.writes.mean < 0.8 * off.writes.mean;
    let (rate_min, p99_max) = if do_writes_gain { (0.6, 2.0) } else { (0.9, 1.25) };
    keeps(on.reads, off.reads, rate_min, p99_max) && keeps(on.writes, off.writes, 0.9, 1.25)
}

/// Checks one row of the table, with an estimated limit and, on a steady disk, with stated limits.
fn check(setup: Setup, must_estimate_benefit: bool) {
    let Setup { disk, cores, work, .. } = setup;
    let off = run(setup, None);
    let has_rivals = work.writes > 0.0 && (work.readers > 0 || work.compacts);
    let quiet = has_rivals.then(|| run(Setup { work: Work { writes: work.writes, ..Work::default() }, ..setup }, None));
    for limits in std::iter::once(None).chain(disk.limits().map(Some)) {
        let on = schedule(setup, limits);
        let row = format!("{}, {cores} cores, {work:?}, {limits:?}\n on: {on:?}\noff: {off:?}", disk.name);
        assert!(is_harmless(on, off), "harm: {row}");
        let compaction_min = if limits.is_some() || disk.name == disks::LARGE_OPERATIONS.name { 0.8 } else { 0.65 };
        assert!(on.compaction_rate >= compaction_min * off.compaction_rate, "slow compaction: {row}");
        if let Some(quiet) = quiet.filter(|_| limits.is_some() || must_estimate_benefit) {
            assert!(on.writes.p99 <= 5.0 * quiet.writes.p99, "no benefit: {row}\nquiet: {quiet:?}");
        }
    }
}

#[test]
#[ignore = "long run"]
fn the_scheduler_harms_no_work_on_any_disk_and_protects_writes_on_steady_ones() {
    let few = [disks::VOLUME, disks::LARGE_OPERATIONS, disks::CACHED];
    for &disk in sized(&few[..], &disks::ALL[..]) {
        for &cores in sized(&[16][..], &[1, 16][..]) {
            for work in works(disk) {
                // A fast disk makes enough transfers in less time.
                let seconds =
                    if disk.operations > 3000.0 { sized(0.5, 4.0) } else { sized(4500.0 / disk.operations, 60.0) };
                // The estimate takes a third of a second, which is too much for the p99 of a short run.
                check(setup(disk, cores, work, seconds), disk.name == disks::VOLUME.name && seconds >= 60.0);
            }
        }
    }
}

#[test]
fn logs_that_could_fill_the_disk_do_not_crowd_out_reads() {
    let setup = setup(disks::VOLUME, 16, Work { writes: 3000.0, ..COLD_READS }, 2.0);
    let off = run(setup, None);
    for limits in [None, disks::VOLUME.limits()] {
        let on = schedule(setup, limits);
        assert!(is_harmless(on, off), "{limits:?}\n on: {on:?}\noff: {off:?}");
    }
}

#[test]
fn a_few_reads_are_not_harmed_where_the_logs_alone_fill_the_disk() {
    for disk in [disks::VOLUME, disks::LARGE_OPERATIONS] {
        let work = Work { reads: 50.0, writes: 3.0 * disk.operations, ..Work::default() };
        let setup = setup(disk, 16, work, sized(4.0, 30.0));
        let (on, off) = (schedule(setup, None), run(setup, None));
        assert!(is_harmless(on, off), "{}\n on: {on:?}\noff: {off:?}", disk.name);
    }
}

#[test]
fn reads_leave_warming_its_share_even_without_writes() {
    let work = Work { readers: 64, warms: true, ..Work::default() };
    let on = schedule(setup(disks::VOLUME, 1, work, 3.0), None);
    assert!((0.25..0.7).contains(&(on.reads.rate / disks::VOLUME.operations)), "{on:?}");
}

#[test]
fn a_limit_proves_itself_against_a_queue_that_is_longer_than_its_trial() {
    // A few multi-gets make hundreds of reads at once.
    for readers in [400, 1000] {
        let setup = setup(disks::VOLUME, 1, Work { readers, writes: 3000.0, ..Work::default() }, 6.0);
        let (on, off) = (schedule(setup, None), run(setup, None));
        assert!(is_harmless(on, off) && on.writes.mean < off.writes.mean / 4.0, "{readers}\n on: {on:?}\noff: {off:?}");
    }
}

#[test]
#[ignore = "long run"]
fn short_pauses_of_the_disk_neither_lift_a_limit_nor_lower_it_ever_further() {
    for seed in 1..=sized(1, 5) {
        let run_both = |pause, readers, writes| {
            let work = Work { readers, writes, ..Work::default() };
            let setup = Setup { seed, ..setup(Model { pause, ..disks::VOLUME }, 1, work, 20.0) };
            (schedule(setup, None), run(setup, None))
        };
        let (on, off) = run_both(0.008, 400, 3000.0);
        assert!(on.writes.mean < off.writes.mean / 10.0, "seed {seed}\n on: {on:?}\noff: {off:?}");
        let (on, off) = run_both(0.016, 64, 20.0);
        assert!(is_harmless(on, off), "seed {seed}\n on: {on:?}\noff: {off:?}");
    }
}

#[test]
fn saturation_is_reported_if_requests_wait_for_the_disk_and_not_for_the_cpu() {
    for (disk, cpu_delay, is_saturated) in [
        (disks::FEW_OPERATIONS, 0.0, true),
        (disks::SLICES, 0.0, true),
        (disks::CACHED, 0.0, false),
        (disks::UNLIMITED, 0.005, false),
    ] {
        let outcome = schedule(Setup { cpu_delay, ..setup(disk, 1, COLD_READS, 3.0) }, None);
        assert_eq!(outcome.is_saturated, is_saturated, "{}", disk.name);
    }
}

#[test]
#[ignore = "long run"]
fn a_latency_that_has_risen_for_good_becomes_the_usual_one() {
    // The work begins at 3 s. In the last two cases, a hiccup ends at about the time at which its limit is tried.
    for early_latencies in [&[(3.0, 0.0002)][..], &[(3.0, 0.0002), (3.8, 0.02)], &[(3.0, 0.0002), (3.9, 0.02)]] {
        let work = Work { readers: 16, writes: 20.0, ..Work::default() };
        let setup = setup(Model { early_latencies, ..disks::CACHED }, 1, work, 60.0);
        let (on, off) = (schedule(setup, None), run(setup, None));
        assert!(on.reads.rate >= 0.9 * off.reads.rate && !on.is_saturated, "{early_latencies:?}\n{on:?}\n{off:?}");
    }
}

#[test]
#[ignore = "long run"]
fn lasting_saturation_stays_reported() {
    for disk in [disks::VOLUME, disks::FEW_OPERATIONS, disks::LARGE_OPERATIONS, disks::SLICES] {
        for cores in [1, 16] {
            for work in [COLD_READS, works(disk)[2], Work { writes: disk.operations, ..COLD_READS }] {
                let outcome = schedule(setup(disk, cores, work, sized(10.0, 60.0)), None);
                assert!(outcome.is_saturated, "{}, {cores} cores, {work:?}", disk.name);
            }
        }
    }
}

#[test]
#[ignore = "long run"]
fn guaranteed_shares_leave_the_log_its_part_of_stated_limits() {
    for disk in [disks::VOLUME, disks::FEW_OPERATIONS, disks::LARGE_OPERATIONS, disks::SLICES] {
        for cores in [1, 16] {
            let [_, _, beside_reads, _] = works(disk);
            let quiet_work = Work { writes: beside_reads.writes, ..Work::default() };
            let seconds = sized(4500.0 / disk.operations, 60.0);
            let quiet = run(setup(disk, cores, quiet_work, seconds), None);
            for (is_urgent, warms) in [(true, false), (false, true), (true, true)] {
                let work = Work { compacts: true, is_urgent, warms, ..beside_reads };
                let on = schedule(setup(disk, cores, work, seconds), disk.limits());
                let row = format!("{}, {cores} cores, {work:?}\n   on: {on:?}\nquiet: {quiet:?}", disk.name);
                assert!(on.writes.p99 <= 5.0 * quiet.writes.p99, "no benefit: {row}");
                assert!(on.reads.rate >= 0.1 * disk.operations && on.compaction_rate > 0.0, "starved: {row}");
            }
        }
    }
}

#[test]
fn saturation_is_reported_for_large_values() {
    for (disk, is_saturated) in [(disks::VOLUME, true), (disks::UNLIMITED, false), (disks::CACHED, false)] {
        let outcome = schedule(setup(disk, 1, Work { has_large_values: true, ..COLD_READS }, 3.0), None);
        assert_eq!(outcome.is_saturated, is_saturated, "{}", disk.name);
    }
}

#[test]
fn saturation_is_reported_for_a_single_log_that_is_throttled() {
    for (disk, is_saturated) in [(disks::FEW_OPERATIONS, true), (disks::VOLUME, false), (disks::CACHED, false)] {
        let outcome = schedule(setup(disk, 1, Work { writes: 1000.0, ..Work::default() }, 60.0), None);
        assert_eq!(outcome.is_saturated, is_saturated, "{}", disk.name);
    }
}

#[test]
#[ignore = "long run"]
fn a_disk_that_has_become_slower_does_not_stay_saturated() {
    let disk = Model { early_latencies: &[(3.0, 0.0002)], jitter: 0.3, ..disks::CACHED };
    let reads = Work { readers: 4, ..Work::default() };
    let writes = Work { writes: 1000.0, ..Work::default() };
    for work in [reads, writes, Work { readers: 4, ..writes }] {
        for limits in [None, disks::VOLUME.limits()] {
            for &cores in sized(&[1][..], &[1, 4, 16][..]) {
                let saturated =
                    [5.0, 60.0].map(|seconds| schedule(setup(disk, cores, work, seconds), limits).is_saturated);
                assert_eq!(saturated, [true, false], "{cores} cores, {work:?}, {limits:?}");
            }
        }
    }
}
