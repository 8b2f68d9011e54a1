//! Pure. How many cores serve, on which CPUs, and whether their number suits the shards of the data directory.

use super::StartError;
use super::settings::Settings;
use crate::rt::linux::CpuQuota;

/// With more shards than this for each core, the start warns: each shard syncs a log of its own, so that the writes of
/// one core are spread over many small groups.
const SHARDS_PER_CORE_MAX: usize = 4;

/// What the machine offers this process.
pub(super) struct Machine {
    /// The CPUs that the process may run on.
    pub(super) cpus: Vec<usize>,
    pub(super) quota: Option<CpuQuota>,
    /// A random number. It spreads nodes that have a quota over the CPUs, because nodes in different containers do not
    /// see each other's claims.
    pub(super) random: usize,
}

#[derive(Debug)]
pub(super) struct Plan {
    /// The CPUs, in the order in which they are to be tried.
    pub(super) order: Vec<usize>,
    pub(super) cores: usize,
    pub(super) warning: Option<String>,
}

/// Decides how many cores serve. `shards` are those of an existing data directory. Members of a cluster that share a
/// machine begin at different CPUs; `member` is the index of this one.
pub(super) fn plan(
    settings: &Settings,
    machine: Machine,
    member: usize,
    shards: Option<u16>,
) -> Result<Plan, StartError> {
    let Machine {
        cpus: mut order,
        quota,
        random,
    } = machine;
    let quota = quota.filter(|quota| quota.cpus < order.len());
    let (cores, warning) = match (settings.cores, &quota) {
        (Some(cores), _) => (cores, None),
        (None, Some(quota)) => within_quota(quota, order.len(), shards),
        (None, None) => (order.len(), None),
    };
    if cores <= order.len() {
        let first = quota.map_or(member * cores, |_| random) % order.len();
        order.rotate_left(first);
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
    Ok(Plan {
        order,
        cores,
        warning,
    })
}

/// The default number of cores under a quota. A directory with more shards than the quota keeps a core for each shard,
/// as it had before (docs/decisions/0018-backends.md).
fn within_quota(quota: &CpuQuota, cpus: usize, shards: Option<u16>) -> (usize, Option<String>) {
    let (allowed, shards) = (quota.cpus, shards.map_or(0, usize::from));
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

/// Warns if some cores have no shard, or if each has many.
pub(super) fn shard_mismatch(shards: u16, cores: usize) -> Option<String> {
    let shards = usize::from(shards);
    let why = if shards < cores {
        format!(
            "only {shards} of the {cores} cores can store data, because each shard belongs to one core"
        )
    } else if shards > cores * SHARDS_PER_CORE_MAX {
        let each = shards.div_ceil(cores);
        format!(
            "a core serves {each} shards, each with a log of its own, so that a write takes more CPU time"
        )
    } else {
        return None;
    };
    Some(format!(
        "{why}; kvstore reshard -shards {cores} DIR OUT rewrites the directory of a stopped node"
    ))
}

/// The CPUs that serve: the first ones that no other node on this machine has claimed, as long as there are any. Threads
/// that are tied to the same CPU hold each other up while others idle.
pub(super) fn choose(
    order: Vec<usize>,
    cores: usize,
    mut claim: impl FnMut(usize) -> bool,
) -> Vec<usize> {
    if cores == order.len() {
        return order;
    }
    let (mut free, mut taken) = (Vec::new(), Vec::new());
    for cpu in order {
        if free.len() == cores {
            break;
        }
        match claim(cpu) {
            true => free.push(cpu),
            false => taken.push(cpu),
        }
    }
    free.extend(taken);
    free.truncate(cores);
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(cpus: &[usize], quota: Option<usize>) -> Machine {
        let file = "/sys/fs/cgroup/cpu.max".into();
        Machine {
            cpus: cpus.to_vec(),
            quota: quota.map(|cpus| CpuQuota { cpus, file }),
            random: 1000,
        }
    }

    /// The CPUs of a node when others have claimed those of `taken`.
    fn cpus(
        settings: &Settings,
        available: &[usize],
        member: usize,
        taken: &[usize],
    ) -> Result<Vec<usize>, StartError> {
        let plan = plan(settings, machine(available, None), member, None)?;
        Ok(choose(plan.order, plan.cores, |cpu| !taken.contains(&cpu)))
    }

    #[test]
    fn cores_are_available_ones_and_never_more() {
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
    fn members_of_one_machine_share_cpus_only_when_there_are_too_few() {
        let mut settings = Settings::defaults();
        settings.cores = Some(2);
        let of = |member, taken: &[usize]| cpus(&settings, &[0, 1, 4, 5, 6], member, taken);
        assert_eq!(of(0, &[]).unwrap(), [0, 1]);
        assert_eq!(of(1, &[0, 1]).unwrap(), [4, 5]);
        assert_eq!(of(2, &[0, 1, 4, 5]).unwrap(), [6, 0]);
        // A node of another cluster knows of them only by what they have claimed.
        assert_eq!(of(0, &[0, 1]).unwrap(), [4, 5]);
        assert_eq!(of(0, &[0, 4, 5, 6]).unwrap(), [1, 0]);
    }

    #[test]
    fn a_quota_limits_the_cores_unless_the_directory_has_more_shards() {
        let (mut settings, host) = (Settings::defaults(), Vec::from_iter(0..64));
        for (wanted, quota, shards, cores, warns) in [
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
            settings.cores = wanted;
            let plan = plan(&settings, machine(&host, quota), 0, shards).unwrap();
            let found = (plan.cores, plan.warning.is_some());
            assert_eq!(found, (cores, warns), "{wanted:?} {quota:?} {shards:?}");
        }
    }

    #[test]
    fn containers_with_a_quota_do_not_all_begin_at_the_first_cpu() {
        let (settings, host) = (Settings::defaults(), Vec::from_iter(0..64));
        let first = |quota| {
            plan(&settings, machine(&host, quota), 0, None)
                .unwrap()
                .order[0]
        };
        assert_eq!((first(None), first(Some(2))), (0, 1000 % 64));
    }

    #[test]
    fn too_few_and_too_many_shards_are_warned_of() {
        let few = shard_mismatch(2, 16).unwrap();
        assert!(few.starts_with("only 2 of the 16 cores"), "{few}");
        assert!(few.contains("reshard -shards 16 "), "{few}");
        let many = shard_mismatch(64, 1).unwrap();
        assert!(many.starts_with("a core serves 64 shards"), "{many}");
        assert_eq!((shard_mismatch(2, 2), shard_mismatch(8, 2)), (None, None));
    }
}
