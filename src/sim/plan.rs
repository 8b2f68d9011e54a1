//! Pure. The configuration, workload and faults of one simulated cluster, drawn from its seed.
//!
//! Each seed turns some features and faults off entirely, and all sizes are tiny. About one seed in eight has no
//! faults, so no request may fail in it.

use std::path::PathBuf;
use std::time::Duration;

use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::time::Instant;
use crate::checker::client::ClientConfig;
pub(crate) use crate::checker::client::OpMix;
use crate::checker::encoding::{Encoding, Keys};
use crate::checker::history::Rules;
use crate::checker::linearizability::Tolerance;
use crate::checker::transactions::expiry::Clocks;
use crate::rt::sim::wall_ms_at;
use crate::store::format::compress::Compression;
use crate::store::options::Options;

/// The maximum number of nodes wherever a seed is reported or replayed. It is fixed so that a seed always draws the
/// same plan.
pub(crate) const NODES_MAX: u16 = 5;
/// A core reads its clock once per iteration of its event loop, and in whole milliseconds.
const CLOCK_LAG_MS: u64 = 5;

/// The sizes, operation mix and faults of one simulation.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub seed: u64,
    pub nodes: u16,
    /// The maximum number of cores. A node draws its number of cores at each start.
    pub cores_max: usize,
    pub shards: u16,
    /// The replication factor (N).
    pub replication_factor: u16,
    /// The nodes' default W.
    pub write_quorum: u16,
    /// The nodes' default R.
    pub read_quorum: u16,
    pub virtual_nodes: u32,
    /// True if the members are spread over two zones.
    pub zones: bool,
    /// True if the members authenticate each other with a shared secret.
    pub secret: bool,
    /// The setting `NETWORK_TIMEOUT`.
    pub timeout: Duration,
    /// The setting `REPAIR_INTERVAL`, or `None` without anti-entropy.
    pub repair_every: Option<Duration>,
    pub clients: u16,
    /// The number of additional clients that run the compare-and-set workload.
    pub contenders: u16,
    pub keys: u16,
    /// The number of request bursts that each client sends.
    pub bursts: usize,
    /// The maximum number of pipelined requests in a burst.
    pub burst_max: usize,
    /// The maximum pause of a client between bursts.
    pub think_ms_max: u64,
    pub value_bytes_max: usize,
    /// The mix of operations.
    pub op_mix: OpMix,
    pub faults: Faults,
    /// If set, only this node terminates or has disk faults, and clients send it no requests until all faults are
    /// healed. So the writes that it missed must reach it by hinted handoff, without read repair.
    pub victim: Option<u16>,
    /// The mean pause between two faults.
    pub fault_ms: u64,
    /// True if the run ends with a rolling restart, which no client may notice.
    pub rolling: bool,
    /// The membership changes, if there are any.
    pub changes: Option<Changes>,
    /// The size of the block cache of each core.
    pub cache_bytes: u64,
    /// The table compression of nodes that run on one core. Others do not compress, so that some restarts change the
    /// setting.
    pub compression: Compression,
    pub options: Options,
}

/// How the membership changes while the clients work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Changes {
    /// The number of initial members. The other nodes wait to be added.
    pub founders: u16,
    /// True if N changes too. There may then be fewer members than N.
    pub varies_replication_factor: bool,
    /// The maximum pause between two change requests.
    pub pause_ms: u64,
    /// The rate at which a node streams rows, in bytes per second.
    pub move_rate: u64,
}

/// The kinds of faults that are injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Network partitions.
    pub cuts: bool,
    /// Processes are killed (SIGKILL).
    pub kills: bool,
    /// Power losses.
    pub crashes: bool,
    /// Graceful shutdowns (SIGTERM).
    pub stops: bool,
    /// Wall clocks are set to wrong times.
    pub skews: bool,
    pub full_disks: bool,
    pub failing_disks: bool,
    /// Reads of tables return flipped bits, while the disk content stays intact.
    pub rot: bool,
    /// A process is suspended for a while (SIGSTOP), and then resumed.
    pub pauses: bool,
    /// The network resets connections.
    pub resets: bool,
    /// Once in the run, a node comes back with an empty disk, and the others accept it.
    pub new_disk: bool,
    /// Once in the run, a bit of a shard is permanently flipped on one disk.
    pub flip: bool,
}

impl Faults {
    /// True if no fault is injected.
    #[must_use]
    pub(crate) fn are_none(self) -> bool {
        self == Faults::default()
    }

