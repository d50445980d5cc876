use crate::{ClusterKey, digest64};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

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
/// Crockford's Base32 alphabet, which omits letters that resemble digits.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// An error parsing an invitation token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseInvitationError(&'static str);

impl fmt::Display for ParseInvitationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "invalid invitation token: {}; copy the complete token from `peermon invite`, \
             starting with {PREFIX}",
            self.0
        )
    }
}
impl std::error::Error for ParseInvitationError {}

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
        f.write_str(&encode_base32(&bytes))
    }
}

impl FromStr for Invitation {
    type Err = ParseInvitationError;
    fn from_str(s: &str) -> Result<Self, ParseInvitationError> {
        let s = s.trim().to_ascii_lowercase();
        let digits = s
            .strip_prefix(PREFIX)
            .ok_or(ParseInvitationError("missing prefix"))?;
        if digits.len() > 400 {
            return Err(ParseInvitationError("too long"));
        }

        let bytes = decode_base32(digits).ok_or(ParseInvitationError("invalid character"))?;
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

fn encode_base32(bytes: &[u8]) -> String {
    let mut text = String::new();
    let (mut acc, mut bits) = (0u32, 0);
    for b in bytes {
        acc = acc << 8 | u32::from(*b);
        bits += 8;
        while bits >= 5 {
            bits -= 5;
            text.push(ALPHABET[(acc >> bits & 31) as usize] as char);
        }
    }
    if bits > 0 {
        text.push(ALPHABET[(acc << (5 - bits) & 31) as usize] as char);
    }
    text
}

fn decode_base32(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let (mut acc, mut bits) = (0u32, 0);
    for c in text.bytes() {
        let c = match c {
            b'o' => b'0',
            b'i' | b'l' => b'1',
            c => c,
        };
        acc = acc << 5 | ALPHABET.iter().position(|a| *a == c)? as u32;
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            bytes.push((acc >> bits) as u8);
        }
    }
    (acc & ((1 << bits) - 1) == 0).then_some(bytes)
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
}
