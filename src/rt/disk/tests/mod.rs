//! Tests of the scheduler on a simulated disk with the limits of a cloud volume. All times are virtual.

mod disks;
mod machine;
mod rules;
mod table;

use std::path::Path;

use super::*;
use crate::rt::file::Mode;
use crate::rt::sim::World;
use crate::rt::sim::throttle::Limits;

const VOLUME: Limits = Limits { operations_per_second: 3000, bytes_per_second: 125_000_000 };
const SMALL: usize = 4 << 10;
const LARGE: usize = 256 << 10;
const MS: Duration = Duration::from_millis(1);

/// A process with four cores.
struct Machine {
    world: World,
    cores: Vec<Rt>,
}

impl Machine {
    fn new(limits: Option<Limits>) -> Machine {
        let world = World::new(1);
        let cores = world.boot(0, 4);
        world.disk(0).write(Path::new("/file"), &vec![0; LARGE]);
        world.disk(0).slow_down(MS / 2);
        world.disk(0).set_limits(limits);
        for rt in &cores {
            rt.disk().turn_on(DiskSettings { limits: None, commit_interval: 5 * MS });
        }
        let machine = Machine { world, cores };
        machine.latencies(IoClass::Read, 100);
        machine
    }

    /// Starts this many tasks on each core, which read without a pause.
    fn load(&self, class: IoClass, bytes: usize, tasks: usize) {
        for rt in self.cores.iter().flat_map(|rt| vec![rt.clone(); tasks]) {
            rt.clone().spawn(async move {
                let file = rt.open(Path::new("/file"), Mode::Read).await.unwrap();
                loop {
                    file.read_as(class, 0, bytes).await.unwrap();
                }
            });
        }
    }

    /// Makes small transfers one after the other, and returns their latencies in ascending order.
    fn latencies(&self, class: IoClass, count: usize) -> Vec<Duration> {
        let rt = &self.cores[0];
        self.world.run(rt, async {
            let file = rt.open(Path::new("/file"), Mode::Read).await.unwrap();
            let mut latencies = Vec::new();
            for _ in 0..count {
                let began_at = rt.now();
                file.read_as(class, 0, SMALL).await.unwrap();
                latencies.push(rt.now() - began_at);
                rt.sleep(2 * MS).await;
            }
            latencies.sort();
            latencies
        })
    }

    /// Keeps the log in use, without which reads are not held back.
    fn write_log(&self) {
        let rt = self.cores[0].clone();
        self.cores[0].spawn(async move {
            let file = rt.open(Path::new("/file"), Mode::Read).await.unwrap();
            loop {
                file.read_as(IoClass::Log, 0, SMALL).await.unwrap();
                rt.sleep(100 * MS).await;
            }
        });
    }

    fn operations(&self, class: IoClass) -> u64 {
        self.cores.iter().map(|rt| rt.disk().stats(class).operations).sum()
    }

    /// Lets time pass, and returns the transfers per second of a class.
    fn rate(&self, class: IoClass, seconds: u64) -> u64 {
        let before = self.operations(class);
        self.world.run(&self.cores[0], self.cores[0].sleep(Duration::from_secs(seconds)));
        (self.operations(class) - before) / seconds
    }
}

#[test]
fn requests_do_not_queue_behind_background_work_unless_the_scheduler_is_off() {
    for is_on in [true, false] {
        let machine = Machine::new(Some(VOLUME));
        for rt in machine.cores.iter().filter(|_| !is_on) {
            rt.disk().is_on.set(false);
        }
        machine.load(IoClass::Background, LARGE, 3);
        let median = machine.latencies(IoClass::Read, if is_on { 600 } else { 40 });
        let median = median[median.len() / 2];
        assert_eq!(median < 3 * MS, is_on, "{median:?}");
        assert!(machine.rate(IoClass::Background, 1) * LARGE as u64 > VOLUME.bytes_per_second * 3 / 4);
    }
}

