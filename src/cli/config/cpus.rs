//! Pure. Chooses the number of serving cores and their CPUs, and checks that the number of shards suits them.

use std::collections::BTreeMap;

use super::Settings;
use crate::cli::StartError;
use crate::rt::linux::CpuQuota;

/// Startup warns if a core has more shards than this. Each shard syncs its own write-ahead log, so the writes of a core
/// would be split into many small group commits.
const SHARDS_PER_CORE_MAX: usize = 4;

/// The CPU resources that the host offers this process.
pub(in crate::cli) struct HostCpus {
    /// The CPUs that the process may run on.
    pub(in crate::cli) cpus: Vec<usize>,
    /// Returns the same number for all CPUs that are threads of one physical core.
    pub(in crate::cli) physical_core: fn(usize) -> usize,
    pub(in crate::cli) quota: Option<CpuQuota>,
    /// A random number that picks the first CPU of a node with a quota. Nodes in different containers cannot see each
    /// other's CPU claims, so this spreads them over the CPUs.
    pub(in crate::cli) random: usize,
}

/// The number of serving cores, and the CPUs to which they may be pinned.
#[derive(Debug)]
pub(in crate::cli) struct CpuPlan {
    /// The CPUs, in order of preference.
    pub(in crate::cli) order: Vec<usize>,
    pub(in crate::cli) cores: usize,
    pub(in crate::cli) warning: Option<String>,
}

/// Decides the number of serving cores and the order of the CPUs. `shards` is the shard count of the data directory, if
/// that exists. `member` is the index of this node in the cluster, so that members on one host start at different CPUs.
pub(in crate::cli) fn plan(
    settings: &Settings,
    host_cpus: HostCpus,
    member: usize,
    shards: Option<u16>,
) -> Result<CpuPlan, StartError> {
    let HostCpus { cpus, physical_core, quota, random } = host_cpus;
    let mut order = siblings_last(cpus, physical_core);
    let quota = quota.filter(|quota| quota.cpus < order.len());
    let (cores, warning) = match (settings.cores, &quota) {
        (Some(cores), _) => (cores, None),
        (None, Some(quota)) => within_quota(quota, order.len(), shards),
        (None, None) => (order.len(), None),
    };
    if cores <= order.len() {
        let first = quota.map_or(member * cores, |_| random) % order.len();
        order.rotate_left(first);
        // If only some physical cores have two threads, the rotation can bring siblings together again.
        order = siblings_last(order, physical_core);
    } else if settings.shares_cpus {
        order = order.into_iter().cycle().take(cores).collect();
    } else {
        return Err(StartError::new(
            format!(
                "KVSTORE_CORES ({}): {cores} cores are asked for, this process may run on {}",
                settings.source("KVSTORE_CORES"),
                order.len()
            ),
            "ask for fewer cores, or check taskset and the container's cpuset",
        ));
    }
    Ok(CpuPlan { order, cores, warning })
}

/// Puts one CPU of each physical core first, then a second one of each, and so on. Siblings slow each other down.
fn siblings_last(cpus: Vec<usize>, physical_core: fn(usize) -> usize) -> Vec<usize> {
    let mut seen = BTreeMap::new();
    let mut ranked = Vec::new();
    for cpu in cpus {
        let earlier_siblings = seen.entry(physical_core(cpu)).or_insert(0);
        ranked.push((*earlier_siblings, cpu));
        *earlier_siblings += 1;
    }
    ranked.sort_by_key(|(earlier_siblings, _)| *earlier_siblings);
    ranked.into_iter().map(|(_, cpu)| cpu).collect()
}

/// Returns the default number of cores under a CPU quota, and a warning if it exceeds the quota. A directory with more
/// shards than the quota allows keeps one core per shard, as in earlier versions (docs/decisions/0018-backends.md).
fn within_quota(quota: &CpuQuota, cpus: usize, shards: Option<u16>) -> (usize, Option<String>) {
    let allowed = quota.cpus;
    let shards = shards.map_or(0, usize::from);
    let cores = shards.clamp(allowed, cpus);
    let warning = (cores > allowed).then(|| {
        format!(
            "{cores} cores serve the {shards} shards of this directory, but the CPU quota ({}) allows {allowed}, so \
             the kernel may pause them all; start with -cores {allowed}, best after kvstore reshard -shards {allowed} \
             DIR OUT",
            quota.file.display()
        )
    });
    (cores, warning)
}

/// Returns a warning if some cores have no shard, or if each core has too many.
pub(in crate::cli) fn shard_mismatch(shards: u16, cores: usize) -> Option<String> {
    let shards = usize::from(shards);
    let why = if shards < cores {
        format!("only {shards} of the {cores} cores can store data, because each shard belongs to one core")
    } else if shards > cores * SHARDS_PER_CORE_MAX {
        let each = shards.div_ceil(cores);
        format!("a core serves {each} shards, each with a log of its own, so that a write takes more CPU time")
    } else {
        return None;
    };
    Some(format!("{why}; kvstore reshard -shards {cores} DIR OUT rewrites the directory of a stopped node"))
}

