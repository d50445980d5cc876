//! What a receiver is told about one episode.

use crate::log::episode::Episode;
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_model::Timestamp;

/// One episode as a receiver is to hear of it.
#[derive(Clone, Debug)]
pub(crate) struct Notice {
    /// With its end, if the message resolves it.
    pub(crate) episode: Episode,
    /// Whether the receiver may already count it as firing.
    pub(crate) is_announced: bool,
    /// The records of the same event that its delivery settles. It is empty if none is left.
    pub(crate) settles: Vec<EpisodeId>,
}

impl Notice {
    pub(crate) fn is_firing(&self) -> bool {
        self.episode.is_open()
    }

    /// Returns when the change happened that it reports.
    pub(crate) fn time(&self) -> Timestamp {
        self.episode
            .end
            .as_ref()
            .map_or(self.episode.fired, |end| end.time)
    }
}
