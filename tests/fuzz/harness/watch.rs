//! The resume tokens of watches. An input is the digit of a token's form, and its bytes before base64.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::{Case, prepend};
use crate::node::watch::resume_token::WatchStart;

pub(super) const TOKENS: Case = Case::new(seeds, token);

fn seeds() -> Vec<Vec<u8>> {
    let short = [&[7; 8][..], &[0, 1, 2]].concat();
    let full = [&[7; 12][..], &[1], &[8; 4], &[0, 3], &[9; 8], &[5], &[6; 8], &[20, 100, 1, 2, 3]].concat();
    vec![b"0".to_vec(), prepend(b'1', short), prepend(b'2', &full), prepend(b'3', full)]
}

/// A stream that waits for a member sends the client's token back, which must then mean the same.
fn token(input: &[u8]) {
    let [form, bytes @ ..] = input else {
        return;
    };
    let encoded = |bytes: &[u8]| prepend(*form, URL_SAFE_NO_PAD.encode(bytes));
    let with_checksum = [bytes, &crc32fast::hash(bytes).to_le_bytes()].concat();
    for text in [input, &encoded(bytes), &encoded(&with_checksum)] {
        if let WatchStart::After(token) = WatchStart::parse(text) {
            assert_eq!(WatchStart::parse(token.to_string().as_bytes()), WatchStart::After(token));
        }
    }
}
