//! Tests of [`crate::store::wal`] on the simulated disk: what was acknowledged survives crashes, full disks and failed
//! syncs.

use super::replay::{Replayed, replay};
use super::*;
use crate::base::limits::{DISK_PAGE_BYTES, VALUE_BYTES_MAX};
use crate::base::record::{Entry, State};
use crate::base::test_size::seeds;
use crate::base::version::Version;
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::error::FileError;
use crate::store::format::record::Ops;

const OWNER: Owner = Owner { node: 7, shard: 1 };
const DIR: &str = "/data/wal";
const NODE: u16 = 1;

fn policy(segment_pages: usize) -> WalPolicy {
    WalPolicy { records_per_group_max: 4, segment_bytes: (segment_pages * DISK_PAGE_BYTES) as u64 }
}

/// Records what the commit task has reported, and up to which group the tables of a store would hold the data.
#[derive(Default)]
struct Observed {
    /// (seq, ticket) of durable records.
    durable: RefCell<Vec<(u64, u64)>>,
    failed: RefCell<Vec<(u64, io::ErrorKind)>>,
    ended: RefCell<Option<Result<(), String>>>,
    flushed_seq: Cell<u64>,
    changed: Notify,
}

impl Observed {
    async fn until(&self, done: impl Fn(&Observed) -> bool) {
        poll_fn(|cx| {
            self.changed.register(cx);
            if done(self) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    async fn wait_for_outcomes(&self, count: usize) {
        self.until(|observed| observed.durable.borrow().len() + observed.failed.borrow().len() >= count).await;
    }

    async fn end(&self) -> Result<(), String> {
        self.until(|observed| observed.ended.borrow().is_some()).await;
        self.ended.borrow().clone().unwrap()
    }

    fn tickets(&self) -> Vec<u64> {
        self.durable.borrow().iter().map(|(_, ticket)| *ticket).collect()
    }
}

fn start(rt: &Rt, wal: &Rc<Wal>, observed: &Rc<Observed>) {
    let wal = Rc::clone(wal);
    let observed = Rc::clone(observed);
    rt.spawn(async move {
        let outcome = Rc::clone(&wal).run(
            async |group: &mut PendingGroup, seq| {
                assert_eq!(Ops::new(&group.body).count(), group.tickets.len());
                let outcomes = group.tickets.iter().map(|ticket| (seq, *ticket));
                observed.durable.borrow_mut().extend(outcomes);
                observed.changed.notify();
            },
            |tickets, error| {
                let outcomes = tickets.iter().map(|ticket| (*ticket, error.kind()));
                observed.failed.borrow_mut().extend(outcomes);
                observed.changed.notify();
            },
        );
        let outcome = outcome.await.map_err(|error| error.to_string());
        observed.ended.replace(Some(outcome));
        observed.changed.notify();
    });
}

/// Appends one put whose key is its ticket.
fn append(wal: &Wal, ticket: u64, value: &[u8]) -> Result<(), WriteRejected> {
    let op = Row {
        key: &ticket.to_be_bytes(),
        entry: Entry { version: Version { hlc: ticket, origin: 0 }, state: State::Live { value, text: false } },
    };
    wal.append(&[op], ticket)
}

async fn read(rt: &Rt, flushed_seq: u64) -> Result<(Replayed, Vec<u64>), FileError> {
    let mut tickets = Vec::new();
    let mut apply = |_: u64, op: Row<'_>| {
        let ticket = u64::from_be_bytes(op.key.try_into().unwrap());
        assert_eq!(op.entry.version.hlc, ticket);
        let value = op.entry.value().unwrap();
        assert!(value.iter().all(|byte| *byte == ticket as u8), "wrong data");
        tickets.push(ticket);
    };
    let dir = PathBuf::from(DIR);
    let replayed = replay(rt, &dir, OWNER, flushed_seq, &mut apply).await?;
    Ok((replayed, tickets))
}

async fn open(rt: &Rt, policy: WalPolicy, mut resume: Resume, log: Rc<dyn Fn(&str)>) -> io::Result<Rc<Wal>> {
    let wal = Wal::new(rt, DIR.into(), OWNER, policy, &resume, log, &Rc::new(Reserve::none(rt)));
    wal.start(&mut resume).await?;
    wal.set_stall(WriteStall::Off);
    Ok(wal)
}

async fn reopen(rt: &Rt, policy: WalPolicy, flushed_seq: u64) -> (Rc<Wal>, Vec<u64>) {
    let (replayed, tickets) = read(rt, flushed_seq).await.unwrap();
    let wal = open(rt, policy, replayed.resume, Rc::new(|_: &str| ()));
    (wal.await.unwrap(), tickets)
}

/// Writes a WAL with `count` one-page records, one per group, and closes it.
async fn write_and_close(rt: &Rt, policy: WalPolicy, count: u64) {
    let (wal, _) = reopen(rt, policy, 0).await;
    let observed = Rc::new(Observed::default());
    start(rt, &wal, &observed);
    for ticket in 0..count {
        append(&wal, ticket, &[ticket as u8; 100]).unwrap();
        observed.wait_for_outcomes(ticket as usize + 1).await;
    }
    wal.close();
    assert_eq!(observed.end().await, Ok(()));
}

#[test]
fn records_come_back_in_order_after_a_restart() {
    let world = World::new(1);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, write_and_close(&rt, policy(8), 20));
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (replayed, tickets) = read(&rt, 0).await.unwrap();
        assert_eq!(tickets, (0..20).collect::<Vec<u64>>());
        assert_eq!((replayed.entries, replayed.torn_tail), (20, false));
        assert_eq!(replayed.resume.next_seq, 21);
        let (_, tickets) = read(&rt, 15).await.unwrap();
        assert_eq!(tickets, (15..20).collect::<Vec<u64>>());
    });
}

