use crate::{ClusterKey, digest64};
use data_encoding::{Encoding, Specification};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use std::sync::LazyLock;

/// The cluster key and seed addresses needed to join. Its text form is the token that `peermon
/// invite` prints.
///
/// ```
/// use peermon_trust::{ClusterKey, Invitation};
///
/// let invitation = Invitation {
///     addresses: vec!["10.0.0.1:19810".parse().unwrap()],
///     generation: 1,
///     key: ClusterKey::new([5; 32]),
/// };
/// assert_eq!(invitation.to_string().parse(), Ok(invitation));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Invitation {
    /// Members to contact, at most [`Invitation::ADDRESSES_MAX`].
    pub addresses: Vec<SocketAddr>,
    /// The key's generation.
    pub generation: u32,
    /// The cluster key.
    pub key: ClusterKey,
}

impl Invitation {
    /// Maximum number of addresses, which keeps the token short enough to paste.
    pub const ADDRESSES_MAX: usize = 4;
}

const PREFIX: &str = "pm1-";

/// Crockford's Base32, which reads the letters `o`, `i` and `l` as the digits they resemble.
static BASE32: LazyLock<Encoding> = LazyLock::new(|| {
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
pub struct ParseInvitationError(&'static str);

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.generation.to_le_bytes().to_vec();
        bytes.extend_from_slice(self.key.secret());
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

impl FromStr for Invitation {
    type Err = ParseInvitationError;
    fn from_str(s: &str) -> Result<Self, ParseInvitationError> {
        let s = s.trim().to_ascii_lowercase();
        let digits = s
            .strip_prefix(PREFIX)
            .ok_or(ParseInvitationError("missing pm1- prefix"))?;
        if digits.len() > 400 {
            return Err(ParseInvitationError("too long"));
        }

        let bytes = BASE32
            .decode(digits.as_bytes())
            .map_err(|_| ParseInvitationError("invalid or missing character"))?;
        let (body, checksum) = bytes
            .split_last_chunk::<4>()
            .ok_or(ParseInvitationError("too short"))?;
        if digest64(body).to_le_bytes()[..4] != *checksum {
            return Err(ParseInvitationError("checksum mismatch"));
        }

        let truncated = || ParseInvitationError("truncated");
        let (generation, rest) = body.split_first_chunk::<4>().ok_or_else(truncated)?;
        let (key, mut rest) = rest.split_first_chunk::<32>().ok_or_else(truncated)?;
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
                _ => return Err(ParseInvitationError("unknown address family")),
            };
            let (port, tail) = tail.split_first_chunk::<2>().ok_or_else(truncated)?;
            addresses.push(SocketAddr::new(ip, u16::from_le_bytes(*port)));
            rest = tail;
        }

        if addresses.len() > Self::ADDRESSES_MAX {
            return Err(ParseInvitationError("too many addresses"));
        }
        Ok(Invitation {
            addresses,
            generation: u32::from_le_bytes(*generation),
            key: ClusterKey::new(*key),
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
        Invitation {
            addresses,
            generation: 3,
            key: ClusterKey::new(std::array::from_fn(|i| i as u8)),
        }
        .to_string()
    }

    #[test]
    fn typos_and_truncation_are_detected() {
        let valid = token();
        assert!(valid.to_ascii_uppercase().parse::<Invitation>().is_ok());
        for i in 0..valid.len() {
            let mut altered = valid.clone().into_bytes();
            altered[i] = if altered[i] == b'x' { b'y' } else { b'x' };
            assert!(
                String::from_utf8(altered)
                    .expect("ascii")
                    .parse::<Invitation>()
                    .is_err(),
                "character {i}"
            );
            assert!(
                valid[..i].parse::<Invitation>().is_err(),
                "truncated at {i}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_input_does_not_panic(s in "\\PC{0,80}", t in "pm1-[0-9a-z]{0,120}") {
            let _ = s.parse::<Invitation>();
            let _ = t.parse::<Invitation>();
        }
    }

    #[test]
    fn token_format_is_stable() {
        let expected = "pm1-0c000000041061050r3gg28a1c60t3gf208h44rm2mb1e60s38dh\
                        r78y3w20m00005h4t1qx000000000000000000000001040e7yerf8";
        assert_eq!(token(), expected);

        let misread = expected.replace('0', "O").parse::<Invitation>();
        assert_eq!(misread.expect("O reads as 0").to_string(), expected);
    }
}
