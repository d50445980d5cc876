use crate::limits;
use data_encoding::HEXLOWER_PERMISSIVE;
use std::fmt;
use std::str::FromStr;

/// A node's unique identity: its Ed25519 public key. Unlike names, ids do not collide.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub [u8; 32]);

impl NodeId {
    /// Returns the short id used by the gossip protocol.
    ///
    /// This is the first 8 bytes of the key, which are already uniformly distributed.
    pub fn nid(&self) -> u64 {
        let mut b = [0; 8];
        b.copy_from_slice(&self.0[..8]);
        u64::from_le_bytes(b)
    }

    /// Returns the first 8 hexadecimal digits, for display.
    pub fn short(&self) -> String {
        self.to_string()[..8].to_string()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER_PERMISSIVE.encode_write(&self.0, f)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.short())
    }
}

/// The error returned when a string is not a valid [`NodeId`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid node id: expected 64 hexadecimal digits")]
pub struct ParseNodeIdError;

impl serde::Serialize for NodeId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for NodeId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

impl FromStr for NodeId {
    type Err = ParseNodeIdError;
    fn from_str(s: &str) -> Result<Self, ParseNodeIdError> {
        let bytes = HEXLOWER_PERMISSIVE
            .decode(s.as_bytes())
            .map_err(|_| ParseNodeIdError)?;
        bytes.try_into().map(NodeId).map_err(|_| ParseNodeIdError)
    }
}

/// An incarnation number, as in SWIM. It increases at every start, so that new records supersede
/// those of the previous run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Incarnation(pub u32);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A node name: 1 to 63 bytes of Unicode letters and digits, dots, dashes and underscores. It must
/// not start with a dot or a dash.
///
/// Names received from peers end up in command lines, inventories and node sets, so characters that
/// are special there are rejected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Box<str>);

impl NodeName {
    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The error returned when a string is not a valid [`NodeName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{input:?} is not a node name: {reason}")]
pub struct ParseNodeNameError {
    pub(crate) input: String,
    pub(crate) reason: &'static str,
}

impl FromStr for NodeName {
    type Err = ParseNodeNameError;
    fn from_str(s: &str) -> Result<Self, ParseNodeNameError> {
        let invalid = |reason| {
            Err(ParseNodeNameError {
                input: s.chars().take(80).collect(),
                reason,
            })
        };
        if s.is_empty() {
            return invalid("it is empty");
        }
        if s.len() > limits::NAME_BYTES_MAX {
            return invalid("it is longer than 63 bytes");
        }
        if !s
            .chars()
            .all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_'))
            || s.starts_with(['.', '-'])
        {
            return invalid(
                "use only letters, digits, dots, dashes and underscores, and do not start with a \
                 dot or a dash",
            );
        }

        Ok(NodeName(s.into()))
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_round_trips_and_rejects_invalid_input() {
        let id = NodeId(std::array::from_fn(|i| i as u8 * 7));
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in [
            "",
            "00",
            "zz",
            &"0".repeat(63),
            &"0".repeat(65),
            "é",
            &"é".repeat(32),
        ] {
            assert_eq!(bad.parse::<NodeId>(), Err(ParseNodeIdError), "{bad}");
        }
    }

    #[test]
    fn name_rejects_special_characters() {
        for good in ["a", "node-01.lab", "größe", &"x".repeat(63)] {
            assert_eq!(good.parse::<NodeName>().expect(good).as_str(), good);
        }

        let injections = [
            "-oProxyCommand=x",
            "$(x)",
            "{{x}}",
            "a;b",
            "a|b",
            "a[1-2]",
            "a@b",
            "a!b",
            "a=b",
            "..",
            "-",
        ];
        for bad in ["", "a b", "a/b", "a\nb", "\"", "a,b", &"x".repeat(64)]
            .into_iter()
            .chain(injections)
        {
            assert!(bad.parse::<NodeName>().is_err(), "{bad:?}");
        }
    }
}
