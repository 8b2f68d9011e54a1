//! TLS between members: enabling it in a running cluster, and rejecting peers that do not qualify.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::process::{Node, Run, command, scratch};
use crate::test_ca::{Authority, settings};
use crate::three_nodes::{peer_list, ports, start_member, wait_for_health, wait_for_log, wait_until};

/// Starts a member with a certificate of `authority`.
fn start(dir: &Path, authority: &Authority, mode: &str, port: u16, flags: &[&str]) -> Node {
    let name = port.to_string();
    authority.issue(&dir.join(&name), "localhost", 4000);
    let mut settings = settings(mode);
    settings.push(("CLUSTER_SECRET", "the secret of these members"));
    start_member(dir, &name, port, &settings, flags)
}

fn run(node: &Node, line: &str) -> Result<(), String> {
    let run = command(&node.cwd).env("TLS_CA_FILE", "ca.pem").run(line);
    run.status.success().then_some(()).ok_or(format!("{run:?}"))
}

#[test]
#[ignore = "long run"]
fn a_cluster_is_switched_over_node_by_node() {
    let dir = scratch();
    let authority = Authority::new();
    let ports = ports::<2>();
    let start = |mode, port| start(dir.path(), &authority, mode, port, &["-peers", &peer_list(&ports)]);
    let mut nodes = Vec::from(ports.map(|port| start("off", port)));
    for (mode, scheme) in [("offer", "http"), ("require", "https")] {
        for port in ports {
            assert!(nodes.remove(0).stop().success());
            nodes.push(start(mode, port));
            for node in &nodes {
                let put = format!("put -w 2 -url {scheme}://localhost:{} {port} {mode}", node.port);
                wait_until("written to all", || run(node, &put));
            }
        }
    }
    let urls = ports.map(|port| format!("https://localhost:{port}")).join(" ");
    assert_eq!(run(&nodes[0], &format!("verify -duration 1s {urls}")), Ok(()));
}

#[test]
#[ignore = "long run"]
fn a_node_that_requires_tls_does_not_fall_back_to_plaintext() {
    let dir = scratch();
    let authority = Authority::new();
    let ports = ports::<2>();
    let flags = ["-peers", &peer_list(&ports)];
    let strict = start(dir.path(), &authority, "require", ports[0], &flags);
    let plain = start(dir.path(), &authority, "off", ports[1], &flags);
    wait_for_log(&strict, "it speaks plain HTTP, not TLS");
    wait_for_log(&plain, "this port speaks TLS");
    super::cluster_status::wait_for_cause(&plain, "tls_mode");
}

#[test]
#[ignore = "long run"]
fn a_member_with_another_ca_is_refused_until_its_files_are_replaced() {
    let dir = scratch();
    let authority = Authority::new();
    let ports = ports::<2>();
    let flags = ["-peers", &peer_list(&ports)];
    let one = start(dir.path(), &authority, "offer", ports[0], &flags);
    let other = start(dir.path(), &Authority::new(), "offer", ports[1], &flags);
    wait_for_log(&one, "the certificate is not signed by an authority in TLS_CA_FILE");
    super::cluster_status::wait_for_cause(&one, "certificate");
    assert!(run(&one, &format!("put -w 2 -url {} a b", one.port)).is_err());
    authority.issue(&other.cwd, "localhost", 4000);
    wait_for_health(&one, 200, "ok");
    wait_for_health(&other, 200, "ok");
}

#[test]
fn members_and_commands_that_know_only_the_root_accept_a_chain() {
    let dir = scratch();
    let root = Authority::new();
    let ports = ports::<2>();
    let nodes = ports.map(|port| {
        let name = port.to_string();
        let flags = ["-peers", &peer_list(&ports)];
        root.issue_chain(&dir.path().join(&name));
        start_member(dir.path(), &name, port, &settings("require"), &flags)
    });
    let put = format!("put -w 2 -url https://localhost:{} a b", ports[0]);
    wait_until("written to both", || run(&nodes[1], &put));
}

#[test]
#[ignore = "long run"]
fn members_listed_by_a_loopback_address_use_certificates_for_that_address() {
    let dir = scratch();
    let authority = Authority::new();
    let ports = ports::<2>();
    let peers = format!("127.0.0.1:{},[::1]:{}", ports[0], ports[1]);
    let nodes = [(ports[0], "127.0.0.1"), (ports[1], "::1")].map(|(port, address)| {
        let name = port.to_string();
        let flags = ["-peers", &peers];
        authority.issue(&dir.path().join(&name), address, 4000);
        start_member(dir.path(), &name, port, &settings("require"), &flags)
    });
    let put = format!("put -w 2 -url https://127.0.0.1:{} a b", ports[0]);
    wait_until("written to both", || run(&nodes[0], &put));
}

fn forward_head(from: &mut impl Read, to: &mut impl Write) -> std::io::Result<()> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        from.read_exact(&mut byte)?;
        head.extend(byte);
    }
    to.write_all(&head)
}

/// A proxy that terminates TLS has a valid certificate, and forwards the handshake unchanged.
#[test]
#[ignore = "long run"]
fn a_proof_of_the_secret_is_bound_to_its_tls_connection() {
    let dir = scratch();
    let authority = Authority::new();
    let [near, between, far] = ports();
    let peers = peer_list(&[near, between]);
    let flags = ["-peers", &peers, "-advertise", &peer_list(&[between])];
    let behind = start(dir.path(), &authority, "require", far, &flags);
    let chain = CertificateDer::from_pem_file(behind.cwd.join("node.pem")).unwrap();
    let key = PrivateKeyDer::from_pem_file(behind.cwd.join("node.key")).unwrap();
    #[expect(deprecated, reason = "there is only one provider")]
    let config = Arc::new(ServerConfig::builder().with_no_client_auth().with_single_cert(vec![chain], key).unwrap());
    let dialler = start(dir.path(), &authority, "require", near, &flags[..2]);
    let proxy = TcpListener::bind(("127.0.0.1", between)).unwrap();
    proxy.set_nonblocking(true).unwrap();
    wait_until("refused", || {
        let passed = proxy.accept().and_then(|(socket, _)| {
            let mut front = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket);
            let mut back = authority.connect(far);
            forward_head(&mut front, &mut back)?;
            forward_head(&mut back, &mut front)
        });
        let is_refused = dialler.printed().contains("does not know our cluster secret");
        is_refused.then_some(()).ok_or(format!("{passed:?}"))
    });
}