#[test]
fn many_waiters_share_one_sync() {
    let world = World::new(2);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let policy = WalPolicy { records_per_group_max: 512, ..policy(1024) };
        let (wal, _) = reopen(&rt, policy, 0).await;
        let observed = Rc::new(Observed::default());
        start(&rt, &wal, &observed);
        for ticket in 0..500 {
            append(&wal, ticket, b"").unwrap();
        }
        let before = wal.stats().syncs;
        observed.wait_for_outcomes(500).await;
        assert_eq!(wal.stats().syncs - before, 1);
    });
}

#[test]
fn a_batch_larger_than_a_segment_gets_a_segment_of_its_own() {
    let world = World::new(3);
    let rt = world.boot(NODE, 1).remove(0);
    let released = world.run(&rt, async {
        let (wal, _) = reopen(&rt, policy(8), 0).await;
        let observed = Rc::new(Observed::default());
        start(&rt, &wal, &observed);
        append(&wal, 0, &[0; 10]).unwrap();
        let value = vec![1; VALUE_BYTES_MAX];
        append(&wal, 1, &value).unwrap();
        for ticket in 2..20 {
            append(&wal, ticket, &[ticket as u8; 5000]).unwrap();
        }
        observed.wait_for_outcomes(20).await;
        let (_, all) = read(&rt, 0).await.unwrap();
        assert_eq!(all, (0..20).collect::<Vec<u64>>());
        let (seq, _) = observed.durable.borrow()[10];
        wal.release(seq).await.unwrap();
        append(&wal, 20, &[20; 5000]).unwrap();
        wal.close();
        observed.end().await.unwrap();
        seq
    });
    let rt = world.boot(NODE, 1).remove(0);
    let (_, tickets) = world.run(&rt, read(&rt, released)).unwrap();
    assert_eq!(tickets.last(), Some(&20));
    let files = world.disk(NODE).files();
    assert!(files.iter().all(|(_, bytes)| *bytes < 1 << 20), "{files:?}");
}

#[test]
fn an_idle_log_is_sealed_once() {
    let world = World::new(4);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (wal, _) = reopen(&rt, policy(64), 0).await;
        let observed = Rc::new(Observed::default());
        start(&rt, &wal, &observed);
        rt.sleep(Duration::from_secs(1)).await;
        let before = wal.stats().syncs;
        append(&wal, 0, b"").unwrap();
        rt.sleep(Duration::from_secs(1)).await;
        assert_eq!(wal.stats().syncs - before, 2);
    });
}

