//! Pure. Changes of the cluster secret while links are open (docs/decisions/0042-secret-rotation.md).
//!
//! A node proves its first secret, and accepts a proof of any. When its first changes, it sends another `Proof` frame
//! on each link, whichever node has opened that.

use super::hello::{Hello, HelloResponse, Refusal};
use super::proof::{HandshakeContext, Mac, Role, Secret};

/// The secrets of a node. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct Secrets(Vec<Secret>);

impl From<Secret> for Secrets {
    fn from(secret: Secret) -> Secrets {
        Secrets(vec![secret])
    }
}

impl Secrets {
    pub(crate) fn new(all: Vec<Secret>) -> Option<Secrets> {
        (!all.is_empty()).then_some(Secrets(all))
    }

    pub(crate) fn first(&self) -> &Secret {
        &self.0[0]
    }

    /// Returns a hash of `bytes` for each secret, keyed with it.
    pub(crate) fn keyed_hashes(&self, bytes: &[u8]) -> impl Iterator<Item = Mac> {
        self.0.iter().map(move |secret| secret.keyed_hash(bytes))
    }

    /// Returns the secrets for one connection, bound to its TLS session if there is a `binding`.
    pub(crate) fn bound_to(&self, binding: Option<[u8; 32]>) -> Secrets {
        let Some(binding) = binding else { return self.clone() };
        Secrets(self.0.iter().map(|secret| secret.bound_to(&binding)).collect())
    }
}

/// The proofs that have been exchanged on one connection.
#[derive(Clone, Copy)]
pub(crate) struct LinkProofs {
    peer_role: Role,
    context: HandshakeContext,
    /// This node's latest proof.
    pub sent: Mac,
    /// The peer's last proof that was valid.
    accepted: Option<Mac>,
    /// The peer's latest proof, whose secret this node may get only later.
    pub received: Option<Mac>,
}

fn opposite(role: Role) -> Role {
    match role {
        Role::Dialler => Role::Answerer,
        Role::Answerer => Role::Dialler,
    }
}

impl LinkProofs {
    /// Returns the state of a node in `role` that proves its first secret in the handshake.
    pub(crate) fn new(role: Role, context: HandshakeContext, secrets: &Secrets) -> LinkProofs {
        let sent = secrets.first().prove(role, &context);
        LinkProofs { peer_role: opposite(role), context, sent, accepted: None, received: None }
    }

    /// Validates the response to the handshake `mine`. Returns `None` if there are no secrets.
    pub(crate) fn of_response(
        response: &HelloResponse<'_>,
        mine: &Hello<'_>,
        secrets: Option<&Secrets>,
    ) -> Result<Option<LinkProofs>, Refusal> {
        let Some(secrets) = secrets else { return response.accept(mine, None).map(|_| None) };
        let proven = secrets.0.iter().find(|secret| response.accept(mine, Some(secret)).is_ok());
        response.accept(mine, proven.or(Some(secrets.first())))?;
        let context = HandshakeContext::of(mine, &response.hello);
        Ok(Some(LinkProofs { accepted: response.proof, ..LinkProofs::new(Role::Dialler, context, secrets) }))
    }

    /// Returns true if the peer has proven one of `secrets`.
    pub(crate) fn verify(&mut self, secrets: &Secrets) -> bool {
        let is_valid = |mac: &Mac| secrets.0.iter().any(|secret| secret.verify(self.peer_role, &self.context, mac));
        self.accepted = [self.received, self.accepted].into_iter().flatten().find(is_valid);
        self.accepted.is_some()
    }

    /// Returns the proof to send if the first secret has changed.
    pub(crate) fn renew(&mut self, secrets: &Secrets) -> Option<Mac> {
        let mac = secrets.first().prove(opposite(self.peer_role), &self.context);
        (std::mem::replace(&mut self.sent, mac) != mac).then_some(mac)
    }
}
