//! Pure. The value of the setting `KVSTORE_JOIN`.

use super::parse::boolean;

/// What a node does if `peers` does not list it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Join {
    /// The node considers itself a member, in addition to those in `peers`.
    #[default]
    No,
    /// The node waits until an operator adds it with `kvstore cluster add`.
    Waits,
    /// The node asks the members in `peers` to add it, and waits until they have.
    Asks,
}

/// Parses `KVSTORE_JOIN`. The error describes the allowed values.
pub(super) fn join(value: &str) -> Result<Join, String> {
    match boolean(value) {
        Ok(true) => Ok(Join::Waits),
        Ok(false) => Ok(Join::No),
        Err(_) if value.trim().eq_ignore_ascii_case("auto") => Ok(Join::Asks),
        Err(_) if value.contains(':') => Err(format!("true, false or auto; {}", address_hint(value))),
        Err(_) => Err("true, false or auto".to_owned()),
    }
}

/// Returns the hint for a word that follows `-join` as an argument of its own.
pub(in crate::cli) fn join_hint(word: &str) -> String {
    if join(word).is_ok() { format!("write -join={word}") } else { address_hint(word) }
}

fn address_hint(address: &str) -> String {
    format!("-join takes no address: to ask that member to add this node, use -join=auto -peers {address}")
}