#[test]
fn a_write_error_fails_everything_that_waits_and_is_never_retried() {
    for seed in seeds(20) {
        let world = World::new(seed);
        let rt = world.boot(NODE, 1).remove(0);
        let disk = world.disk(NODE);
        let acked = world.run(&rt, async {
            let (wal, _) = reopen(&rt, policy(64), 0).await;
            let observed = Rc::new(Observed::default());
            start(&rt, &wal, &observed);
            for ticket in 0..3 {
                append(&wal, ticket, &[ticket as u8; 9000]).unwrap();
                observed.wait_for_outcomes(ticket as usize + 1).await;
            }
            rt.sleep(Duration::from_secs(1)).await;
            let fault = if seed % 2 == 0 { Fault::Io } else { Fault::Full };
            disk.fail_at(disk.ops(), fault);
            for ticket in 3..20 {
                append(&wal, ticket, &[ticket as u8; 9000]).unwrap();
            }
            let ended = observed.end().await;
            assert!(ended.is_err_and(|why| why.contains(".wal")), "seed {seed}");
            let failed = observed.failed.borrow();
            assert!(failed.iter().map(|(ticket, _)| *ticket).eq(3..20), "seed {seed}");
            assert!(failed.iter().all(|(_, kind)| *kind == io::ErrorKind::Other));
            assert_eq!(append(&wal, 99, b""), Err(WriteRejected::Closed));
            observed.tickets()
        });
        assert_eq!(acked, [0, 1, 2], "seed {seed}");
        world.crash(NODE);
        let rt = world.boot(NODE, 1).remove(0);
        let (_, tickets) = world.run(&rt, read(&rt, 0)).unwrap();
        let first = |count| (0..count).collect::<Vec<u64>>();
        assert!((3..=7).any(|count| tickets == first(count)), "seed {seed}: {tickets:?}");
    }
}

#[test]
fn a_full_disk_refuses_writes_until_space_comes_back() {
    let world = World::new(6);
    let rt = world.boot(NODE, 1).remove(0);
    let disk = world.disk(NODE);
    let logged = Rc::new(RefCell::new(Vec::new()));
    let log = Rc::clone(&logged);
    let log = Rc::new(move |text: &str| log.borrow_mut().push(text.to_owned()));
    world.run(&rt, async {
        let (replayed, _) = read(&rt, 0).await.unwrap();
        let wal = open(&rt, policy(8), replayed.resume, log).await.unwrap();
        let observed = Rc::new(Observed::default());
        start(&rt, &wal, &observed);
        rt.sleep(Duration::from_secs(1)).await;
        disk.set_capacity(0);
        for ticket in 0..100 {
            append(&wal, ticket, &[ticket as u8; 100]).unwrap();
            observed.wait_for_outcomes(ticket as usize + 1).await;
            rt.sleep(Duration::from_millis(50)).await;
        }
        let acked = observed.durable.borrow().len();
        let refused = observed.failed.borrow().clone();
        assert!(acked > 3 && acked + refused.len() == 100, "{acked}");
        assert!(refused.iter().all(|(_, kind)| *kind == io::ErrorKind::StorageFull));
        disk.heal();
        rt.sleep(Duration::from_secs(10)).await;
        for ticket in 100..110 {
            append(&wal, ticket, &[ticket as u8; 100]).unwrap();
        }
        observed.wait_for_outcomes(110).await;
        wal.close();
        assert_eq!(observed.end().await, Ok(()));
        let (_, tickets) = read(&rt, 0).await.unwrap();
        assert_eq!(tickets, observed.tickets());
    });
    let logged = logged.borrow();
    assert_eq!(logged.len(), 2, "once per change, not per attempt: {logged:?}");
    assert!(logged[0].contains("are refused") && logged[1].contains("writes go on"));
}

