//! Pure. Finds the name that a misspelt one may stand for.

/// Returns the `known` name that the fewest edits turn into `name`, ignoring letter case. A known name counts only
/// within the number of edits that `edits_max` allows for it.
pub(crate) fn nearest<'k>(
    name: &str,
    known: impl IntoIterator<Item = &'k str>,
    edits_max: impl Fn(&str) -> usize,
) -> Option<&'k str> {
    let name = name.to_ascii_lowercase();
    let length = name.chars().count();
    let similar = known.into_iter().filter_map(|candidate| {
        let edits_max = edits_max(candidate);
        // A distance costs the product of both lengths, and is at least their difference.
        if length.abs_diff(candidate.chars().count()) > edits_max {
            return None;
        }
        let edits = strsim::damerau_levenshtein(&name, &candidate.to_ascii_lowercase());
        (edits <= edits_max).then_some((edits, candidate))
    });
    similar.min().map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_name_within_its_own_limit_is_chosen() {
        let known = ["status", "stats", "set", "TTL"];
        for (name, meant) in [("STAUTS", Some("stats")), ("tatus", Some("status")), ("ttl", Some("TTL")), ("sat", None)]
        {
            assert_eq!(nearest(name, known, |known| known.len() / 4), meant, "{name}");
        }
        assert_eq!(nearest("sat", known, |known| if known == "set" { 0 } else { 2 }), Some("stats"));
    }
}
