//! Pure. Shows which members accept the same tokens, without revealing anything about those.
//!
//! A plain hash would let its reader try guesses offline. So a member reports hashes that are keyed with the cluster
//! secrets, one for each, because members share only some secrets during a rotation. Clients get only a number.

use serde_json::Value;

use crate::wire::secrets::Secrets;

/// The field of a member's report with its keyed hashes.
const HASHES: &str = "token_hashes";

/// Adds the keyed hashes of `tokens_digest` to a status report.
pub(super) fn add_hashes(report: &mut Value, secrets: &Secrets, tokens_digest: &[u8]) {
    report[HASHES] = secrets.keyed_hashes(tokens_digest).map(hex::encode).collect();
}

/// Replaces the hashes of each member with `token_set`, which is the same number for members with the same tokens.
pub(super) fn replace_hashes(members: &mut [Value]) {
    let mut sets: Vec<Vec<Value>> = Vec::new();
    for member in members {
        let Some(Value::Array(hashes)) = member.as_object_mut().and_then(|fields| fields.remove(HASHES)) else {
            continue;
        };
        let index = sets.iter().position(|set| hashes.iter().any(|hash| set.contains(hash))).unwrap_or(sets.len());
        if index == sets.len() {
            sets.push(Vec::new());
        }
        sets[index].extend(hashes);
        member["token_set"] = (index + 1).into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::wire::proof::Secret;

    /// Returns the report of a member that has a secret for each of the `letters`.
    fn report(letters: &str, tokens_digest: &[u8]) -> Value {
        let secrets = letters.bytes().map(|letter| Secret::new(&[letter; 16]).unwrap());
        let mut report = json!({});
        add_hashes(&mut report, &Secrets::new(secrets.collect()).unwrap(), tokens_digest);
        report
    }

    #[test]
    fn a_hash_cannot_be_computed_without_the_secret() {
        assert_ne!(report("a", b"same"), report("b", b"same"));
    }

    #[test]
    fn only_other_tokens_give_another_number_even_during_a_rotation() {
        let without_hashes = json!({});
        let mut members = [report("ab", b"same"), report("ba", b"other"), without_hashes, report("b", b"same")];
        replace_hashes(&mut members);
        assert_eq!(json!(members), json!([{"token_set": 1}, {"token_set": 2}, {}, {"token_set": 1}]));
    }
}
