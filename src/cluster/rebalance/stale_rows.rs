//! Pure. Decides what a member does with its old rows of a slice that a change of the settings gives to it
//! (docs/decisions/0058-stale-rows.md).
//!
//! A former replica hears of no deletions, so its rows could bring deleted keys back once their tombstones are purged.
//! But they may also be the only copy.

/// What a member knows about a slice that it replicates now, and did not at its last start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceFacts {
    /// The member has not finished handing the slice over.
    pub is_owed: bool,
    pub given_up: GivenUp,
    /// Another member in the new list will send the current rows.
    pub has_sender: bool,
    /// The member has a value that may have missed a deletion whose tombstone is gone.
    pub has_old_values: bool,
}

/// When a member stopped being a replica of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GivenUp {
    /// After the last list whose members have all been met. No newer tombstone has been purged.
    SinceSettledList,
    /// Less than half of `GC_GRACE` ago, which leaves the other half for sending the tombstones.
    WithinHalfGrace,
    WithinGrace,
    /// Earlier, at an unknown time, or never.
    Earlier,
}

/// What a start does with the rows that a member has of a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Keep,
    Remove,
    /// The rows stay, and the start needs `-reform`.
    Refuse,
}

/// Returns the verdict of the first line that applies.
pub(crate) fn decide(facts: SliceFacts) -> Verdict {
    match facts {
        SliceFacts { is_owed: true, .. } => Verdict::Keep,
        SliceFacts { given_up: GivenUp::SinceSettledList, .. } => Verdict::Keep,
        SliceFacts { given_up: GivenUp::WithinHalfGrace, .. } => Verdict::Keep,
        SliceFacts { has_sender: true, .. } => Verdict::Remove,
        SliceFacts { given_up: GivenUp::WithinGrace, .. } => Verdict::Keep,
        SliceFacts { has_old_values: false, .. } => Verdict::Keep,
        SliceFacts { .. } => Verdict::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IRREPLACEABLE: SliceFacts =
        SliceFacts { is_owed: false, given_up: GivenUp::Earlier, has_sender: false, has_old_values: true };
    const REPLACEABLE: SliceFacts = SliceFacts { has_sender: true, ..IRREPLACEABLE };

    #[test]
    fn an_owed_slice_is_kept() {
        for facts in [REPLACEABLE, IRREPLACEABLE] {
            assert_eq!(decide(SliceFacts { is_owed: true, ..facts }), Verdict::Keep);
        }
    }

    #[test]
    fn a_slice_of_the_last_settled_list_is_kept() {
        for facts in [REPLACEABLE, IRREPLACEABLE] {
            assert_eq!(decide(SliceFacts { given_up: GivenUp::SinceSettledList, ..facts }), Verdict::Keep);
        }
    }

    #[test]
    fn a_slice_that_was_just_given_up_is_kept() {
        for facts in [REPLACEABLE, IRREPLACEABLE] {
            assert_eq!(decide(SliceFacts { given_up: GivenUp::WithinHalfGrace, ..facts }), Verdict::Keep);
        }
    }

    #[test]
    fn a_slice_that_another_member_will_send_is_removed() {
        assert_eq!(decide(REPLACEABLE), Verdict::Remove);
        assert_eq!(decide(SliceFacts { given_up: GivenUp::WithinGrace, ..REPLACEABLE }), Verdict::Remove);
        assert_eq!(decide(SliceFacts { has_old_values: false, ..REPLACEABLE }), Verdict::Remove);
    }

    #[test]
    fn the_only_copy_is_kept_if_it_was_given_up_within_the_grace() {
        assert_eq!(decide(SliceFacts { given_up: GivenUp::WithinGrace, ..IRREPLACEABLE }), Verdict::Keep);
    }

    #[test]
    fn the_only_copy_is_kept_if_its_values_are_recent() {
        assert_eq!(decide(SliceFacts { has_old_values: false, ..IRREPLACEABLE }), Verdict::Keep);
    }

    #[test]
    fn an_old_only_copy_is_refused() {
        assert_eq!(decide(IRREPLACEABLE), Verdict::Refuse);
    }
}
