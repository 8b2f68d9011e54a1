//! Pure. Generates the values to write. Each has the requested length and identifies its key, so reads can be verified.
//!
//! ```text
//! 000000000000002a-0001000000000007-x3Kd…      the key's number, the number of the write, filler
//! ```
//!
//! The filler is a piece of one long text; key and write decide where it begins. That is cheap to make (one copy) and
//! to check. The text is either random letters, which need no escaping in JSON, or a series of JSON records. A colon in
//! place of the second dash marks a filler of the latter kind.

mod records;

use std::fmt;

/// How long values are, in bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Sizes {
    Fixed(usize),
    /// All lengths from the first to the last are equally likely.
    Between(usize, usize),
    /// The logarithms of the lengths are normally distributed; `sigma` is their standard deviation.
    LogNormal {
        median: usize,
        sigma: f64,
    },
}

/// The longest value the generator makes, in bytes, which is the longest the server accepts.
pub(crate) use crate::base::limits::VALUE_BYTES_MAX;

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Sizes::Fixed(bytes) => write!(f, "{bytes}"),
            Sizes::Between(least, most) => write!(f, "{least}-{most}"),
            Sizes::LogNormal { median, sigma } => write!(f, "lognormal:{median}/{sigma}"),
        }
    }
}

/// `100`, `64-4096`, `lognormal:100/1.5`.
impl std::str::FromStr for Sizes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Sizes, &'static str> {
        const NEEDS: &str = "bytes as 100, 64-4096 or lognormal:100/1.0 (median/sigma), at most 8388608";
        let bytes = |text: &str| text.parse().ok().filter(|bytes| *bytes <= VALUE_BYTES_MAX);
        if let Some(shape) = text.strip_prefix("lognormal:") {
            let (median, sigma) = shape.split_once('/').ok_or(NEEDS)?;
            let median = bytes(median).filter(|median| *median > 0).ok_or(NEEDS)?;
            let sigma = sigma.parse().ok().filter(|sigma| (0.0..=10.0).contains(sigma));
            let sigma = sigma.ok_or(NEEDS)?;
            return Ok(Sizes::LogNormal { median, sigma });
        }
        match text.split_once('-') {
            None => bytes(text).map(Sizes::Fixed).ok_or(NEEDS),
            Some((least, most)) => {
                let (least, most) = (bytes(least).ok_or(NEEDS)?, bytes(most).ok_or(NEEDS)?);
                let range = Sizes::Between(least, most);
                (least <= most).then_some(range).ok_or(NEEDS)
            }
        }
    }
}

impl Sizes {
    fn draw(self, rng: &mut fastrand::Rng) -> usize {
        match self {
            Sizes::Fixed(bytes) => bytes,
            Sizes::Between(least, most) => rng.usize(least..=most),
            Sizes::LogNormal { median, sigma } => {
                // The Box-Muller method gives two numbers, of which one is enough.
                let radius = (-2.0 * (1.0 - rng.f64()).ln()).sqrt();
                let normal = radius * (std::f64::consts::TAU * rng.f64()).cos();
                let bytes = median as f64 * (sigma * normal).exp();
                (bytes as usize).min(VALUE_BYTES_MAX)
            }
        }
    }

    fn longest(self) -> usize {
        match self {
            Sizes::Fixed(bytes) | Sizes::Between(_, bytes) => bytes,
            Sizes::LogNormal { .. } => VALUE_BYTES_MAX,
        }
    }
}

/// Two hexadecimal numbers of 16 digits, each followed by a separator.
const HEAD_BYTES: usize = 34;
/// The number of offsets in the text at which a filler may begin.
const FILLER_OFFSETS: usize = 4096;
/// The same for JSON records. With so many, the values of one block rarely overlap, which would compress too well.
const RECORD_OFFSETS: usize = 256 << 10;
/// The last byte of the head, which says whether the filler has random letters or JSON records.
const BEFORE_LETTERS: u8 = b'-';
const BEFORE_RECORDS: u8 = b':';
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-";

