//! Pure. Encodes operations as HTTP requests, and interprets the responses.

use serde_json::{Value, json};

use super::call::{Action, CallResult, Item, KeyState, Operation};
use crate::base::version::Version;
use crate::checker::encoding::Keys;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::Request;

impl Operation {
    /// Returns the request, with `consistency` as the name of its level.
    pub(crate) fn request(&self, keys: &Keys, consistency: &str) -> Request {
        let request = match self {
            Operation::Single(item) => single_request(item, keys, consistency),
            Operation::Transaction(items) => {
                let items: Vec<Value> = items.iter().map(|item| item_json(item, keys)).collect();
                Request {
                    body: Some(json!({ "items": items }).to_string().into_bytes()),
                    ..Request::new(Method::Post, format!("/txn?consistency={consistency}"))
                }
            }
        };
        request.with_json_errors()
    }

    /// Returns the result that a reply gives, or `None` if the request has failed without any effect. Fails if no
    /// correct server can give this reply.
    pub(crate) fn result(&self, keys: &Keys, reply: &Reply) -> Result<Option<CallResult>, String> {
        let unknown = self.is_write().then_some(CallResult::Unknown);
        let (status, version, body) = match reply {
            Reply::Nonsense(text) => return Err(text.clone()),
            Reply::Lost => return Ok(unknown),
            Reply::Unasked => return Ok(None),
            Reply::Answer { status, version, body } => (*status, *version, body),
        };
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let result = match self {
            _ if status >= 500 => return Ok(unknown.filter(|_| body["outcome"] != "not_applied")),
            Operation::Single(item) => single_result(item, status, version, &body),
            Operation::Transaction(items) => transaction_result(items, keys, status, &body),
        };
        result.map(Some).ok_or_else(|| "the response does not fit the request".to_owned())
    }
}

fn single_request(item: &Item, keys: &Keys, consistency: &str) -> Request {
    let mut name = String::new();
    put_query_value(&mut name, keys.name(item.key).as_bytes());
    let mut query = format!("consistency={consistency}");
    query.extend(item.condition.map(|condition| format!("&if={condition}")));
    query.extend(item.expiry_ms.map(|expiry_ms| format!("&ends={expiry_ms}")));
    let target = format!("/kv/{name}?{query}");
    match item.action {
        Action::Read => Request::new(Method::Get, target),
        Action::Delete => Request::new(Method::Delete, target),
        Action::Put(value) => {
            Request { body: Some(value.to_string().into_bytes()), ..Request::new(Method::Put, target) }
        }
        Action::Increment { by, min } => {
            query.extend(min.map(|min| format!("&min={min}")));
            Request::new(Method::Post, format!("/incr?key={name}&by={by}&{query}"))
        }
    }
}

fn item_json(item: &Item, keys: &Keys) -> Value {
    let mut json = match item.action {
        Action::Read => json!({}),
        Action::Put(value) => json!({ "value": value.to_string() }),
        Action::Delete => json!({ "delete": true }),
        Action::Increment { by, min: None } => json!({ "by": by }),
        Action::Increment { by, min } => json!({ "by": by, "min": min }),
    };
    json["key"] = keys.name(item.key).into();
    if let Some(expiry_ms) = item.expiry_ms {
        json["ends"] = expiry_ms.into();
    }
    if let Some(condition) = item.condition {
        json["if"] = condition.to_string().into();
    }
    json
}

fn single_result(item: &Item, status: u16, version: Option<Version>, body: &Value) -> Option<CallResult> {
    let value = match status {
        200 if item.is_write() => body.as_i64(),
        200 => Some(body.as_i64()?),
        404 if !item.is_write() => None,
        412 => {
            let version = version.filter(|version| *version != Version::ZERO);
            return Some(CallResult::Rejected { item: 0, version });
        }
        _ => return None,
    };
    Some(CallResult::Done(vec![state_after(item, value, version)?]))
}

fn transaction_result(items: &[Item], keys: &Keys, status: u16, body: &Value) -> Option<CallResult> {
    if status == 412 {
        let item = (0..items.len()).find(|at| body["failed_items"][0] == *at)?;
        // The item that has caused the error is listed as the transaction has found it.
        let mut listed = body["items"].as_array().into_iter().flatten();
        let found = listed.find(|row| row["index"] == item && row["value"].is_string());
        let version = found.and_then(|row| Version::parse(row["version"].as_str()?.as_bytes()));
        return Some(CallResult::Rejected { item, version });
    }
    let rows = body["items"].as_array().filter(|rows| status == 200 && rows.len() == items.len())?;
    let states = items.iter().zip(rows).map(|(item, row)| {
        let value = row["value"].as_str().map(str::parse).transpose().ok()?;
        let version = row["version"].as_str().and_then(|text| Version::parse(text.as_bytes()));
        state_after(item, value, version).filter(|_| row["key"] == keys.name(item.key))
    });
    states.collect::<Option<_>>().map(CallResult::Done)
}

/// Returns the state that a successful item has left, or `None` if the response names no version for a value.
fn state_after(item: &Item, returned: Option<i64>, version: Option<Version>) -> Option<KeyState> {
    let value = match item.action {
        Action::Put(value) => Some(value),
        _ => returned,
    };
    let version = version.filter(|version| *version != Version::ZERO);
    (value.is_none() || version.is_some()).then_some(KeyState { value, version })
}
