//! Pure. Parses certificates and keys from PEM text. Errors are worded to follow the file's name, and never quote its
//! content.

use std::ops::RangeInclusive;

use jiff::civil::DateTime;
use jiff::tz::Offset;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;

use super::PROVIDER;

/// Tags of DER.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;

/// A non-empty list of certificates. In a chain, the node's own certificate comes first.
#[derive(Clone, Debug)]
pub(crate) struct Certificates(pub(super) Vec<CertificateDer<'static>>);

/// A private key.
pub(crate) struct Key(pub(super) PrivateKeyDer<'static>);

impl Certificates {
    pub(crate) fn parse(pem: &str) -> Result<Certificates, &'static str> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
        match all {
            Ok(all) if all.is_empty() => Err("holds no certificate in PEM (-----BEGIN CERTIFICATE-----)"),
            Ok(all) if all.iter().all(|der| validity(der).is_some()) => Ok(Certificates(all)),
            _ => Err("is damaged or cut off"),
        }
    }

    /// Like [`Certificates::parse`], but also checks that a server can present the first certificate.
    pub(crate) fn parse_chain(pem: &str) -> Result<Certificates, &'static str> {
        let chain = Certificates::parse(pem)?;
        match ParsedCertificate::try_from(&chain.0[0]) {
            Ok(_) => Ok(chain),
            Err(_) => Err("cannot be used: it must be X.509 version 3, with its names in subjectAltName"),
        }
    }

    /// Returns the validity period of the first certificate, in seconds since 1970.
    #[must_use]
    pub(crate) fn validity(&self) -> RangeInclusive<u64> {
        validity(&self.0[0]).expect("parse has read it")
    }

    /// The earliest expiry in a chain, in seconds since 1970. The authority that has issued the last certificate counts
    /// too, if it is among `authorities`; an authority that was renewed counts with its latest expiry.
    pub(super) fn earliest_expiry(&self, authorities: &[CertificateDer<'_>]) -> u64 {
        let chain: Vec<_> = self.0.iter().filter_map(|der| Summary::of(der)).collect();
        let issuer = chain.last().map(|last| last.issuer);
        let roots = authorities.iter().filter_map(|der| Summary::of(der));
        let root = roots.filter(|root| Some(root.subject) == issuer).map(|root| *root.validity.end()).max();
        let expiries = chain.iter().map(|summary| *summary.validity.end()).chain(root);
        expiries.min().expect("parse has read at least one")
    }

    /// The index of the first certificate that belongs to `key`.
    pub(crate) fn position_of(&self, key: &Key) -> Option<usize> {
        let key = PROVIDER.key_provider.load_private_key(key.0.clone_key());
        let key = key.ok()?;
        let public = key.public_key()?;
        self.0.iter().position(|der| {
            ParsedCertificate::try_from(der).is_ok_and(|parsed| parsed.subject_public_key_info() == public)
        })
    }
}

impl Key {
    pub(crate) fn parse(pem: &str) -> Result<Key, &'static str> {
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes());
        key.map(Key).map_err(|_| {
            if pem.contains("ENCRYPTED") {
                "has a passphrase, which openssl pkey removes"
            } else {
                "holds no whole private key in PEM (-----BEGIN PRIVATE KEY-----)"
            }
        })
    }
}

/// The fields of a certificate (RFC 5280 4.1) that rustls checks but does not expose.
struct Summary<'a> {
    issuer: &'a [u8],
    validity: RangeInclusive<u64>,
    subject: &'a [u8],
}

impl<'a> Summary<'a> {
    fn of(mut der: &'a [u8]) -> Option<Summary<'a>> {
        let (_, mut certificate) = take(&mut der)?;
        let (_, mut fields) = take(&mut certificate)?;
        // The serial number and the algorithm come first, and perhaps a version.
        for _ in 0..2 + usize::from(fields.first() == Some(&VERSION)) {
            take(&mut fields)?;
        }
        let (_, issuer) = take(&mut fields)?;
        let (_, mut times) = take(&mut fields)?;
        Some(Summary {
            issuer,
            validity: seconds(take(&mut times)?)?..=seconds(take(&mut times)?)?,
            subject: take(&mut fields)?.1,
        })
    }
}

/// Returns the validity period of a certificate, in seconds since 1970.
pub(super) fn validity(der: &[u8]) -> Option<RangeInclusive<u64>> {
    Summary::of(der).map(|summary| summary.validity)
}

/// Consumes the next DER element, and returns its tag and content.
pub(super) fn take<'a>(der: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let tag = *der.split_off_first()?;
    let length = match usize::from(*der.split_off_first()?) {
        short @ ..0x80 => short,
        long => {
            let digits = der.split_off(..long - 0x80)?.iter();
            digits.fold(0, |sum, digit| sum << 8 | usize::from(*digit))
        }
    };
    Some((tag, der.split_off(..length)?))
}

fn seconds((tag, text): (u8, &[u8])) -> Option<u64> {
    let century: &[u8] = match tag {
        UTC_TIME if *text.first()? < b'5' => b"20",
        UTC_TIME => b"19",
        _ => b"",
    };
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", [century, text].concat()).ok()?;
    let since = time.duration_since(Offset::UTC.to_datetime(jiff::Timestamp::UNIX_EPOCH));
    Some(u64::try_from(since.as_secs()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn both_date_formats_are_parsed_and_truncation_is_rejected() {
        for (from, to) in [(1975, 2049), (2000, 2050), (2050, 9999)] {
            let mut wanted = CertificateParams::default();
            let times = [from, to].map(|year| date_time_ymd(year, 12, 31));
            [wanted.not_before, wanted.not_after] = times;
            let made = wanted.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let [from, to] = times.map(|time| time.unix_timestamp() as u64);
            assert_eq!(Certificates::parse(&made.pem()).unwrap().validity(), from..=to);
            for cut in 0..made.der().len() {
                assert_eq!(validity(&made.der()[..cut]), None);
            }
        }
    }
}