/// Generates values that can later be recognised as its own.
#[derive(Clone, Debug)]
pub(crate) struct Values {
    sizes: Sizes,
    text: Vec<u8>,
    /// The text of JSON records, if fillers are taken from it.
    records: Option<Vec<u8>>,
}

impl Values {
    #[must_use]
    pub(crate) fn new(sizes: Sizes) -> Values {
        // The same in every run, whatever its seed, so that one run can check what another has written. With longer
        // values the text is longer, but begins alike.
        let mut rng = fastrand::Rng::with_seed(0x6b76);
        let bytes = FILLER_OFFSETS + sizes.longest();
        let text = (0..bytes).map(|_| ALPHABET[rng.usize(..64)]).collect();
        Values { sizes, text, records: None }
    }

    /// Returns a generator of values that take as much escaping as JSON documents, and compress as well.
    pub(crate) fn json(sizes: Sizes) -> Values {
        Values { records: Some(records::text(RECORD_OFFSETS + sizes.longest())), ..Values::new(sizes) }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.records.is_some()
    }

    #[must_use]
    pub(crate) fn sizes(&self) -> Sizes {
        self.sizes
    }

    /// Appends the value that write number `write` gives to a key; each write has its own number.
    #[cfg(test)]
    pub(crate) fn put(&self, out: &mut Vec<u8>, rng: &mut fastrand::Rng, key: u64, write: u64) {
        let filler = self.put_head(out, self.sizes.draw(rng), key, write);
        out.extend_from_slice(filler);
    }

    /// Appends the value that write number `write` gives to a key, escaped for the inside of a JSON string.
    pub(super) fn put_escaped(&self, out: &mut Vec<u8>, rng: &mut fastrand::Rng, key: u64, write: u64) {
        let filler = self.put_head(out, self.sizes.draw(rng), key, write);
        let mut copied = 0;
        if self.is_json() {
            for quote in memchr::memchr_iter(b'"', filler) {
                out.extend_from_slice(&filler[copied..quote]);
                out.push(b'\\');
                copied = quote;
            }
        }
        out.extend_from_slice(&filler[copied..]);
    }

    /// Appends the head of a value of this length, if it has room for one, and returns the rest of the value.
    fn put_head(&self, out: &mut Vec<u8>, bytes: usize, key: u64, write: u64) -> &[u8] {
        let Some(filler_bytes) = bytes.checked_sub(HEAD_BYTES) else {
            return &self.letters(key, 0)[..bytes];
        };
        let (separator, filler) = match self.records(key, write) {
            Some(records) => (BEFORE_RECORDS, records),
            None => (BEFORE_LETTERS, self.letters(key, write)),
        };
        put_hex(out, key);
        out.push(b'-');
        put_hex(out, write);
        out.push(separator);
        &filler[..filler_bytes]
    }

    fn letters(&self, key: u64, write: u64) -> &[u8] {
        &self.text[filler_offset(key, write, FILLER_OFFSETS)..]
    }

    fn records(&self, key: u64, write: u64) -> Option<&[u8]> {
        Some(&self.records.as_ref()?[filler_offset(key, write, RECORD_OFFSETS)..])
    }

    /// Whether this may be a value of the key. A value too short to hold the two numbers is the same for all writes.
    #[must_use]
    pub(crate) fn is_of(&self, value: &[u8], key: u64) -> bool {
        let (filler, text) = match value.split_at_checked(HEAD_BYTES) {
            None => (value, self.letters(key, 0)),
            Some((head, filler)) => {
                let number = |digits: &[u8]| {
                    let digits = std::str::from_utf8(digits).ok()?;
                    u64::from_str_radix(digits, 16).ok()
                };
                let Some(write) = number(&head[17..33]) else {
                    return false;
                };
                if number(&head[..16]) != Some(key) || head[16] != b'-' {
                    return false;
                }
                match head[33] {
                    BEFORE_LETTERS => (filler, self.letters(key, write)),
                    BEFORE_RECORDS => (filler, self.records(key, write).unwrap_or_default()),
                    _ => return false,
                }
            }
        };
        // A run with other sizes or another kind of filler may have written the value, so it is checked only as far as
        // the text goes.
        let known = filler.len().min(text.len());
        filler[..known] == text[..known]
    }
}

