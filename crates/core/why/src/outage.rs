//! Finds the periods in which a daemon was not running.

use crate::api::Period;
use crate::{Times, timestamp};
use peermon_api::JournalEvent;

/// Seconds without a heartbeat that are not an outage. A replica lags by less.
pub(crate) const SILENCE_MAX: i64 = 15;

/// Returns the last outage that began before `at`. See [`History::heartbeats`](crate::History::heartbeats).
pub fn latest(heartbeats: &[Times], at: i64) -> Option<Period> {
    newest_first(heartbeats, at).next()
}

/// Lists the outages that began before `at`.
pub(crate) fn newest_first(heartbeats: &[Times], at: i64) -> impl Iterator<Item = Period> {
    (0..heartbeats.len()).rev().filter_map(move |index| {
        let last = heartbeats[index].end;
        let next = heartbeats.get(index + 1).map(|times| times.start);
        (last < at && next.unwrap_or(at).saturating_sub(last) > SILENCE_MAX).then(|| Period {
            since: timestamp(last),
            until: next.map(timestamp),
        })
    })
}

/// Returns the words that follow `stopped reporting`, from what the other nodes saw.
pub(crate) fn manner(events: &[JournalEvent], outage: Period) -> &'static str {
    let mut later = events.iter().filter(|event| event.time >= outage.since);
    let manner = later.find_map(|event| match event.kind.as_str() {
        "member.left" => Some(", when its daemon was shut down"),
        "member.off" => Some(", when it went off"),
        "member.down" => Some(" without shutting down"),
        "member.stale" => Some(", when its zone became unreachable"),
        _ => None,
    });
    manner.unwrap_or_default()
}
