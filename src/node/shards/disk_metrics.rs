//! The metrics of the disk scheduler.

use crate::node::shared::counters::{Metric, Snapshot};
use crate::rt::Rt;
use crate::rt::disk::{IoClass, Saturation};

/// Adds the transfers of a core. The state of the disk is the same for all cores, so only the first adds it.
pub(super) fn add_to(snapshot: &mut Snapshot, rt: &Rt) {
    for (class, operations, bytes, wait) in [
        (IoClass::Log, Metric::DiskLogOperations, Metric::DiskLogBytes, Metric::DiskLogWait),
        (IoClass::Read, Metric::DiskReadOperations, Metric::DiskReadBytes, Metric::DiskReadWait),
        (IoClass::Warming, Metric::DiskWarmingOperations, Metric::DiskWarmingBytes, Metric::DiskWarmingWait),
        (
            IoClass::Background,
            Metric::DiskBackgroundOperations,
            Metric::DiskBackgroundBytes,
            Metric::DiskBackgroundWait,
        ),
    ] {
        let stats = rt.disk().stats(class);
        snapshot.add(operations, stats.operations);
        snapshot.add(bytes, stats.bytes);
        snapshot.add(wait, stats.waited.as_micros() as u64);
    }
    if rt.core() == 0 {
        let saturation = rt.disk().saturation(rt.now());
        snapshot.add(Metric::DiskLimit, rt.disk().limit().unwrap_or(0.0) as u64);
        snapshot.add(Metric::DiskSaturated, saturation.is_some().into());
        snapshot.add(Metric::DiskSaturatedByReads, (saturation == Some(Saturation::Reads)).into());
    }
}
