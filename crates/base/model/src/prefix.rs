use ipnet::IpNet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// An address prefix such as `10.0.0.0/8` or `fd00::/8`; a bare address is a prefix of full length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IpPrefix(IpNet);

/// The error returned when a string is not a valid [`IpPrefix`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address prefix; expected a value such as 10.0.0.0/8 or fd00::/8")]
pub struct ParsePrefixError(String);

impl IpPrefix {
    /// Returns `true` if the prefix contains `ip`. IPv4-mapped IPv6 addresses count as IPv4.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.contains(&ip.to_canonical())
    }
}

impl FromStr for IpPrefix {
    type Err = ParsePrefixError;
    fn from_str(s: &str) -> Result<Self, ParsePrefixError> {
        let invalid = || ParsePrefixError(s.chars().take(80).collect());
        let (ip, len) = match s.split_once('/') {
            Some((ip, len)) => (ip, Some(len.parse::<u8>().map_err(|_| invalid())?)),
            None => (s, None),
        };

        let ip = ip.parse::<IpAddr>().map_err(|_| invalid())?.to_canonical();
        let net = match len {
            Some(len) => IpNet::new(ip, len).map_err(|_| invalid())?,
            None => IpNet::from(ip),
        };
        Ok(IpPrefix(net.trunc()))
    }
}

impl fmt::Display for IpPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The prefixes allowed as packet sources and as addresses in records. An empty list allows all.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllowList(pub Vec<IpPrefix>);

impl AllowList {
    /// Returns `true` if `ip` is allowed.
    pub fn allows(&self, ip: IpAddr) -> bool {
        self.0.is_empty() || self.0.iter().any(|p| p.contains(ip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_parses_and_matches_addresses() {
        for (prefix, ip, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.1.2.3", "10.1.2.3", true),
            ("10.1.2.3", "10.1.2.4", false),
            ("0.0.0.0/0", "1.2.3.4", true),
            ("0.0.0.0/0", "::1", false),
            ("10.0.0.0/8", "::ffff:10.1.1.1", true),
            ("fd00::/8", "fd12::1", true),
            ("::/0", "fe80::1", true),
        ] {
            assert_eq!(
                prefix
                    .parse::<IpPrefix>()
                    .expect(prefix)
                    .contains(ip.parse().expect(ip)),
                expected,
                "{prefix} {ip}"
            );
        }

        for bad in [
            "",
            "10.0.0.0/33",
            "::/129",
            "ten",
            "10.0.0.0/",
            "10.0.0.0/-1",
        ] {
            assert!(bad.parse::<IpPrefix>().is_err(), "{bad}");
        }
        assert_eq!(
            "10.1.2.3/8".parse::<IpPrefix>().expect("valid").to_string(),
            "10.0.0.0/8"
        );
    }
}
