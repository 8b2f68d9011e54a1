//! Measures the cost of a request in simulated clusters with many cores or members: sends, receives and bytes. The
//! figures do not depend on the host. Each core has 16 connections. `Scan` reads one key group, through a replica.
//!
//! `held` is the most that the heap has grown during the load, for each request in flight. Clients, network and disks
//! are in the same heap, and so are the rows that puts have stored.
#![expect(clippy::print_stdout, reason = "a benchmark prints")]
#![expect(unsafe_code, reason = "an allocator that counts")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use kvstore::http::Method;
use kvstore::sim::Violation;
use kvstore::sim::scenarios::scale::ScaleCluster;

const CONNECTIONS_PER_CORE: usize = 16;

thread_local! {
    /// The current and the peak growth of the heap, in bytes.
    static GROWN: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

struct CountingAllocator;

#[global_allocator]
static HEAP: CountingAllocator = CountingAllocator;

fn count(bytes: isize) {
    let (now, most) = GROWN.get();
    GROWN.set((now + bytes, most.max(now + bytes)));
}

// SAFETY: the system's allocator does all the work, and counting allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller's promises are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the caller's promises are passed on.
        unsafe { System.dealloc(at, layout) }
    }
}

fn main() -> Result<(), Violation> {
    println!("nodes cores        sends receives  sent B  held B  links of a node");
    for (nodes, cores) in [(3, 1), (3, 4), (3, 64), (50, 4)] {
        let wide = ScaleCluster::start(nodes, cores);
        let connections = usize::from(nodes * cores) * CONNECTIONS_PER_CORE;
        // Links are dialled when they are first needed.
        wide.load(Method::Put, connections)?;
        for method in [Method::Put, Method::Get] {
            GROWN.take();
            let cost = wide.load(method, connections)?;
            println!(
                "{nodes:>5}{cores:>6}  {method:?}{:>8.1}{:>9.1}{:>8.0}{:>8}{:>7}",
                cost.sends,
                cost.receives,
                cost.bytes_sent,
                GROWN.get().1.unsigned_abs() / connections,
                wide.links(),
            );
        }
        let cost = wide.scan_groups(connections)?;
        println!("{nodes:>5}{cores:>6}  Scan{:>7.1}{:>9.1}{:>8.0}", cost.sends, cost.receives, cost.bytes_sent);
    }
    Ok(())
}
