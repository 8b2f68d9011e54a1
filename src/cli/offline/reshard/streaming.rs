//! Pure. Maps the streaming progress of a membership change, which `EPOCH` records for each shard, to the new shards.

use std::collections::BTreeMap;

use crate::base::hash::partitioner::overlapping_shards;
use crate::data_dir::epoch_file::StreamProgress;

/// Maps the progress of `from` old shards to `to` new ones. A new shard resumes at the smallest key reached by any of
/// the old shards that overlap it. Some rows are then sent twice, which is harmless.
pub(super) fn remap(streamed: &BTreeMap<u16, StreamProgress>, from: u16, to: u16) -> BTreeMap<u16, StreamProgress> {
    if streamed.is_empty() {
        return BTreeMap::new();
    }
    let progress_of = |shard| {
        let mut bytes = 0;
        let mut unfinished = Vec::new();
        for source in overlapping_shards(shard, to, from) {
            let old = streamed.get(&source).cloned().unwrap_or_default();
            // Only the sum of the bytes is reported, so each old shard's bytes go to the first new shard that it
            // overlaps.
            if overlapping_shards(source, from, to).start == shard {
                bytes += old.bytes;
            }
            if !old.is_done {
                unfinished.push(old.after);
            }
        }
        StreamProgress {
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

    fn progress(after: &str, bytes: u64, is_done: bool) -> StreamProgress {
        let after = after.into();
        StreamProgress { after, bytes, is_done }
    }

    #[test]
    fn no_new_shard_is_further_than_any_of_its_sources() {
        let streamed = [progress("", 10, true), progress("m", 5, false), progress("c", 1, false)];
        let streamed: BTreeMap<u16, StreamProgress> = (0..).zip(streamed).collect();
        let remapped = |from, to| remap(&streamed, from, to).into_values().collect::<Vec<_>>();
        assert_eq!(remap(&streamed, 3, 3), streamed);
        assert_eq!(remapped(3, 1), [progress("c", 16, false)]);
        assert_eq!(remapped(3, 2), [progress("m", 15, false), progress("c", 1, false)]);
        let done = [progress("", 10, true), progress("", 0, true)];
        assert_eq!(remapped(3, 6)[..2], done);
        // The fourth old shard has not started streaming.
        assert_eq!(remapped(4, 2)[1], progress("", 1, false));
        assert!(remap(&BTreeMap::new(), 3, 2).is_empty());
    }
}
