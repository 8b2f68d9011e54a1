//! Tests the choice of a crypto provider. The default one belongs to the process, so this test is a program of its own.

use kvstore_client::Client;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

const NODES: [&str; 1] = ["https://localhost:8081"];

#[test]
fn https_needs_a_feature_or_an_installed_provider() {
    assert!(Client::new(["localhost:8081"]).is_ok());
    if cfg!(any(feature = "ring", feature = "aws-lc-rs")) {
        assert!(Client::new(NODES).is_ok());
    } else {
        assert!(Client::new(NODES).unwrap_err().to_string().contains("needs a crypto provider"));
    }

    // rustls refuses a provider without cipher suites, which shows that the client has used it.
    #[allow(deprecated, reason = "any provider will do")]
    let mut unusable: CryptoProvider = ring::default_provider();
    unusable.cipher_suites.clear();
    unusable.install_default().expect("the client installs no provider");
    assert!(Client::new(NODES).unwrap_err().to_string().contains("cipher suites"));
}
