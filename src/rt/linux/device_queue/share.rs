//! Pure. Divides the request queues of block devices among the cores.

use crate::base::limits::DISK_PAGE_BYTES;

/// The eighths of a queue that durable writes may fill.
const LOG_EIGHTHS: usize = 2;
/// The eighths of a queue that all other transfers may fill. The last eighth is left to the file system's journal, to
/// transfers that cross the end of an extent, and to other programs.
const DATA_EIGHTHS: usize = 5;

/// The request queue of a block device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeviceQueue {
    /// The number of requests that each hardware queue holds.
    pub(super) depth: usize,
    /// The kernel splits a longer transfer into several requests.
    pub(super) request_bytes: usize,
    /// The CPUs that submit to each hardware queue.
    pub(super) hardware_queues: Vec<Vec<usize>>,
}

/// What one core may have in the kernel at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt::linux) struct Share {
    /// The limit for durable writes.
    pub(super) log: Limit,
    /// The limit for all other transfers.
    pub(super) data: Limit,
}

/// The limit for one kind of transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) requests: usize,
    /// The length of one request, in whole pages.
    request_bytes: usize,
    /// A longer transfer is made in parts, one after the other.
    part_bytes: usize,
}

impl Share {
    pub(in crate::rt::linux) const UNLIMITED: Share = Share { log: Limit::NONE, data: Limit::NONE };

    /// Returns the share of the core on `cpu`, among cores on `cpus`. All its transfers may go to any one of `queues`.
    pub(super) fn of(queues: &[DeviceQueue], cpus: &[usize], cpu: usize) -> Share {
        let depth = queues.iter().map(|queue| queue.depth / queue.cores_sharing(cpus, cpu)).min();
        let request_bytes = queues.iter().map(|queue| queue.request_bytes).min();
        let Some((depth, request_bytes)) = depth.zip(request_bytes) else {
            return Share::UNLIMITED;
        };
        let request_bytes = (request_bytes / DISK_PAGE_BYTES).max(1) * DISK_PAGE_BYTES;
        let log = (depth * LOG_EIGHTHS / 8).max(1);
        let data = (depth * DATA_EIGHTHS / 8).max(1);
        Share {
            log: Limit { requests: log, request_bytes, part_bytes: log * request_bytes },
            // A compaction or a large value leaves half of the requests to short reads.
            data: Limit { requests: data, request_bytes, part_bytes: data.div_ceil(2) * request_bytes },
        }
    }
}

impl Limit {
    const NONE: Limit = Limit { requests: usize::MAX, request_bytes: usize::MAX, part_bytes: usize::MAX };

    /// Returns the length of the first part of a transfer of `len` bytes, and the number of its requests.
    pub(super) fn first_part(&self, len: usize) -> (usize, usize) {
        let len = len.min(self.part_bytes);
        (len, len.div_ceil(self.request_bytes))
    }
}

impl DeviceQueue {
    /// Returns how many of the cores on `cpus` use the hardware queue of `cpu`: all of them if that is not known.
    fn cores_sharing(&self, cpus: &[usize], cpu: usize) -> usize {
        let own = self.hardware_queues.iter().filter(|users| users.contains(&cpu));
        own.map(|users| cpus.iter().filter(|cpu| users.contains(cpu)).count()).max().unwrap_or(cpus.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(depth: usize, hardware_queues: &[&[usize]]) -> DeviceQueue {
        let hardware_queues = hardware_queues.iter().map(|cpus| cpus.to_vec()).collect();
        DeviceQueue { depth, request_bytes: 128 << 10, hardware_queues }
    }

    fn requests(queues: &[DeviceQueue], cpus: &[usize], cpu: usize) -> (usize, usize) {
        let share = Share::of(queues, cpus, cpu);
        (share.log.requests, share.data.requests)
    }

    #[test]
    fn all_cores_together_stay_below_the_depth_if_it_has_three_requests_for_each() {
        for cores in 1..=64 {
            let cpus = Vec::from_iter(0..cores);
            for depth in 1..=1024 {
                let (log, data) = requests(&[queue(depth, &[])], &cpus, 0);
                assert!(log > 0 && data > 0);
                assert!(cores * (log + data) < depth || depth < 3 * cores, "{cores} cores, depth {depth}");
            }
        }
    }

    #[test]
    fn only_the_cores_of_one_hardware_queue_share_its_depth() {
        let cpus = [0, 1, 2];
        assert_eq!(requests(&[queue(64, &[&[0, 1, 2, 3]])], &cpus, 0), (5, 13));
        assert_eq!(requests(&[queue(1023, &[&[0], &[1], &[2], &[3]])], &cpus, 0), (255, 639));
        let paired = [queue(64, &[&[0, 1], &[2, 3]])];
        assert_eq!(cpus.map(|cpu| requests(&paired, &cpus, cpu)), [(8, 20), (8, 20), (16, 40)]);
    }

    #[test]
    fn the_smallest_queue_of_a_stack_decides() {
        assert_eq!(requests(&[queue(1023, &[]), queue(64, &[])], &[0], 0), (16, 40));
    }

    #[test]
    fn a_long_transfer_counts_as_several_requests_and_is_made_in_parts() {
        let Share { log, data } = Share::of(&[queue(64, &[])], &[0], 0);
        assert_eq!(data.first_part(512), (512, 1));
        assert_eq!(data.first_part(129 << 10), (129 << 10, 2));
        assert_eq!(data.first_part(8 << 20), (20 * (128 << 10), 20));
        assert_eq!(log.first_part(8 << 20), (2 << 20, 16));
        for (request_bytes, part_bytes) in [(0, 4096), (127 << 10, 124 << 10)] {
            let tiny = DeviceQueue { request_bytes, ..queue(1, &[]) };
            assert_eq!(Share::of(&[tiny], &[0], 0).data.first_part(8 << 20), (part_bytes, 1));
        }
    }

    #[test]
    fn nothing_is_limited_without_a_known_queue() {
        assert_eq!(Share::of(&[], &[0], 0), Share::UNLIMITED);
        assert_eq!(Share::UNLIMITED.log.first_part(1 << 30), (1 << 30, 1));
    }
}
