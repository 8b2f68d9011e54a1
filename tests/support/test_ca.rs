//! A certificate authority (CA) that issues certificates at test time, and a TLS client that trusts it.

use std::fs::{self, Permissions};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::crypto::ring::{self, ALL_KX_GROUPS};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

/// Returns the TLS settings for a node that runs in a directory to which [`Authority::issue`] has written.
pub(crate) fn settings(mode: &str) -> Vec<(&str, &str)> {
    vec![("TLS_MODE", mode), ("TLS_CERT_FILE", "node.pem"), ("TLS_KEY_FILE", "node.key"), ("TLS_CA_FILE", "ca.pem")]
}

/// Replaces a file atomically with one that only its owner may read.
pub(crate) fn replace(path: &Path, bytes: impl AsRef<[u8]>) {
    let next = path.with_extension("next");
    fs::write(&next, bytes).expect("scratch is writable");
    fs::set_permissions(&next, Permissions::from_mode(0o600)).expect("it is ours");
    fs::rename(next, path).expect("it is ours");
}

fn ca_params(name: &str) -> CertificateParams {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, name);
    authority
}

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new() -> Authority {
        let own = ca_params("authority");
        Authority(CertifiedIssuer::self_signed(own, KeyPair::generate().expect("a key")).expect("signed"))
    }

    /// Returns an intermediate CA that is signed by this CA.
    fn intermediate(&self) -> Authority {
        let own = ca_params("intermediate");
        let key = KeyPair::generate().expect("a key");
        Authority(CertifiedIssuer::signed_by(own, key, &self.0).expect("signed"))
    }

    /// Writes `ca.pem`, and `node.pem` and `node.key` for `name`, valid until `year` begins.
    pub(crate) fn issue(&self, dir: &Path, name: &str, year: i32) {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new([name.to_owned()]).expect("a name");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        fs::create_dir_all(dir).expect("scratch is writable");
        replace(&dir.join("ca.pem"), self.0.pem());
        replace(&dir.join("node.pem"), params.signed_by(&key, &self.0).expect("signed").pem());
        replace(&dir.join("node.key"), key.serialize_pem());
    }

    /// As [`Authority::issue`], by an intermediate authority whose certificate follows the node's.
    pub(crate) fn issue_chain(&self, dir: &Path) {
        let between = self.intermediate();
        between.issue(dir, "localhost", 4000);
        let own = fs::read_to_string(dir.join("node.pem")).expect("just written");
        replace(&dir.join("node.pem"), own + &between.0.pem());
        replace(&dir.join("ca.pem"), self.0.pem());
    }

    /// A connection to `localhost`, before its handshake.
    pub(crate) fn connect(&self, port: u16) -> StreamOwned<ClientConnection, TcpStream> {
        Authority::connect_with(self.client_config(ALL_KX_GROUPS), port)
    }

    /// The configuration of a client that trusts this authority, and prefers the key exchange `groups` in this order.
    pub(crate) fn client_config(&self, groups: &[&'static dyn SupportedKxGroup]) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).expect("an authority");
        #[expect(deprecated, reason = "there is only one provider")]
        let provider = CryptoProvider { kx_groups: groups.to_vec(), ..ring::default_provider() };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions();
        builder.expect("ring has both versions").with_root_certificates(roots).with_no_client_auth()
    }

    pub(crate) fn connect_with(config: ClientConfig, port: u16) -> StreamOwned<ClientConnection, TcpStream> {
        let session = ClientConnection::new(Arc::new(config), "localhost".try_into().expect("a name"));
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("a running node accepts");
        socket.set_read_timeout(Some(Duration::from_secs(60))).expect("it is open");
        StreamOwned::new(session.expect("a session"), socket)
    }
}
