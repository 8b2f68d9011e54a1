//! Pure. Normalizes host names and origins to the form in which browsers send them in `Host` and `Origin`.

use std::net::Ipv6Addr;

use super::parse::integer;

/// The first code point that is rejected in host names. Most letters from here on are compatibility forms, such as
/// ligatures and full-width letters, which browsers map with a table that kvstore does not include.
const COMPATIBILITY_FORMS_START: char = '\u{f900}';
/// No name in the DNS is longer. The limit keeps the numbers of Punycode within 32 bits, and its quadratic work small.
const INTERNATIONAL_NAME_CHARS_MAX: usize = 255;

/// Normalizes an origin: lower case, ASCII, and without the default port of its scheme. Returns `None` if `text` is not
/// an origin, or if its normal form cannot be determined without a browser's mapping tables.
pub(super) fn origin(text: &str) -> Option<String> {
    let (scheme, rest) = text.split_once("://")?;
    let scheme = scheme.to_ascii_lowercase();
    let default_port = match &*scheme {
        "https" => 443,
        "http" => 80,
        _ => return None,
    };
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, integer::<u16>(port, 1..=65535).ok()?),
        _ => (authority, default_port),
    };
    let host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => format!("[{}]", address.parse::<Ipv6Addr>().ok()?),
        None => host_name(host)?,
    };
    Some(if port == default_port { format!("{scheme}://{host}") } else { format!("{scheme}://{host}:{port}") })
}

/// Normalizes a host name: lower case, with non-ASCII labels in Punycode. Returns `None` if the name is invalid.
pub(super) fn host_name(name: &str) -> Option<String> {
    let name: String = name.chars().flat_map(char::to_lowercase).collect();
    if !name.is_ascii() && name.chars().count() > INTERNATIONAL_NAME_CHARS_MAX {
        return None;
    }
    let is_allowed = |letter: char| match letter {
        '-' | '.' | '_' => true,
        _ if letter.is_ascii() => letter.is_ascii_alphanumeric(),
        _ => letter.is_alphabetic() && letter < COMPATIBILITY_FORMS_START,
    };
    let labels = name
        .split('.')
        .map(|label| if label.is_ascii() { label.to_owned() } else { format!("xn--{}", punycode(label)) });
    let labels: Vec<String> = labels.collect();
    (!name.is_empty() && name.chars().all(is_allowed)).then(|| labels.join("."))
}

/// Encodes a label in Punycode, as in section 6.3 of RFC 3492, with the parameters for host names.
fn punycode(label: &str) -> String {
    const DIGITS: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
    const BASE: u32 = 36;
    let mut out: String = label.chars().filter(char::is_ascii).collect();
    let basic = out.len() as u32;
    if basic > 0 {
        out.push('-');
    }
    let mut code = 0x80;
    let mut delta = 0;
    let mut bias = 72;
    let mut done = basic;
    let mut missing: Vec<u32> = label.chars().map(u32::from).filter(|point| *point >= code).collect();
    missing.sort_unstable();
    missing.dedup();
    for next in missing {
        delta += (next - code) * (done + 1);
        code = next;
        for letter in label.chars().map(u32::from) {
            delta += u32::from(letter < code);
            if letter != code {
                continue;
            }
            let mut rest = delta;
            for position in (BASE..).step_by(BASE as usize) {
                let threshold = position.saturating_sub(bias).clamp(1, 26);
                if rest < threshold {
                    break;
                }
                let above = rest - threshold;
                out.push(DIGITS[(threshold + above % (BASE - threshold)) as usize].into());
                rest = above / (BASE - threshold);
            }
            out.push(DIGITS[rest as usize].into());
            bias = adapt_bias(delta, done + 1, done == basic);
            delta = 0;
            done += 1;
        }
        delta += 1;
        code += 1;
    }
    out
}

/// The bias adaptation function of section 6.1 of RFC 3492.
fn adapt_bias(delta: u32, points: u32, is_first: bool) -> u32 {
    let mut delta = delta / if is_first { 700 } else { 2 };
    delta += delta / points;
    let mut bias = 0;
    while delta > 35 * 26 / 2 {
        delta /= 35;
        bias += 36;
    }
    bias + 36 * delta / (delta + 38)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are those of `new URL(…).origin` in a browser.
    #[test]
    fn origins_are_what_browsers_send() {
        for (typed, sent) in [
            ("https://app.example", "https://app.example"),
            ("HTTPS://App.Example/", "https://app.example"),
            ("https://app.example:443", "https://app.example"),
            ("http://app.example:80/", "http://app.example"),
            ("http://app.example:443", "http://app.example:443"),
            ("https://app.example:08443", "https://app.example:8443"),
            ("http://my_box:3000", "http://my_box:3000"),
            ("http://[0:0::1]:80", "http://[::1]"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            ("https://München.example", "https://xn--mnchen-3ya.example"),
            ("https://BÜCHER.example:444", "https://xn--bcher-kva.example:444"),
            ("https://straße.example", "https://xn--strae-oqa.example"),
            ("https://ΦΩΣ.example", "https://xn--4xafj.example"),
            ("https://пример.испытание", "https://xn--e1afmkfd.xn--80akhbyknj4f"),
            ("https://a.例え.テスト", "https://a.xn--r8jz45g.xn--zckzah"),
            ("https://a한글b中文c.example", "https://xn--abc-w68do18hp44ggurc.example"),
        ] {
            assert_eq!(origin(typed).as_deref(), Some(sent), "{typed}");
        }
    }

    #[test]
    fn invalid_origins_are_rejected() {
        for typed in [
            "*",
            "null",
            "app.example",
            "ftp://app.example",
            "https://",
            "https:///",
            "https://*.example",
            "https://app.example/page",
            "https://app.example//",
            "https://app.example?a",
            "https://me@app.example",
            "https://app.example:",
            "https://app.example:0",
            "https://app.example:70000",
            "https://app example",
            "https://app%2eexample",
            "https://[::1",
            // A decomposed umlaut, as in file names on macOS.
            "https://mu\u{308}nchen.example",
            "https://ａｐｐ.example",
        ] {
            assert_eq!(origin(typed), None, "{typed}");
        }
    }

    #[test]
    fn a_name_that_would_overflow_punycode_is_refused() {
        assert_eq!(host_name(&("a".repeat(100_000) + "한")), None);
    }
}
