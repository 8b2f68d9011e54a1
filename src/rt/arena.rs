//! Memory in numbered segments of one size, each of which can be returned to the operating system.
//!
//! Many segments share one mapping, because the kernel limits the number of mappings of a process.

#![expect(unsafe_code, reason = "discarding pages has no safe wrapper")]

use std::io;
use std::ops::Range;

use memmap2::{Advice, MmapMut, UncheckedAdvice};

use super::linux::usage::memory_page_bytes;

const SEGMENTS_PER_MAPPING: usize = 64;

pub(crate) struct Arena {
    segment_bytes: usize,
    mappings: Vec<MmapMut>,
}

impl Arena {
    pub(crate) fn new(segment_bytes: usize) -> Arena {
        assert!(segment_bytes.is_power_of_two(), "a segment must not straddle a page boundary");
        Arena { segment_bytes, mappings: Vec::new() }
    }

    /// Gives a segment its memory. Its content is unspecified.
    pub(crate) fn acquire(&mut self, segment: usize) -> io::Result<()> {
        let (mapping, range) = self.locate(segment);
        while self.mappings.len() <= mapping {
            let map = MmapMut::map_anon(SEGMENTS_PER_MAPPING * self.segment_bytes)?;
            // The kernel would fill released segments again to make a huge page. It refuses this if it has none.
            map.advise(Advice::NoHugePage).ok();
            self.mappings.push(map);
        }
        // One call is cheaper than a fault for each page, which kernels before 5.14 take instead.
        self.mappings[mapping].advise_range(Advice::PopulateWrite, range.start, range.len()).ok();
        Ok(())
    }

    /// Returns the memory of a segment to the operating system, unless the segment is smaller than a page.
    pub(crate) fn release(&mut self, segment: usize) {
        if self.segment_bytes < memory_page_bytes() {
            return;
        }
        let (mapping, range) = self.locate(segment);
        let map = &mut self.mappings[mapping];
        // SAFETY: the range is whole pages of this segment, and `&mut self` shows that nothing borrows them.
        unsafe { map.unchecked_advise_range(UncheckedAdvice::DontNeed, range.start, range.len()) }.ok();
    }

    #[inline]
    pub(crate) fn get(&self, segment: usize) -> &[u8] {
        let (mapping, range) = self.locate(segment);
        &self.mappings[mapping][range]
    }

    pub(crate) fn get_mut(&mut self, segment: usize) -> &mut [u8] {
        let (mapping, range) = self.locate(segment);
        &mut self.mappings[mapping][range]
    }

    #[inline]
    fn locate(&self, segment: usize) -> (usize, Range<usize>) {
        let start = segment % SEGMENTS_PER_MAPPING * self.segment_bytes;
        (segment / SEGMENTS_PER_MAPPING, start..start + self.segment_bytes)
    }
}
