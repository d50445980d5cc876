//! The owners of series. Quotas and trust follow the producer.

use std::sync::Arc;

/// The owner of a set of series, such as the host's collectors or one user.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Producer {
    /// What kind of thing it is.
    pub kind: ProducerKind,
    /// A unique name for messages, such as `user ann`.
    pub name: Arc<str>,
    /// The number of series that it may have at once.
    pub series_max: usize,
}

/// The kind of a [`Producer`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum ProducerKind {
    /// The host's collectors.
    Host,
    /// A part of the daemon that reports on its own work.
    Daemon,
    /// A source that reads what an administrator has chosen: a URL, device, file or command.
    Source,
    /// A source that accepts samples from anyone who can reach its port.
    Listener,
    /// A recording rule, for the results that a listener's samples may have changed.
    UntrustedRule,
    /// A module that an administrator has deployed.
    Module,
    /// A user or token that pushes samples.
    User,
}

impl ProducerKind {
    /// Returns whether the series are part of peermon, so that no other producer may crowd them out.
    pub fn is_built_in(self) -> bool {
        matches!(self, ProducerKind::Host | ProducerKind::Daemon)
    }
}
