use std::fmt;

/// The reason a datagram was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DropReason {
    /// Independent random loss.
    Loss,
    /// Correlated loss.
    Burst,
    /// The path is blocked.
    Partition,
    /// The payload exceeds the path's maximum size.
    TooBig,
    /// The queue of a rate-limited host overflowed.
    QueueFull,
    /// The destination host is suspended.
    Suspended,
    /// The daemon is paused and its socket buffer is full.
    BufferFull,
    /// The destination host has no running daemon.
    NoDaemon,
    /// No host has the destination address.
    NoHost,
}

impl DropReason {
    /// All reasons.
    pub const ALL: [DropReason; 9] = [
        DropReason::Loss,
        DropReason::Burst,
        DropReason::Partition,
        DropReason::TooBig,
        DropReason::QueueFull,
        DropReason::Suspended,
        DropReason::BufferFull,
        DropReason::NoDaemon,
        DropReason::NoHost,
    ];
}

/// Counts of dropped datagrams, by reason.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Drops([u64; DropReason::ALL.len()]);

impl Drops {
    /// Returns the number of datagrams dropped for `reason`.
    pub fn get(&self, reason: DropReason) -> u64 {
        self.0[reason as usize]
    }

    /// Returns the total number of dropped datagrams.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    pub(crate) fn count(&mut self, reason: DropReason) {
        self.0[reason as usize] += 1;
    }
}

impl fmt::Debug for Drops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(
                DropReason::ALL
                    .iter()
                    .map(|d| (d, self.get(*d)))
                    .filter(|d| d.1 > 0),
            )
            .finish()
    }
}
