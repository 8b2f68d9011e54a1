//! The deterministic simulated runtime: one thread, one seed, a virtual clock, and disks and a network with injected
//! faults.
//!
//! ```text
//! World ── exec   scheduler, virtual clock, random numbers
//!   │
//!   ├── disk    one drive per node: what a crash may lose (the fault model is in the header of `disk`)
//!   └── net     sockets between all nodes
//!
//! World::boot(node, cores) -> one Rt per core: an incarnation of that node; ends with crash, kill or World
//! ```
//!
//! An incarnation is one run of a node's process. After a crash it never runs again: its tasks are dropped, and every
//! operation on its `Rt` stays pending forever. The next incarnation finds what it left on the drive.
//!
//! The same seed and the same calls give the same history ([`World::trace`]).

#[cfg(test)]
#[path = "../../../tests/support/deadline.rs"]
#[expect(clippy::disallowed_methods, reason = "a real thread watches each test")]
mod deadline;
pub(crate) mod disk;
mod exec;
mod file;
mod inode;
pub(crate) mod net;
mod pages;
mod socket;
pub(crate) mod throttle;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, pending, poll_fn};
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use self::disk::{Disk, Drive};
use self::exec::{Exec, Sleep, Step, TaskWaker};
use self::net::Network;
use super::core_loads::CoreLoads;
use super::disk::{DiskScheduler, SharedDisk};
use super::memory_pool::MemoryPool;
use super::stop::Stop;
use super::{BoxedTask, Inner, Rt};
use crate::base::time::Instant;

pub(super) use self::file::File;
pub(super) use self::socket::{Detached, Net};

/// Virtual wall clock at the start of the world: 2023-11-14, with thirteen digits like any real time.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// What a wall clock without skew shows at this time.
pub(crate) fn wall_ms_at(now: Instant) -> u64 {
    EPOCH_MS + now.0 / 1_000_000
}
/// One `run` that takes more steps than this is a livelock.
const STEPS_MAX: u64 = 5_000_000;
/// The real time that a unit test may spend on one world. It catches what counting steps cannot, such as a task that
/// never yields.
#[cfg(test)]
const WORLD_TIMEOUT: Duration = Duration::from_secs(3600);

/// One simulation, with all its nodes, disks and network. Dropping it ends every process in it.
pub struct World {
    shared: Rc<Shared>,
}

/// The node whose future was being run has crashed, through `World::crash` or `Disk::crash_at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Crashed;

struct Shared {
    seed: u64,
    exec: Rc<Exec>,
    drives: RefCell<BTreeMap<u16, Drive>>,
    net: RefCell<Network>,
    incarnations: RefCell<BTreeMap<u16, Rc<Incarnation>>>,
    skews_ms: RefCell<BTreeMap<u16, i64>>,
    /// The number of readings of wall clocks that precede a pause, and the length of that pause.
    #[cfg(test)]
    clock_pause: Cell<Option<(u32, Duration)>>,
    /// The spare memory of the container that all nodes share, if there is one.
    container_spare_bytes: Cell<Option<i64>>,
    /// True if a process has ended and its tasks may not have been dropped yet.
    has_dead_tasks: Cell<bool>,
}

/// One incarnation of a node.
struct Incarnation {
    alive: Cell<bool>,
    stop: Stop,
    memory_pool: MemoryPool,
    core_loads: CoreLoads,
    paused: Cell<bool>,
    /// A core that is paused by itself.
    paused_core: Cell<Option<usize>>,
    /// The tasks that were scheduled while their process or core was paused.
    deferred: RefCell<Vec<Arc<TaskWaker>>>,
}

impl Incarnation {
    fn new(cores: usize) -> Incarnation {
        Incarnation {
            alive: Cell::new(true),
            stop: Stop::default(),
            memory_pool: MemoryPool::default(),
            core_loads: CoreLoads::new(cores),
            paused: Cell::new(false),
            paused_core: Cell::new(None),
            deferred: RefCell::default(),
        }
    }

    fn is_alive(&self) -> bool {
        self.alive.get()
    }

