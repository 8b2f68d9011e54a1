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
pub(crate) const SECRET_BYTES_MIN: usize = 16;

/// A proof of the cluster secret: an HMAC-SHA256 tag.
pub(crate) type Mac = [u8; 32];

const LABEL: &[u8; 8] = b"kvpeer/1";

/// The cluster secret, which only the members know. It is never printed.
#[derive(Clone)]
pub(crate) struct Secret(Box<[u8]>);

/// The error that a secret is shorter than [`SECRET_BYTES_MIN`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TooShort;

/// The node that a proof comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The initiator, which has opened the connection.
    Dialler,
    /// The responder, which has accepted the connection.
    Answerer,
}

/// The nonces and node identities of one handshake, which distinguish its connection from all others. The responder
/// keeps them until the initiator's proof arrives, possibly on another core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandshakeContext {
    initiator_nonce: u64,
    responder_nonce: u64,
    initiator_node: u128,
    responder_node: u128,
}

impl HandshakeContext {
    #[must_use]
    pub(crate) fn of(initiator: &Hello<'_>, responder: &Hello<'_>) -> HandshakeContext {
        HandshakeContext {
            initiator_nonce: initiator.nonce,
            responder_nonce: responder.nonce,
            initiator_node: initiator.node,
            responder_node: responder.node,
        }
    }
}

impl Secret {
    /// Returns the secret with exactly these bytes. The caller must strip the trailing newline of a file first.
    pub(crate) fn new(bytes: &[u8]) -> Result<Secret, TooShort> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(TooShort);
        }
        Ok(Secret(bytes.into()))
    }

    /// Returns the proof that the node in `role` knows the secret.
    #[must_use]
    pub(crate) fn prove(&self, role: Role, context: &HandshakeContext) -> Mac {
        self.mac(role, context).finalize().into_bytes().into()
    }

    /// True if `mac` proves that the node in `role` knows the secret. The comparison takes constant time.
    #[must_use]
    pub(crate) fn verify(&self, role: Role, context: &HandshakeContext, mac: &Mac) -> bool {
        self.mac(role, context).verify_slice(mac).is_ok()
    }

    /// Derives a secret whose proofs are valid only on the TLS connection with this channel binding.
    #[must_use]
    pub(crate) fn bound_to(&self, binding: &[u8; 32]) -> Secret {
        Secret(self.begin(3).chain_update(binding).finalize().into_bytes()[..].into())
    }

    /// Returns a hash of `bytes` that only those who know the secret can compute. It is no proof on any connection.
    pub(super) fn keyed_hash(&self, bytes: &[u8]) -> Mac {
        self.begin(4).chain_update(bytes).finalize().into_bytes().into()
    }

    fn begin(&self, purpose: u8) -> Hmac<Sha256> {
        Hmac::<Sha256>::new_from_slice(&self.0)
            .expect("HMAC takes keys of any length")
            .chain_update(LABEL)
            .chain_update([purpose])
    }

    fn mac(&self, role: Role, context: &HandshakeContext) -> Hmac<Sha256> {
        let role = match role {
            Role::Dialler => 1,
            Role::Answerer => 2,
        };
        self.begin(role)
            .chain_update(context.initiator_nonce.to_le_bytes())
            .chain_update(context.responder_nonce.to_le_bytes())
            .chain_update(context.initiator_node.to_le_bytes())
            .chain_update(context.responder_node.to_le_bytes())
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

    fn context() -> HandshakeContext {
        HandshakeContext { initiator_nonce: 1, responder_nonce: 2, initiator_node: 3, responder_node: 4 }
    }

    #[test]
    fn a_proof_covers_every_part_of_the_handshake() {
        let mac = secret().prove(Role::Dialler, &context());
        assert!(secret().verify(Role::Dialler, &context(), &mac));
        let changes: [fn(&mut HandshakeContext); 4] = [
            |context| context.initiator_nonce ^= 1 << 63,
            |context| context.responder_nonce ^= 1,
            |context| context.initiator_node ^= 1 << 127,
            |context| context.responder_node ^= 1,
        ];
        for (at, change) in changes.iter().enumerate() {
            let mut other = context();
            change(&mut other);
            assert!(!secret().verify(Role::Dialler, &other, &mac), "part {at}");
        }
        let other = Secret::new(b"correct horse batterz").unwrap();
        assert!(!other.verify(Role::Dialler, &context(), &mac));
        for bit in 0..256 {
            let mut flipped = mac;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!secret().verify(Role::Dialler, &context(), &flipped), "bit {bit}");
        }
    }

    #[test]
    fn a_proof_cannot_be_reflected() {
        let from_responder = secret().prove(Role::Answerer, &context());
        assert!(!secret().verify(Role::Dialler, &context(), &from_responder));
        // The proof also fails for a connection between the same two nodes in the opposite direction.
        let exchanged =
            HandshakeContext { initiator_nonce: 2, responder_nonce: 1, initiator_node: 4, responder_node: 3 };
        for role in [Role::Dialler, Role::Answerer] {
            assert!(!secret().verify(role, &exchanged, &from_responder));
        }
    }

    #[test]
    fn short_secrets_are_rejected_and_secrets_are_never_printed() {
        assert_eq!(Secret::new(&[b'x'; 15]).unwrap_err(), TooShort);
        assert_eq!(Secret::new(b"").unwrap_err(), TooShort);
        assert_eq!(format!("{:?}", Secret::new(&[b'x'; 16]).unwrap()), "Secret(..)");
    }
}
