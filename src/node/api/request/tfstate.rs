//! Pure. Decodes the requests of the `http` back end of Terraform and OpenTofu.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::IgnoredAny;

use super::bad_body::BodyError;
use super::op::{DataOp, Op, StateAction, StateLock, StateRequest};
use super::routes::{TFSTATE_PARAMS, TFSTATE_PATH};
use super::{check_new_key, check_no_body, get, parameters, validate_key};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{KEY_BYTES_MAX, TFSTATE_LOCK_BYTES_MAX, VALUE_BYTES_MAX};
use crate::http::query;
use crate::http::server::request::{Method, Request};
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;

/// The key of a lock is that of its state, followed by this.
const LOCK_SUFFIX: &str = ".lock";
/// GitLab and Gitea lock a state at its address, followed by this.
const LOCK_ADDRESS_SUFFIX: &str = "/lock";
/// The fields that Terraform and OpenTofu put into the description of a lock.
const LOCK_FIELDS: [&str; 7] = ["ID", "Operation", "Info", "Who", "Version", "Created", "Path"];

const BAD_KEY: &str = "the lock of a state is stored as KEY.lock, so KEY must leave room for that ending, and not have \
                       it already";
const BAD_LOCK: &str = r#"expected the description of a lock: a JSON object with a non-empty "ID""#;

/// The decoded head of a request below `/tfstate/`.
pub(super) struct StateHead {
    key: String,
    /// The `ID` in the query of a write.
    id: Option<Vec<u8>>,
}

/// The holder of a lock, as its description names it.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::node::api) struct Holder {
    pub id: Vec<u8>,
    /// The user and the host, or nothing.
    pub who: String,
}

impl Holder {
    pub(in crate::node::api) fn of(description: &[u8]) -> Option<Holder> {
        // Any writer can store a long value under the key of a lock.
        if description.len() > TFSTATE_LOCK_BYTES_MAX {
            return None;
        }
        let description: serde_json::Value = serde_json::from_slice(description).ok()?;
        let id = description["ID"].as_str().filter(|id| !id.is_empty())?;
        Some(Holder { id: id.into(), who: description["Who"].as_str().unwrap_or_default().to_owned() })
    }
}

/// True if the body of a `POST` or `PUT` describes a lock, and is not a state.
fn is_lock_description(body: &[u8]) -> bool {
    // A long state is not parsed. These programs write the ID of a lock first.
    if body.len() > TFSTATE_LOCK_BYTES_MAX && !body.starts_with(b"{\"ID\":") {
        return false;
    }
    serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(body).is_ok_and(|fields| {
        let has = |name| fields.contains_key(name);
        let has_only_lock_fields = fields.keys().all(|name| LOCK_FIELDS.contains(&name.as_str()));
        has("ID") && (has_only_lock_fields || has("Operation") && has("Who"))
    })
}

pub(super) fn body_limit(method: Method) -> usize {
    match method {
        Method::Post | Method::Put => VALUE_BYTES_MAX,
        _ => TFSTATE_LOCK_BYTES_MAX,
    }
}

pub(super) fn decode_head(request: &Request<'_>, allow: &'static str) -> Result<StateHead, ApiError> {
    let [id] = match request.method {
        Method::Post | Method::Put | Method::Delete => parameters(request, &TFSTATE_PARAMS)?,
        Method::Get | Method::Head | Method::Lock | Method::Unlock => parameters(request, &[]).map(|[]| [None])?,
        _ => return Err(ApiError::Method { allow }),
    };
    let key = query::decode_path(&request.path[TFSTATE_PATH.len()..])?;
    let key = validate_key(key, "missing key: it must follow /tfstate/")?;
    check_new_key(&key)?;
    let key = String::from_utf8_lossy(&key).into_owned();
    if key.ends_with(LOCK_SUFFIX) || key.len() + LOCK_SUFFIX.len() > KEY_BYTES_MAX {
        return Err(ApiError::BadParameter(BAD_KEY));
    }
    let id = id.map(Cow::into_owned);
    Ok(StateHead { key, id })
}

pub(super) fn decode_body<'a>(request: &Request<'a>, head: StateHead) -> Result<Op<'a>, ApiError> {
    let StateHead { key, id } = head;
    let body = request.body;
    let content = || Content::of(body).into_owned();
    let holder = || Holder::of(body).ok_or_else(|| BodyError::new(BAD_LOCK));
    let (action, id) = match request.method {
        // Terraform would take an empty value for the absence of a state, and create all resources again.
        Method::Post | Method::Put if body.is_empty() => {
            return Err(BodyError::new("empty body; expected a state").into());
        }
        Method::Post | Method::Put if !is_lock_description(body) => (StateAction::Write(content()), id),
        Method::Post | Method::Put | Method::Lock => (StateAction::Lock(content()), Some(holder()?.id)),
        Method::Delete | Method::Unlock if !body.is_empty() => {
            let Holder { id, who } = holder()?;
            (StateAction::Unlock { who }, Some(id))
        }
        Method::Delete if id.is_none() && key.ends_with(LOCK_ADDRESS_SUFFIX) => (StateAction::DeleteOrUnlock, None),
        Method::Delete => (StateAction::Write(Content::Deleted), id),
        Method::Unlock => (StateAction::Unlock { who: String::new() }, None),
        _ => {
            check_no_body(request)?;
            return get(request, key.into_bytes().into(), ConsistencyLevel::Quorum, None);
        }
    };
    let mut locks = locks(&key, &action);
    if request.method == Method::Unlock && id.is_none() {
        // The lock at the other address may belong to a run on another state, which has not been saved yet.
        locks.truncate(1);
    }
    let tenant = tenant_of(request.authorization);
    Ok(Op::Data(DataOp::TerraformState(Box::new(StateRequest { key, locks, id, action, tenant }))))
}

/// Returns the locks that concern a request to the address `key`.
///
/// `A/lock` is either a state of its own or the lock address of `A`, and a request for a lock does not say which. A
/// lock is therefore stored under the address that took it. The locks of `A` and `A/lock` count as one, unless there is
/// a state `A/lock`.
fn locks(key: &str, action: &StateAction) -> Vec<StateLock> {
    let lock = |address: &str, unless_state: Option<&str>| StateLock {
        key: format!("{address}{LOCK_SUFFIX}"),
        unless_state: unless_state.map(str::to_owned),
    };
    let lock_address = format!("{key}{LOCK_ADDRESS_SUFFIX}");
    let mut locks = vec![lock(key, None), lock(&lock_address, Some(&lock_address))];
    if let Some(state) = key.strip_suffix(LOCK_ADDRESS_SUFFIX)
        && !matches!(action, StateAction::Write(_))
    {
        locks.push(lock(state, Some(key)));
    }
    locks.retain(|lock| lock.key.len() <= KEY_BYTES_MAX);
    locks
}
