//! Tests certificates and keys that other tools generate: which expiry counts, which CAs are trusted, and the error
//! messages.

use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::node::real_clients::{is_installed, runs};
use crate::node::start::refused;
use crate::process::{Node, command, output, scratch};
use crate::test_ca::{Authority, settings};

/// Shell functions. `root` makes `ca.pem`, and `issue NAME ISSUER` makes `NAME.pem`; further arguments go to openssl.
const FUNCTIONS: &str = r#"
set -e
umask 077
new() { name=$1; shift; openssl req -x509 -nodes -days 365 -subj /CN=$name -keyout $name.key -out $name.pem "$@"; }
p256='-newkey ec -pkeyopt ec_paramgen_curve:P-256'
p521='-newkey ec -pkeyopt ec_paramgen_curve:P-521'
root() { new ca "$@"; }
issue() { name=$1 issuer=$2; shift 2; new $name -CA $issuer.pem -CAkey $issuer.key "$@"; }
leaf() { issuer=$1 names=$2; shift 2; issue node $issuer -addext basicConstraints=CA:FALSE -addext subjectAltName=$names "$@"; }
"#;

fn has_openssl() -> bool {
    is_installed("OpenSSL 3", runs("openssl", &["list", "-providers"]))
}

fn shell(dir: &Path, script: &str) {
    let mut shell = Command::new("sh");
    shell.current_dir(dir);
    output(shell.args(["-c", &format!("{FUNCTIONS}{script}")])).exits(0).says("");
}

/// The error and the hint with which a member named `host` refuses to start on the files in `dir`.
fn startup_error(dir: &Path, host: &str) -> String {
    let mut member = command(dir);
    member
        .envs(settings("require"))
        .args(["-advertise", &format!("{host}:1"), "-peers"])
        .arg(format!("{host}:1,{host}:2"));
    let (error, hint) = refused(&output(&mut member), 1);
    format!("{error}; {hint}")
}

#[test]
fn an_issuer_that_expires_before_the_certificate_is_reported() {
    if !has_openssl() {
        return;
    }
    for (root_days, intermediate_days) in [(365, 2), (2, 365)] {
        let dir = scratch();
        let script = format!(
            "new retired $p256 -days 1; root $p256 -days {root_days}; issue between ca $p256 -days {intermediate_days}
             leaf between DNS:localhost $p256; cat between.pem >>node.pem; cat retired.pem >>ca.pem"
        );
        let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
        let before = now();
        shell(dir.path(), &script);
        let made = before..=now();
        let mut node = Node::start(dir.path(), &settings("offer"), &[]);
        assert!(node.has_printed("WARN the certificate or one of its issuers expires within"));
        let metrics = node.connect().get("/metrics").unwrap().body;
        let metrics: serde_json::Value = serde_json::from_slice(&metrics).unwrap();
        let expiry = metrics["certificate_end"].as_u64().unwrap();
        assert!(made.contains(&(expiry - 2 * 24 * 3600)), "{expiry}");
    }
}

#[test]
fn commands_trust_ssl_cert_file_unless_tls_ca_file_is_set() {
    let dir = scratch();
    Authority::new().issue(dir.path(), "localhost", 4000);
    Authority::new().issue(&dir.path().join("other"), "localhost", 4000);
    let node = Node::start(dir.path(), &settings("require"), &[]);
    let url = format!("https://localhost:{}", node.port);
    for (ssl_cert_file, tls_ca_file, code, words) in [
        ("ca.pem", "", 0, ""),
        ("other/ca.pem", "", 3, "not signed by"),
        ("ca.pem", "other/ca.pem", 3, "not signed by"),
        ("none", "ca.pem", 0, ""),
        ("none", "", 3, "warning: SSL_CERT_FILE: none does not exist"),
    ] {
        let mut put = command(dir.path());
        put.env("SSL_CERT_FILE", ssl_cert_file).env("TLS_CA_FILE", tls_ca_file);
        output(put.args(["put", "-url", &url, "a", "1"])).exits(code).says(words);
    }
}

#[test]
fn a_rejected_certificate_or_key_names_cause_and_remedy() {
    if !has_openssl() {
        return;
    }
    let explicit = "openssl ec -in node.key -param_enc explicit -out new; mv new node.key";
    let reversed = "cat between.pem node.pem >new; mv new node.pem";
    #[rustfmt::skip]
    let cases = [
        ("root $p521; leaf ca DNS:localhost $p256", "localhost", "an authority with a P-521 key", "P-384"),
        ("root $p521; leaf ca DNS:localhost $p256 -sha512", "localhost", "ECDSA and SHA-512", "SHA-256"),
        ("root $p256; leaf ca DNS:localhost $p256 -sha1", "localhost", "signed with SHA-1", "SHA-256"),
        ("root $p256; leaf ca DNS:localhost $p521", "localhost", "node.key is a P-521 key", "P-384"),
        (&format!("root $p256; leaf ca DNS:localhost $p256; {explicit}"), "localhost", "parameters of its curve", "named_curve"),
        (&format!("root $p256; issue between ca $p256; leaf between DNS:localhost $p256; {reversed}"), "localhost", "wrong order", "own certificate first"),
        ("root $p256; leaf ca 'DNS:*.peers' $p256", "a.peers", "two labels must follow the star", "list each name"),
        ("root $p256; leaf ca 'DNS:*.peers.test' $p256", "a.b.peers.test", "one label only", "add the name"),
        ("root $p256; leaf ca DNS:192.0.2.1 $p256", "192.0.2.1", "not as DNS:192.0.2.1", "IP:192.0.2.1"),
        ("root $p256; leaf ca IP:192.0.2.1 $p256", "localhost", "does not have the name localhost", "tls.md"),
        ("root $p256; leaf ca IP:127.0.0.1 $p256", "a.test", "does not have the name a.test", "tls.md"),
    ];
    for (script, host, cause, remedy) in cases {
        let dir = scratch();
        shell(dir.path(), &format!("set -f; {script}"));
        let message = startup_error(dir.path(), host);
        assert!(message.contains(cause) && message.contains(remedy), "{script}: {message}");
    }
}

/// Java writes PKCS #8 without the public key, which `openssl ec -no_public` imitates.
#[test]
fn a_key_from_java_works_after_the_conversion_that_its_refusal_names() {
    if !has_openssl() {
        return;
    }
    let dir = scratch();
    shell(
        dir.path(),
        "root $p256; leaf ca DNS:localhost $p256
         openssl ec -in node.key -no_public | openssl pkcs8 -topk8 -nocrypt -out java.key; cp java.key node.key",
    );
    let message = startup_error(dir.path(), "localhost");
    assert!(message.contains("keytool") && message.contains("openssl ec -in KEY -out NEW"), "{message}");
    shell(dir.path(), "openssl ec -in java.key -out node.key");
    let node = Node::start(dir.path(), &settings("require"), &[]);
    assert!(node.stop().success());
}
