//! Pure. Detects a cluster whose members were restored from different backups.
//!
//! A member that has replaced another one in a live cluster does not count here.

use std::collections::BTreeSet;

use crate::base::limits::BACKUP_SPREAD_MAX;
use crate::data_dir::backup::DOWNLOAD_PREFIX;
use crate::node::messages::status::RestoreReport;

/// Returns a warning if the named members were restored together, but not from one backup.
pub(super) fn warning(reports: &[(&str, RestoreReport)]) -> Option<String> {
    let mut together: Vec<_> = reports.iter().map(|(name, report)| (*name, &report.backup)).collect();
    together.sort_by_key(|(_, backup)| backup.began_ms);
    // Backups that were made node by node may each have a name of their own.
    let names: BTreeSet<&str> = together.iter().map(|(_, backup)| &*backup.name).collect();
    let do_names_tell = names.len() < together.len() || names.iter().any(|name| name.starts_with(DOWNLOAD_PREFIX));
    let (one, older) = together.first()?;
    let (other, newer) = together.iter().rfind(|(_, candidate)| {
        let is_later = u128::from(candidate.began_ms - older.began_ms) > BACKUP_SPREAD_MAX.as_millis();
        is_later || do_names_tell && candidate.name != older.name
    })?;
    Some(format!(
        "members were restored from different backups, so their data is mixed: {one} from {}, and {other} from the \
         later {}; restore all from one backup or, to keep this data, remove the file BACKUP from the data directory \
         of {other} and restart it",
        older.name, newer.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::backup::label::Origin;

    /// Returns the reports of three members whose backups have these names, and were made `minutes` apart.
    fn reports(names: [&str; 3], minutes: u64) -> [(&'static str, RestoreReport); 3] {
        [0, 1, 2].map(|at| {
            let name = names[at].to_owned();
            let began_ms = at as u64 * minutes * 60_000;
            let backup = Origin { name, began_ms, replication: None, unsent: None };
            let accepted = BTreeSet::new();
            (["a", "b", "c"][at], RestoreReport { backup, accepted })
        })
    }

    #[test]
    fn backups_differ_by_their_times_or_by_names_that_stand_for_the_cluster() {
        for (names, minutes, is_mixed) in [
            (["nightly"; 3], 1, false),
            (["nightly"; 3], 1440, true),
            (["of-a", "of-b", "of-c"], 10, false),
            (["monday", "monday", "tuesday"], 0, true),
            (["download-1", "download-2", "download-3"], 0, true),
        ] {
            assert_eq!(warning(&reports(names, minutes)).is_some(), is_mixed, "{names:?}");
        }
    }
}