/// Chooses the CPUs of the serving cores, and prefers those that no other node on this host has claimed. Threads that
/// are pinned to the same CPU delay each other while other CPUs are idle. `claim` tries to claim a CPU, and returns
/// whether it succeeded.
pub(in crate::cli) fn choose(order: Vec<usize>, cores: usize, mut claim: impl FnMut(usize) -> bool) -> Vec<usize> {
    if cores == order.len() {
        return order;
    }
    let mut free = Vec::new();
    let mut taken = Vec::new();
    for cpu in order {
        if free.len() == cores {
            break;
        }
        if claim(cpu) { free.push(cpu) } else { taken.push(cpu) }
    }
    free.extend(taken);
    free.truncate(cores);
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host_cpus(cpus: &[usize], quota: Option<usize>) -> HostCpus {
        let file = "/sys/fs/cgroup/cpu.max".into();
        HostCpus {
            cpus: cpus.to_vec(),
            physical_core: |cpu| cpu,
            quota: quota.map(|cpus| CpuQuota { cpus, file }),
            random: 1000,
        }
    }

    /// Returns the CPUs that a node chooses if other nodes have claimed those in `taken`.
    fn cpus(
        settings: &Settings,
        available: &[usize],
        member: usize,
        taken: &[usize],
    ) -> Result<Vec<usize>, StartError> {
        let plan = plan(settings, host_cpus(available, None), member, None)?;
        Ok(choose(plan.order, plan.cores, |cpu| !taken.contains(&cpu)))
    }

    #[test]
    fn cores_cannot_exceed_the_available_cpus_unless_shared() {
        let mut settings = Settings::defaults();
        assert_eq!(cpus(&settings, &[1, 3], 1, &[]).unwrap(), [1, 3]);
        settings.cores = Some(1);
        assert_eq!(cpus(&settings, &[1, 3], 0, &[]).unwrap(), [1]);
        settings.cores = Some(3);
        let error = cpus(&settings, &[1, 3], 0, &[]).unwrap_err();
        assert!(error.error.contains("KVSTORE_CORES"), "{error:?}");
        settings.shares_cpus = true;
        assert_eq!(cpus(&settings, &[1, 3], 0, &[]).unwrap(), [1, 3, 1]);
    }

    #[test]
    fn members_on_one_host_share_cpus_only_when_there_are_too_few() {
        let mut settings = Settings::defaults();
        settings.cores = Some(2);
        let of = |member, taken: &[usize]| cpus(&settings, &[0, 1, 4, 5, 6], member, taken);
        assert_eq!(of(0, &[]).unwrap(), [0, 1]);
        assert_eq!(of(1, &[0, 1]).unwrap(), [4, 5]);
        assert_eq!(of(2, &[0, 1, 4, 5]).unwrap(), [6, 0]);
        // A node of another cluster has the same member index, and avoids the CPUs only through the claims.
        assert_eq!(of(0, &[0, 1]).unwrap(), [4, 5]);
        assert_eq!(of(0, &[0, 4, 5, 6]).unwrap(), [1, 0]);
    }

    #[test]
    fn separate_physical_cores_come_first() {
        let chosen = |physical_core: fn(usize) -> usize, cores, member| {
            let mut settings = Settings::defaults();
            settings.cores = Some(cores);
            let host = HostCpus { physical_core, ..host_cpus(&Vec::from_iter(0..8), None) };
            choose(plan(&settings, host, member, None).unwrap().order, cores, |_| true)
        };
        assert_eq!([0, 1, 2].map(|member| chosen(|cpu| cpu / 2, 2, member)), [[0, 2], [4, 6], [1, 3]]);
        assert_eq!([0, 1, 2].map(|member| chosen(|cpu| cpu % 4, 2, member)), [[0, 1], [2, 3], [4, 5]]);
        // Only the first two physical cores have two threads.
        assert_eq!(chosen(|cpu| if cpu < 4 { cpu / 2 } else { cpu }, 3, 2), [1, 3, 4]);
    }

    #[test]
    fn a_quota_limits_the_cores_unless_the_directory_has_more_shards() {
        let mut settings = Settings::defaults();
        let host = Vec::from_iter(0..64);
        for (requested, quota, shards, cores, warns) in [
            (None, Some(2), None, 2, false),
            (None, Some(2), Some(2), 2, false),
            (None, Some(2), Some(1), 2, false),
            (None, Some(2), Some(64), 64, true),
            (None, Some(2), Some(128), 64, true),
            (None, Some(100), None, 64, false),
            (None, None, Some(2), 64, false),
            (Some(8), Some(2), None, 8, false),
            (Some(1), Some(2), Some(64), 1, false),
        ] {
            settings.cores = requested;
            let plan = plan(&settings, host_cpus(&host, quota), 0, shards).unwrap();
            let found = (plan.cores, plan.warning.is_some());
            assert_eq!(found, (cores, warns), "{requested:?} {quota:?} {shards:?}");
        }
    }

    #[test]
    fn containers_with_a_quota_do_not_all_begin_at_the_first_cpu() {
        let settings = Settings::defaults();
        let host = Vec::from_iter(0..64);
        let first = |quota| plan(&settings, host_cpus(&host, quota), 0, None).unwrap().order[0];
        assert_eq!((first(None), first(Some(2))), (0, 1000 % 64));
    }

    #[test]
    fn too_few_or_too_many_shards_cause_a_warning() {
        let few = shard_mismatch(2, 16).unwrap();
        assert!(few.starts_with("only 2 of the 16 cores"), "{few}");
        assert!(few.contains("reshard -shards 16 "), "{few}");
        let many = shard_mismatch(64, 1).unwrap();
        assert!(many.starts_with("a core serves 64 shards"), "{many}");
        assert_eq!((shard_mismatch(2, 2), shard_mismatch(8, 2)), (None, None));
    }
}