    /// True if processes may terminate, and may lose the hints that they hold.
    #[must_use]
    pub(crate) fn end_nodes(self) -> bool {
        // A node terminates if it cannot open a table.
        let has_disk_faults = self.full_disks || self.failing_disks || self.rot;
        self.kills || self.crashes || self.stops || has_disk_faults || self.new_disk
    }
}

impl Plan {
    /// True if a busy cluster can exceed its `NETWORK_TIMEOUT` without any fault.
    pub(super) fn has_short_timeout(&self) -> bool {
        self.timeout <= Duration::from_secs(1)
    }

    /// Returns the most by which a clock is wrong. In a third of the plans with wrong clocks, they stay so close that
    /// transactions must agree about expiry.
    pub(super) fn skew_ms_max(&self) -> i64 {
        if !self.faults.skews {
            0
        } else if fastrand::Rng::with_seed(self.seed ^ 0x736b_6577).u8(..3) == 0 {
            200
        } else {
            i64::MAX
        }
    }

    /// Draws a plan with at most `nodes_max` nodes from `seed` alone.
    #[must_use]
    pub(crate) fn draw(seed: u64, nodes_max: u16) -> Plan {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x636c_7573);
        let nodes = [1, 2, 3, 3, 3, 4, 5][rng.usize(..7)].min(nodes_max);
        let replication_factor = nodes.min([1, 2, 3, 3, 3, 4][rng.usize(..6)]);
        // Most plans have quorums that overlap.
        let (write_quorum, read_quorum) = match rng.u8(..4) {
            0 => (rng.u16(1..=replication_factor), rng.u16(1..=replication_factor)),
            1 => (replication_factor, 1),
            _ => (replication_factor / 2 + 1, replication_factor / 2 + 1),
        };
        let think_ms_max = [1, 20, 200, 600][rng.usize(..4)];
        let plan = Plan {
            seed,
            nodes,
            cores_max: rng.usize(1..=2),
            shards: rng.u16(1..=3),
            replication_factor,
            write_quorum,
            read_quorum,
            virtual_nodes: [1, 4, 16][rng.usize(..3)],
            zones: rng.u8(..4) == 0,
            secret: rng.bool(),
            timeout: Duration::from_millis([300, 2_000][rng.usize(..2)]),
            repair_every: None,
            clients: rng.u16(2..=6),
            // A separate generator is used, so that the other draws are not affected.
            contenders: [0, 0, 2, 4][fastrand::Rng::with_seed(seed ^ 0x636f_6e74).usize(..4)],
            keys: rng.u16(1..=8),
            bursts: rng.usize(10..30),
            burst_max: [1, 1, 3][rng.usize(..3)],
            think_ms_max,
            value_bytes_max: [0, 100, 2_000][rng.usize(..3)],
            op_mix: draw_op_mix(&mut rng),
            faults: Faults::draw(&mut rng, nodes),
            victim: None,
            fault_ms: [50, 400, 2_000][rng.usize(..3)],
            rolling: false,
            changes: None,
            cache_bytes: 1 << 20,
            compression: Compression::Off,
            options: options(&mut rng, nodes),
        };
        plan.with_damage(&mut rng).with_disturbance(&mut rng).with_rolling().with_compression().with_changes()
    }

    /// Adds membership changes to a third of the clusters without a victim, and to all that lose a disk. It uses a
    /// separate generator.
    fn with_changes(self) -> Plan {
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x6d6f_7665);
        if self.nodes > 1 && self.victim.is_none() && (rng.u8(..3) == 0 || self.faults.new_disk) {
            self.changing(&mut rng)
        } else {
            self
        }
    }

    /// Returns the same plan with membership changes.
    #[must_use]
    pub(crate) fn changing(mut self, rng: &mut fastrand::Rng) -> Plan {
        self.nodes = self.nodes.max(NODES_MAX.min(self.replication_factor + rng.u16(1..=2)));
        let varies_n = rng.u8(..3) == 0;
        let mut changes = Changes {
            founders: self.nodes,
            varies_replication_factor: varies_n,
            pause_ms: [20, 200, 1_000][rng.usize(..3)],
            move_rate: [2 << 10, 64 << 20][rng.usize(..2)],
        };
        self.changes = Some(changes);
        changes.founders = rng.u16(self.replication_factor_min()..=self.nodes);
        self.changes = Some(changes);
        if varies_n {
            // An explicit replica count would have a different meaning for each N.
            self.op_mix.explicit = 0;
        }
        // The run must last long enough for several changes.
        self.think_ms_max = self.think_ms_max.max(200);
        self
    }

    /// Returns the lower bound for the replication factor and for the number of members during the run.
    pub(super) fn replication_factor_min(&self) -> u16 {
        let is_safe = !self.faults.new_disk && !self.faults.flip;
        if self.changes.is_some_and(|changes| changes.varies_replication_factor) && is_safe {
            self.write_quorum.max(self.read_quorum)
        } else {
            self.replication_factor
        }
    }

    /// True if the operator also moves members to the other zone, as in half of the plans with zones and membership
    /// changes. It uses a separate generator.
    pub(super) fn moves_between_zones(&self) -> bool {
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x7265_7a6f);
        self.zones && self.changes.is_some() && !rng.bool()
    }

    /// Returns the number of initial members.
    pub(super) fn initial_members(&self) -> u16 {
        self.changes.map_or(self.nodes, |changes| changes.founders)
    }

    /// Returns the length from which a node with this many cores writes values to blob files. Half of the plans have a
    /// small threshold, and in some of these a restart with two cores turns separation off.
    pub(super) fn blob_threshold(&self, cores: usize) -> Option<usize> {
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x626c_6f62);
        [None, None, Some(1), Some(64)][rng.usize(..4)].filter(|_| cores == 1 || rng.u8(..3) > 0)
    }

    /// Enables table compression in a third of the plans. It uses a separate generator.
    fn with_compression(mut self) -> Plan {
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x6c7a_3434);
        if rng.u8(..3) == 0 {
            self.compression = Compression::Lz4;
        }
        self
    }

    /// Adds a rolling restart to a third of the plans in which one replica can be spared and no replica is corrupted.
    /// It uses a separate generator, so that the other draws are not affected.
    fn with_rolling(mut self) -> Plan {
        let quorum = self.write_quorum.max(self.read_quorum);
        let is_damaged = self.faults.rot || self.faults.flip;
        let able = self.replication_factor >= 3 && quorum < self.replication_factor && !is_damaged;
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x726f_6c6c);
        self.rolling = able && rng.u8(..3) == 0;
        self
    }

    /// Adds process pauses and connection resets, each to a third of the plans with faults. Adds anti-entropy to half
    /// of the plans without a victim.
    fn with_disturbance(mut self, rng: &mut fastrand::Rng) -> Plan {
        if !self.faults.are_none() {
            self.faults.pauses = rng.u8(..3) == 0;
            self.faults.resets = rng.u8(..3) == 0;
        }
        // A victim must receive its missed writes as hints, not by anti-entropy.
        if self.victim.is_none() && rng.bool() {
            self.repair_every = Some(Duration::from_millis([300, 2_000][rng.usize(..2)]));
        }
        self.with_new_disk(rng)
    }

    /// Adds a lost disk to a fifth of the plans that can tolerate it. Majority quorums put every acknowledged or read
    /// row on at least two replicas.
    fn with_new_disk(mut self, rng: &mut fastrand::Rng) -> Plan {
        let able = self.replication_factor >= 3 && self.victim.is_none() && !self.faults.are_none();
        if able && rng.u8(..5) == 0 {
            self.faults.new_disk = true;
            self.write_quorum = self.replication_factor / 2 + 1;
            self.read_quorum = self.write_quorum;
            self.op_mix.explicit = 0;
        }
        self.with_flip(rng)
    }

    /// Adds a permanently flipped bit to a quarter of the plans that can tolerate it and lose no disk. Like a lost
    /// disk, it needs majority quorums.
    fn with_flip(mut self, rng: &mut fastrand::Rng) -> Plan {
        let able = self.replication_factor >= 3 && self.victim.is_none() && !self.faults.are_none();
        if able && !self.faults.new_disk && rng.u8(..4) == 0 {
            self.faults.flip = true;
            self.write_quorum = self.replication_factor / 2 + 1;
            self.read_quorum = self.write_quorum;
            self.op_mix.explicit = 0;
            // Small memtables and large values ensure that tables are written.
            self.options.memtable_bytes = 2 << 10;
            self.value_bytes_max = 2_000;
        }
        self
    }

    /// Adds corrupt reads to some of the plans with faults, and a single victim to some others.
    fn with_damage(mut self, rng: &mut fastrand::Rng) -> Plan {
        if self.faults.are_none() {
            return self;
        }
        if rng.u8(..3) == 0 {
            self.faults.rot = true;
            // Otherwise blocks would come intact from the cache, and no tables would be written.
            self.cache_bytes = 0;
            self.options.memtable_bytes = 2 << 10;
            self.value_bytes_max = 2_000;
        } else if self.replication_factor > 1 && rng.u8(..3) == 0 {
            self.victim = Some(rng.u16(1..=self.nodes));
            self.faults.full_disks = true;
            // Writes that the victim misses must still be acknowledged.
            self.write_quorum = self.write_quorum.min(self.replication_factor - 1);
            // Read repair updates replicas, so many reads would hide a lost hint.
            self.op_mix.get = 5;
        }
        self
    }

    /// True if the run ends by exhausting memory and disks. Only one plan in a hundred does, because it takes many
    /// megabytes.
    #[must_use]
    pub(crate) fn has_shortage(&self) -> bool {
        self.seed % 100 == 99
    }

    /// Returns the `GC_GRACE` of a cluster whose members stay down for longer than that, or `None` in most plans. One
    /// with wrong clocks or a flipped bit has it only if its options say so.
    pub(super) fn short_grace(&self) -> Option<Duration> {
        let has_passes = self.replication_factor_min() > 1 && self.repair_every.is_some();
        if has_passes && self.options.gc_grace <= Duration::from_secs(3) {
            return Some(self.options.gc_grace);
        }
        let faults = self.faults;
        let is_spared = faults.are_none() || faults.skews || faults.flip || self.has_shortage();
        let is_able = has_passes && !is_spared;
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x7075_7267);
        let seconds = [None, Some(1), Some(3)][rng.usize(..3)];
        seconds.filter(|_| is_able).map(Duration::from_secs)
    }

    /// Returns the options of the shards. With a short `GC_GRACE`, compactions are frequent and anti-entropy is quick.
    pub(super) fn store_options(&self) -> Options {
        let mut options = self.options.clone();
        if let Some(grace) = self.short_grace() {
            options.gc_grace = grace;
            options.memtable_bytes = 2 << 10;
            options.keys_per_block_max = 16;
        }
        options
    }

    /// True if tombstones may be purged while the clients work.
    fn purges(&self) -> bool {
        self.nodes == 1 || self.short_grace().is_some()
    }

    /// True if no hint can be lost. Hints are lost when the node that holds them terminates or leaves, but a victim
    /// holds none.
    #[must_use]
    pub(crate) fn keeps_all_hints(&self) -> bool {
        self.victim.is_some() || !self.faults.end_nodes() && self.changes.is_none()
    }

    /// Returns the node that gets a request meant for `node`. It differs only if `node` is the victim.
    #[must_use]
    pub(crate) fn target_node(&self, node: u16) -> u16 {
        if self.victim == Some(node) { node % self.nodes + 1 } else { node }
    }

    /// Returns the configuration of the clients.
    #[must_use]
    pub(super) fn client_config(&self) -> ClientConfig {
        ClientConfig {
            encoding: Encoding { keys: Keys::Odd, value_bytes_max: self.value_bytes_max },
            replication_factor: self.replication_factor,
            write_quorum: self.write_quorum,
            read_quorum: self.read_quorum,
        }
    }

    /// True if a node announces the protocol of the previous release at every other start, as in every fifth seed. A
    /// secret would reveal the changed handshake.
    pub(super) fn mixes_releases(&self) -> bool {
        self.seed % 5 == 2 && !self.secret
    }

    /// Returns `None` if the clocks may differ so much that nothing is guaranteed about expiry.
    pub(super) fn clocks(&self) -> Option<Clocks> {
        let skew_ms = self.skew_ms_max().unsigned_abs() + CLOCK_LAG_MS;
        let origin_ms = wall_ms_at(Instant::default());
        (Duration::from_millis(skew_ms) <= CLOCK_SKEW_MAX / 2).then_some(Clocks { origin_ms, skew_ms })
    }

    pub(super) fn tolerance(&self) -> Tolerance {
        Tolerance {
            // A core reads its clock once per iteration of its event loop, and in whole milliseconds.
            clocks: (!self.faults.skews).then_some(Duration::from_millis(5)),
            forgets: self.purges(),
        }
    }

    /// Returns the guarantees that the history is checked against.
    #[must_use]
    pub(crate) fn rules(&self) -> Rules {
        Rules {
            replication_factor: self.replication_factor,
            ordered: true,
            deletions_told: !self.purges(),
            moves: self.changes.is_some(),
        }
    }
}

