use crate::id::{NodeName, ParseNodeNameError};
use std::fmt;
use std::str::FromStr;

/// The name of a zone: a group of nodes that share a LAN or a failure domain. It follows the same
/// rules as a [`NodeName`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZoneName(NodeName);

impl ZoneName {
    /// Returns the name as a string slice.
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }
}

impl Default for ZoneName {
    /// Returns the zone used when none is configured.
    fn default() -> Self {
        ZoneName(
            "default"
                .parse()
                .expect("the default zone name should be valid"),
        )
    }
}

impl FromStr for ZoneName {
    type Err = ParseZoneNameError;
    fn from_str(s: &str) -> Result<Self, ParseZoneNameError> {
        s.parse().map(ZoneName).map_err(ParseZoneNameError)
    }
}

impl fmt::Display for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for ZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

/// The error returned when a string is not a valid [`ZoneName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{:?} is not a zone name: {}", .0.input, .0.reason)]
pub struct ParseZoneNameError(ParseNodeNameError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_names_follow_node_name_rules() {
        assert_eq!(
            "rack-7".parse::<ZoneName>().expect("valid").to_string(),
            "rack-7"
        );
        assert_eq!(ZoneName::default().as_str(), "default");
        let e = "rack 7"
            .parse::<ZoneName>()
            .expect_err("white space")
            .to_string();
        assert!(e.starts_with("\"rack 7\" is not a zone name: "), "{e}");
    }
}
