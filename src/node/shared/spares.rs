//! Empty buffers that a core keeps, so that the next requests need no allocation.

use std::rc::Rc;

use super::memory::MemoryUsage;

/// A buffer that can be emptied and used again.
pub(crate) trait Reusable: Default {
    /// Removes the content, and keeps the memory.
    fn clear(&mut self);

    /// Returns the allocated bytes, including unused capacity.
    fn memory_bytes(&self) -> usize;
}

impl Reusable for Vec<u8> {
    fn clear(&mut self) {
        Vec::clear(self);
    }

    fn memory_bytes(&self) -> usize {
        self.capacity()
    }
}

/// The spare buffers of one kind. Their memory is bounded, and counts towards the budget of requests.
pub(crate) struct Spares<T> {
    buffers: Vec<T>,
    bytes: usize,
    bytes_max: usize,
    /// A buffer that has grown beyond this is freed, because small requests would keep most of it unused.
    buffer_bytes_max: usize,
    usage: Rc<MemoryUsage>,
}

impl<T: Reusable> Spares<T> {
    /// `cores` is the number of cores that share the budget of `usage`.
    pub(crate) fn new(usage: &Rc<MemoryUsage>, cores: usize, buffer_bytes_max: usize) -> Spares<T> {
        let bytes_max = usage.spare_bytes_max(cores);
        Spares { buffers: Vec::new(), bytes: 0, bytes_max, buffer_bytes_max, usage: Rc::clone(usage) }
    }

    /// Returns the buffer that was used last, and so is most likely in the processor's cache, or else a new one.
    #[inline]
    pub(crate) fn take(&mut self) -> T {
        let Some(buffer) = self.buffers.pop() else {
            return T::default();
        };
        let bytes = Self::cost(&buffer);
        self.bytes -= bytes;
        self.usage.spares.update(|sum| sum - bytes);
        buffer
    }

    /// Empties and keeps a buffer, or frees it if that would exceed a limit.
    #[inline]
    pub(crate) fn put_back(&mut self, mut buffer: T) {
        let bytes = Self::cost(&buffer);
        if bytes <= self.buffer_bytes_max && self.bytes + bytes <= self.bytes_max {
            buffer.clear();
            self.buffers.push(buffer);
            self.bytes += bytes;
            self.usage.spares.update(|sum| sum + bytes);
        }
    }

    /// Includes the place in the list, so that the number of buffers without memory is bounded too.
    fn cost(buffer: &T) -> usize {
        size_of::<T>() + buffer.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::SPARE_BYTES_MAX;
    use crate::rt::memory_pool::MemoryPool;

    #[test]
    fn a_buffer_comes_back_empty_with_its_memory_unless_it_is_large() {
        let usage = Rc::new(MemoryUsage::new(&MemoryPool::default()));
        let mut spares = Spares::new(&usage, 1, 1000);
        spares.put_back(vec![1; 100]);
        spares.put_back(vec![1; 1000]);
        let buffer = spares.take();
        assert_eq!((buffer.len(), buffer.capacity()), (0, 100));
        assert_eq!((spares.take().capacity(), usage.spares.get()), (0, 0));
    }

    #[test]
    fn the_memory_is_counted_and_bounded_also_by_a_small_budget() {
        for (budget, cores, bytes_max) in [(1 << 30, 2, SPARE_BYTES_MAX), (8 << 20, 8, 16 << 10)] {
            let pool = MemoryPool::default();
            pool.resize(budget);
            let usage = Rc::new(MemoryUsage::new(&pool));
            let mut spares = Spares::new(&usage, cores, 2000);
            for _ in 0..2000 {
                spares.put_back(vec![1; 1000]);
            }
            assert!((bytes_max - 2000..=bytes_max).contains(&usage.spares.get()), "{}", usage.spares.get());
            assert!(spares.buffers.len() * 1000 <= usage.spares.get());
        }
    }
}
