//! Pure. Sums the sizes that the cores and the other members report, so that each slice counts once.

use std::collections::BTreeMap;

use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::store::sizes::SliceSizes;

/// A member's bytes for each prefix and whether it has counted all, by the hash of the prefix.
pub(super) type Report = BTreeMap<u64, (u64, bool)>;

/// The member that counts each slice.
#[derive(PartialEq, Eq)]
pub(super) struct Sources {
    pub local: Slices,
    pub remote: BTreeMap<NodeId, Slices>,
}

pub(super) struct Totals {
    prefixes: BTreeMap<String, Total>,
    sources: Sources,
    /// Counts the changes of `sources`, so that a report about other slices is ignored.
    pub generation: u64,
    reports: BTreeMap<NodeId, Report>,
}

struct Total {
    max_bytes: u64,
    used_bytes: u64,
    by_core: Vec<SliceSizes>,
    /// The sum over the local slices, until it changes.
    local: Option<(u64, bool)>,
}

fn id_of(prefix: &str) -> u64 {
    KeyHash::of(prefix.as_bytes()).fingerprint()
}

/// Returns the bytes in `slices`, and whether all cores have counted theirs.
fn sum_within(by_core: &[SliceSizes], slices: &Slices) -> (u64, bool) {
    let sizes = by_core.iter().flat_map(|sizes| &sizes.bytes).filter(|(slice, _)| slices.contains(*slice));
    (sizes.map(|(_, bytes)| bytes).sum(), by_core.iter().all(|sizes| sizes.is_complete))
}

impl Totals {
    pub(super) fn new() -> Totals {
        let sources = Sources { local: Slices::ALL, remote: BTreeMap::new() };
        Totals { prefixes: BTreeMap::new(), sources, generation: 0, reports: BTreeMap::new() }
    }

    pub(super) fn set_limits(&mut self, limits: &BTreeMap<String, u64>, cores: usize) {
        self.prefixes.retain(|prefix, _| limits.contains_key(prefix));
        for (prefix, &max_bytes) in limits {
            let new = Total { max_bytes, used_bytes: 0, by_core: vec![SliceSizes::default(); cores], local: None };
            self.prefixes.entry(prefix.clone()).or_insert(new).max_bytes = max_bytes;
        }
    }

    pub(super) fn remote_sources(&self) -> &BTreeMap<NodeId, Slices> {
        &self.sources.remote
    }

    pub(super) fn set_sources(&mut self, sources: Sources) {
        if sources != self.sources {
            self.reports.retain(|node, _| sources.remote.get(node) == self.sources.remote.get(node));
            self.prefixes.values_mut().for_each(|total| total.local = None);
            self.sources = sources;
            self.generation += 1;
        }
    }

    pub(super) fn on_core_sizes(&mut self, core: usize, changes: Vec<(String, SliceSizes)>) {
        for (prefix, sizes) in changes {
            if let Some(total) = self.prefixes.get_mut(&prefix) {
                total.by_core[core] = sizes;
                total.local = None;
            }
        }
    }

    pub(super) fn on_report(&mut self, node: NodeId, generation: u64, report: Report) {
        if generation == self.generation {
            self.reports.insert(node, report);
        }
    }

    /// Stops waiting for a member that cannot be asked. Its last report still counts.
    pub(super) fn on_unreachable(&mut self, node: NodeId) {
        self.reports.entry(node).or_default().values_mut().for_each(|(_, is_complete)| *is_complete = true);
    }

    pub(super) fn report(&self, slices: &Slices) -> Report {
        self.prefixes.iter().map(|(prefix, total)| (id_of(prefix), sum_within(&total.by_core, slices))).collect()
    }

    /// Returns the size of each prefix. While a part of one has not been counted, its size can only rise.
    pub(super) fn update(&mut self) -> Vec<PrefixUsage> {
        let has_all_reports = self.reports.len() == self.sources.remote.len();
        let usage = self.prefixes.iter_mut().map(|(prefix, total)| {
            let id = id_of(prefix);
            let local = &*total.local.get_or_insert_with(|| sum_within(&total.by_core, &self.sources.local));
            let mut parts = self.reports.values().filter_map(|report| report.get(&id)).chain([local]);
            let bytes = parts.clone().map(|(bytes, _)| *bytes).fold(0, u64::saturating_add);
            let is_complete = has_all_reports && parts.all(|(_, is_complete)| *is_complete);
            total.used_bytes = if is_complete { bytes } else { bytes.max(total.used_bytes) };
            PrefixUsage { prefix: prefix.clone(), used_bytes: total.used_bytes, max_bytes: total.max_bytes }
        });
        usage.collect()
    }
}