    /// If the process or the core is paused, defers the task until it resumes, and returns true.
    fn defer_if_paused(&self, core: usize, task: &Arc<TaskWaker>) -> bool {
        let is_paused = self.paused.get() || self.paused_core.get() == Some(core);
        if is_paused {
            self.deferred.borrow_mut().push(Arc::clone(task));
        }
        is_paused
    }

    fn resume(&self) {
        self.paused.set(false);
        for task in self.deferred.take() {
            task.wake_by_ref();
        }
    }
}

impl World {
    #[must_use]
    pub fn new(seed: u64) -> World {
        #[cfg(test)]
        deadline::renew(WORLD_TIMEOUT);
        World {
            shared: Rc::new(Shared {
                seed,
                exec: Rc::new(Exec::new(seed)),
                drives: RefCell::default(),
                net: RefCell::default(),
                incarnations: RefCell::default(),
                skews_ms: RefCell::default(),
                #[cfg(test)]
                clock_pause: Cell::new(None),
                container_spare_bytes: Cell::new(None),
                has_dead_tasks: Cell::new(false),
            }),
        }
    }

    #[must_use]
    #[cfg(test)]
    pub(crate) fn seed(&self) -> u64 {
        self.shared.seed
    }

    #[must_use]
    pub(crate) fn now(&self) -> Instant {
        self.shared.exec.now()
    }

    /// Returns the last time at which no task was runnable. If that is long ago, some task is spinning.
    #[must_use]
    pub(crate) fn last_idle(&self) -> Instant {
        self.shared.exec.last_idle()
    }

    /// Returns a hash of the history so far, by which two runs can be compared.
    #[must_use]
    pub(crate) fn trace(&self) -> u64 {
        self.shared.exec.trace()
    }

    /// The address of a node. Several nodes may listen on `0.0.0.0` or on loopback; other addresses are global.
    #[must_use]
    pub(crate) fn ip(node: u16) -> IpAddr {
        let [high, low] = node.to_be_bytes();
        IpAddr::V4(Ipv4Addr::new(10, 0, high, low))
    }

    /// Starts a process on the node: one runtime per core. A process still running there is killed first.
    pub fn boot(&self, node: u16, cores: usize) -> Vec<Rt> {
        self.kill(node);
        let incarnation = Rc::new(Incarnation::new(cores));
        self.shared.incarnations.borrow_mut().insert(node, Rc::clone(&incarnation));
        self.shared.drives.borrow_mut().entry(node).or_default();
        let disk = SharedDisk::default();
        (0..cores)
            .map(|core| {
                Rt(Inner::Sim(Process {
                    shared: Rc::clone(&self.shared),
                    incarnation: Rc::clone(&incarnation),
                    node,
                    core,
                    disk: Rc::new(DiskScheduler::new(disk.clone())),
                }))
            })
            .collect()
    }

    /// Drives everything until `future`, which belongs to the process of `rt`, is done.
    /// Panics with the seed on deadlock, on livelock, and when that process crashes.
    pub fn run<T>(&self, rt: &Rt, future: impl Future<Output = T>) -> T {
        match self.try_run(rt, future) {
            Ok(out) => out,
            Err(Crashed) => panic!("SEED={}: the node crashed during run()", self.shared.seed),
        }
    }

    /// Like [`World::run`], for futures that a crash of their node may end.
    pub(crate) fn try_run<T>(&self, rt: &Rt, future: impl Future<Output = T>) -> Result<T, Crashed> {
        let mut future = pin!(future);
        let mut output = None;
        self.run_until_ready(rt, &mut |cx| future.as_mut().poll(cx).map(|value| output = Some(value)))?;
        Ok(output.expect("the future is done"))
    }