fn draw_op_mix(rng: &mut fastrand::Rng) -> OpMix {
    let mut some = |percent: u8| if rng.bool() { percent } else { 0 };
    OpMix { get: 40, delete: some(15), batch: some(10), scan: some(10), explicit: some(30), after: some(30) }
}

impl Faults {
    fn draw(rng: &mut fastrand::Rng, nodes: u16) -> Faults {
        if rng.u8(..8) == 0 {
            return Faults::default();
        }
        Faults {
            cuts: rng.bool() && nodes > 1,
            kills: rng.bool(),
            crashes: rng.bool(),
            stops: rng.u8(..3) == 0,
            skews: rng.u8(..3) == 0,
            full_disks: rng.u8(..4) == 0,
            failing_disks: rng.u8(..4) == 0,
            rot: false,
            pauses: false,
            resets: false,
            new_disk: false,
            flip: false,
        }
    }
}

/// Draws the options of the shards. `node_uuid` is filled in for each node.
fn options(rng: &mut fastrand::Rng, nodes: u16) -> Options {
    // Clusters purge tombstones only in the plans that have a `short_grace`.
    let gc_grace = match nodes {
        1 => Duration::from_millis([1, 500, 3_600_000][rng.usize(..3)]),
        _ => Duration::from_secs(30 * 24 * 3600),
    };
    Options {
        dir: PathBuf::from("/data"),
        shard: 0,
        node_uuid: 0,
        memtable_bytes: [2 << 10, 16 << 10, 1 << 20][rng.usize(..3)],
        wal_segment_bytes: [64 << 10, 256 << 10][rng.usize(..2)],
        l0_files_max: [1, 2, 4][rng.usize(..3)],
        keys_per_block_max: [1, 16][rng.usize(..2)],
        bloom_l0: [1, 10][rng.usize(..2)],
        bloom_l1: 10,
        wal_records_per_group_max: [1, 512][rng.usize(..2)],
        gc_grace,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_valid_and_cover_every_kind_of_fault() {
        let plans: Vec<Plan> = (0..500).map(|seed| Plan::draw(seed, 5)).collect();
        for plan in &plans {
            assert!((1..=plan.nodes).contains(&plan.replication_factor), "{plan:?}");
            assert!((1..=plan.replication_factor).contains(&plan.write_quorum), "{plan:?}");
            assert!((1..=plan.replication_factor).contains(&plan.read_quorum), "{plan:?}");
            assert!(!plan.faults.cuts || plan.nodes > 1, "{plan:?}");
        }
        for nodes in 1..=5 {
            assert!(plans.iter().any(|plan| plan.nodes == nodes), "{nodes}");
        }
        let fault_free = plans.iter().filter(|plan| plan.faults.are_none()).count();
        assert!((20..200).contains(&fault_free), "{fault_free}");
        let rotten = plans.iter().filter(|plan| plan.faults.rot).count();
        assert!((50..250).contains(&rotten), "{rotten}");
        let pauses = plans.iter().filter(|plan| plan.faults.pauses).count();
        assert!((50..250).contains(&pauses), "{pauses}");
        let resets = plans.iter().filter(|plan| plan.faults.resets).count();
        assert!((50..250).contains(&resets), "{resets}");
        let rolling = plans.iter().filter(|plan| plan.rolling).count();
        assert!((20..100).contains(&rolling), "{rolling}");
        let new_disks = plans.iter().filter(|plan| plan.faults.new_disk).count();
        assert!((20..100).contains(&new_disks), "{new_disks}");
        let flips = plans.iter().filter(|plan| plan.faults.flip).count();
        assert!((20..100).contains(&flips), "{flips}");
        let compressed = plans.iter().map(|plan| plan.compression);
        let compressed = compressed.filter(|compression| *compression == Compression::Lz4).count();
        assert!((100..250).contains(&compressed), "{compressed}");
        let victims: Vec<&Plan> = plans.iter().filter(|plan| plan.victim.is_some()).collect();
        assert!((50..250).contains(&victims.len()), "{}", victims.len());
        for plan in victims {
            assert!((1..=plan.nodes).all(|node| plan.target_node(node) <= plan.nodes));
            assert!((1..=plan.nodes).all(|node| Some(plan.target_node(node)) != plan.victim));
        }
        assert!((0..50).all(|seed| Plan::draw(seed, 1).nodes == 1));
    }
}
