//! CPU cache prefetching. Requesting memory before it is needed lets the processor wait for many cache lines at once.

#![cfg_attr(target_arch = "x86_64", expect(unsafe_code, reason = "the instruction has no safe wrapper"))]

const CACHE_LINE_BYTES: usize = 64;

/// False where prefetching does nothing, so that it is not worth preparing.
pub(crate) const CAN_PREFETCH: bool = cfg!(target_arch = "x86_64");

/// The number of keys whose rows are prefetched together. A processor cannot wait for many more cache lines at once.
pub(crate) const PREFETCH_KEYS_MAX: usize = 16;

/// Prefetches at most the first `bytes_max` bytes of `bytes`. Does nothing except on x86-64.
#[inline]
pub(crate) fn prefetch(bytes: &[u8], bytes_max: usize) {
    prefetch_value(&bytes[..bytes.len().min(bytes_max)]);
}

/// Prefetches the memory of `value` itself, and nothing that it points to.
#[inline]
pub(crate) fn prefetch_value<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    let Some(last) = size_of_val(value).checked_sub(1) else {
        return;
    };
    let mut at = 0;
    while at < last {
        prefetch_line(start.wrapping_add(at));
        at += CACHE_LINE_BYTES;
    }
    // A value seldom begins with a line, so its end may be in a further one.
    prefetch_line(start.wrapping_add(last));
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn prefetch_line(address: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: a prefetch is only a hint and is valid for any address, and every x86-64 processor has the instruction.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) };
}

#[cfg(not(target_arch = "x86_64"))]
fn prefetch_line(_: *const u8) {}