    /// The loop of [`World::try_run`]. It is not generic, so that it is compiled once and not for each test.
    fn run_until_ready(&self, rt: &Rt, poll: &mut dyn FnMut(&mut Context<'_>) -> Poll<()>) -> Result<(), Crashed> {
        let Inner::Sim(process) = &rt.0 else { unreachable!("a world runs simulated runtimes only") };
        let incarnation = Rc::clone(&process.incarnation);
        let task = self.shared.exec.waker();
        let waker = Waker::from(Arc::clone(&task));
        let mut cx = Context::from_waker(&waker);
        task.wake_by_ref();
        for _ in 0..STEPS_MAX {
            if !incarnation.is_alive() {
                return Err(Crashed);
            }
            match self.shared.exec.step(Instant(u64::MAX)) {
                Step::Task(picked) if picked == task.id => {
                    if !incarnation.defer_if_paused(process.core, &task)
                        && poll(&mut cx).is_ready()
                        && incarnation.is_alive()
                    {
                        return Ok(());
                    }
                    self.shared.reap_dead_tasks();
                }
                Step::Stuck => panic!(
                    "SEED={}: deadlock at {:?}: nothing is runnable and no timer is set",
                    self.shared.seed,
                    self.now()
                ),
                other => self.shared.act(other),
            }
        }
        panic!("SEED={}: livelock: {STEPS_MAX} steps without an end", self.shared.seed);
    }

    /// Drives everything for this much virtual time.
    pub(crate) fn run_for(&self, span: Duration) {
        let until = self.now() + span;
        let alarm = Sleep::until(&self.shared.exec, until);
        let waker = Waker::from(self.shared.exec.waker());
        let mut alarm = pin!(alarm);
        let mut cx = Context::from_waker(&waker);
        while alarm.as_mut().poll(&mut cx).is_pending() {
            let step = self.shared.exec.step(until);
            self.shared.act(step);
        }
    }

    /// Simulates a power loss: tasks are dropped, connections are reset, and unsynced disk state may be lost or torn.
    pub(crate) fn crash(&self, node: u16) {
        self.shared.end(node, true);
        self.shared.reap_dead_tasks();
    }

    /// Simulates SIGKILL: tasks are dropped and connections are reset, but all completed writes stay.
    pub(crate) fn kill(&self, node: u16) {
        self.shared.end(node, false);
        self.shared.reap_dead_tasks();
    }

    /// SIGTERM: raises the node's `Stop`.
    pub(crate) fn stop(&self, node: u16) {
        if let Some(incarnation) = self.shared.incarnations.borrow().get(&node) {
            incarnation.stop.raise();
        }
    }

    /// Simulates SIGSTOP: none of the node's tasks runs until [`World::resume`]. Its kernel still accepts connections
    /// and data, up to its socket buffers. A disk operation in flight completes after the pause.
    pub(crate) fn pause(&self, node: u16) {
        if let Some(incarnation) = self.shared.incarnations.borrow().get(&node) {
            incarnation.paused.set(true);
        }
    }

    /// SIGCONT.
    pub(crate) fn resume(&self, node: u16) {
        if let Some(incarnation) = self.shared.incarnations.borrow().get(&node) {
            incarnation.resume();
        }
    }

    /// Pauses this core of the node, and lets all others run. [`World::resume`] does not end that pause; `None` does.
    #[cfg(test)]
    pub(crate) fn set_paused_core(&self, node: u16, core: Option<usize>) {
        if let Some(incarnation) = self.shared.incarnations.borrow().get(&node) {
            incarnation.paused_core.set(core);
            incarnation.resume();
        }
    }

    /// Whether the node's process runs.
    #[must_use]
    pub(crate) fn is_up(&self, node: u16) -> bool {
        self.shared.incarnations.borrow().contains_key(&node)
    }

    /// Sets a node's wall clock this far from the true time, for this and later incarnations.
    pub(crate) fn set_skew_ms(&self, node: u16, skew_ms: i64) {
        self.shared.skews_ms.borrow_mut().insert(node, skew_ms);
    }

    /// Lets `span` pass in the middle of a task, just before it reads the wall clock. `readings` others come first.
    #[cfg(test)]
    pub(crate) fn pause_at_clock_reading(&self, readings: u32, span: Duration) {
        self.shared.clock_pause.set(Some((readings, span)));
    }

    /// The node's drive: faults, counters, direct access to stored bytes.
    #[must_use]
    pub fn disk(&self, node: u16) -> Disk {
        self.shared.drives.borrow_mut().entry(node).or_default();
        Disk::new(Rc::clone(&self.shared), node)
    }

    /// Partitions the direction from `from` to `to`. Data and connection attempts are delayed until [`World::heal`].
    pub(crate) fn partition(&self, from: u16, to: u16) {
        self.shared.net.borrow_mut().partition(from, to);
    }

    /// Delays everything that `from` sends to `to` from now on. [`World::heal`] does not end the delay.
    pub(crate) fn delay_link(&self, from: u16, to: u16, delay: Duration) {
        self.shared.net.borrow_mut().delays.insert((from, to), delay);
    }

    /// Makes these links, each from one node to another, share one queue with these limits.
    #[cfg(test)]
    pub(crate) fn limit_links(&self, links: Vec<(u16, u16)>, limits: throttle::Limits) {
        let mut throttle = throttle::Throttle::default();
        throttle.limits = Some(limits);
        self.shared.net.borrow_mut().throttles.push((links, throttle));
    }

    /// Makes the node reset every connection that it closes from now on, as with an `SO_LINGER` of zero.
    pub(crate) fn reset_on_close(&self, node: u16) {
        self.shared.net.borrow_mut().resetting.insert(node);
    }

    /// Sets the replacement in everything that the node sends.
    pub(crate) fn set_rewrite(&self, node: u16, rewrite: net::Rewrite) {
        self.shared.net.borrow_mut().rewrites.insert(node, rewrite);
    }

    /// Ends the random stalls of the network and the disks, so that latencies can be compared.
    pub(crate) fn end_stalls(&self) {
        self.shared.exec.has_stalls.set(false);
    }

    /// Puts all nodes into a container that has this much memory beyond its reserve.
    #[cfg(test)]
    pub(crate) fn set_container_spare_bytes(&self, bytes: i64) {
        self.shared.container_spare_bytes.set(Some(bytes));
    }

    /// Enlarges the socket buffers to megabytes, like those of Linux on loopback.
    pub(crate) fn widen_sockets(&self) {
        self.resize_sockets(net::WIDE_SOCKET_BYTES);
    }

    /// Sets the bytes that one direction of every connection holds.
    pub(crate) fn resize_sockets(&self, bytes: usize) {
        self.shared.net.borrow_mut().socket_bytes = Some(bytes);
    }

    /// Ends every partition.
    pub(crate) fn heal(&self) {
        self.shared.net.borrow_mut().heal(&self.shared.exec);
    }

    /// Resets some connections between two nodes, as a middlebox might, and loses the data in flight. Returns their
    /// number.
    pub(crate) fn sever(&self, one: u16, other: u16) -> u64 {
        let exec = &self.shared.exec;
        self.shared.net.borrow_mut().sever(one, other, exec)
    }

    /// What a node has sent and received so far.
    #[must_use]
    pub(crate) fn traffic(&self, node: u16) -> net::Traffic {
        self.shared.net.borrow().traffic(node)
    }

    /// What the network has done so far.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn net_counters(&self) -> net::Counters {
        self.shared.net.borrow().counters()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let nodes: Vec<u16> = self.shared.incarnations.borrow().keys().copied().collect();
        for node in nodes {
            self.shared.end(node, false);
        }
        self.shared.exec.drop_all_tasks();
    }
}

