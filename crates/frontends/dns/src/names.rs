//! Reserved names in the zone.

use peermon_api::RankBy;

/// Label of this server when no other name servers are configured.
pub(crate) const NS: &str = "ns";
/// Minimum length of an ID prefix. Short enough to type, but unlikely to match a host name.
pub(crate) const ID_DIGITS_MIN: usize = 8;

/// A name that exists regardless of the cluster's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reserved {
    /// The zone apex.
    Origin,
    /// The best nodes.
    Best(RankBy),
    /// The SRV name of the gossip service.
    Service,
    /// A name with subdomains but no records of its own.
    EmptyNonTerminal,
    /// This server.
    NameServer,
}

/// All reserved names, in lowercase and relative to the origin.
pub(crate) const RESERVED: &[(&str, Reserved)] = &[
    ("", Reserved::Origin),
    ("best", Reserved::Best(RankBy::Both)),
    ("best-cpu", Reserved::Best(RankBy::Cpu)),
    ("best-mem", Reserved::Best(RankBy::Mem)),
    ("_peermon._udp", Reserved::Service),
    ("_peermon._tcp", Reserved::Service),
    ("_udp", Reserved::EmptyNonTerminal),
    ("_tcp", Reserved::EmptyNonTerminal),
    (NS, Reserved::NameServer),
];

/// Looks up a lowercase relative name among the reserved names.
pub(crate) fn reserved(name: &[u8]) -> Option<Reserved> {
    RESERVED
        .iter()
        .find(|(text, _)| text.as_bytes() == name)
        .map(|(_, kind)| *kind)
}
