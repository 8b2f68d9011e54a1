//! Pure. Warns of a membership change that leaves members in a zone without replicas.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{elements, text};
use crate::cluster::change::{ChangeRequest, Setting};
use crate::cluster::ring::ring_name;
use crate::cluster::ring::zone_replicas::ZoneReplicas;

/// Returns the warnings for a change. `cluster` is the response to `GET /cluster`, and `plan` that to the dry run.
pub(super) fn warnings(cluster: &Value, change: &ChangeRequest, plan: &Value) -> Vec<String> {
    let new_replicas = change.set.get("replicas").or(change.set.get("n"));
    let list = new_replicas.map_or_else(|| text(&cluster["replicas"]), setting_text);
    let Ok(replicas) = ZoneReplicas::parse(&list) else {
        return Vec::new();
    };
    let moved = moved_members(change);
    let mut zones: BTreeSet<String> = moved.values().cloned().collect();
    // Members that stay where they are can lose their keys only through new replicas per zone.
    if new_replicas.is_some() {
        let removed: Vec<String> = change.remove.iter().map(|name| ring_name(name)).collect();
        let stays = |name: String| !moved.contains_key(&name) && !removed.contains(&name);
        let members = elements(&cluster["members"]).iter();
        let staying = members.filter(|member| stays(text(&member["name"])));
        zones.extend(staying.map(|member| text(&member["zone"])));
    }
    let of_zones = zones
        .iter()
        .filter(|zone| replicas.of(zone) == 0)
        .map(|zone| format!("the zone {zone} will keep no keys, so its members will refuse local_quorum requests"));
    // An added node brings its own zone, which the plan does not name. The plan does show whether the node gets slices.
    let gets_slices = |name: &str| elements(&plan["transfers"]).iter().any(|transfer| transfer["to"] == name);
    let added = change.add.iter().map(|name| ring_name(name));
    let of_added = added.filter(|name| !moved.contains_key(name) && !gets_slices(name)).map(|name| {
        format!(
            "{name} will keep no keys; unless its zone is in replicas={replicas}, it will refuse local_quorum requests"
        )
    });
    of_zones.chain(of_added).collect()
}

/// Returns the new zone of each member whose zone the change sets.
fn moved_members(change: &ChangeRequest) -> BTreeMap<String, String> {
    let settings = change.set.iter();
    settings.filter_map(|(key, zone)| Some((ring_name(key.strip_prefix("zone:")?), setting_text(zone)))).collect()
}

fn setting_text(setting: &Setting) -> String {
    match setting {
        Setting::Number(number) => number.to_string(),
        Setting::Text(text) => text.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns what the warnings name, for a cluster with one member in each of two zones and a plan that fills `c:1`.
    fn named(replicas: Option<&str>, change: &str) -> Vec<String> {
        let members = json!([{"name": "a:1", "zone": "east"}, {"name": "b:1", "zone": "west"}]);
        let cluster = json!({"replicas": replicas, "members": members});
        let plan = json!({"transfers": [{"to": "c:1"}]});
        let found = warnings(&cluster, &serde_json::from_str(change).unwrap(), &plan);
        let subject = |warning: &String| warning.split_once(" will keep no keys").unwrap().0.to_owned();
        found.iter().map(subject).collect()
    }

    #[test]
    fn a_zone_that_keeps_members_but_no_replicas_is_found() {
        for (change, subjects) in [
            (r#"{"set":{"replicas":"east:1"}}"#, &["the zone west"][..]),
            (r#"{"set":{"replicas":"east:1,west:1"}}"#, &[]),
            (r#"{"set":{"replicas":"1"}}"#, &[]),
            (r#"{"set":{"replicas":"east:1"},"remove":["b:1"]}"#, &[]),
            (r#"{"set":{"replicas":"east:2","zone:b:1":"east"}}"#, &[]),
            (r#"{"set":{"zone:b:1":"north"}}"#, &[]),
        ] {
            assert_eq!(named(None, change), subjects, "{change}");
        }
    }

    #[test]
    fn moving_or_adding_a_member_to_a_zone_without_replicas_is_found() {
        for (change, subjects) in [
            (r#"{"set":{"zone:b:1":"north"}}"#, &["the zone north"][..]),
            (r#"{"set":{"zone:b:1":"east"}}"#, &[]),
            (r#"{"set":{"zone:b:1":"north","n":2}}"#, &[]),
            (r#"{"add":["d:1"],"set":{"zone:d:1":7}}"#, &["the zone 7"]),
            (r#"{"add":["c:1","d:1"]}"#, &["d:1"]),
            (r#"{"set":{"virtual_nodes":20}}"#, &[]),
        ] {
            assert_eq!(named(Some("east:1"), change), subjects, "{change}");
        }
    }
}
