use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// Default UDP port for gossip.
pub(super) const GOSSIP_PORT: u16 = 19810;

/// A member to contact when joining the cluster.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Seed {
    /// An IP address and port.
    Address(SocketAddr),
    /// A host name and port. The name is resolved periodically.
    Name(String, u16),
}

/// Maximum length of a host name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

impl FromStr for Seed {
    type Err = ();

    /// Parses `ADDRESS`, `ADDRESS:PORT`, `[V6]:PORT`, `HOST` or `HOST:PORT`. The port defaults to
    /// 19810.
    fn from_str(s: &str) -> Result<Self, ()> {
        if let Ok(address) = s.parse::<SocketAddr>() {
            return if address.port() == 0 {
                Err(())
            } else {
                Ok(Seed::Address(address))
            };
        }
        if let Ok(ip) = s
            .trim_start_matches('[')
            .trim_end_matches(']')
            .parse::<IpAddr>()
        {
            return Ok(Seed::Address((ip, GOSSIP_PORT).into()));
        }

        let (host, port) = match s.split_once(':') {
            Some((host, port)) => (host, port.parse().ok().filter(|p| *p != 0).ok_or(())?),
            None => (s, GOSSIP_PORT),
        };
        let is_valid_char = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        // A string of only digits and dots is a mistyped address.
        let is_numeric = host.chars().all(|c| c.is_ascii_digit() || c == '.');
        if host.is_empty()
            || host.len() > HOST_BYTES_MAX
            || !host.chars().all(is_valid_char)
            || is_numeric
        {
            return Err(());
        }
        Ok(Seed::Name(host.to_string(), port))
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Seed::Address(a) => a.fmt(f),
            Seed::Name(host, port) => write!(f, "{host}:{port}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses_and_host_names() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:19810"),
            ("10.0.0.1:7", "10.0.0.1:7"),
            ("fd00::1", "[fd00::1]:19810"),
            ("[fd00::1]", "[fd00::1]:19810"),
            ("[fd00::1]:7", "[fd00::1]:7"),
            ("node-1.lab", "node-1.lab:19810"),
            ("node_1:7", "node_1:7"),
        ] {
            assert_eq!(
                text.parse::<Seed>().map(|s| s.to_string()),
                Ok(expected.to_string()),
                "{text}"
            );
        }
        for bad in [
            "",
            ":7",
            "10.0.0",
            "10.0.0.1:0",
            "10.0.0.1:70000",
            "a b",
            "a:b:c",
            "http://x",
            "é",
        ] {
            assert!(bad.parse::<Seed>().is_err(), "{bad}");
        }
    }
}
