//! The fuzz targets. They call private code, so `cfg(fuzzing)` compiles this folder into the library.
//!
//! A target is a list of cases, and the first byte of an input selects one. A case may refuse its input, but must not
//! panic or allocate out of proportion to it. libFuzzer limits the time. The targets also assert this:
//!
//! - `http`: neither fast paths nor the split of the bytes change a request.
//! - `peer`: what is decoded can be encoded and decoded again.
//! - `stored`: exported keys ascend, and a salvaged shard passes `check`.
//! - `text`: `-skip` resumes at the right row.
#![expect(clippy::disallowed_methods, reason = "it writes the corpus and scratch files")]

mod allocator;
mod archive;
mod config;
mod formats;
mod history;
mod http;
mod peer;
mod shard;
mod shard_image;
mod watch;

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

pub use self::allocator::CountingAllocator;
use super::client::import::fuzz as import;

pub const HTTP: Target = Target(&[http::REQUESTS, http::BODIES, http::RESPONSES, history::CURSORS, watch::TOKENS]);
pub const PEER: Target = Target(&[peer::FRAMES, peer::MESSAGE, peer::HANDSHAKE]);
pub const STORED: Target = Target(&[
    formats::RECORDS,
    formats::EDIT,
    formats::BLOCK,
    shard::READ,
    shard::OPEN,
    shard::SALVAGE,
    archive::ARCHIVE,
    archive::STREAM,
    archive::LABEL_FILE,
    history::INDEX,
    history::KEY,
    history::ROWS,
]);
pub const TEXT: Target =
    Target(&[import::IMPORT, config::SETTINGS_FILE, config::TOKENS, config::RULES, config::SECRETS, history::TIMES]);

/// The memory that each byte of an input may cost. A tree of tiny JSON objects needs about half of it.
const MEMORY_PER_BYTE_MAX: usize = 256;

/// `FUZZ_CASE` gives all time to the case at this position in its target, counted from 0.
static ONLY_CASE: LazyLock<Option<u8>> =
    LazyLock::new(|| std::env::var("FUZZ_CASE").ok().map(|case| case.parse().expect("FUZZ_CASE is a number")));

pub struct Target(&'static [Case]);

/// One parser, or several that read the same input.
pub(super) struct Case {
    /// Generates the valid inputs from which mutation starts.
    seeds: fn() -> Vec<Vec<u8>>,
    run: fn(&[u8]),
    /// The memory that even the shortest input may cost.
    fixed_memory: usize,
}

impl Case {
    pub(super) const fn new(seeds: fn() -> Vec<Vec<u8>>, run: fn(&[u8])) -> Case {
        Case { seeds, run, fixed_memory: 128 << 10 }
    }

    const fn with_memory(self, fixed_memory: usize) -> Case {
        Case { fixed_memory, ..self }
    }
}

impl Target {
    /// Adds the seeds to the corpus, which is the first directory on the command line.
    pub fn write_seeds(&self) {
        let Some(corpus) = std::env::args().find(|argument| Path::new(argument).is_dir()) else {
            return;
        };
        for (selector, case) in (0u8..).zip(self.0) {
            for (number, seed) in (case.seeds)().iter().enumerate() {
                let path = format!("{corpus}/seed-{selector}-{number}");
                std::fs::write(path, prepend(selector, seed)).expect("the corpus is writable");
            }
        }
    }

    pub fn run(&self, input: &[u8]) {
        if let [selector, input @ ..] = input
            && ONLY_CASE.is_none_or(|only| only == *selector)
            && let Some(case) = self.0.get(usize::from(*selector))
        {
            let peak = allocator::peak_during(|| (case.run)(input));
            let bytes = input.len();
            assert!(
                peak <= case.fixed_memory + MEMORY_PER_BYTE_MAX * bytes,
                "{peak} bytes of memory for {bytes} bytes of input"
            );
        }
    }
}

pub(super) fn prepend(first: u8, rest: impl AsRef<[u8]>) -> Vec<u8> {
    [&[first], rest.as_ref()].concat()
}

/// Asserts that `parse` gives the same result for a stream in one piece and in many. The first byte of `input` is the
/// length of those pieces, and the rest is the stream.
fn assert_split_independent<T: PartialEq + std::fmt::Debug>(
    input: &[u8],
    parse: impl Fn(std::slice::Chunks<'_, u8>) -> T,
) {
    if let [length @ 1..=255, stream @ ..] = input {
        assert_eq!(parse(stream.chunks(usize::MAX)), parse(stream.chunks(usize::from(*length))));
    }
}

/// A path of this process's own, for parsers that work on real files.
fn scratch(name: &str) -> PathBuf {
    let dir = std::env::var_os("FUZZ_SCRATCH").expect("run.sh sets FUZZ_SCRATCH to an empty directory");
    Path::new(&dir).join(format!("{name}-{}", std::process::id()))
}
