//! Commits and appends per second of the WAL on the real disk, beside the physical limit.
//!
//! ```text
//! cargo bench --bench wal              about 20 s; files in target/tmp
//! raw        one durable 4 KiB overwrite after the other, nothing else
//! waiters    that many clients, each appends again as soon as its record is durable
//! ```
//!
//! With one waiter, commits per second should come near the raw writes; with many, appends per second grow while
//! commits stay, because a group takes everything that gathered during the previous write.

#![expect(clippy::print_stdout, reason = "a benchmark prints its result")]

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use kvstore::base::limits::DISK_PAGE_BYTES;
use kvstore::base::record::{Entry, Row, State};
use kvstore::base::version::Version;
use kvstore::rt::file::Mode;
use kvstore::rt::stop::Stop;
use kvstore::rt::{Rt, linux};
use kvstore::store::format::Owner;
use kvstore::store::wal::replay::replay;
use kvstore::store::wal::{Wal, WalPolicy};

const ROUND: Duration = Duration::from_secs(4);
const RAW_FILE_BYTES: usize = 16 << 20;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    linux::preflight()?;
    let cpus = linux::available_cpus()?;
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("bench-wal");
    let data = dir.clone();
    linux::run(&cpus[..1], &dir, &Stop::default(), vec![()], move |rt, ()| {
        let dir = data.clone();
        async move { measure(&rt, &dir).await }
    })
    .map_err(|error| error.to_string())?;
    Ok(())
}

async fn measure(rt: &Rt, dir: &Path) -> io::Result<()> {
    println!("{:<14} {:>10} {:>12} {:>13}", "", "commits/s", "appends/s", "records/group");
    let raw = raw_writes(rt, &dir.join("raw")).await?;
    println!("{:<14} {raw:>10.0}", "raw");
    for waiters in [1, 64, 1024] {
        round(rt, &dir.join(format!("wal-{waiters}")), waiters).await?;
    }
    Ok(())
}

/// Returns the number of durable 4 KiB overwrites per second.
async fn raw_writes(rt: &Rt, path: &Path) -> io::Result<f64> {
    let file = rt.open(path, Mode::Create).await?;
    file.write_at(file.alloc(RAW_FILE_BYTES), 0).await?;
    file.sync().await?;
    let file = rt.open(path, Mode::WriteDurable).await?;
    let began = rt.now();
    let mut writes = 0;
    while rt.now().since(began) < ROUND {
        let at = writes * DISK_PAGE_BYTES % RAW_FILE_BYTES;
        file.write_at(file.alloc(DISK_PAGE_BYTES), at as u64).await?;
        writes += 1;
    }
    let rate = writes as f64 / rt.now().since(began).as_secs_f64();
    rt.remove(path).await?;
    Ok(rate)
}

/// Prints one row: this many clients appending for [`ROUND`].
async fn round(rt: &Rt, dir: &Path, waiters: u64) -> io::Result<()> {
    let owner = Owner { node: 1, shard: 0 };
    let policy = WalPolicy { records_per_group_max: 512, segment_bytes: 64 << 20 };
    let replayed = replay(rt, dir, owner, 0, &mut |_, _| ()).await;
    let resume = replayed.map_err(io::Error::other)?.resume;
    let wal = Wal::open(rt.clone(), dir.to_path_buf(), owner, policy, resume, Rc::new(|_: &str| ())).await?;
    for ticket in 0..waiters {
        append(&wal, ticket);
    }
    let began = rt.now();
    let released = Rc::new(Cell::new(0));
    {
        let rt = rt.clone();
        let wal = Rc::clone(&wal);
        let released = Rc::clone(&released);
        rt.clone().spawn(async move {
            while rt.now().since(began) < ROUND {
                rt.sleep(Duration::from_millis(100)).await;
                wal.release(released.get()).await.expect("the disk works");
            }
            wal.close();
        });
    }
    let mut groups = 0.0;
    let mut records = 0.0;
    let outcome = Rc::clone(&wal).run(
        |group| {
            groups += 1.0;
            records += group.tickets.len() as f64;
            released.set(group.seq - 1);
            for ticket in group.tickets {
                append(&wal, *ticket);
            }
        },
        |_, error| println!("{error}"),
    );
    outcome.await?;
    let seconds = rt.now().since(began).as_secs_f64();
    println!(
        "{:<14} {:>10.0} {:>12.0} {:>13.1}",
        format!("{waiters} waiters"),
        groups / seconds,
        records / seconds,
        records / groups,
    );
    for name in rt.list(dir).await? {
        rt.remove(&dir.join(name)).await?;
    }
    Ok(())
}

/// Appends a put of a 16-byte key and a 100-byte value. The log refuses it once it is closed, at the end.
fn append(wal: &Wal, ticket: u64) {
    let version = Version { hlc: ticket, origin: 0 };
    let state = State::Live { value: &[7; 100], text: false };
    let op = Row { key: &[ticket as u8; 16], entry: Entry { version, state } };
    wal.append(&[op], ticket).ok();
}
