//! Pure. Finds out for the logs what a refused request has asked for. Nothing here checks a right.

use std::borrow::Cow;

use super::op::Op;
use super::routes::{Route, Target};
use super::{decode_allowed, is_read, route_of};
use crate::base::limits::KEY_BYTES_MAX;
use crate::http::query;
use crate::http::server::refused::RefusedHead;
use crate::http::server::request::Request;
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::auth::tokens::{Right, Tokens};

/// What the head of a refused request names.
pub(in crate::node::api) struct Refused<'t> {
    /// The name of the token, or nothing.
    pub name: &'t str,
    /// The path of the route, or nothing.
    pub route: &'static [u8],
    pub key: Option<Vec<u8>>,
    pub prefix: Option<Vec<u8>>,
    /// True if the request might have changed something.
    pub writes: bool,
}

impl<'t> Refused<'t> {
    pub(in crate::node::api) fn of(head: &RefusedHead<'_>, tokens: &'t Tokens) -> Refused<'t> {
        let route = route_of(head.path);
        let mut grant = None;
        let identified = tokens.identify(head.field("Authorization"), Right::Read, &mut grant);
        let parameter = |name| query::get(head.query, name).ok().flatten();
        let key = route.and_then(|route| match route.target {
            Target::Bytes | Target::TerraformState => query::decode_path(&head.path[route.path.len()..]).ok(),
            Target::Get | Target::History | Target::Delete | Target::Increment | Target::Expire | Target::Watch => {
                parameter("key")
            }
            _ => None,
        });
        let has_prefix = |route: &Route| matches!(route.target, Target::Delete | Target::Scan | Target::Watch);
        let prefix = parameter("prefix").filter(|_| route.is_some_and(has_prefix));
        let if_valid = |key: Cow<'_, [u8]>| (1..=KEY_BYTES_MAX).contains(&key.len()).then(|| key.into_owned());
        Refused {
            name: identified.ok().and(grant).map_or("", |grant| &grant.name),
            route: route.map_or(&[], |route| route.path),
            key: key.and_then(if_valid),
            prefix: prefix.and_then(if_valid),
            writes: !head.method.is_some_and(|method| is_read(method, head.path)),
        }
    }
}

/// Returns the operation of a refused request, if that is well-formed. It must not be executed.
pub(in crate::node::api) fn decode<'a>(request: &Request<'a>) -> Option<Op<'a>> {
    decode_allowed(Some(route_of(request.path)?), request, &AccessPolicy::default(), None).ok()
}
