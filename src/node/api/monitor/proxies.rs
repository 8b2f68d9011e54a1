//! Pure. Finds the client behind the proxies of `TRUSTED_PROXIES`. Its address is only shown, and grants nothing.

use std::net::{IpAddr, SocketAddr};

use crate::http::fields;

/// The addresses that share their first bits with one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Network {
    address: IpAddr,
    /// The number of last bits that may differ.
    host_bits: u32,
}

impl Network {
    /// Returns `None` if `prefix_bits` exceeds the length of the address. Without it, only the address belongs.
    pub(crate) fn new(address: IpAddr, prefix_bits: Option<u32>) -> Option<Network> {
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        let host_bits = bits.checked_sub(prefix_bits.unwrap_or(bits))?;
        Some(Network { address, host_bits })
    }

    fn contains(self, address: IpAddr) -> bool {
        let number = |address| match address {
            IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
            IpAddr::V6(v6) => v6.to_bits(),
        };
        (number(self.address) ^ number(address)).checked_shr(self.host_bits).unwrap_or(0) == 0
    }
}

/// The proxies whose `X-Forwarded-For` counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrustedProxies(pub Vec<Network>);

impl TrustedProxies {
    /// Returns the client of a request that came from `sender` with these header fields.
    #[inline(always)]
    pub(in crate::node::api) fn client(&self, sender: IpAddr, header_fields: &[u8]) -> IpAddr {
        if self.0.is_empty() { sender } else { self.forwarded_client(sender, header_fields) }
    }

    /// Each proxy appends the address that it sees. The client is thus the last address that is no trusted proxy, and
    /// may have forged all before it. Nothing before a malformed entry counts either.
    #[inline(never)]
    fn forwarded_client(&self, sender: IpAddr, header_fields: &[u8]) -> IpAddr {
        if !self.contains(sender) {
            return sender;
        }
        let lists = fields::values(header_fields, "X-Forwarded-For");
        let entries = lists.flat_map(|list| list.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
        let mut client = None;
        for address in entries.filter(|entry| !entry.is_empty()).map(parse_entry) {
            if client.is_none() || !address.is_some_and(|address| self.contains(address)) {
                client = address;
            }
        }
        client.unwrap_or(sender)
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(address))
    }
}

/// Parses an address, to which some proxies add the port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?;
    let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_is_the_last_address_that_is_no_trusted_proxy() {
        let networks = [("10.1.0.0", Some(16)), ("::1", None)];
        let networks = networks.map(|(address, bits)| Network::new(address.parse().unwrap(), bits).unwrap());
        let proxies = TrustedProxies(networks.to_vec());
        for (sender, lists, client) in [
            ("10.1.2.3", &[][..], "10.1.2.3"),
            ("10.2.0.0", &["192.0.2.1"], "10.2.0.0"),
            ("10.1.2.3", &["192.0.2.9, 192.0.2.1"], "192.0.2.1"),
            ("::1", &["192.0.2.9", "192.0.2.1:80,, 10.1.255.255"], "192.0.2.1"),
            ("::1", &["[2001:db8::1]:80"], "2001:db8::1"),
            ("::1", &["::ffff:192.0.2.1"], "192.0.2.1"),
            ("::1", &["10.1.0.1, 10.1.0.2"], "10.1.0.1"),
            ("::1", &["192.0.2.9, unknown"], "::1"),
            ("::1", &["192.0.2.9, unknown, 10.1.0.2"], "10.1.0.2"),
        ] {
            let fields: String = lists.iter().map(|list| format!("x-forwarded-for: {list}\r\n")).collect();
            let found = proxies.client(sender.parse().unwrap(), fields.as_bytes());
            assert_eq!(found.to_string(), client, "{sender} {lists:?}");
        }
    }
}
