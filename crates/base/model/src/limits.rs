//! Size limits of the shared types.

use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};
use std::fmt;
use std::marker::PhantomData;

/// Maximum length of a node name. Names are used as DNS labels.
pub const NAME_BYTES_MAX: usize = 63;
/// Maximum size of an encoded, signed record. It must fit in one datagram at the minimum IPv6 MTU
/// of 1,280 bytes.
pub const RECORD_BYTES_MAX: usize = 1_100;
/// Maximum length of a string fact, enough for CPU models and kernel versions. Longer strings are
/// truncated.
pub const FACT_TEXT_BYTES_MAX: usize = 96;
/// Maximum addresses per record: IPv4 and IPv6 on two networks.
pub const ADDRESSES_MAX: usize = 4;
/// Maximum custom vitals per node: one per bit of the row's last mask byte.
pub const CUSTOM_VITALS_MAX: usize = 8;
/// Maximum user notices per record.
pub const NOTICES_MAX: usize = 4;
/// Maximum self-probe findings per record, in addition to user notices. The most severe are kept.
pub const FINDINGS_MAX: usize = 4;
/// Maximum length of a notice's text.
pub const NOTICE_TEXT_BYTES_MAX: usize = 80;
/// Maximum length of the name of a custom vital.
pub const METRIC_NAME_BYTES_MAX: usize = 64;
/// Maximum labels (`key=value`) per node.
pub const LABELS_MAX: usize = 8;
/// Default limit on members in the table: twice the largest single zone that was tested.
pub const MEMBERS_MAX: usize = 20_000;
/// Default cluster size up to which zones export all their nodes. Above it, inter-zone traffic
/// becomes significant.
pub const MEMBERS_FULL: usize = 5_000;
/// Relays per zone. Three tolerate a second failure while the first is being replaced.
pub const RELAYS: usize = 3;
/// Maximum lifetime of a claim without renewal. By then the job shows in the node's vitals.
pub const CLAIM_SECONDS_MAX: u64 = 600;
/// Maximum active claims per claimant, enough for two large parallel jobs.
pub const CLAIMS_PER_NODE_MAX: usize = 512;
/// Maximum claims in the table. Each takes 50 bytes of memory and 20 bytes on every new link.
pub const CLAIMS_MAX: usize = 4_096;
/// Maximum zones in the table. Each periodically sends a summary of about 40 bytes.
pub const ZONES_MAX: usize = 1_000;

/// Decodes a list of at most `N` elements. Use it with `deserialize_with`.
///
/// # Errors
///
/// Fails at the first element beyond those.
pub fn at_most<'de, const N: usize, T: Deserialize<'de>, D: Deserializer<'de>>(
    decoder: D,
) -> Result<Vec<T>, D::Error> {
    decoder.deserialize_seq(AtMost(N, PhantomData))
}

struct AtMost<T>(usize, PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for AtMost<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {} elements", self.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::with_capacity(elements.size_hint().unwrap_or(0).min(self.0));
        while let Some(element) = elements.next_element()? {
            if list.len() == self.0 {
                return Err(Error::invalid_length(self.0 + 1, &self));
            }
            list.push(element);
        }
        Ok(list)
    }
}
