//! Adds an unknown parameter, an unknown field and each of our headers to every operation in `/openapi.json`. The
//! requests are made from the description, so a new route is covered as soon as it is described.

use serde_json::{Value, json};

use super::{OpenApiSpec, list, members};
use crate::process::{Node, scratch};

/// One operation of the API, at a node.
struct Operation<'a> {
    node: &'a Node,
    spec: &'a OpenApiSpec,
    /// The method and the path.
    line: String,
    description: &'a Value,
}

impl OpenApiSpec {
    /// Returns a small value that `schema` allows.
    fn sample(&self, schema: &Value) -> Value {
        let schema = self.resolve_ref(schema);
        match schema["type"].as_str() {
            _ if schema["enum"].is_array() => schema["enum"][0].clone(),
            Some("array") => json!([self.sample(&schema["items"])]),
            Some("object") => {
                let names = list(&schema["required"]).filter_map(Value::as_str);
                Value::Object(names.map(|name| (name.into(), self.sample(&schema["properties"][name]))).collect())
            }
            _ => json!("1"),
        }
    }

    /// Returns the names of our own headers, in requests and in responses, and one that does not exist.
    fn own_headers(&self) -> Vec<&str> {
        let components = &self.0["components"];
        let names = members(&components["headers"]).chain(members(&components["parameters"]));
        let names = names.map(|(name, _)| name.as_str()).filter(|name| name.to_lowercase().starts_with("x-kv-"));
        names.chain(["Idempotency-Key", "X-KV-Odd"]).collect()
    }
}

impl Operation<'_> {
    fn parameters(&self) -> impl Iterator<Item = &Value> {
        list(&self.description["parameters"]).map(|parameter| self.spec.resolve_ref(parameter))
    }

    /// Returns the query with the required parameters, and that with each other one, since some operations need one of
    /// several.
    fn queries(&self) -> Vec<String> {
        let mut required = String::new();
        let mut optional = vec![String::new()];
        for parameter in self.parameters().filter(|parameter| parameter["in"] == "query") {
            let sample = self.spec.sample(&parameter["schema"]);
            let value = sample.as_str().or(sample[0].as_str()).expect("a text");
            let pair = format!("{}={value}&", parameter["name"].as_str().expect("a name"));
            if parameter["required"] == true { required += &pair } else { optional.push(pair) }
        }
        optional.iter().map(|pair| format!("{required}{pair}")).collect()
    }

    /// Returns a sample of the body, if that is a JSON object with known fields.
    fn body(&self) -> Option<Value> {
        let schema = &self.description["requestBody"]["content"]["application/json"]["schema"];
        self.spec.resolve_ref(schema)["properties"].is_object().then(|| self.spec.sample(schema))
    }

    /// Expects `400` with every query, and an answer that has `words` among them. Returns that answer.
    fn expect_refusal(&self, [parameter, header, body]: [&str; 3], words: &str) -> String {
        let mut answers = Vec::new();
        for query in self.queries() {
            let line = format!("{}?{query}{parameter}", self.line);
            let answer = self.node.request(&line, &format!("Accept: application/json\n{header}"), body);
            assert_eq!(answer.status, 400, "{line} {header} {body}: {}", answer.text());
            answers.push(answer.text());
        }
        let found = answers.iter().find(|text| text.contains(words));
        found.unwrap_or_else(|| panic!("{} {parameter} {header} {body}: {answers:?}", self.line)).clone()
    }

    fn check_fields(&self) {
        let Some(body) = self.body() else {
            // Any other body is a value, which may have any fields.
            if self.description["requestBody"]["required"] != true {
                self.expect_refusal(["", "", r#"{"odd":true}"#], "bad_body");
            }
            return;
        };
        let inner = members(&body).filter(|(_, value)| value[0].is_object()).map(|(name, _)| format!("/{name}/0"));
        for place in inner.chain([String::new()]) {
            let mut odd = body.clone();
            odd.pointer_mut(&place).expect("an object")["odd"] = json!(true);
            self.expect_refusal(["", "", &odd.to_string()], "odd");
        }
    }

    /// A header that the operation describes shows that it is read by refusing a malformed value.
    fn check_header(&self, name: &str, body: &str) {
        let is_described = self.parameters().any(|parameter| parameter["name"] == name);
        let value = match name {
            _ if is_described => "é",
            "X-KV-After" => "0000000000000001.00000001",
            _ => "1",
        };
        let answer = self.expect_refusal(["", &format!("{name}: {value}"), body], name);
        assert!(!(is_described && answer.contains("unknown_header")), "{}: {answer}", self.line);
    }
}

#[test]
fn no_operation_ignores_a_parameter_a_field_or_one_of_our_headers() {
    let dir = scratch();
    let node = &Node::start(dir.path(), &[], &["-cores", "1"]);
    let spec = &OpenApiSpec::of(node);
    for (path, methods) in members(&spec.0["paths"]) {
        for (method, description) in members(methods) {
            let line = format!("{} {}", method.to_uppercase(), path.replace("{key}", "1"));
            let operation = Operation { node, spec, line, description };
            let body = operation.body().map_or_else(String::new, |body| body.to_string());
            if ["/", "/health", "/ready"].contains(&path.as_str()) {
                assert_eq!(node.request(&format!("{}?odd=1", operation.line), "", "").status, 200);
            } else {
                operation.expect_refusal(["odd=1", "", &body], "unknown parameter odd");
            }
            operation.check_fields();
            for name in spec.own_headers() {
                operation.check_header(name, &body);
            }
        }
    }
    assert_eq!(node.request("GET /scan", "", "").text(), "{}\n");
}
