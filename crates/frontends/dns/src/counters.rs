//! Query and error counters.
use std::sync::atomic::{AtomicU64, Ordering};

/// Names shown by `peermon status`, in the order of [`Counter`].
const NAMES: [&str; Counter::COUNT] = [
    "dns.queries.udp",
    "dns.queries.tcp",
    "dns.answers",
    "dns.nxdomain",
    "dns.nodata",
    "dns.refused",
    "dns.failed",
    "dns.malformed",
    "dns.unsupported",
    "dns.truncated",
    "dns.dropped.rate",
    "dns.dropped.not_allowed",
    "dns.dropped.response",
    "dns.dropped.connections",
    "dns.dropped.idle",
    "dns.dropped.long",
    "dns.socket_errors",
];

/// Identifies a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counter {
    Udp,
    Tcp,
    Answers,
    NxDomain,
    NoData,
    Refused,
    Failed,
    Malformed,
    Unsupported,
    Truncated,
    RateLimited,
    NotAllowed,
    Response,
    Connections,
    Idle,
    TooLong,
    SocketErrors,
}

impl Counter {
    const COUNT: usize = Counter::SocketErrors as usize + 1;
}

/// The DNS server's counters since startup.
#[derive(Debug, Default)]
pub struct Counters([AtomicU64; Counter::COUNT]);

impl Counters {
    /// Increments a counter and returns its previous value.
    pub(crate) fn increment(&self, counter: Counter) -> u64 {
        self.0[counter as usize].fetch_add(1, Ordering::Relaxed)
    }

    /// Iterates over counter names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        NAMES
            .iter()
            .zip(&self.0)
            .map(|(name, n)| (*name, n.load(Ordering::Relaxed)))
    }

    #[cfg(test)]
    pub(crate) fn get(&self, counter: Counter) -> u64 {
        self.0[counter as usize].load(Ordering::Relaxed)
    }
}
