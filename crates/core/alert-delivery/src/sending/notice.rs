//! What a receiver is told about one episode.

use crate::log::episode::Episode;
use peermon_alert_rules::query::episode_id::EpisodeId;
use peermon_model::Timestamp;

/// The part of a message that tells a receiver that one episode fires or has ended.
#[derive(Clone, Debug)]
pub(crate) struct Notice {
    /// The episode to report. Its `end` is set if the message resolves the alert.
    pub(crate) episode: Episode,
    /// Whether the receiver may already count the alert as firing.
    pub(crate) is_announced: bool,
    /// The episodes of this event that delivering the notice settles. Empty if the alert fires, or if no unsettled
    /// episode is left in the log.
    pub(crate) settles: Vec<EpisodeId>,
}

impl Notice {
    pub(crate) fn is_firing(&self) -> bool {
        self.episode.is_open()
    }

    /// Returns when the episode ended, or when it fired if it is still open.
    pub(crate) fn time(&self) -> Timestamp {
        self.episode
            .end
            .as_ref()
            .map_or(self.episode.fired, |end| end.time)
    }
}
