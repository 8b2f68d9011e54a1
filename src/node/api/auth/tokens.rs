//! Pure. Bearer-token authentication, and the rights that tokens grant.
//!
//! ```text
//! Authorization: Bearer <token> ─▶ SHA-256 ─▶ compared with every known digest ─▶ a right, or 401
//! ```
//!
//! Only digests are kept, and each is compared in constant time, so the timing of a refusal reveals nothing about a
//! valid token. Each request is authenticated separately, because behind a proxy the next request on a connection may
//! come from another client.

use std::borrow::Cow;
use std::collections::BTreeSet;

use hmac::digest::CtOutput;
use sha2::{Digest, Sha256};

use super::schemes::presented_token;
use super::scope::Scope;
use crate::base::hash::KeyHash;
use crate::http::server::status::Status;
use crate::node::shared::quota::Tenant;
use crate::rt::rate_limit::RateLimit;

/// What a token permits. Each right includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Right {
    Read,
    /// The right to write and to read.
    Write,
    /// The right to start compactions and repairs, and to read the settings. The write tokens of a node without
    /// `ADMIN_TOKEN` have it.
    Maintain,
    /// The right to change the cluster's membership.
    Admin,
}

/// The reason why a request fails authentication or authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadToken {
    Missing,
    Unknown,
    ReadOnly,
    NotAdmin,
    /// The request concerns the whole node or cluster, and the token has prefixes.
    Scoped,
}

impl BadToken {
    /// Returns the status, code and message of the error response.
    pub(crate) fn describe(self) -> (Status, &'static str, Cow<'static, str>) {
        let (status, code, text) = match self {
            BadToken::Missing => {
                (Status::Unauthorized, "no_token", "a token is required: Authorization: Bearer <token>")
            }
            BadToken::Unknown => (Status::Unauthorized, "wrong_token", "unknown token"),
            BadToken::ReadOnly => (Status::Forbidden, "read_only_token", "this token is for reading only"),
            BadToken::NotAdmin => (
                Status::Forbidden,
                "not_admin_token",
                "this request needs the admin token: set ADMIN_TOKEN on the nodes, and send that one",
            ),
            BadToken::Scoped => (
                Status::Forbidden,
                "outside_prefix",
                "this token is limited to prefixes, so it may neither use backups nor change the cluster, nor read /top",
            ),
        };
        (status, code, text.into())
    }

    /// The `WWW-Authenticate` field of a 401 (RFC 6750 3).
    pub(in crate::node::api) fn challenge(self) -> Option<&'static str> {
        match self {
            BadToken::Missing => Some("Bearer realm=\"kvstore\""),
            BadToken::Unknown => Some("Bearer realm=\"kvstore\", error=\"invalid_token\""),
            BadToken::ReadOnly | BadToken::NotAdmin | BadToken::Scoped => None,
        }
    }
}

/// Returns the tenant against whose quota a request with this `Authorization` field counts.
pub(in crate::node::api) fn tenant_of(authorization: Option<&[u8]>) -> Tenant {
    let token = authorization.and_then(presented_token);
    token.map_or(Tenant::default(), |token| Tenant(KeyHash::of(&Sha256::digest(token)).fingerprint()))
}

/// The digests of the configured tokens, with their rights. By default none is required, and every client may do
/// everything.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    grants: Vec<Grant>,
    /// True if clients need a token, even when all have been revoked.
    is_required: bool,
}

/// Identifies a token across reloads. If two tokens share one, revoking either also ends the other's long requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TokenId([u8; 4]);

/// What the clients with one token may do.
#[derive(Clone)]
pub(crate) struct Grant {
    pub id: TokenId,
    digest: CtOutput<Sha256>,
    right: Right,
    /// The keys to which the right is limited, or `None` for all keys.
    scope: Option<Scope>,
    /// The name that the logs show, or nothing.
    pub name: String,
    pub rate: Option<RateLimit>,
    /// True if the token may make and remove the backups of downloads, although it may not write.
    pub may_back_up: bool,
    /// The position among all tokens, by which each core counts the requests.
    pub index: usize,
}

impl Grant {
    /// True if this grant is for the same token as `other`, and allows all that `other` does.
    fn includes(&self, other: &Grant) -> bool {
        let has_keys = match (&self.scope, &other.scope) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(mine), Some(theirs)) => theirs.prefixes.iter().all(|prefix| mine.check(prefix.as_bytes()).is_ok()),
        };
        let may_back_up = self.may_back_up || self.right >= Right::Write || !other.may_back_up;
        self.digest == other.digest && self.right >= other.right && has_keys && may_back_up
    }
}

impl Tokens {
    /// Returns a list that lets nobody in until a token is added.
    pub(crate) fn required() -> Tokens {
        Tokens { grants: Vec::new(), is_required: true }
    }

