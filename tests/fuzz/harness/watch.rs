//! The resume tokens of watches. An input is tried as a token, and as the content of one.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Case, prepend};
use crate::base::changefeed::WatchedKeys;
use crate::node::watch::resume_token::{WatchStart, checksum};

pub(super) const TOKENS: Case = Case::new(seeds, token);

fn seeds() -> Vec<Vec<u8>> {
    let content = [&[100, 7][..], &[8; 6], &[9; 8], &[5], &[6; 8], &[20, 100, 1, 2, 3], &[2], &[9; 8], &[5]].concat();
    vec![b"0".to_vec(), content]
}

/// A stream that waits for a quorum sends the client's positions back, which must then mean the same.
fn token(input: &[u8]) {
    let keys = WatchedKeys::default();
    let encoded = prepend(b'4', URL_SAFE_NO_PAD.encode([input, &checksum(&keys, input)].concat()));
    for text in [input, &encoded] {
        if let WatchStart::After(token) = WatchStart::parse(text, &keys) {
            assert_eq!(WatchStart::parse(token.text(&keys).as_bytes(), &keys), WatchStart::After(token));
        }
    }
}
