//! Fuzzes the frames and the handshake between nodes.
#![no_main]

use kvstore::cli::fuzz::{CountingAllocator, PEER};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

libfuzzer_sys::fuzz_target!(init: PEER.write_seeds(), |input: &[u8]| PEER.run(input));
