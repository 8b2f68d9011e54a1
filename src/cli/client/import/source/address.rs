//! Pure. The URL of `-from`. No message repeats it, because it may contain a password by mistake.

use std::fmt;

use percent_encoding::percent_decode_str;

use crate::cli::StartError;
use crate::cli::args::url::url;

const FORMS: &str = "-from takes redis://[USER@]HOST[:PORT][/DATABASE] or etcd://[USER@]HOST[:PORT], and rediss:// or \
    etcds:// for TLS";
pub(super) const PASSWORD_HINT: &str = "the password goes into the variable SOURCE_PASSWORD or a file named with \
    -from-password-file, and a user into the URL, as in USER@HOST";

/// Each scheme with its product, and whether it uses TLS.
const SCHEMES: [(&str, Product, bool); 6] = [
    ("redis", Product::Redis, false),
    ("rediss", Product::Redis, true),
    ("valkey", Product::Redis, false),
    ("valkeys", Product::Redis, true),
    ("etcd", Product::Etcd, false),
    ("etcds", Product::Etcd, true),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli::client) enum Product {
    Redis,
    Etcd,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli::client) struct Address {
    pub(in crate::cli::client) product: Product,
    pub(in crate::cli::client) has_tls: bool,
    pub(super) user: Option<String>,
    /// `host:port`.
    pub(in crate::cli::client) authority: String,
    /// `None` if the URL names none, which means 0.
    pub(in crate::cli::client) database: Option<u32>,
}

fn split_scheme(text: &str) -> Option<(Product, bool, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    let (_, product, has_tls) = SCHEMES.into_iter().find(|(name, ..)| name.eq_ignore_ascii_case(scheme))?;
    Some((product, has_tls, rest))
}

pub(in crate::cli::client) fn is_source_url(text: &str) -> bool {
    split_scheme(text).is_some()
}

impl Address {
    pub(in crate::cli::client) fn parse(text: &str) -> Result<Address, StartError> {
        let refused = |why: &str| StartError::usage(format!("the URL of -from {why}"), FORMS);
        let (product, has_tls, rest) = split_scheme(text).ok_or_else(|| refused("names neither Redis nor etcd"))?;
        let (user, rest) = rest.rsplit_once('@').map_or((None, rest), |(user, rest)| (Some(user), rest));
        if user.is_some_and(|user| user.contains(':')) {
            let error = "the URL of -from has a password, which other users of this machine could see";
            return Err(StartError::usage(error, PASSWORD_HINT));
        }
        if rest.contains(['?', '#', ',']) {
            return Err(refused("takes one server, and no parameters"));
        }
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let database = match (product, path) {
            (_, "") => None,
            (Product::Redis, _) => Some(path.parse().map_err(|_| refused("has a path that is no database number"))?),
            (Product::Etcd, _) => return Err(refused("has a path; -from-prefix selects keys")),
        };
        let authority = match product {
            _ if host.contains(':') && !host.ends_with(']') => host.to_owned(),
            Product::Redis => format!("{host}:6379"),
            Product::Etcd => format!("{host}:2379"),
        };
        url(&authority).map_err(|_| refused("has no valid host and port"))?;
        let user = user.filter(|user| !user.is_empty());
        let user = user.map(|user| percent_decode_str(user).decode_utf8_lossy().into_owned());
        Ok(Address { product, has_tls, user, authority, database })
    }

    /// Returns the hint for a source that has never answered.
    pub(super) fn connection_hint(&self) -> &'static str {
        match (self.product, self.has_tls) {
            (Product::Redis, false) => "is Redis or Valkey running there? rediss:// connects with TLS",
            (Product::Etcd, false) => "is that the client port of a running etcd? etcds:// connects with TLS",
            (_, true) => "is it running there, with TLS? -from-cert-file and -from-key-file name a client certificate",
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = match self.product {
            Product::Redis => "Redis",
            Product::Etcd => "etcd",
        };
        write!(f, "{product} at {}", self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_defaults_for_all_but_the_host() {
        for (text, expected) in [
            ("redis://db", "Redis at db:6379 false None None"),
            ("VALKEYS://a%40b@db:1/15", "Redis at db:1 true Some(\"a@b\") Some(15)"),
            ("etcds://[::1]/", "etcd at [::1]:2379 true None None"),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!(format!("{address} {} {:?} {:?}", address.has_tls, address.user, address.database), expected);
        }
    }

    #[test]
    fn no_error_shows_a_password() {
        for text in [
            "redis://:s3cret@db",
            "redis://ann:s3cret/@@db",
            "redis://db?password=s3cret",
            "redis://db/s3cret",
            "redis://ann:s3cret",
            "etcd://db/s3cret",
            "http://ann:s3cret@db",
            "redis://",
        ] {
            let refused = Address::parse(text).unwrap_err();
            assert!(!format!("{refused:?}").contains("s3cret"), "{refused:?}");
        }
    }
}
