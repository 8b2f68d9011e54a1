//! Pure. `/openapi.json`: the route table as OpenAPI 3.1.
//!
//! The paths, methods, query parameters and token requirements come from `request::routes`. Their descriptions and the
//! body schemas come from `openapi.json` next to this file, in which limits appear as the names of their constants.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::base::limits::{
    BACKUP_NAME_BYTES_MAX, BATCH_ITEMS_MAX, IDEMPOTENCY_KEY_BYTES_MAX, KEY_BYTES_MAX, MGET_BODY_KEYS_MAX,
    MGET_KEYS_MAX, TRANSACTION_ITEMS_MAX,
};
use crate::http::Method;
use crate::node::api::request::routes::{ROUTES, Route, Target, required_right};

/// The response body, which is built on first use. Members are written in byte order, and some generators decode only
/// the first media type of a response. A name with a leading `~` in `openapi.json` therefore goes last, without it.
pub(in crate::node::api) static DESCRIPTION: LazyLock<String> =
    LazyLock::new(|| format!("{:#}\n", describe()).replace("\"~", "\""));

/// The methods that are described. `HEAD` and `OPTIONS` are implied.
const METHODS: [(&str, Method); 4] =
    [("GET", Method::Get), ("POST", Method::Post), ("PUT", Method::Put), ("DELETE", Method::Delete)];

/// Parses `openapi.json`, with the names of limits replaced by their values.
fn template() -> Value {
    let mut text = include_str!("openapi.json").to_owned();
    for (name, limit) in [
        ("KEY_BYTES_MAX", KEY_BYTES_MAX),
        ("BATCH_ITEMS_MAX", BATCH_ITEMS_MAX),
        ("IDEMPOTENCY_KEY_BYTES_MAX", IDEMPOTENCY_KEY_BYTES_MAX),
        ("MGET_BODY_KEYS_MAX", MGET_BODY_KEYS_MAX),
        ("MGET_KEYS_MAX", MGET_KEYS_MAX),
        ("TRANSACTION_ITEMS_MAX", TRANSACTION_ITEMS_MAX),
        ("BACKUP_NAME_BYTES_MAX", BACKUP_NAME_BYTES_MAX),
    ] {
        text = text.replace(&format!("\"{name}\""), &limit.to_string());
    }
    serde_json::from_str(&text).expect("a test checks that openapi.json is valid")
}

fn describe() -> Value {
    let template = template();
    let mut all = template["document"].clone();
    all["info"]["version"] = env!("CARGO_PKG_VERSION").into();
    let is_for_programs = |route: &&Route| !matches!(route.target, Target::Peer | Target::Page);
    for route in ROUTES.iter().filter(is_for_programs) {
        let mut path = String::from_utf8_lossy(route.path).into_owned();
        if matches!(route.target, Target::Bytes | Target::TerraformState) {
            path.push_str("{key}");
        }
        for method in METHODS.into_iter().filter(|(name, _)| route.allow.contains(name)) {
            all["paths"][&path][method.0.to_lowercase()] = operation(&template, route, &path, method);
        }
    }
    all
}

fn operation(template: &Value, route: &Route, path: &str, (verb, method): (&str, Method)) -> Value {
    let request = format!("{verb} {path}");
    let mut operation = template["operations"][&request].clone();
    // An entry that is a string is an alias: it names another method's operation with the same meaning.
    if let Some(same) = operation.as_str() {
        operation = template["operations"][same].clone();
        let id = operation["operationId"].as_str().unwrap_or_default();
        operation["operationId"] = format!("{id}With{verb}").into();
    }
    let in_query = route.parameters(method).iter().map(|name| {
        let titles = [format!("{request} {name}"), format!("{path} {name}"), (*name).to_owned()];
        let found = titles.iter().find_map(|title| template["query"].get(title));
        let mut parameter = found.cloned().unwrap_or_default();
        parameter["name"] = json!(name);
        parameter["in"] = json!("query");
        parameter
    });
    let others = operation["parameters"].as_array().cloned();
    // Some generators parse every error as JSON without asking for JSON. This parameter's default makes them ask.
    let accept = json!({"$ref": "#/components/parameters/Accept"});
    let parameters = in_query.chain(others.unwrap_or_default()).chain([accept]);
    operation["parameters"] = parameters.collect();
    operation["responses"]["default"] = json!({"$ref": "#/components/responses/Error"});
    operation["security"] = match required_right(Some(route), method) {
        // The token is optional, because a node requires one only if tokens are configured.
        Some(_) => json!([{"token": []}, {}]),
        None => json!([]),
    };
    operation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_304_has_the_headers_of_a_200() {
        let all = describe();
        for path in ["/get", "/kv/{key}"] {
            let headers = |status: &str| {
                let response = &all["paths"][path]["get"]["responses"][status];
                let pointer = &response["$ref"].as_str().unwrap()[1..];
                all.pointer(pointer).unwrap()["headers"].as_object().unwrap()
            };
            assert_eq!(headers("304"), headers("200"), "{path}");
        }
    }

    #[test]
    fn every_operation_and_parameter_is_described_and_none_is_unused() {
        let all = describe();
        let mut count = 0;
        for (path, methods) in all["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                count += 1;
                assert!(operation["summary"].is_string(), "{method} {path}");
                for parameter in operation["parameters"].as_array().unwrap() {
                    let is_described = parameter["description"].is_string() && parameter["schema"].is_object();
                    assert!(is_described || parameter["$ref"].is_string(), "{method} {path}: {parameter}");
                }
            }
        }
        assert_eq!(count, template()["operations"].as_object().unwrap().len());
    }
}
