//! Fuzzes imported files, and the files of settings, tokens and rules.
#![no_main]

use kvstore::cli::fuzz::{CountingAllocator, TEXT};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

libfuzzer_sys::fuzz_target!(init: TEXT.write_seeds(), |input: &[u8]| TEXT.run(input));