impl Shared {
    fn act(&self, step: Step) {
        match step {
            Step::Signal(signal) => self.net.borrow_mut().signal(signal, &self.exec),
            Step::Task(id) => self.exec.poll_task(id),
            Step::Moved | Step::Stuck => {}
        }
        self.reap_dead_tasks();
    }

    /// Ends the node's incarnation now; its tasks are dropped by the caller or after the current poll.
    fn end(&self, node: u16, power_lost: bool) {
        let Some(incarnation) = self.incarnations.borrow_mut().remove(&node) else {
            return;
        };
        incarnation.alive.set(false);
        self.exec.record(u64::from(node) | 1 << 40);
        self.net.borrow_mut().end_node(node, &self.exec);
        if let Some(drive) = self.drives.borrow_mut().get_mut(&node) {
            self.exec.with_rng(|rng| drive.end(power_lost, rng));
        }
        self.has_dead_tasks.set(true);
    }

    /// Drops the tasks of a process that crashed in the middle of a poll.
    fn reap_dead_tasks(&self) {
        if self.has_dead_tasks.replace(false) {
            self.exec.drop_dead_tasks();
        }
    }
}

/// One core of one incarnation: what [`Rt`] holds.
#[derive(Clone)]
pub(super) struct Process {
    shared: Rc<Shared>,
    incarnation: Rc<Incarnation>,
    node: u16,
    core: usize,
    disk: Rc<DiskScheduler>,
}

