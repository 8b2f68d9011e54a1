//! Checks the API descriptions against a real node: `/openapi.json`, and the example programs in `docs/clients.md`.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::Value;

use crate::client::Answer;
use crate::node::real_clients::{is_installed, runs};
use crate::process::{Node, output, scratch};

mod mistakes;

/// The header fields of HTTP itself and those of every response, which the description leaves out.
const COMMON_FIELDS: &str =
    "content-type content-length transfer-encoding connection date server cache-control x-content-type-options";

/// Requests, with any header field after a `|`, their bodies, and the status they get.
#[rustfmt::skip]
const REQUESTS: &[(&str, &str, u16)] = &[
    ("POST /put?w=1", r#"{"key":"a","value":"1"}"#, 200),
    ("PUT /put", r#"{"key":"b","value":"2","consistency":"all"}"#, 200),
    ("POST /put", r#"{"key":"a"}"#, 400),
    ("POST /put", r#"{"key":"f","value":"3","ends":1000000000000}"#, 200),
    ("POST /put", r#"{"key":"f","value":"3","condition":"absent"}"#, 400),
    ("POST /batch", r#"{"items":[{"key":"c","base64":"/w=="},{"key":"d","delete":true}]}"#, 200),
    ("POST /batch", r#"{"items":[{"key":1}]}"#, 400),
    ("POST /incr?key=n&by=2&ttl=1h", "", 200),
    ("POST /incr?key=n&max=2", "", 412),
    ("POST /incr?key=c", "", 409),
    ("POST /txn", r#"{"items":[{"key":"n","by":-1,"min":0},{"key":"c"},{"key":"d","delete":true}]}"#, 200),
    ("POST /txn", r#"{"items":[{"key":"n","if":"absent"}]}"#, 412),
    ("POST /txn", r#"{"items":[{"key":"c","by":1}]}"#, 409),
    ("POST /txn", r#"{"items":[{"key":"n","add":1}]}"#, 400),
    ("POST /expire?key=n&ttl=none", "", 200),
    ("POST /expire?key=d&ttl=1h", "", 404),
    ("PUT /kv/e", "bytes", 200),
    ("POST /kv/e", "bytes", 200),
    ("GET /kv/c", "", 200),
    ("GET /kv/e|Range: bytes=1-2", "", 206),
    ("GET /kv/e|Range: bytes=9-", "", 416),
    ("PUT /kv/e|Content-Encoding: gzip", "bytes", 415),
    ("PUT /kv/e?ttl=1h", "bytes", 200),
    ("PUT /kv/e?if=absent", "bytes", 412),
    ("POST /expire?key=e&ttl=2h&if=0000000000000001.00000001", "", 412),
    ("GET /get?key=a", "", 200),
    ("GET /get?key=d", "", 404),
    ("GET /mget?key=a&key=b", "", 200),
    ("GET /mget?key=a&at=now", "", 200),
    ("GET /scan?at=now&limit=1", "", 200),
    ("GET /get?key=a&at=now", "", 200),
    ("GET /get?key=d&at=now", "", 404),
    ("GET /kv/a?at=-2h", "", 410),
    ("GET /kv/a?at=yesterday", "", 400),
    ("GET /history?key=n&limit=2", "", 200),
    ("GET /history?key=d&format=ndjson", "", 200),
    ("GET /mget?key=a&key=c&format=ndjson", "", 200),
    ("POST /mget", r#"{"keys":["a","b"],"r":1}"#, 200),
    ("POST /mget", r#"{"key":["a"]}"#, 400),
    ("GET /mget?key=c", "", 200),
    ("PUT /kv/p/1", "", 200),
    ("PUT /kv/p/2", "", 200),
    ("GET /scan?delimiter=/", "", 200),
    ("GET /scan?delimiter=/&keys=true", "", 200),
    ("GET /scan?delimiter=/&format=ndjson", "", 200),
    ("POST /delete?prefix=p/&limit=1", "", 200),
    ("GET /scan?limit=1&reverse=true", "", 200),
    ("GET /scan?keys=true", "", 200),
    ("GET /scan?count=true", "", 200),
    ("GET /scan?format=ndjson", "", 200),
    ("GET /watch?key=a&prefix=a", "", 400),
    ("GET /kv/c?wait=1s", "", 200),
    ("POST /delete", r#"{"key":"a"}"#, 200),
    ("DELETE /delete?key=b", "", 200),
    ("DELETE /kv/e", "", 200),
    ("POST /backup?name=n", "", 200),
    ("POST /backup?name=n", "", 409),
    ("POST /backup?name=..", "", 400),
    ("GET /backup?name=n/shards", "", 400),
    ("GET /backup", "", 200),
    ("GET /backup?name=n", "", 200),
    ("GET /backup?name=n&part=checksums", "", 200),
    ("GET /backup?name=n&part=metadata", "", 200),
    ("GET /backup?name=n&part=shards/0000/sst/none.sst", "", 404),
    ("GET /backup?name=n&part=tables", "", 400),
    ("GET /backup?part=checksums", "", 400),
    ("DELETE /backup", "", 400),
    ("DELETE /backup?name=n", "", 200),
    ("DELETE /backup?name=n", "", 404),
    ("GET /config", "", 200),
    ("GET /top?cluster=true", "", 200),
    ("GET /top?cluster=all", "", 400),
    ("POST /tfstate/s", "{}", 200),
    ("POST /tfstate/s?ID=1", "{}", 409),
    ("PUT /tfstate/s", "{}", 200),
    ("GET /tfstate/s", "", 200),
    ("PUT /kv/s.lock", "[]", 200),
    ("DELETE /tfstate/s", "", 423),
    ("POST /backup/hold?name=n&step=begin", "", 200),
    ("POST /backup/hold?name=n&step=end", "", 200),
    ("POST /backup/hold?name=n&step=end", "", 409),
    ("POST /backup/hold?name=n&step=pause", "", 400),
    ("POST /backup/download?name=n&state=failed", "", 200),
    ("POST /backup/download?name=n&state=paused", "", 400),
    ("GET /compact", "", 200),
    ("POST /compact", "", 200),
    ("POST /compact?shard=1", "", 400),
    ("GET /repair", "", 200),
    ("POST /repair", "", 409),
    ("GET /metrics", "", 200),
    ("GET /metrics?format=prometheus", "", 200),
    ("GET /cluster", "", 200),
    ("POST /cluster", r#"{"add":["a:1"],"set":{"n":3}}"#, 409),
    ("POST /cluster", r#"{"ad":["a:1"]}"#, 400),
    ("DELETE /cluster", "", 409),
    ("GET /health", "", 200),
    ("GET /ready", "", 200),
    ("GET /", "", 200),
    ("GET /openapi.json", "", 200),
];

fn send_request(node: &Node, request: &str, body: &str) -> Answer {
    let (request, field) = request.split_once('|').unwrap_or((request, "User-Agent: test"));
    node.request(request, &format!("Accept: application/json\n{field}"), body)
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

struct OpenApiSpec(Value);

impl OpenApiSpec {
    fn of(node: &Node) -> OpenApiSpec {
        OpenApiSpec(serde_json::from_slice(&send_request(node, "GET /openapi.json", "").body).expect("JSON"))
    }

    fn resolve_ref<'a>(&'a self, schema: &'a Value) -> &'a Value {
        let named = |name: &str| self.0.pointer(&name[1..]).expect(name);
        schema["$ref"].as_str().map_or(schema, named)
    }

    /// True if `value` matches `schema`. Only the structural keywords of JSON Schema are checked.
    fn matches_schema(&self, schema: &Value, value: &Value) -> bool {
        let schema = self.resolve_ref(schema);
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        let of = |name| schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
        *schema != Value::Bool(false)
            && schema.get("type").is_none_or(|types| types == kind || list(types).any(|listed| listed == kind))
            && schema.get("enum").is_none_or(|all| list(all).any(|allowed| allowed == value))
            && schema.get("anyOf").is_none_or(|all| list(all).any(|variant| self.matches_schema(variant, value)))
            && list(&schema["required"]).all(|name| members(value).any(|(present, _)| name == present))
            && list(value).all(|item| self.matches_schema(&schema["items"], item))
            && members(value).all(|(name, member)| self.matches_schema(of(name), member))
    }

    fn check(&self, operation: &Value, answer: &Answer, request: &str) {
        let all = &operation["responses"];
        let documented = self.resolve_ref(all.get(answer.status.to_string()).unwrap_or(&all["default"]));
        let kind = answer.field("content-type").and_then(|value| value.split(';').next());
        let content = documented["content"].get(kind.expect(request)).expect(request);
        let json = |text: &str| serde_json::from_str(text).expect(request);
        let values: Vec<Value> = match kind {
            Some("application/json") => vec![json(&answer.text())],
            Some("application/x-ndjson") => answer.text().lines().map(json).collect(),
            _ => vec![answer.text().into()],
        };
        for value in values {
            assert!(self.matches_schema(&content["schema"], &value), "{request}: {value}");
        }
        for (name, _) in &answer.fields {
            let is_documented = members(&documented["headers"]).any(|(header, _)| header.eq_ignore_ascii_case(name));
            assert!(is_documented || COMMON_FIELDS.split(' ').any(|common| common == name), "{request}: {name}");
        }
    }
}

#[test]
fn every_operation_answers_as_it_is_described() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[("HISTORY", "1h")], &[]);
    let spec = OpenApiSpec::of(&node);
    let mut tried = BTreeSet::new();
    let paths = &spec.0["paths"];
    for (request, body, status) in REQUESTS {
        let words: Vec<&str> = request.split([' ', '?']).collect();
        let path = if words[1].starts_with("/kv/") {
            "/kv/{key}"
        } else if words[1].starts_with("/tfstate/") {
            "/tfstate/{key}"
        } else {
            words[1]
        };
        let operation = &paths[path][words[0].to_lowercase()];
        let answer = send_request(&node, request, body);
        assert_eq!(answer.status, *status, "{request}: {}", answer.text());
        spec.check(operation, &answer, request);
        if let Ok(body @ Value::Object(_)) = serde_json::from_str(body) {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            assert_eq!(spec.matches_schema(schema, &body), *status != 400, "{body}");
        }
        tried.insert(operation["operationId"].to_string());
    }
    let all = members(paths).flat_map(|(_, methods)| members(methods));
    assert_eq!(tried.len(), all.count());
}

#[test]
fn methods_and_parameters_are_those_that_the_node_takes() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    for (path, methods) in members(&OpenApiSpec::of(&node).0["paths"]) {
        for method in ["GET", "POST", "PUT", "DELETE", "PATCH"] {
            let request = format!("{method} {}?odd", path.replace("{key}", "k"));
            let operation = &methods[method.to_lowercase()];
            let answer = send_request(&node, &request, "");
            assert_eq!(answer.status == 405, operation.is_null(), "{request}");
            if answer.status == 400 {
                let in_query = list(&operation["parameters"]).filter(|parameter| parameter["in"] == "query");
                let names: Vec<_> = in_query.filter_map(|parameter| parameter["name"].as_str()).collect();
                let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
                let known = format!("known here: {names}\"");
                assert!(answer.text().contains(&known), "{request}: {}", answer.text());
            }
        }
    }
}

#[test]
fn mget_has_the_documented_limits() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &[]);
    let status = |keys: usize| {
        let query: String = (0..keys).map(|n| format!("key={n}&")).collect();
        send_request(&node, &format!("GET /mget?{query}"), "").status
    };
    assert_eq!([status(100), status(101)], [200, 400]);
    for (key, bytes) in [8 << 20, 8 << 20, 1].into_iter().enumerate() {
        assert_eq!(send_request(&node, &format!("PUT /kv/{key}"), &"v".repeat(bytes)).status, 200);
    }
    assert_eq!([status(2), status(3)], [200, 400]);
}

#[test]
fn the_documented_example_programs_run() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let manual = include_str!("../../docs/clients.md").replace(":8081", &format!(":{}", node.port));
    for (language, program, probe, file, printed) in [
        ("python", "python3", &["--version"][..], "kv.py", "Alice\n"),
        ("js", "node", &["-e", "fetch"], "kv.mjs", "Alice\n"),
        ("java", "java", &["--describe-module", "jdk.compiler"], "Count.java", "1\n1\n"),
    ] {
        let (_, rest) = manual.split_once(&format!("```{language}\n")).expect(language);
        let (source, _) = rest.split_once("```").expect("its end");
        if is_installed(program, runs(program, probe)) {
            send_request(&node, "DELETE /kv/user:1", "");
            std::fs::write(dir.path().join(file), source).expect("a scratch file");
            let mut command = Command::new(program);
            command.arg(file).current_dir(dir.path()).env("no_proxy", "localhost");
            let output = output(&mut command).exits(0);
            assert!(output.stdout.starts_with(printed.as_bytes()), "{output:?}");
        }
    }
}
