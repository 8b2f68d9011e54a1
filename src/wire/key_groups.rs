//! Pure. The group separator in handshakes. A node without one sends nothing of this.
//!
//! For a link, the separator is part of the topology and its digest, so that a node with another one is refused.
//! Membership RPCs ignore the topology, so both of their heads have `X-KV-Groups`, the percent-encoded separator.

use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::Partitioner;

/// Returns the topology digest for a hello.
pub(crate) fn topology_digest(partitioner: Partitioner, cluster_id: u64) -> u64 {
    if partitioner.has_groups() { cluster_id ^ KeyHash::of(partitioner.separator()).fingerprint() } else { cluster_id }
}

/// Returns the topology text for a hello. The separator comes first, because a refusal names the first difference.
pub(crate) fn topology_text(partitioner: Partitioner, fields: String) -> String {
    if partitioner.has_groups() { format!("group-separator={};{fields}", encode(partitioner)) } else { fields }
}

/// Percent-encodes the separator, so that it fits into a header field and into the topology text.
pub(super) fn encode(partitioner: Partitioner) -> String {
    let escape = |byte: &u8| {
        if byte.is_ascii_graphic() && !b"%,;".contains(byte) {
            char::from(*byte).to_string()
        } else {
            format!("%{byte:02x}")
        }
    };
    partitioner.separator().iter().map(escape).collect()
}

pub(super) fn decode(text: &str) -> Option<Partitioner> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (hex, plain) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(hex, 16).ok()?);
        bytes.extend(plain.bytes());
    }
    str::from_utf8(&bytes).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_separator_fits_into_a_header_field() {
        for (separator, text) in [("::", "::"), (" a\n%;é", "%20a%0a%25%3b%c3%a9")] {
            let sent = separator.parse().unwrap();
            assert_eq!((&*encode(sent), decode(text)), (text, Some(sent)));
        }
        for wrong in ["", "%", "%zz", "%ff", "123456789"] {
            assert!(decode(wrong).is_none(), "{wrong}");
        }
    }
}
