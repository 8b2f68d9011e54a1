//! Pure. Parsers for comma-separated lists of members, zones, listen addresses, proxies, host names and origins.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::hostnames;
use super::parse::integer;
use crate::node::api::monitor::proxies::{Network, TrustedProxies};

/// Splits a comma-separated list, trims the entries, and skips empty ones.
fn list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|part| !part.is_empty())
}

pub(super) fn peers(value: &str) -> Result<Vec<String>, String> {
    list(value)
        .map(|peer| match peer.rsplit_once(':') {
            Some((host, port)) if is_host(host) && integer::<u16>(port, 1..=65535).is_ok() => Ok(peer.to_string()),
            _ => Err("host:port entries separated by commas, without http://".to_string()),
        })
        .collect()
}

/// Parses a single `host:port`, or nothing.
pub(super) fn one_peer(value: &str) -> Result<Option<String>, String> {
    match peers(value).as_deref() {
        Ok([]) => Ok(None),
        Ok([peer]) => Ok(Some(peer.clone())),
        _ => Err("one host:port, without http://".to_owned()),
    }
}

/// Parses `host:port=zone` entries into (member, zone) pairs.
pub(super) fn zones(value: &str) -> Result<Vec<(String, String)>, String> {
    let is_zone_byte = |b: u8| b.is_ascii_graphic() && !b",;=".contains(&b);
    list(value)
        .map(|entry| match entry.split_once('=') {
            Some((member, zone))
                if peers(member).is_ok_and(|list| list.len() == 1)
                    && !zone.is_empty()
                    && zone.bytes().all(is_zone_byte) =>
            {
                Ok((member.to_string(), zone.to_string()))
            }
            _ => Err("host:port=zone entries separated by commas".to_string()),
        })
        .collect()
}

/// Parses `host:port=name` entries into (member, token name) pairs. Two members cannot have the same tokens.
pub(super) fn token_names(value: &str) -> Result<Vec<(String, String)>, String> {
    let allowed = || "host:port=name entries with different names, separated by commas".to_owned();
    let pairs = zones(value).map_err(|_| allowed())?;
    let names: BTreeSet<&String> = pairs.iter().map(|(_, name)| name).collect();
    if names.len() == pairs.len() { Ok(pairs) } else { Err(allowed()) }
}

/// True if `host` is a host name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => is_host_name(host),
    }
}

fn is_host_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
    !name.is_empty() && name.bytes().all(is_allowed)
}

/// Parses listen addresses and removes duplicates. `localhost` stands for the IPv4 and IPv6 loopback addresses.
pub(super) fn addresses(value: &str) -> Result<Vec<IpAddr>, String> {
    let mut addresses = Vec::new();
    for part in list(value) {
        let unbracketed = part.trim_start_matches('[').trim_end_matches(']');
        let named: &[IpAddr] = match unbracketed.parse() {
            Ok(address) => &[address],
            Err(_) if part == "localhost" => &[IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)],
            Err(_) => &[],
        };
        if named.is_empty() {
            addresses.clear();
            break;
        }
        for address in named {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
    }
    if addresses.is_empty() {
        return Err("IP addresses or localhost, separated by commas, without a port".to_string());
    }
    Ok(addresses)
}

/// Parses addresses as in [`addresses`], each of which may have the length of a network's prefix.
pub(super) fn trusted_proxies(value: &str) -> Result<TrustedProxies, String> {
    let allowed = || "IP addresses, networks such as 10.0.0.0/8, or localhost, separated by commas".to_string();
    let mut networks = Vec::new();
    for part in list(value) {
        let (host, bits) = part.split_once('/').map_or((part, None), |(host, bits)| (host, Some(bits)));
        let bits = bits.map(|bits| integer(bits, 0..=128)).transpose().map_err(|_| allowed())?;
        for address in addresses(host).map_err(|_| allowed())? {
            networks.push(Network::new(address, bits).ok_or_else(allowed)?);
        }
    }
    Ok(TrustedProxies(networks))
}

pub(super) fn host_names(value: &str) -> Result<Vec<String>, String> {
    let allowed = || "host names separated by commas, without a port".to_string();
    list(value).map(|name| hostnames::host_name(name).ok_or_else(allowed)).collect()
}

pub(super) fn origins(value: &str) -> Result<Vec<String>, String> {
    let allowed = || {
        "origins like https://app.example, without a path, separated by commas; location.origin in the browser's \
         console shows the origin of a site"
            .to_string()
    };
    list(value).map(|site| hostnames::origin(site).ok_or_else(allowed)).collect()
}
