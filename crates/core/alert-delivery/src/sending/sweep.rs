//! Chooses the alerts whose plans a round looks at again.
//!
//! A plan also depends on the time and the cluster table, so it can change although the log has not. Among very many alerts,
//! each round takes only a part, or it would cost more than their messages. Every plan is checked again before it is sent.

use crate::log::Log;
use std::ops::Bound;

/// A round looks at this many alerts, or at as many as it takes to finish in [`ROUNDS_MAX`] rounds.
const ALERTS_PER_ROUND: usize = 500;
const ROUNDS_MAX: usize = 20;

/// Which alerts to plan, besides those that have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    None,
    Round,
    All,
}

/// A range of alert IDs.
pub(crate) type Ids = (Bound<String>, Bound<String>);

#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The last alert of the previous round, unless that has reached the end.
    after: Option<String>,
}

impl Sweep {
    /// Returns the IDs to plan, if any. Those of successive rounds follow each other without a gap.
    pub(super) fn advance(&mut self, extent: Extent, log: &Log) -> Option<Ids> {
        match extent {
            Extent::None => None,
            Extent::All => Some((Bound::Unbounded, Bound::Unbounded)),
            Extent::Round => {
                let start = self.after.take().map_or(Bound::Unbounded, Bound::Excluded);
                let count = ALERTS_PER_ROUND.max(log.alerts().len().div_ceil(ROUNDS_MAX));
                let mut rest = log.alerts_in((start.clone(), Bound::Unbounded));
                self.after = rest.nth(count).cloned();
                let end = self.after.clone();
                Some((start, end.map_or(Bound::Unbounded, Bound::Included)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Site, fired};
    use std::sync::Arc;

    #[test]
    fn rounds_reach_every_alert_once() {
        for (count, rounds) in [(0, 1), (ALERTS_PER_ROUND, 1), (1_700, 4)] {
            let episodes = Vec::from_iter((0..count).map(|number| {
                let mut episode = fired(1, number as u64);
                Arc::make_mut(&mut episode.alert).id = number.to_string();
                episode
            }));
            let log = Site::of(1).log(&episodes);
            assert_eq!(log.alerts().len(), count);

            let mut sweep = Sweep::default();
            let ranges = (0..rounds).filter_map(|_| sweep.advance(Extent::Round, &log));
            let seen = Vec::from_iter(ranges.flat_map(|ids| log.alerts_in(ids)));
            assert_eq!(seen, Vec::from_iter(log.alerts()));
            assert_eq!(sweep.after, None);
        }
    }
}
