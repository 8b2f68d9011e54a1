//! Commands that work on the data directory of a stopped node: `check`, `salvage` and `reshard`.

pub(crate) mod check;
pub(super) mod damage_report;
pub(super) mod offline_dir;
pub(super) mod reshard;
pub(crate) mod salvage;
