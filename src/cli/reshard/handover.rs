//! Pure. Maps the streaming progress of a membership change, which `EPOCH` records for each shard, to the new shards.

use std::collections::BTreeMap;

use crate::node::healing::repair::overlapping;
use crate::node::stage::Progress;

/// Maps the progress of `from` old shards to `to` new ones. A new shard resumes at the smallest key reached by any of
/// the old shards that overlap it. Some rows are then sent twice, which is harmless.
pub(super) fn remap(
    handed: &BTreeMap<u16, Progress>,
    from: u16,
    to: u16,
) -> BTreeMap<u16, Progress> {
    if handed.is_empty() {
        return BTreeMap::new();
    }
    let progress_of = |shard| {
        let mut bytes = 0;
        let mut unfinished = Vec::new();
        for source in overlapping(shard, to, from) {
            let old = handed.get(&source).cloned().unwrap_or_default();
            // Only the sum of the bytes is reported, so each old shard's bytes go to the first new shard that it
            // overlaps.
            if overlapping(source, from, to).start == shard {
                bytes += old.bytes;
            }
            if !old.is_done {
                unfinished.push(old.after);
            }
        }
        Progress {
            is_done: unfinished.is_empty(),
            after: unfinished.into_iter().min().unwrap_or_default(),
            bytes,
        }
    };
    (0..to).map(|shard| (shard, progress_of(shard))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn progress(after: &str, bytes: u64, is_done: bool) -> Progress {
        let after = after.into();
        Progress {
            after,
            bytes,
            is_done,
        }
    }

    #[test]
    fn no_new_shard_is_further_than_any_of_its_sources() {
        let handed = [
            progress("", 10, true),
            progress("m", 5, false),
            progress("c", 1, false),
        ];
        let handed: BTreeMap<u16, Progress> = (0..).zip(handed).collect();
        let remapped = |from, to| remap(&handed, from, to).into_values().collect::<Vec<_>>();
        assert_eq!(remap(&handed, 3, 3), handed);
        assert_eq!(remapped(3, 1), [progress("c", 16, false)]);
        assert_eq!(
            remapped(3, 2),
            [progress("m", 15, false), progress("c", 1, false)]
        );
        let done = [progress("", 10, true), progress("", 0, true)];
        assert_eq!(remapped(3, 6)[..2], done);
        // The fourth old shard has not started streaming.
        assert_eq!(remapped(4, 2)[1], progress("", 1, false));
        assert!(remap(&BTreeMap::new(), 3, 2).is_empty());
    }
}
