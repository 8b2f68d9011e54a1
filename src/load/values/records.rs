//! Pure. Generates a text of JSON records. Their field names repeat and their numbers do not, so that LZ4 about halves
//! a block of it, as it does with real documents.

const NAMES: [&str; 8] = ["Ada", "Bruno", "Chiara", "Dmitri", "Emeka", "Farah", "Goran", "Hana"];
const STATES: [&str; 4] = ["created", "paid", "shipped", "delivered"];

/// Returns at least `bytes` bytes. The text begins alike in every run, and has no backslash.
pub(super) fn text(bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(0x6a73);
    let mut text = Vec::with_capacity(bytes);
    while text.len() < bytes {
        text.extend_from_slice(record(&mut rng).as_bytes());
    }
    text
}

fn record(rng: &mut fastrand::Rng) -> String {
    let id = rng.u64(..);
    let name = NAMES[rng.usize(..NAMES.len())];
    let customer = rng.u32(..10_000_000);
    let state = STATES[rng.usize(..STATES.len())];
    let cents = rng.u32(..100_000);
    let time = 1_760_000_000 + rng.u32(..10_000_000);
    format!(
        "{{\"id\":\"{id:016x}\",\"customer\":{{\"name\":\"{name}\",\"number\":{customer}}},\"state\":\"{state}\",\
         \"total_cents\":{cents},\"updated_at\":{time}}},"
    )
}
