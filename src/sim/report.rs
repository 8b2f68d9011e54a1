//! Pure. The totals that a simulation reports.

/// The counts of what happened in a simulation. Tests use them to show that they exercised something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[non_exhaustive]
pub(crate) struct Report {
    /// Writes that were acknowledged. In this and the other counts of writes, each key of a batch counts.
    pub acked: u64,
    /// Writes that were certainly not applied.
    pub not_applied: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
    /// Conditional writes that were applied.
    pub decided: u64,
    /// Conditional writes whose condition was false.
    pub unmet: u64,
    /// Conditional writes with an unknown outcome.
    pub undecided: u64,
    /// Transactions that wrote, and were acknowledged.
    pub committed: u64,
    /// Transactions that have committed in a group, as far as the nodes have counted them since their last start.
    pub merged: u64,
    /// Writes that have taken the fast path. This and the other fast paths are counted like `merged`.
    pub fast_writes: u64,
    /// Those that have got a new version from the bound of a peer.
    pub fast_writes_renumbered: u64,
    /// Those that have begun again with a version query.
    pub fast_writes_queried: u64,
    /// Commits that were tried without a prepare phase.
    pub fast_commits: u64,
    /// Those that have needed one after all.
    pub fast_commits_prepared: u64,
    /// Conditional writes and locks that were tried in a fast round.
    pub fast_rounds: u64,
    /// Those that no replica has stored.
    pub fast_rounds_declined: u64,
    /// Those that an ordinary round had to settle.
    pub fast_rounds_in_doubt: u64,
    /// Fast attempts at transactions.
    pub fast_transactions: u64,
    /// Those that have gone on with an ordinary validation.
    pub fast_transactions_validated: u64,
    /// Those that have needed a round for an apply.
    pub fast_applies_prepared: u64,
    /// Transactions that only read, and were answered.
    pub snapshots: u64,
    /// Transactions with a false condition or bound.
    pub rejected: u64,
    /// Transactions with an unknown outcome.
    pub in_doubt: u64,
    pub gets: u64,
    pub scans: u64,
    /// Listings of a prefix that were read to their last page.
    pub listings: u64,
    pub multi_gets: u64,
    /// Deletions of a prefix that were completed.
    pub prefix_deletions: u64,
    /// Keys that may be absent, because an earlier deletion of their prefix got no response.
    pub excused_late_deletion: u64,
    /// Reads of the past that were answered. All pages of a scan count as one.
    pub past_answered: u64,
    /// Those that had to have the writes which only one replica had acknowledged.
    #[serde(default)]
    pub past_with_weak_writes: u64,
    /// Reads of the past that were refused for missing history or a wrong clock.
    pub past_refused: u64,
    /// Reads of the past that got another error or no response.
    pub past_failed: u64,
    /// Rows of the past that only a preempted attempt of a write explains.
    pub excused_preempted_attempt: u64,
    /// Rows of the past that lack a plain write which a round has skipped.
    #[serde(default)]
    pub excused_skipped_write: u64,
    /// Reads of the past whose keys were checked one by one, because of wrong clocks.
    pub excused_unordered_keys: u64,
    /// Watches that continued from a token without the state.
    #[serde(default)]
    pub watches_resumed: u64,
    /// Whole states that were sent although the watcher had a token.
    #[serde(default)]
    pub watch_states: u64,
    /// Reads that got an error or no response.
    pub unread: u64,
    /// Reads of a single replica that must have received all its hints.
    pub healed: u64,
    /// Network partitions between two hosts.
    pub cuts: u64,
    /// Connections that were reset.
    pub resets: u64,
    /// Processes that were killed.
    pub kills: u64,
    /// Power losses.
    pub crashes: u64,
    /// Graceful shutdowns.
    pub stops: u64,
    /// Processes that were paused.
    pub pauses: u64,
    /// Histories in which the answer of a transaction had the ballot of a lock, although the value had been applied.
    pub excused_lock_ballot: u64,
    /// Wall clocks that were set to a wrong time.
    pub skews: u64,
    /// Nodes that came back with a new disk.
    pub new_disks: u64,
    /// Bits that were permanently flipped on a disk.
    pub flips: u64,
    /// Membership changes that were completed.
    pub changes: u64,
    /// Membership changes that were cancelled.
    pub cancelled: u64,
    /// Nodes that were restarted in a rolling restart.
    pub rolled: u64,
    /// Attempts to back up a cluster that have failed.
    pub failed_backups: u64,
    /// Attempts during which most faults were suspended.
    pub(crate) undisturbed_backups: u64,
    /// Attempts in which the verification found damage.
    pub(crate) damaged_backups: u64,
    /// Clusters that were restored from a backup.
    pub restores: u64,
    /// Clusters that had a short `GC_GRACE` together with wrong clocks or a flipped bit.
    pub faulty_purges: u64,
    /// Repeated writes that were checked to have taken effect once.
    pub deduplicated: u64,
    /// Responses with status 507, which means that the disk was full.
    pub full: u64,
    /// Requests that were refused for overload while clients gave up.
    #[serde(default)]
    pub(crate) overloaded: u64,
    /// Nodes that exited by themselves because their disk failed.
    pub failures: u64,
    /// Reads of tables that returned a flipped bit.
    pub rotten: u64,
    /// Requests that had to succeed, or else have one of the excuses that are counted here.
    pub required: u64,
    /// Requests that a joining or leaving node did not accept.
    pub excused_not_member: u64,
    /// Requests with `local_quorum` in a zone without a replica.
    pub excused_no_local_replica: u64,
    /// Requests whose conflicts with transactions outlasted a short `NETWORK_TIMEOUT`.
    pub excused_short_timeout: u64,
    /// Writes whose consensus was interrupted during a membership change.
    pub excused_membership_change: u64,
    /// Writes whose consensus was interrupted where replicas forget fulfilled promises at once.
    pub excused_forgotten_promise: u64,
    /// Writes whose consensus was interrupted at any other time, as when a slow proposer is skipped.
    pub excused_slow_proposer: u64,
    /// The runs whose last membership changes were late only by the time that `MOVE_RATE` required.
    pub excused_move_rate: u64,
    /// The runs in which fewer than three members had not purged in time after a step of a clock.
    pub excused_late_purge: u64,
    /// A hash of the whole run, which is the same in every replay of a seed.
    pub trace: u64,
}