/// Returns one of `offsets`, which is a power of two.
fn filler_offset(key: u64, write: u64, offsets: usize) -> usize {
    let mixed = (key ^ write.rotate_left(32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> (u64::BITS - offsets.ilog2())) as usize
}

fn put_hex(out: &mut Vec<u8>, number: u64) {
    let digits = (0..16).map(|at| b"0123456789abcdef"[(number >> (60 - 4 * at) & 15) as usize]);
    out.extend(digits);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_values_are_recognised() {
        let mut rng = fastrand::Rng::with_seed(1);
        for bytes in [0, 1, 33, 34, 35, 100, 5000] {
            let values = Values::new(Sizes::Fixed(bytes));
            let mut out = Vec::new();
            values.put(&mut out, &mut rng, 42, 7);
            assert_eq!(out.len(), bytes);
            assert!(values.is_of(&out, 42));
            let small = Values::new(Sizes::Fixed(10));
            assert!(small.is_of(&out, 42), "of a run with longer values");
            if bytes > 0 {
                assert!(!values.is_of(&out, 43), "{bytes}");
                let last = out.last_mut().unwrap();
                *last ^= 1;
                assert!(!values.is_of(&out, 42), "{bytes}");
            }
        }
    }

    #[test]
    fn json_values_are_escaped_and_recognised() {
        let mut rng = fastrand::Rng::with_seed(1);
        let letters = Values::new(Sizes::Fixed(10));
        for bytes in [20, 34, 500] {
            let values = Values::json(Sizes::Fixed(bytes));
            let mut string = vec![b'"'];
            values.put_escaped(&mut string, &mut rng, 42, 7);
            string.push(b'"');
            let mut value = serde_json::from_slice::<String>(&string).unwrap().into_bytes();
            assert_eq!(value.len(), bytes);
            assert!(values.is_of(&value, 42) && letters.is_of(&value, 42));
            assert!(!values.is_of(&value, 43) && !letters.is_of(&value, 43));
            value[bytes - 1] ^= 1;
            assert!(!values.is_of(&value, 42), "{bytes}");
        }
    }

    #[test]
    fn blocks_of_json_values_compress_to_about_half() {
        let mut rng = fastrand::Rng::with_seed(1);
        for bytes in [100, 500, 4000] {
            let values = Values::json(Sizes::Fixed(bytes));
            let mut all = Vec::new();
            for key in 0..(100_000 / bytes) as u64 {
                values.put(&mut all, &mut rng, key, key);
            }
            let compressed: usize = all.chunks(4096).map(|block| lz4_flex::block::compress(block).len()).sum();
            let percent = 100 * compressed / all.len();
            assert!((42..=58).contains(&percent), "{percent} % for values of {bytes} bytes");
        }
    }

    #[test]
    fn values_have_the_requested_lengths() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut draw = |sizes: &str| {
            let sizes: Sizes = sizes.parse().unwrap();
            let mut lengths: Vec<_> = (0..1001).map(|_| sizes.draw(&mut rng)).collect();
            lengths.sort_unstable();
            (lengths[0], lengths[500], lengths[1000])
        };
        assert_eq!(draw("100"), (100, 100, 100));
        let (least, middle, most) = draw("64-164");
        assert!(least >= 64 && most <= 164 && (104..124).contains(&middle));
        let (least, middle, most) = draw("lognormal:100/1");
        assert!(least < 20 && (85..115).contains(&middle) && most > 500);
        for sizes in ["100", "64-4096", "lognormal:100/1.5"] {
            assert_eq!(sizes.parse::<Sizes>().unwrap().to_string(), sizes);
        }
        for wrong in ["", "x", "9-1", "8388609", "lognormal:0/1", "lognormal:1", "1-"] {
            assert!(wrong.parse::<Sizes>().is_err(), "{wrong}");
        }
    }
}
