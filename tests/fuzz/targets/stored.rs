//! Fuzzes stored files and backup archives.
#![no_main]

use kvstore::cli::fuzz::{CountingAllocator, STORED};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

libfuzzer_sys::fuzz_target!(init: STORED.write_seeds(), |input: &[u8]| STORED.run(input));
