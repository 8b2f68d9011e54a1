//! Pure. Finds the members that differ from the others, are slow or are short of CPU, in a response of `GET /cluster`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::cpu::CpuShortage;
use crate::base::units::show_duration;
use crate::cluster::quorum::TWO_REPLICAS_ADVICE;

/// Returns one sentence for each finding. None of them makes a node unhealthy: members differ during a rolling update.
pub(super) fn findings(cluster: &Value) -> Vec<String> {
    let members = members_up(cluster);
    let mut findings = Vec::new();
    let mut report = |what: &str, groups: String, setting: &str| {
        findings.push(format!("members differ in {what} ({groups}): give all the same {setting}"));
    };
    if let Some(groups) = differences(&members, "consistency") {
        report("consistency", groups, "CLUSTER_CONSISTENCY, or CLUSTER_WRITE_QUORUM and CLUSTER_READ_QUORUM");
    }
    // The hash of the rules includes `HISTORY`.
    if let Some(groups) = differences(&members, "history") {
        report("history", groups, "HISTORY");
    } else if let Some(groups) = differences(&members, "prefix_rules_hash") {
        report("the hash of their prefix rules", groups, "PREFIX_RULES_FILE");
    }
    if let Some(groups) = differences(&members, "token_set") {
        report("their set of tokens", groups, "tokens, with the same rights and prefixes");
    }
    let needs_both = cluster["w"] == 2 || cluster["r"] == 2;
    if cluster["n"] == 2 && needs_both && cluster["local_quorum"]["default"] != true {
        findings.push(TWO_REPLICAS_ADVICE.to_owned());
    }
    findings.extend(members.iter().filter_map(|member| slowness(&members, member)));
    findings
}

/// Returns the members that are short of CPU, by name.
pub(super) fn cpu_shortages(cluster: &Value) -> BTreeMap<String, CpuShortage> {
    let members = members_up(cluster).into_iter();
    members.filter_map(|member| Some((name_of(member).to_owned(), CpuShortage::of(member)?))).collect()
}

fn members_up(cluster: &Value) -> Vec<&Value> {
    let members = cluster["members"].as_array().into_iter().flatten();
    members.filter(|member| member["state"] == "up").collect()
}

fn name_of(member: &Value) -> &str {
    member["name"].as_str().unwrap_or_default()
}

/// Lists the members by their value of `field`, if there are several values.
fn differences(members: &[&Value], field: &str) -> Option<String> {
    let mut names_by_value = BTreeMap::<String, Vec<&str>>::new();
    for member in members {
        let value = match &member[field] {
            Value::Null => continue,
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        names_by_value.entry(value).or_default().push(name_of(member));
    }
    let groups: Vec<_> =
        names_by_value.iter().map(|(value, names)| format!("{value} on {}", names.join(", "))).collect();
    (groups.len() > 1).then(|| groups.join("; "))
}

/// Describes a member that others avoid, unless its whole zone is merely far from them.
fn slowness(members: &[&Value], member: &Value) -> Option<String> {
    const ADVICE: &str = "check its disk, CPU and network";
    // A shortage of CPU has its own sentence.
    if CpuShortage::of(member).is_some() {
        return None;
    }
    let name = name_of(member);
    let zone: Vec<&Value> = members.iter().copied().filter(|other| other["zone"] == member["zone"]).collect();
    if let Some(latency) = slow_latency(&zone, member) {
        return Some(format!("{name} is slow ({}), so the others avoid it: {ADVICE}", show_duration(latency)));
    }
    if zone.len() > 1 && zone.iter().all(|other| slow_latency(members, other).is_some()) {
        return None;
    }
    let latency = show_duration(slow_latency(members, member)?);
    Some(format!("{name} is slow ({latency}) for other zones: unless that is the distance, {ADVICE}"))
}

/// Returns the highest latency for which any of `observers` avoids `member`. To one that is short of CPU, all others
/// seem slow, so it does not count.
fn slow_latency(observers: &[&Value], member: &Value) -> Option<Duration> {
    let observers = observers.iter().filter(|observer| CpuShortage::of(observer).is_none());
    let slow = observers.filter_map(|observer| observer["slow_peers"].as_array()).flatten();
    let latencies = slow.filter(|peer| peer["name"] == member["name"]).filter_map(|peer| peer["latency_us"].as_u64());
    latencies.max().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_difference_names_its_members_and_its_setting() {
        let slow = |name: &str| json!({"name": name, "latency_us": 40_000});
        for (fields, expected) in [
            (json!({}), None),
            (json!({"consistency": null, "history": null}), None),
            (json!({"consistency": "W=1 R=1", "state": "down"}), None),
            (
                json!({"consistency": "W=1 R=1"}),
                Some("(W=1 R=1 on c; W=2 R=2 on a, b): give all the same CLUSTER_CONS"),
            ),
            (
                json!({"history": "1h", "prefix_rules_hash": 7}),
                Some("(1h on c; off on a, b): give all the same HISTORY"),
            ),
            (json!({"prefix_rules_hash": 7}), Some("the same PREFIX_RULES_FILE")),
            (json!({"token_set": 2}), Some("set of tokens (1 on a, b; 2 on c)")),
            (json!({"token_set": null}), None),
            (json!({"slow_peers": [slow("b")]}), Some("b is slow (40ms), so")),
            (json!({"zone": "west", "slow_peers": [slow("b")]}), Some("b is slow (40ms) for other zones")),
            (json!({"zone": "west", "slow_peers": [slow("a"), slow("b")]}), None),
        ] {
            let mut members = ["a", "b", "c"].map(|name| {
                json!({"name": name, "state": "up", "consistency": "W=2 R=2", "history": "off", "prefix_rules_hash": 0, "token_set": 1})
            });
            members[2].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            let found = findings(&json!({"members": members}));
            assert_eq!(found.len(), usize::from(expected.is_some()), "{fields}: {found:?}");
            assert!(expected.is_none_or(|part| found[0].contains(part)), "{fields}: {found:?}");
        }
    }

    #[test]
    fn a_member_that_is_short_of_cpu_is_not_called_slow_and_calls_no_other_slow() {
        let member = |name: &str, avoided: &str, cores_waiting: u64| {
            let slow_peers = json!([{"name": avoided, "latency_us": 40_000}]);
            json!({"name": name, "state": "up", "slow_peers": slow_peers, "cores_waiting": cores_waiting, "cores_full": 0, "core_cpu_wait_percent": 60})
        };
        let cluster = json!({"members": [member("a", "b", 1), member("b", "c", 0), member("c", "a", 0)]});
        let found = findings(&cluster);
        assert!(found.len() == 1 && found[0].starts_with("c is slow"), "{found:?}");
        assert!(cpu_shortages(&cluster).keys().eq(["a"]));
    }
}