impl Report {
    /// Parses a line that was printed with `{:?}`.
    pub(crate) fn parse(line: &str) -> Option<Report> {
        let field = |text: &str| {
            let (name, count) = text.split_once(": ")?;
            Some((name.to_owned(), count.parse::<u64>().ok()?))
        };
        let fields = line.strip_prefix("Report { ")?.strip_suffix(" }")?;
        serde_json::from_value(fields.split(", ").map(field).collect::<Option<_>>()?).ok()
    }

    /// Adds the counts of `other`. The trace hash is not changed.
    pub(crate) fn add(&mut self, other: &Report) {
        self.acked += other.acked;
        self.not_applied += other.not_applied;
        self.unknown += other.unknown;
        self.decided += other.decided;
        self.unmet += other.unmet;
        self.undecided += other.undecided;
        self.committed += other.committed;
        self.merged += other.merged;
        self.add_fast_paths(other);
        self.snapshots += other.snapshots;
        self.rejected += other.rejected;
        self.in_doubt += other.in_doubt;
        self.gets += other.gets;
        self.scans += other.scans;
        self.listings += other.listings;
        self.multi_gets += other.multi_gets;
        self.prefix_deletions += other.prefix_deletions;
        self.excused_late_deletion += other.excused_late_deletion;
        self.past_answered += other.past_answered;
        self.past_with_weak_writes += other.past_with_weak_writes;
        self.past_refused += other.past_refused;
        self.past_failed += other.past_failed;
        self.excused_preempted_attempt += other.excused_preempted_attempt;
        self.excused_skipped_write += other.excused_skipped_write;
        self.excused_unordered_keys += other.excused_unordered_keys;
        self.watches_resumed += other.watches_resumed;
        self.watch_states += other.watch_states;
        self.unread += other.unread;
        self.healed += other.healed;
        self.cuts += other.cuts;
        self.resets += other.resets;
        self.kills += other.kills;
        self.crashes += other.crashes;
        self.stops += other.stops;
        self.pauses += other.pauses;
        self.excused_lock_ballot += other.excused_lock_ballot;
        self.skews += other.skews;
        self.new_disks += other.new_disks;
        self.flips += other.flips;
        self.changes += other.changes;
        self.cancelled += other.cancelled;
        self.rolled += other.rolled;
        self.failed_backups += other.failed_backups;
        self.undisturbed_backups += other.undisturbed_backups;
        self.damaged_backups += other.damaged_backups;
        self.restores += other.restores;
        self.faulty_purges += other.faulty_purges;
        self.deduplicated += other.deduplicated;
        self.full += other.full;
        self.overloaded += other.overloaded;
        self.failures += other.failures;
        self.rotten += other.rotten;
        self.required += other.required;
        self.excused_not_member += other.excused_not_member;
        self.excused_no_local_replica += other.excused_no_local_replica;
        self.excused_short_timeout += other.excused_short_timeout;
        self.excused_membership_change += other.excused_membership_change;
        self.excused_forgotten_promise += other.excused_forgotten_promise;
        self.excused_move_rate += other.excused_move_rate;
        self.excused_late_purge += other.excused_late_purge;
        self.excused_slow_proposer += other.excused_slow_proposer;
    }

    fn add_fast_paths(&mut self, other: &Report) {
        self.fast_writes += other.fast_writes;
        self.fast_writes_renumbered += other.fast_writes_renumbered;
        self.fast_writes_queried += other.fast_writes_queried;
        self.fast_commits += other.fast_commits;
        self.fast_commits_prepared += other.fast_commits_prepared;
        self.fast_rounds += other.fast_rounds;
        self.fast_transactions += other.fast_transactions;
        self.fast_rounds_declined += other.fast_rounds_declined;
        self.fast_rounds_in_doubt += other.fast_rounds_in_doubt;
        self.fast_transactions_validated += other.fast_transactions_validated;
        self.fast_applies_prepared += other.fast_applies_prepared;
    }
}
