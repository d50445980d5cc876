//! The text that `peermon invite` prints.

use data_encoding::{Encoding, Specification};
use peermon_model::NodeId;
use peermon_trust::{NodeKey, digest64};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::LazyLock;

/// The secret half of an invitation. It contains neither the root secret nor a gossip key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// Members to contact, at most [`Token::ADDRESSES_MAX`].
    pub addresses: Vec<SocketAddr>,
    /// The cluster ID, with which the new node verifies what members send it.
    pub cluster: NodeId,
    /// The seed of the invitation's key.
    pub seed: [u8; 32],
}

impl Token {
    /// Maximum number of addresses, which keeps the token short enough to paste.
    pub const ADDRESSES_MAX: usize = 4;

    /// Returns the key that asks for admission.
    pub fn key(&self) -> NodeKey {
        NodeKey::from_seed(&self.seed)
    }
}

const PREFIX: &str = "pm1-";

/// Crockford's Base32, which reads the letters `o`, `i` and `l` as the digits they resemble.
pub(crate) static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
    let mut spec = Specification::new();
    spec.symbols.push_str("0123456789abcdefghjkmnpqrstvwxyz");
    spec.translate.from.push_str("oil");
    spec.translate.to.push_str("011");
    spec.encoding()
        .expect("the alphabet has 32 distinct symbols")
});

/// An error parsing an invitation token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid invitation token: {0}; copy the complete token from `peermon invite`")]
pub struct ParseTokenError(&'static str);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.cluster.0.to_vec();
        bytes.extend_from_slice(&self.seed);
        for address in self.addresses.iter().take(Self::ADDRESSES_MAX) {
            match address.ip().to_canonical() {
                IpAddr::V4(ip) => {
                    bytes.push(4);
                    bytes.extend_from_slice(&ip.octets());
                }
                IpAddr::V6(ip) => {
                    bytes.push(6);
                    bytes.extend_from_slice(&ip.octets());
                }
            }
            bytes.extend_from_slice(&address.port().to_le_bytes());
        }

        let checksum = digest64(&bytes).to_le_bytes();
        bytes.extend_from_slice(&checksum[..4]);
        f.write_str(PREFIX)?;
        f.write_str(&BASE32.encode(&bytes))
    }
}

impl FromStr for Token {
    type Err = ParseTokenError;
    fn from_str(s: &str) -> Result<Self, ParseTokenError> {
        let s = s.trim().to_ascii_lowercase();
        let digits = s
            .strip_prefix(PREFIX)
            .ok_or(ParseTokenError("missing pm1- prefix"))?;
        if digits.len() > 400 {
            return Err(ParseTokenError("too long"));
        }

        let bytes = BASE32
            .decode(digits.as_bytes())
            .map_err(|_| ParseTokenError("invalid or missing character"))?;
        let (body, checksum) = bytes
            .split_last_chunk::<4>()
            .ok_or(ParseTokenError("too short"))?;
        if digest64(body).to_le_bytes()[..4] != *checksum {
            return Err(ParseTokenError("checksum mismatch"));
        }

        let truncated = || ParseTokenError("truncated");
        let (cluster, rest) = body.split_first_chunk::<32>().ok_or_else(truncated)?;
        let (seed, mut rest) = rest.split_first_chunk::<32>().ok_or_else(truncated)?;
        let mut addresses = Vec::new();
        while let Some((family, tail)) = rest.split_first() {
            let (ip, tail): (IpAddr, &[u8]) = match family {
                4 => tail
                    .split_first_chunk::<4>()
                    .map(|(a, t)| ((*a).into(), t))
                    .ok_or_else(truncated)?,
                6 => tail
                    .split_first_chunk::<16>()
                    .map(|(a, t)| ((*a).into(), t))
                    .ok_or_else(truncated)?,
                _ => return Err(ParseTokenError("unknown address family")),
            };
            let (port, tail) = tail.split_first_chunk::<2>().ok_or_else(truncated)?;
            addresses.push(SocketAddr::new(ip, u16::from_le_bytes(*port)));
            rest = tail;
        }

        if addresses.len() > Self::ADDRESSES_MAX {
            return Err(ParseTokenError("too many addresses"));
        }
        Ok(Token {
            addresses,
            cluster: NodeId(*cluster),
            seed: *seed,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn token() -> String {
        let addresses = vec![
            "10.0.0.1:19810".parse().expect("valid input"),
            "[fd00::1]:1".parse().expect("valid input"),
        ];
        Token {
            addresses,
            cluster: NodeId([3; 32]),
            seed: std::array::from_fn(|i| i as u8),
        }
        .to_string()
    }

    #[test]
    fn typos_and_truncation_are_detected() {
        let valid = token();
        assert!(valid.to_ascii_uppercase().parse::<Token>().is_ok());
        for i in 0..valid.len() {
            let mut altered = valid.clone().into_bytes();
            altered[i] = if altered[i] == b'x' { b'y' } else { b'x' };
            assert!(
                String::from_utf8(altered)
                    .expect("ascii")
                    .parse::<Token>()
                    .is_err(),
                "character {i}"
            );
            assert!(valid[..i].parse::<Token>().is_err(), "truncated at {i}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(s in "\\PC{0,80}", t in "pm1-[0-9a-z]{0,120}") {
            let _ = s.parse::<Token>();
            let _ = t.parse::<Token>();
        }
    }

    #[test]
    fn similar_letters_are_read_as_digits() {
        let misread = token().replace('0', "O").parse::<Token>();
        assert_eq!(misread.expect("O reads as 0").to_string(), token());
    }
}
