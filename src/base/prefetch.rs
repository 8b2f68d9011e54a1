//! CPU cache prefetching. Requesting memory before it is needed lets the processor wait for many cache lines at once.

#![cfg_attr(target_arch = "x86_64", expect(unsafe_code, reason = "the instruction has no safe wrapper"))]

const CACHE_LINE_BYTES: usize = 64;

/// Prefetches at most the first `bytes_max` bytes of `bytes`. Does nothing except on x86-64.
#[inline]
pub(crate) fn prefetch(bytes: &[u8], bytes_max: usize) {
    for at in (0..bytes.len().min(bytes_max)).step_by(CACHE_LINE_BYTES) {
        prefetch_line(&bytes[at]);
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(byte: &u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: a prefetch is only a hint and is valid for any address, and every x86-64 processor has the instruction.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(byte).cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: &u8) {}
