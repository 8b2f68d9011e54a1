//! Pure. Says which nodes are short of CPU, from the fields that `/metrics` and the members in `/cluster` share.

use std::collections::BTreeMap;

use serde_json::Value;

/// The way in which a node is short of CPU. The remedies differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    /// A core has work, but something else has its CPU.
    Waiting,
    AllCoresFull,
    SomeCoresFull,
}

/// A node's shortage of CPU.
#[derive(Clone, Copy, Debug)]
pub(super) struct CpuShortage {
    cause: Cause,
    /// The share of the time in which the worst core has waited, or been busy.
    percent: u64,
}

impl CpuShortage {
    /// Returns `None` if the node has enough CPU, or has reported no figures.
    pub(super) fn of(node: &Value) -> Option<CpuShortage> {
        let (cause, percent) = if node["cores_waiting"].as_u64()? > 0 {
            (Cause::Waiting, &node["core_cpu_wait_percent"])
        } else if node["cores_full"] == 0 {
            return None;
        } else if node["cores_full"] == node["cores"] {
            (Cause::AllCoresFull, &node["core_busy_percent"])
        } else {
            (Cause::SomeCoresFull, &node["core_busy_percent"])
        };
        Some(CpuShortage { cause, percent: percent.as_u64()? })
    }
}

/// Returns one sentence for each cause, which names all nodes that have it.
pub(super) fn sentences(shortages: &BTreeMap<String, CpuShortage>) -> Vec<String> {
    let mut by_cause = BTreeMap::<Cause, (Vec<&str>, u64)>::new();
    for (name, shortage) in shortages {
        let (names, percent) = by_cause.entry(shortage.cause).or_default();
        names.push(name);
        *percent = shortage.percent.max(*percent);
    }
    let sentence = |(cause, (names, percent)): (Cause, (Vec<&str>, u64))| {
        let why = match cause {
            Cause::Waiting => format!(
                "a core waits for a CPU {percent}% of the time: move other programs away, or raise the CPU quota"
            ),
            Cause::AllCoresFull => format!("every core is full ({percent}% busy): add cores or members"),
            Cause::SomeCoresFull => {
                format!("a core is full ({percent}% busy): add cores or members, unless kvstore top shows a hot key")
            }
        };
        format!("CPU is short on {}, where {why}", names.join(", "))
    };
    by_cause.into_iter().map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_with_the_same_cause_share_a_sentence() {
        let node = |full, waiting, wait_percent| json!({"cores": 2, "cores_full": full, "cores_waiting": waiting, "core_busy_percent": 97, "core_cpu_wait_percent": wait_percent});
        let nodes = [
            ("a", node(1, 1, 60)),
            ("b", node(0, 2, 40)),
            ("c", node(2, 0, 0)),
            ("d", node(1, 0, 0)),
            ("idle", node(0, 0, 0)),
            ("silent", json!({})),
        ];
        let shortages = nodes.iter().filter_map(|(name, node)| Some((name.to_string(), CpuShortage::of(node)?)));
        assert_eq!(
            sentences(&shortages.collect()),
            [
                "CPU is short on a, b, where a core waits for a CPU 60% of the time: move other programs away, or \
                 raise the CPU quota",
                "CPU is short on c, where every core is full (97% busy): add cores or members",
                "CPU is short on d, where a core is full (97% busy): add cores or members, unless kvstore top shows \
                 a hot key",
            ]
        );
    }
}