impl Process {
    pub(super) fn disk(&self) -> &DiskScheduler {
        &self.disk
    }

    pub(super) fn core(&self) -> usize {
        self.core
    }

    pub(super) fn now(&self) -> Instant {
        self.shared.exec.now()
    }

    pub(super) fn wall_ms(&self) -> u64 {
        #[cfg(test)]
        match self.shared.clock_pause.take() {
            Some((0, span)) => self.shared.exec.skip(span),
            Some((readings, span)) => self.shared.clock_pause.set(Some((readings - 1, span))),
            None => {}
        }
        let skew = self.shared.skews_ms.borrow().get(&self.node).copied();
        wall_ms_at(self.now()).saturating_add_signed(skew.unwrap_or(0))
    }

    /// A simulated machine is short of memory in every eighth second.
    pub(super) fn spare_memory(&self) -> i64 {
        if self.now().since(Instant(0)).as_secs() % 8 == 7 { -1 << 30 } else { 1 << 30 }
    }

    pub(super) fn container_spare_bytes(&self) -> Option<i64> {
        self.shared.container_spare_bytes.get()
    }

    pub(super) fn entropy(&self) -> u64 {
        self.shared.exec.with_rng(|rng| rng.u64(..))
    }

    pub(super) async fn sleep(&self, pause: Duration) {
        Sleep::lasting(&self.shared.exec, pause).await;
        self.halt_if_dead().await;
    }

    /// In simulation this is an ordinary yield.
    pub(super) async fn yield_event_loop(&self, _is_busy: bool) {
        self.yield_now().await;
    }

