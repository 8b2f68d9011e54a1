//! Pure. Decodes the requests of the `http` back end of Terraform and OpenTofu.

use std::borrow::Cow;

use super::bad_body::BodyError;
use super::op::{Op, StateAction, StateRequest};
use super::routes::{TFSTATE_PARAMS, TFSTATE_PATH};
use super::{check_new_key, get, parameters, validate_key};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{KEY_BYTES_MAX, TFSTATE_LOCK_BYTES_MAX, VALUE_BYTES_MAX};
use crate::http::query;
use crate::http::server::request::{Method, Request};
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;

/// The key of a lock is that of its state, followed by this.
const LOCK_SUFFIX: &str = ".lock";

const BAD_KEY: &str = "the lock of a state is stored as KEY.lock, so KEY must leave room for that ending, and not have \
                       it already";
const BAD_LOCK: &str = r#"expected the description of a lock: a JSON object with a non-empty "ID""#;

/// The decoded head of a request below `/tfstate/`.
pub(super) struct StateHead {
    key: String,
    /// The `ID` in the query of a write.
    id: Option<Vec<u8>>,
}

/// Returns the `ID` in the description of a lock.
pub(in crate::node::api) fn lock_id(description: &[u8]) -> Option<Vec<u8>> {
    // Any writer can store a long value under the key of a lock.
    if description.len() > TFSTATE_LOCK_BYTES_MAX {
        return None;
    }
    let description: serde_json::Value = serde_json::from_slice(description).ok()?;
    let id = description["ID"].as_str().filter(|id| !id.is_empty());
    id.map(Vec::from)
}

pub(super) fn body_limit(method: Method) -> usize {
    match method {
        Method::Post => VALUE_BYTES_MAX,
        _ => TFSTATE_LOCK_BYTES_MAX,
    }
}

pub(super) fn decode_head(request: &Request<'_>, allow: &'static str) -> Result<StateHead, ApiError> {
    let [id] = match request.method {
        Method::Post | Method::Delete => parameters(request, &TFSTATE_PARAMS)?,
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
    let content = || Content::of(request.body).into_owned();
    let id_in_body = || lock_id(request.body).ok_or_else(|| BodyError::new(BAD_LOCK));
    let (action, id) = match (request.method, request.body.is_empty()) {
        // Terraform would take an empty value for the absence of a state, and create all resources again.
        (Method::Post, true) => return Err(BodyError::new("empty body; expected a state").into()),
        (Method::Post, false) => (StateAction::Write(content()), id),
        (Method::Delete, _) => (StateAction::Write(Content::Deleted), id),
        (Method::Lock, _) => (StateAction::Lock(content()), Some(id_in_body()?)),
        (Method::Unlock, true) => (StateAction::Unlock, None),
        (Method::Unlock, false) => (StateAction::Unlock, Some(id_in_body()?)),
        _ => {
            return get(request, key.into_bytes().into(), ConsistencyLevel::Quorum, None);
        }
    };
    let lock_key = format!("{key}{LOCK_SUFFIX}");
    Ok(Op::TerraformState(Box::new(StateRequest { key, lock_key, id, action })))
}