    /// Grants `right` to every client that presents `token`, for the keys in `scope` or else for all. A token that has
    /// a scope must be added only once.
    pub(crate) fn add(&mut self, token: &str, right: Right, scope: Option<Scope>) {
        let digest = Sha256::digest(token);
        self.is_required = true;
        self.grants.push(Grant {
            id: TokenId(std::array::from_fn(|at| digest[at])),
            digest: CtOutput::new(digest),
            right,
            scope,
            name: String::new(),
            rate: None,
            may_back_up: false,
            index: self.grants.len(),
        });
    }

    /// Returns the grants of a token that has been added.
    pub(crate) fn grants_mut(&mut self, token: &str) -> impl Iterator<Item = &mut Grant> {
        let digest = CtOutput::new(Sha256::digest(token));
        self.grants.iter_mut().filter(move |grant| grant.digest == digest)
    }

    /// Returns the tokens that `new` does not list, or allows less.
    pub(crate) fn revoked_in(&self, new: &Tokens) -> Vec<TokenId> {
        let revoked = self.grants.iter().filter(|old| !new.grants.iter().any(|grant| grant.includes(old)));
        revoked.map(|grant| grant.id).collect()
    }

    /// Returns the name under which the metrics show each token. They leave out one with neither a name nor a rate.
    pub(crate) fn metric_names(&self) -> impl Iterator<Item = Option<&str>> {
        self.grants.iter().map(|grant| (!grant.name.is_empty() || grant.rate.is_some()).then_some(&*grant.name))
    }

    /// Returns a digest of the tokens and of what each may do, whatever their order, names and rates. Guesses could be
    /// tried against it, so it must not leave the process.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let mut grants = BTreeSet::new();
        for grant in &self.grants {
            let prefixes = grant.scope.as_ref().map(|scope| BTreeSet::from_iter(&scope.prefixes));
            grants.insert((hex::encode(grant.digest.into_bytes()), grant.right as u8, grant.may_back_up, prefixes));
        }
        Sha256::digest(serde_json::json!([self.is_required, grants]).to_string()).into()
    }

    pub(in crate::node::api) fn is_required(&self) -> bool {
        self.is_required
    }

    /// Returns true if the client has presented a configured token.
    pub(in crate::node::api) fn knows(&self, authorization: Option<&[u8]>) -> bool {
        self.is_required && self.authorize(authorization, Right::Read).is_ok()
    }

    /// Checks whether a request with this `Authorization` field has the right it needs. Returns the scope to which
    /// the caller must limit the request, if the token has one.
    pub(in crate::node::api) fn authorize(
        &self,
        authorization: Option<&[u8]>,
        needed: Right,
    ) -> Result<Option<&Scope>, BadToken> {
        self.identify(authorization, needed, &mut None)
    }

    /// Like [`Tokens::authorize`], and sets `known` to the grant of a known token, even if it lacks the right.
    #[inline(always)]
    pub(in crate::node::api) fn identify<'t>(
        &'t self,
        authorization: Option<&[u8]>,
        needed: Right,
        known: &mut Option<&'t Grant>,
    ) -> Result<Option<&'t Scope>, BadToken> {
        if self.is_required { self.find_grant(authorization, needed, known) } else { Ok(None) }
    }

    fn find_grant<'t>(
        &'t self,
        authorization: Option<&[u8]>,
        needed: Right,
        known: &mut Option<&'t Grant>,
    ) -> Result<Option<&'t Scope>, BadToken> {
        let presented = authorization.and_then(presented_token).ok_or(BadToken::Missing)?;
        let digest = CtOutput::new(Sha256::digest(presented));
        let mut found = None;
        let mut scope = None;
        for grant in &self.grants {
            if grant.digest == digest {
                found = found.max(Some(grant.right));
                scope = scope.or(grant.scope.as_ref());
                *known = Some(grant);
            }
        }
        match found {
            None => Err(BadToken::Unknown),
            Some(_) if needed >= Right::Maintain && scope.is_some() => Err(BadToken::Scoped),
            Some(right) if right >= needed => Ok(scope),
            Some(Right::Read) => Err(BadToken::ReadOnly),
            Some(_) => Err(BadToken::NotAdmin),
        }
    }
}

