//! Pure. Mutual authentication of a link: the cluster secret, and the proofs that both nodes know it.
//!
//! ```text
//! proof = HMAC-SHA256(secret, "kvpeer/1" | role u8 | initiator nonce u64 | responder nonce u64
//!                             | initiator node u128 | responder node u128)        little-endian, 57 bytes
//! role  = 1 for the initiator's proof, 2 for the responder's
//! ```
//!
//! Each node contributes a nonce, so an intercepted proof cannot be replayed on a later connection. The role separates
//! the two directions, so a proof cannot be reflected to its sender. All fields have a fixed length, so no two
//! connections have the same input. The responder sends its proof first, and the initiator only after verifying it. An
//! impostor that listens at a member's address therefore gets no proof from the initiator.
//!
//! Under TLS, the key is `HMAC-SHA256(secret, "kvpeer/1" | 3 | binding)`, where the channel binding is 32 bytes that
//! only the two endpoints of that connection know. Even an attacker with a valid certificate therefore cannot relay a
//! handshake from one connection to another.
//!
//! Without TLS, an attacker who can alter packets in transit can relay the handshake and then impersonate a node. Also,
//! anyone who connects gets a proof against which to test guesses of the secret offline, which is why
//! [`SECRET_BYTES_MIN`] exists.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac as _};
use sha2::Sha256;

use super::hello::Hello;

/// The minimum length of the cluster secret. A node with a shorter secret does not start.
pub const SECRET_BYTES_MIN: usize = 16;

/// A proof of the cluster secret: an HMAC-SHA256 tag.
pub type Mac = [u8; 32];

const LABEL: &[u8; 8] = b"kvpeer/1";

/// The cluster secret, which only the members know. It is never printed.
#[derive(Clone)]
pub struct Secret(Box<[u8]>);

/// The error that a secret is shorter than [`SECRET_BYTES_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooShort;

/// The node that a proof comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The initiator, which has opened the connection.
    Dialler,
    /// The responder, which has accepted the connection.
    Answerer,
}

/// The nonces and node identities of one handshake, which distinguish its connection from all others. The responder
/// keeps them until the initiator's proof arrives, possibly on another core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    dialler_nonce: u64,
    answerer_nonce: u64,
    dialler_node: u128,
    answerer_node: u128,
}

impl Ends {
    #[must_use]
    pub fn of(dialler: &Hello<'_>, answerer: &Hello<'_>) -> Ends {
        Ends {
            dialler_nonce: dialler.nonce,
            answerer_nonce: answerer.nonce,
            dialler_node: dialler.node,
            answerer_node: answerer.node,
        }
    }
}

impl Secret {
    /// Returns the secret with exactly these bytes. The caller must strip the trailing newline of a file first.
    pub fn new(bytes: &[u8]) -> Result<Secret, TooShort> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(TooShort);
        }
        Ok(Secret(bytes.into()))
    }

    /// Returns the proof that the node in `role` knows the secret.
    #[must_use]
    pub fn prove(&self, role: Role, ends: &Ends) -> Mac {
        self.mac(role, ends).finalize().into_bytes().into()
    }

    /// True if `mac` proves that the node in `role` knows the secret. The comparison takes constant time.
    #[must_use]
    pub fn verify(&self, role: Role, ends: &Ends, mac: &Mac) -> bool {
        self.mac(role, ends).verify_slice(mac).is_ok()
    }

    /// Derives a secret whose proofs are valid only on the TLS connection with this channel binding.
    #[must_use]
    pub fn bound_to(&self, binding: &[u8; 32]) -> Secret {
        Secret(self.begin(3).chain_update(binding).finalize().into_bytes()[..].into())
    }

    fn begin(&self, purpose: u8) -> Hmac<Sha256> {
        Hmac::<Sha256>::new_from_slice(&self.0)
            .expect("HMAC takes keys of any length")
            .chain_update(LABEL)
            .chain_update([purpose])
    }

    fn mac(&self, role: Role, ends: &Ends) -> Hmac<Sha256> {
        let role = match role {
            Role::Dialler => 1,
            Role::Answerer => 2,
        };
        self.begin(role)
            .chain_update(ends.dialler_nonce.to_le_bytes())
            .chain_update(ends.answerer_nonce.to_le_bytes())
            .chain_update(ends.dialler_node.to_le_bytes())
            .chain_update(ends.answerer_node.to_le_bytes())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> Secret {
        Secret::new(b"correct horse battery").unwrap()
    }

    fn ends() -> Ends {
        Ends {
            dialler_nonce: 1,
            answerer_nonce: 2,
            dialler_node: 3,
            answerer_node: 4,
        }
    }

    #[test]
    fn each_part_of_a_connection_is_proven() {
        let mac = secret().prove(Role::Dialler, &ends());
        assert!(secret().verify(Role::Dialler, &ends(), &mac));
        let changes: [fn(&mut Ends); 4] = [
            |ends| ends.dialler_nonce ^= 1 << 63,
            |ends| ends.answerer_nonce ^= 1,
            |ends| ends.dialler_node ^= 1 << 127,
            |ends| ends.answerer_node ^= 1,
        ];
        for (at, change) in changes.iter().enumerate() {
            let mut other = ends();
            change(&mut other);
            assert!(!secret().verify(Role::Dialler, &other, &mac), "part {at}");
        }
        let other = Secret::new(b"correct horse batterz").unwrap();
        assert!(!other.verify(Role::Dialler, &ends(), &mac));
        for bit in 0..256 {
            let mut flipped = mac;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                !secret().verify(Role::Dialler, &ends(), &flipped),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn a_proof_cannot_be_handed_back() {
        let from_answerer = secret().prove(Role::Answerer, &ends());
        assert!(!secret().verify(Role::Dialler, &ends(), &from_answerer));
        // The proof also fails for a connection between the same two nodes in the opposite direction.
        let exchanged = Ends {
            dialler_nonce: 2,
            answerer_nonce: 1,
            dialler_node: 4,
            answerer_node: 3,
        };
        for role in [Role::Dialler, Role::Answerer] {
            assert!(!secret().verify(role, &exchanged, &from_answerer));
        }
    }

    #[test]
    fn weak_secrets_are_refused_and_none_is_printed() {
        assert_eq!(Secret::new(&[b'x'; 15]).unwrap_err(), TooShort);
        assert_eq!(Secret::new(b"").unwrap_err(), TooShort);
        assert_eq!(
            format!("{:?}", Secret::new(&[b'x'; 16]).unwrap()),
            "Secret(..)"
        );
    }
}
