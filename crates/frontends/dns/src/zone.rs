//! Zone settings and conversion between absolute and relative names.

use crate::error::StartError;
use hickory_proto::rr::Name;
use std::net::IpAddr;

/// The origin and settings of the zone.
#[derive(Clone, Debug)]
pub struct Zone {
    origin: Name,
    /// TTL in seconds, also for negative responses. Defaults to 5. A longer TTL reduces queries but
    /// keeps failed nodes in caches for longer.
    pub ttl: u32,
    /// Number of nodes in a response for `best`, from 1 to [`crate::limits::ANSWERS_MAX`]. Defaults
    /// to 3. More nodes give clients fallbacks, but clients that shuffle addresses may pick a worse
    /// one.
    pub answers: usize,
    /// Names for the NS records. Defaults to `ns.ZONE` if empty.
    pub name_servers: Vec<Name>,
    /// Addresses of `ns.ZONE`. Defaults to the local node's addresses if empty.
    pub addresses: Vec<IpAddr>,
}

impl Zone {
    /// Creates a zone with default settings.
    ///
    /// # Errors
    ///
    /// Returns [`StartError::Name`] if `origin` is not a valid DNS name.
    pub fn new(origin: &str) -> Result<Zone, StartError> {
        let origin = parse_name(origin)?;
        Ok(Zone {
            origin,
            ttl: 5,
            answers: 3,
            name_servers: Vec::new(),
            addresses: Vec::new(),
        })
    }

    /// Returns the zone's fully qualified name.
    pub fn origin(&self) -> &Name {
        &self.origin
    }

    /// Prepends one or more dotted labels to the origin. Returns `None` if the result is invalid.
    pub(crate) fn subdomain(&self, label: &str) -> Option<Name> {
        let mut name = self.origin.clone();
        for label in label.rsplit('.') {
            name = name.prepend_label(label.as_bytes()).ok()?;
        }
        Some(name)
    }

    /// Returns `name` in lowercase without the origin, or `None` if it is outside the zone.
    pub(crate) fn relative(&self, name: &Name) -> Option<Vec<u8>> {
        if !self.origin.zone_of(name) {
            return None;
        }

        // `num_labels` would not count a leading `*`.
        let depth = name
            .iter()
            .count()
            .checked_sub(self.origin.iter().count())?;
        let mut text = Vec::new();
        for (i, label) in name.iter().take(depth).enumerate() {
            if i > 0 {
                text.push(b'.');
            }
            // Replace dots inside a label with NUL, so that they cannot match a label separator.
            text.extend(label.iter().map(|b| {
                if *b == b'.' {
                    0
                } else {
                    b.to_ascii_lowercase()
                }
            }));
        }
        Some(text)
    }
}

/// Parses a fully qualified name. The trailing dot is optional.
///
/// # Errors
///
/// Returns [`StartError::Name`] if the name is invalid.
pub fn parse_name(text: &str) -> Result<Name, StartError> {
    let invalid = |reason: String| StartError::Name {
        name: text.chars().take(80).collect(),
        reason,
    };
    let mut name = Name::from_ascii(text).map_err(|e| invalid(e.to_string()))?;
    name.set_fqdn(true);
    if name.is_root() {
        return Err(invalid("the name is empty".into()));
    }
    Ok(name)
}
