//! Fuzzes HTTP messages, routes and request bodies.
#![no_main]

use kvstore::cli::fuzz::{CountingAllocator, HTTP};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

libfuzzer_sys::fuzz_target!(init: HTTP.write_seeds(), |input: &[u8]| HTTP.run(input));
