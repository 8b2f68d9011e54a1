//! Pure. The value of the setting `KVSTORE_JOIN`.

use super::parse::boolean;

/// What a node does if `peers` does not list it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Join {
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
        Err(_) => Err("true, false or auto".to_owned()),
    }
}
