//! Disk space accounting and write admission: the reserve, preallocation, throttling and write stalls.

pub(super) mod admission;
pub(crate) mod disk_space;
pub(super) mod footprint;
mod receipts;
pub(super) mod reserve;
mod resize;
pub(super) mod throttle;