#[test]
fn a_failed_open_leaves_no_background_task_running() {
    let failed = (0..16).filter(|op| {
        let world = World::new(*op);
        let rt = world.boot(NODE, 1).remove(0);
        let (found, _) = world.run(&rt, read(&rt, 0)).unwrap();
        let disk = world.disk(NODE);
        disk.fail_at(disk.ops() + op, Fault::Io);
        // The segments are so large that preallocating the next one takes longer than the attempt to open.
        let opened = open(&rt, policy(4096), found.resume, Rc::new(|_: &str| ()));
        let failed = world.run(&rt, opened).is_err();
        world.run(&rt, rt.sleep(Duration::from_secs(60)));
        assert!(!failed || disk.files().len() <= 1, "operation {op}");
        failed
    });
    assert!(failed.count() > 2);
}

#[test]
fn released_segments_are_recycled_and_those_of_earlier_runs_removed() {
    let world = World::new(8);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, write_and_close(&rt, policy(8), 20));
    let before = world.disk(NODE).files().len();
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, async {
        let (wal, tickets) = reopen(&rt, policy(8), 0).await;
        assert_eq!(tickets.len(), 20);
        wal.release(21).await.unwrap();
        let observed = Rc::new(Observed::default());
        start(&rt, &wal, &observed);
        for ticket in 20..120u64 {
            append(&wal, ticket, &[ticket as u8; 3000]).unwrap();
            observed.wait_for_outcomes(ticket as usize - 19).await;
            let (seq, _) = *observed.durable.borrow().last().unwrap();
            wal.release(seq - 1).await.unwrap();
            assert!(wal.retained.borrow().len() <= 1);
        }
        let files = world.disk(NODE).files().len();
        assert!(before > 4 && files <= 5, "{before} then {files} files");
        let (seq, _) = *observed.durable.borrow().last().unwrap();
        let (_, tickets) = read(&rt, seq - 1).await.unwrap();
        assert_eq!(tickets, [119]);
    });
}

/// Simulates one process run of the crash test: replays, writes, releases segments and closes. Returns the replayed
/// tickets.
async fn process_run(rt: &Rt, observed: &Rc<Observed>, seed: u64, first: u64) -> Vec<u64> {
    let flushed_seq = observed.flushed_seq.get();
    let (wal, replayed) = reopen(rt, policy(8), flushed_seq).await;
    start(rt, &wal, observed);
    let mut rng = fastrand::Rng::with_seed(seed ^ first);
    for ticket in first..first + 24 {
        let value = vec![ticket as u8; rng.usize(0..6000)];
        append(&wal, ticket, &value).unwrap();
        if rng.u8(..4) == 0 {
            let answered = observed.durable.borrow().len();
            let waiting = (ticket - first + 1) as usize;
            observed.wait_for_outcomes(answered.max(waiting)).await;
        }
        let some = pick(&mut rng, &observed.durable.borrow());
        if let Some(seq) = some.filter(|seq| *seq > observed.flushed_seq.get()) {
            observed.flushed_seq.set(seq);
            wal.release(seq).await.unwrap();
        }
        if rng.u8(..8) == 0 {
            rt.sleep(Duration::from_millis(30)).await;
        }
    }
    wal.close();
    observed.end().await.unwrap();
    replayed
}

/// Returns the group of a random durable record, or sometimes `None`.
fn pick(rng: &mut fastrand::Rng, durable: &[(u64, u64)]) -> Option<u64> {
    let (seq, _) = durable.get(rng.usize(0..40))?;
    Some(*seq)
}

/// Checks that the acknowledged records were replayed once and in order, followed only by records that were appended.
fn check(tickets: &[u64], observed: &Observed, flushed_seq: u64, what: &str) {
    let acked = observed.durable.borrow();
    let kept = acked.iter().filter(|(seq, _)| *seq > flushed_seq);
    let kept: Vec<u64> = kept.map(|(_, ticket)| *ticket).collect();
    assert!(tickets.starts_with(&kept), "{what}: {kept:?} in {tickets:?}");
    let follow = tickets.windows(2).all(|pair| pair[0] + 1 == pair[1]);
    assert!(follow, "{what}: {tickets:?}");
}

