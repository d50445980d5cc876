//! Finds the periods in which a member was not running, so that its series can end there.

use super::{Found, NodeStorage};
use crate::host_selector;
use crate::reading::merge::lost;
use crate::reading::types::downtime::Gaps;
use crate::reading::types::need::{self, Latest, Need};
use crate::reading::types::time::{HOUR, MINUTE};
use crate::recording::recorder::HEARTBEAT;
use peermon_promql::{self as promql, Millis};

/// `find_outages` detects a member's outages as gaps in its [`HEARTBEAT`] series, which has a sample for each second
/// in which the daemon ran. If a query's range is at most this long, the raw samples are read. For a longer range,
/// one-minute rollups are read, which hide an outage that begins and ends within one minute.
const EXACT_OUTAGES_SPAN_MAX: Millis = 3 * HOUR;

impl NodeStorage<'_> {
    /// Returns the time up to which a gap in the [`HEARTBEAT`] series of the member that `found` describes shows that the
    /// member was not running.
    ///
    /// For this node, that is when it last started or woke up. For a lost member, it is when the member was lost, and
    /// for a removed one the present. For any other member the result is `None`, because heartbeats may be missing from
    /// a replica only because they have not been copied yet.
    fn outages_until(&self, found: &Found) -> Option<Millis> {
        let evaluator = &self.task.evaluator;
        let name = &found.data.series.key.target;
        match *name == evaluator.cx.host.name() {
            true => Some(evaluator.present_since.lock().as_millis()),
            false if found.is_of_removed => Some(self.lost.now),
            false => self.lost.since(name),
        }
    }

    /// Returns whether the series `found` may have been interrupted, within the times of `need`, by an outage of
    /// the member that recorded it.
    pub(super) fn may_have_outage(&self, found: &Found, need: &Need) -> bool {
        let series = &found.data.series;
        // `ALERTS` is exempt, because rules restore the state of their alerts from it after a restart, and an end
        // marker would make those alerts look resolved. `runs::end_abandoned_alerts` ends it after a long pause
        // instead.
        let can_end =
            found.stops_with_member && !series.has_own_time && series.key.metric != "ALERTS";
        can_end && self.outages_until(found) > Some(*need.times.start())
    }

    /// Returns, for each member, the periods within `need.times` in which it was not running. These are the gaps in
    /// its [`HEARTBEAT`] series, which a running daemon records every second.
    pub(super) fn find_outages(&self, need: &Need) -> Result<Gaps, promql::Error> {
        let is_long = need.times.end() - need.times.start() > EXACT_OUTAGES_SPAN_MAX;
        let resolution = if is_long { MINUTE } else { 0 };
        let heartbeats = Need {
            selectors: vec![host_selector(&HEARTBEAT.name)],
            resolution,
            reduction: need::reduction_to_buckets(resolution),
            latest: Latest::Never,
            ..need.clone()
        };

        let mut all = Gaps::new();
        self.visit(&heartbeats, &mut |found| {
            let key = &found.data.series.key;
            // Use the series only if it has no labels, like the heartbeat that the daemon records. An administrator
            // can push series with the same metric name and additional labels, and their gaps are not outages.
            let until = self.outages_until(&found);
            if let Some(until) = until.filter(|_| key.labels.is_empty()) {
                let mut outages = lost::outages(&found.data, until);
                outages.retain(|outage| outage.start < *need.times.end());
                all.insert(key.target.clone(), outages);
            }
            Ok(())
        })?;
        tracing::debug!(outages = ?all, "read the outages of members");
        Ok(all)
    }
}