#[test]
fn the_log_overtakes_reads_which_keep_the_disk_busy_until_its_limit_is_lifted() {
    let machine = Machine::new(Some(VOLUME));
    let rt = &machine.cores[0];
    machine.load(IoClass::Read, SMALL, 8);
    assert!(machine.rate(IoClass::Read, 3) > 2800);
    assert!(machine.latencies(IoClass::Log, 400)[200] < 2 * MS);
    assert_eq!(rt.disk().saturation(rt.now()), Some(Saturation::Reads));

    machine.world.disk(0).set_limits(None);
    assert!((0..6).any(|_| machine.rate(IoClass::Read, 1) > 12_000));
}

#[test]
fn logs_wait_between_syncs_only_if_they_take_the_disk_from_others() {
    let machine = Machine::new(Some(VOLUME));
    let rt = &machine.cores[0];
    let limits = Some(DiskLimits { operations_per_second: 3000, bytes_per_second: VOLUME.bytes_per_second });
    for rt in &machine.cores {
        rt.disk().turn_on(DiskSettings { limits, commit_interval: 5 * MS });
    }
    assert_eq!(rt.disk().limit(), Some(2850.0));
    machine.load(IoClass::Log, SMALL, 1);
    machine.rate(IoClass::Log, 1);
    assert_eq!(rt.disk().commit_delay(rt, rt.now()), None);
    machine.load(IoClass::Read, SMALL, 8);
    machine.rate(IoClass::Read, 1);
    assert_eq!(rt.disk().commit_delay(rt, rt.now()), Some(5 * MS));
}

#[test]
#[ignore = "long run"]
fn reads_starve_no_other_class() {
    for (class, is_preferred, percent) in [
        (IoClass::Background, false, 7..20),
        (IoClass::Background, true, 50..101),
        (IoClass::Warming, false, 7..20),
        (IoClass::Warming, true, 50..101),
    ] {
        let machine = Machine::new(Some(VOLUME));
        let _urgencies: Vec<_> = machine.cores.iter().filter(|_| is_preferred).map(|rt| rt.disk().urgency()).collect();
        for rt in &machine.cores {
            rt.disk().prefer_warming(is_preferred);
        }
        machine.write_log();
        machine.load(IoClass::Read, SMALL, 16);
        machine.load(class, LARGE, 2);
        let share = machine.rate(class, 2) * LARGE as u64 * 100 / VOLUME.bytes_per_second;
        assert!(percent.contains(&share), "{class:?}: {share} %");
        assert!(machine.rate(IoClass::Read, 1) > 800, "{class:?}");
    }
}

#[test]
fn a_disk_that_becomes_slow_without_a_queue_keeps_no_limit() {
    let machine = Machine::new(None);
    machine.world.disk(0).slow_down(10 * MS);
    machine.write_log();
    machine.load(IoClass::Read, SMALL, 8);
    machine.rate(IoClass::Read, 2);
    assert_eq!(machine.cores[0].disk().limit(), None);
    assert!(machine.rate(IoClass::Read, 1) > 2800);
}

#[test]
fn background_work_that_already_waits_becomes_urgent_too() {
    let world = World::new(1);
    let rt = world.boot(0, 1).remove(0);
    let limits = Some(DiskLimits { operations_per_second: 100, bytes_per_second: VOLUME.bytes_per_second });
    rt.disk().turn_on(DiskSettings { limits, commit_interval: 5 * MS });
    let waited = world.run(&rt, async {
        rt.disk().begin(&rt, IoClass::Log, SMALL).await;
        // These transfers of other cores take two seconds.
        for _ in 0..200 {
            rt.disk().state().arrive(rt.now(), Some(Priority::Background), SMALL);
        }
        let writer = rt.clone();
        rt.spawn(async move {
            writer.sleep(10 * MS).await;
            let _urgency = writer.disk().urgency();
            writer.sleep(5000 * MS).await;
        });
        rt.disk().begin(&rt, IoClass::Background, SMALL).await.waited
    });
    assert!(waited < 100 * MS, "{waited:?}");
}

#[test]
fn probes_find_the_latency_of_a_disk_that_has_become_slower() {
    let machine = Machine::new(None);
    machine.world.disk(0).slow_down(8 * MS);
    machine.load(IoClass::Read, SMALL, 1);
    for (seconds, saturation) in [(5, Some(Saturation::Reads)), (40, None)] {
        machine.rate(IoClass::Read, seconds);
        assert_eq!(machine.cores[0].disk().saturation(machine.world.now()), saturation);
    }
}