/// Prints how many tokens there are, and nothing about them.
impl std::fmt::Debug for Tokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tokens({})", self.grants.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: &str = "0123456789abcdef";
    const READ: &str = "fedcba9876543210";

    fn tokens() -> Tokens {
        let mut tokens = Tokens::default();
        tokens.add(READ, Right::Read, None);
        tokens.add(ALL, Right::Write, None);
        tokens.add("another good one", Right::Write, None);
        tokens
    }

    #[test]
    fn only_an_exact_token_grants_its_right() {
        let known = tokens();
        let authorize = |field: &str, needed| known.authorize(Some(field.as_bytes()), needed);
        for right in [Right::Read, Right::Write] {
            assert_eq!(authorize(&format!("Bearer {ALL}"), right), Ok(None));
            assert_eq!(authorize(&format!("bEARER  {ALL} "), right), Ok(None));
            assert_eq!(authorize("Bearer another good one", right), Ok(None));
            assert_eq!(tokens().authorize(None, right), Err(BadToken::Missing));
            for none in ["", "Bearer", "Bearer ", "Basic 0123456789abcdef", ALL] {
                assert_eq!(authorize(none, right), Err(BadToken::Missing), "{none}");
            }
            for wrong in [&ALL[1..], &ALL[..15], &format!("{ALL}0"), "x", "Bearer x"] {
                let field = format!("Bearer {wrong}");
                assert_eq!(authorize(&field, right), Err(BadToken::Unknown), "{wrong}");
            }
        }
        let reader = format!("Bearer {READ}");
        assert_eq!(authorize(&reader, Right::Read), Ok(None));
        assert_eq!(authorize(&reader, Right::Write), Err(BadToken::ReadOnly));
    }

    #[test]
    fn the_digest_depends_on_tokens_and_rights_but_not_on_their_order() {
        let digest = |grants: &[(&str, Right, Option<&str>)]| {
            let mut tokens = Tokens::default();
            for (token, right, prefix) in grants {
                tokens.add(token, *right, prefix.map(|prefix| Scope { prefixes: vec![prefix.to_owned()] }));
            }
            tokens.digest()
        };
        let [all, read] = [(ALL, Right::Write, None), (READ, Right::Read, None)];
        assert_eq!(digest(&[all, read]), digest(&[read, all, read]));
        for other in [all, ("other", Right::Read, None), (READ, Right::Write, None), (READ, Right::Read, Some("a/"))] {
            assert_ne!(digest(&[all, read]), digest(&[all, other]), "{other:?}");
        }
        assert_ne!(digest(&[]), Tokens::required().digest());
    }

    #[test]
    fn only_an_admin_token_changes_the_cluster() {
        let authorize = |tokens: &Tokens, token: &str, needed| {
            let field = format!("Bearer {token}");
            tokens.authorize(Some(field.as_bytes()), needed).map(|scope| scope.cloned())
        };
        let mut tokens = tokens();
        tokens.add("the application", Right::Maintain, None);
        assert_eq!(authorize(&tokens, "the application", Right::Admin), Err(BadToken::NotAdmin));
        assert_eq!(authorize(&tokens, READ, Right::Admin), Err(BadToken::ReadOnly));
        tokens.add("the operator", Right::Admin, None);
        assert_eq!(authorize(&tokens, ALL, Right::Admin), Err(BadToken::NotAdmin));
        assert_eq!(authorize(&tokens, ALL, Right::Write), Ok(None));
        for right in [Right::Read, Right::Write, Right::Admin] {
            assert_eq!(authorize(&tokens, "the operator", right), Ok(None));
        }
    }

    #[test]
    fn without_tokens_every_request_is_allowed() {
        for field in [None, Some(&b"Bearer x"[..])] {
            assert_eq!(Tokens::default().authorize(field, Right::Write), Ok(None));
        }
    }

    #[test]
    fn with_all_tokens_revoked_no_request_is_allowed() {
        assert_eq!(Tokens::required().authorize(None, Right::Read), Err(BadToken::Missing));
        assert_eq!(Tokens::required().authorize(Some(b"Bearer x"), Right::Read), Err(BadToken::Unknown));
    }

    #[test]
    fn the_greater_right_of_a_token_given_twice_counts() {
        let mut tokens = tokens();
        tokens.add(ALL, Right::Read, None);
        let field = format!("Bearer {ALL}");
        assert_eq!(tokens.authorize(Some(field.as_bytes()), Right::Write), Ok(None));
    }

    #[test]
    fn a_token_counts_as_revoked_if_it_loses_any_right() {
        let only = |token, right, prefix: Option<&str>| {
            let mut tokens = Tokens::default();
            tokens.add(token, right, prefix.map(|prefix| Scope { prefixes: vec![prefix.to_owned()] }));
            tokens
        };
        let old = only(ALL, Right::Write, Some("a/"));
        for (token, right, prefix, count) in [
            (ALL, Right::Write, Some("a/"), 0),
            (ALL, Right::Write, Some("a"), 0),
            (ALL, Right::Admin, None, 0),
            (ALL, Right::Write, Some("a/b"), 1),
            (ALL, Right::Read, None, 1),
            (READ, Right::Admin, None, 1),
        ] {
            assert_eq!(old.revoked_in(&only(token, right, prefix)).len(), count, "{token} {right:?} {prefix:?}");
        }
        assert_eq!(only(ALL, Right::Write, None).revoked_in(&old).len(), 1);
    }

    #[test]
    fn debug_output_shows_no_token() {
        assert_eq!(format!("{:?}", tokens()), "Tokens(3)");
    }
}
