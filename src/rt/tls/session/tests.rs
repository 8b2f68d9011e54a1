//! Tests of two sessions that are connected by in-memory sockets with a configurable capacity.

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use super::super::{Certificates, Key, Mode, Tls, Trust};
use super::*;

#[derive(Default)]
struct Socket {
    incoming: VecDeque<u8>,
    outgoing: Vec<u8>,
    capacity: usize,
}

fn some(count: usize) -> io::Result<usize> {
    (count > 0).then_some(count).ok_or(ErrorKind::WouldBlock.into())
}

impl Read for Socket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        some(self.incoming.read(buf)?)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let fits = bytes.len().min(self.capacity - self.outgoing.len());
        some(self.outgoing.write(&bytes[..fits])?)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.outgoing.flush()
    }
}

/// A node named `db`, whose certificate is valid in these years. It trusts the issuer of that certificate.
fn node(years: [i32; 2], is_self_signed: bool) -> Tls {
    let [key, ca_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut own = CertificateParams::new(["db".to_owned(), "::1".to_owned()]).unwrap();
    [own.not_before, own.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
    let mut ca = own.clone();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = ca.self_signed(&ca_key).unwrap();
    let (shown, key) = if is_self_signed {
        (authority.clone(), ca_key)
    } else {
        (own.signed_by(&key, &Issuer::new(ca, ca_key)).unwrap(), key)
    };
    let [shown, authority] = [shown, authority].map(|certificate| Certificates::parse(&certificate.pem()).unwrap());
    let key = Key::parse(&key.serialize_pem()).unwrap();
    Tls::new(&shown, key, Trust::new([authority]), Mode::Require).unwrap()
}

const ALWAYS: [i32; 2] = [1975, 9000];

/// Sends `text` from the first session to the second. Like the event loop, it calls a session only when that is ready.
/// Returns what has arrived once no more progress is made.
fn transfer([from, to]: &mut [Session; 2], mut text: &[u8], capacity: usize) -> io::Result<Vec<u8>> {
    let [mut near, mut far] = [(); 2].map(|()| Socket { capacity, ..Socket::default() });
    let mut scratch = vec![0; SCRATCH_BYTES];
    let mut buf = [0; 100];
    let mut arrived = Vec::new();
    loop {
        // A sender may close as soon as all its bytes have been accepted.
        if !text.is_empty() {
            from.drive_handshake(&mut near, &mut scratch);
            text = &text[from.write(&mut near, text).unwrap_or(0)..];
            from.check()?;
        }
        to.flush(&mut far);
        if near.outgoing.is_empty() && far.outgoing.is_empty() {
            return Ok(arrived);
        }
        far.incoming.extend(near.outgoing.drain(..));
        near.incoming.extend(far.outgoing.drain(..));
        while !far.incoming.is_empty() || to.is_readable() {
            let count = to.read(&mut far, &mut scratch, &mut buf).unwrap_or(0);
            to.check()?;
            arrived.extend(&buf[..count]);
        }
    }
}

fn pair(client: &Tls, name: &str, server: &Tls) -> [Session; 2] {
    [client.dial(name).unwrap(), server.accept(&[]).unwrap()]
}

fn all_arrives(length: usize, capacity: usize) -> bool {
    let tls = node(ALWAYS, false);
    let mut text = vec![0; length];
    fastrand::Rng::with_seed(1).fill(&mut text);
    transfer(&mut pair(&tls, "db:1", &tls), &text, capacity).unwrap() == text
}

#[test]
#[ignore = "long run"]
fn bytes_arrive_wherever_records_are_split() {
    for length in [1, 2, 101, 16_385, ENCRYPT_CHUNK_BYTES + 1] {
        for capacity in [1, 7, 4096, 1 << 20] {
            assert!(all_arrives(length, capacity), "{length} bytes, {capacity} at a time");
        }
    }
}

#[test]
fn bytes_left_in_a_session_would_be_noticed() {
    for bug in [Bug::EncryptedCountsAsSent, Bug::DecryptedUnreported] {
        bugs::inject(Some(bug));
        assert!(!all_arrives(101, 7), "{bug:?}");
    }
    bugs::inject(None);
}

#[test]
fn a_certificate_must_be_valid_now_for_that_name_and_trusted() {
    for is_self_signed in [false, true] {
        let [good, other, old, early] =
            [ALWAYS, ALWAYS, [1975, 1976], [8000, 9000]].map(|years| node(years, is_self_signed));
        for (client, name, server, why) in [
            (&good, "db:1", &good, "Ok([1])"),
            (&good, "[::1]:1", &good, "Ok([1])"),
            (&good, "db2:1", &good, "does not have the name db2"),
            (&other, "db:1", &good, "in TLS_CA_FILE"),
            (&old, "db:1", &old, "has expired"),
            (&early, "db:1", &early, "is not valid yet"),
        ] {
            let told = format!("{:?}", transfer(&mut pair(client, name, server), &[1], 4096));
            assert!(told.contains(why), "{why}: {told}");
        }
    }
}

#[test]
fn only_a_plain_http_refusal_means_that_a_peer_lacks_tls() {
    let tls = node(ALWAYS, false);
    for (answer, kind) in [
        ("HTTP/1.1 400 Bad Request", ErrorKind::Unsupported),
        ("HTTP/1.1 503 Service Unavailable", ErrorKind::ConnectionRefused),
        ("SSH-2.0-x", ErrorKind::InvalidData),
    ] {
        let mut session = tls.dial("db").unwrap();
        session.process_records(&mut io::sink(), answer.as_bytes(), &mut []);
        assert_eq!(session.check().unwrap_err().kind(), kind);
    }
}