    pub(super) async fn yield_now(&self) {
        let mut yielded = false;
        poll_fn(|cx| {
            if std::mem::replace(&mut yielded, true) {
                return Poll::Ready(());
            }
            cx.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        self.halt_if_dead().await;
    }

    pub(super) fn spawn(&self, task: BoxedTask) {
        if self.incarnation.is_alive() {
            self.shared.exec.spawn(&self.incarnation, self.core, task);
        }
    }

    pub(super) fn core_loads(&self) -> &CoreLoads {
        &self.incarnation.core_loads
    }

    pub(super) fn memory_pool(&self) -> &MemoryPool {
        &self.incarnation.memory_pool
    }

    pub(super) fn stop(&self) -> &Stop {
        &self.incarnation.stop
    }

    /// Returns at once while the process lives, and never otherwise.
    async fn halt_if_dead(&self) {
        if !self.incarnation.is_alive() {
            pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::rt::file::Mode;

    const SEEDS: u64 = 300;

    #[test]
    fn time_is_virtual_and_tasks_interleave() {
        let world = World::new(1);
        let rt = world.boot(1, 2).remove(1);
        assert_eq!(rt.core(), 1);
        let clock = rt.clone();
        let slept = world.run(&rt, async move {
            let start = clock.now();
            clock.sleep(Duration::from_secs(3600)).await;
            clock.now().since(start)
        });
        assert!(slept >= Duration::from_secs(3600));
        world.set_skew_ms(1, -5_000);
        assert_eq!(rt.wall_ms(), EPOCH_MS - 5_000 + world.now().0 / 1_000_000);
    }

    /// Two cores, files, timers and a crash; returns the trace.
    fn busy_history(seed: u64) -> u64 {
        let world = World::new(seed);
        for _ in 0..2 {
            let rts = world.boot(1, 2);
            for rt in rts.clone() {
                rts[0].spawn(async move {
                    let path = format!("/d/{}", rt.entropy() % 3);
                    rt.create_dir(Path::new("/d")).await.unwrap();
                    let file = rt.open(Path::new(&path), Mode::Create).await.unwrap();
                    for page in 0..8 {
                        let mut buf = file.alloc(4096);
                        buf.fill(page);
                        file.write_at(buf, u64::from(page) * 4096).await.unwrap();
                        rt.sleep(Duration::from_micros(20)).await;
                    }
                    file.sync().await.unwrap();
                });
            }
            world.run_for(Duration::from_millis(1));
            world.crash(1);
        }
        world.trace()
    }

    #[test]
    fn the_same_seed_is_the_same_history() {
        let traces: Vec<u64> = (0..SEEDS).map(busy_history).collect();
        for seed in 0..SEEDS {
            assert_eq!(traces[seed as usize], busy_history(seed), "seed {seed}");
        }
        let distinct: std::collections::BTreeSet<u64> = traces.into_iter().collect();
        assert_eq!(distinct.len() as u64, SEEDS, "seeds make a difference");
    }

    #[test]
    fn a_crash_ends_the_run_and_its_tasks() {
        let world = World::new(7);
        let rt = world.boot(3, 1).remove(0);
        world.disk(3).crash_at(1);
        let inner = rt.clone();
        let out = world.try_run(&rt, async move {
            inner.create_dir(Path::new("/a")).await.unwrap();
            inner.create_dir(Path::new("/b")).await.unwrap();
        });
        assert_eq!(out, Err(Crashed));
        assert!(!world.is_up(3));
        assert_eq!(world.disk(3).ops(), 2);
        let rt = world.boot(3, 1).remove(0);
        let names = world.run(&rt, async { rt.list(Path::new("/")).await.unwrap() });
        assert!(names.contains(&"a".to_owned()), "{names:?}");
    }

    #[test]
    #[should_panic(expected = "SEED=11: deadlock")]
    fn deadlock_is_reported_with_its_seed() {
        let world = World::new(11);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, pending::<()>());
    }

    #[test]
    fn paused_process_runs_nothing_until_it_is_resumed() {
        let world = World::new(5);
        let rt = world.boot(1, 1).remove(0);
        let other = world.boot(2, 1).remove(0);
        let ticks = [0, 1].map(|_| Rc::new(Cell::new(0)));
        for (rt, ticks) in [&rt, &other].into_iter().zip(&ticks) {
            let rt = rt.clone();
            let ticks = Rc::clone(ticks);
            rt.clone().spawn(async move {
                loop {
                    rt.sleep(Duration::from_millis(1)).await;
                    ticks.set(ticks.get() + 1);
                }
            });
        }
        world.run_for(Duration::from_millis(20));
        let before = ticks[0].get();
        assert!(before > 10);
        world.pause(1);
        world.run_for(Duration::from_millis(500));
        assert_eq!(ticks[0].get(), before);
        assert!(ticks[1].get() > 400, "the others go on");
        world.resume(1);
        world.run_for(Duration::from_millis(20));
        assert!((before + 10..before + 30).contains(&ticks[0].get()));
        world.pause(1);
        world.kill(1);
        world.run_for(Duration::from_millis(20));
        assert!(!world.is_up(1));
    }

    #[test]
    fn stop_wakes_its_waiters() {
        let world = World::new(2);
        let rt = world.boot(1, 1).remove(0);
        let waiting = rt.clone();
        let seen = Rc::new(Cell::new(false));
        let flag = Rc::clone(&seen);
        rt.spawn(async move {
            poll_fn(|cx| waiting.stop().poll_raised(cx)).await;
            flag.set(true);
        });
        world.run_for(Duration::from_secs(1));
        assert!(!seen.get());
        world.stop(1);
        world.run_for(Duration::from_millis(1));
        assert!(seen.get());
        let next = world.boot(1, 1).remove(0);
        assert!(!next.stop().is_raised());
    }
}