#[test]
fn a_crash_at_any_operation_loses_nothing_that_was_acknowledged() {
    for seed in seeds(6) {
        let world = World::new(seed);
        let rt = world.boot(NODE, 1).remove(0);
        world.run(&rt, process_run(&rt, &Rc::default(), seed, 0));
        let ops = world.disk(NODE).ops();
        assert!(ops > 50, "seed {seed}: {ops} operations");
        for at in 0..ops {
            crash_twice(seed, at);
        }
    }
}

/// Crashes the first run at operation `at`, and the second run at another one. The third run must find every
/// acknowledged record.
fn crash_twice(seed: u64, at: u64) {
    let what = format!("seed {seed}, crash at {at}");
    let world = World::new(seed);
    let disk = world.disk(NODE);
    let rt = world.boot(NODE, 1).remove(0);
    let one = Rc::new(Observed::default());
    disk.crash_at(at);
    let result = world.try_run(&rt, process_run(&rt, &one, seed, 0));
    assert!(result.is_err(), "{what}");
    let two = Rc::new(Observed::default());
    two.flushed_seq.set(one.flushed_seq.get());
    disk.heal();
    disk.crash_at(disk.ops() + at % 40);
    let rt = world.boot(NODE, 1).remove(0);
    if let Ok(tickets) = world.try_run(&rt, process_run(&rt, &two, seed, 1000)) {
        check(&tickets, &one, one.flushed_seq.get(), &what);
    }
    disk.heal();
    let rt = world.boot(NODE, 1).remove(0);
    let flushed_seq = two.flushed_seq.get();
    let read = world.run(&rt, read(&rt, flushed_seq));
    let (_, tickets) = read.unwrap_or_else(|why| panic!("{what}: {why}"));
    let of_two = tickets.partition_point(|ticket| *ticket < 1000);
    check(&tickets[..of_two], &one, flushed_seq, &what);
    check(&tickets[of_two..], &two, flushed_seq, &what);
}

#[test]
fn corruption_of_a_sealed_log_is_detected_or_harmless() {
    let world = World::new(9);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, write_and_close(&rt, policy(8), 8));
    let disk = world.disk(NODE);
    let rt = world.boot(NODE, 1).remove(0);
    let expected: Vec<u64> = (0..8).collect();
    let check = |what: &str| match world.run(&rt, read(&rt, 0)) {
        Ok((_, tickets)) => assert_eq!(tickets, expected, "{what}"),
        Err(error) if error.io.is_none() => {}
        Err(error) => panic!("{what}: {error}"),
    };
    let files = disk.files();
    assert!(files.len() >= 3, "{files:?}");
    for (path, len) in &files {
        let intact = disk.read(path).unwrap();
        for page in 0..len / DISK_PAGE_BYTES as u64 {
            for byte in 0..180 {
                let pos = page * DISK_PAGE_BYTES as u64 + byte;
                let mask = 1 << (pos % 8);
                assert!(disk.flip(path, pos, mask));
                check(&format!("{} bit {mask} of {pos}", path.display()));
                disk.write(path, &intact);
            }
        }
        for cut in (0..*len).step_by(512).chain(0..100) {
            disk.write(path, &intact[..cut as usize]);
            check(&format!("{} cut at {cut}", path.display()));
        }
        disk.remove(path);
        check(&format!("{} removed", path.display()));
        disk.write(path, &intact);
    }
}

#[test]
fn the_log_of_another_shard_or_node_is_refused() {
    let world = World::new(10);
    let rt = world.boot(NODE, 1).remove(0);
    world.run(&rt, write_and_close(&rt, policy(8), 3));
    for owner in [Owner { node: 8, ..OWNER }, Owner { shard: 2, ..OWNER }] {
        let dir = PathBuf::from(DIR);
        let mut apply = |_: u64, _: Row<'_>| panic!("data of another shard was applied");
        let read = world.run(&rt, replay(&rt, &dir, owner, 0, &mut apply));
        assert!(read.is_err_and(|why| why.to_string().contains("belongs to shard 1")));
    }
}
