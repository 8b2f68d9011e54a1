//! Pure. The mistakes that an operator makes in `-peers`: names that never answer, on one member or on all.

use std::collections::BTreeMap;

/// The names that some members are started with in place of the intended ones, by node.
pub(super) type WrongLists = BTreeMap<u16, Vec<String>>;

/// Misspells some of the `intended` names, or adds one. The first `started` members are about to start.
pub(super) fn misspelt(rng: &mut fastrand::Rng, intended: &[String], started: u16) -> WrongLists {
    let mut names = Vec::new();
    for name in intended {
        names.push(if rng.u8(..3) == 0 { format!("{name}0") } else { name.clone() });
    }
    if names == intended {
        names.push(format!("spare{}:8081", rng.u8(..)));
    }
    on_one_or_all(rng, &names, intended, started)
}

/// Gives the list `names` to one of the first `started` members, or to all. A member adds its own name if that is
/// missing, as the program does.
pub(super) fn on_one_or_all(
    rng: &mut fastrand::Rng,
    names: &[String],
    intended: &[String],
    started: u16,
) -> WrongLists {
    let one = rng.u16(1..=started);
    let nodes = if rng.u8(..3) == 0 { one..=one } else { 1..=started };
    let mut lists = WrongLists::new();
    for node in nodes {
        let own = &intended[usize::from(node) - 1];
        let mut list = names.to_vec();
        if !list.contains(own) {
            list.push(own.clone());
        }
        lists.insert(node, list);
    }
    lists
}
