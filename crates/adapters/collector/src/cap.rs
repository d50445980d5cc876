//! Limits the number of devices that have their own series, without hiding a fault.

use crate::limits::{UNHEALTHY_DEVICES_MAX, UNHEALTHY_HOLD};
use peermon_model::{Instant, LabelValues};
use std::collections::HashMap;

/// How urgently a device needs its own series, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Condition {
    /// An alert rule or a probe may report the device.
    Faulty,
    /// The device may soon be faulty, or was recently.
    Suspect,
    Healthy,
}

/// Selects the devices that have series.
///
/// These are the first `max` devices, plus those that are not healthy. An unhealthy device never
/// displaces another, and keeps its series for [`UNHEALTHY_HOLD`] after it recovers, so that series
/// do not come and go with a fault.
pub(crate) struct DeviceCap {
    max: usize,
    /// When each device beyond `max` was last unhealthy.
    unhealthy_at: HashMap<LabelValues, Instant>,
    omitted: usize,
}

impl DeviceCap {
    pub(crate) fn new(max: usize) -> Self {
        DeviceCap {
            max,
            unhealthy_at: HashMap::new(),
            omitted: 0,
        }
    }

    /// Returns whether each of `devices`, which are in order of preference, has series.
    pub(crate) fn select<'a>(
        &mut self,
        now: Instant,
        devices: impl Iterator<Item = (&'a LabelValues, Condition)>,
    ) -> Vec<bool> {
        self.unhealthy_at
            .retain(|_, at| now.since(*at) < UNHEALTHY_HOLD);

        let mut selected = Vec::new();
        let mut extra = Vec::new();
        for (index, (labels, condition)) in devices.enumerate() {
            selected.push(index < self.max);
            if index < self.max {
                continue;
            }
            if condition != Condition::Healthy {
                self.unhealthy_at.insert(labels.clone(), now);
            }
            if self.unhealthy_at.contains_key(labels) {
                extra.push((condition, index));
            }
        }

        extra.sort_unstable();
        for (_, index) in extra.into_iter().take(UNHEALTHY_DEVICES_MAX) {
            selected[index] = true;
        }
        self.omitted = selected.iter().filter(|selected| !**selected).count();
        selected
    }

    /// Returns the number of devices that the last selection left out.
    pub(crate) fn omitted(&self) -> usize {
        self.omitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Condition::{Faulty, Healthy, Suspect};

    fn select(cap: &mut DeviceCap, now: Instant, conditions: &[Condition]) -> Vec<bool> {
        let labels: Vec<LabelValues> = (0..conditions.len())
            .map(|index| [index.to_string()].into())
            .collect();
        cap.select(now, labels.iter().zip(conditions.iter().copied()))
    }

    #[test]
    fn faulty_device_displaces_none_and_stays_after_it_recovers() {
        let mut cap = DeviceCap::new(1);
        let start = Instant::ZERO;
        for (now, last, expected) in [
            (start, Healthy, false),
            (start, Faulty, true),
            (start + UNHEALTHY_HOLD / 2, Healthy, true),
            (start + UNHEALTHY_HOLD, Healthy, false),
        ] {
            let selected = select(&mut cap, now, &[Healthy, Healthy, last]);
            assert_eq!(selected, [true, false, expected]);
            assert_eq!(cap.omitted(), if expected { 1 } else { 2 });
        }
    }

    #[test]
    fn suspect_devices_do_not_hide_a_faulty_one() {
        let mut cap = DeviceCap::new(0);
        let mut conditions = vec![Suspect; UNHEALTHY_DEVICES_MAX + 4];
        conditions.push(Faulty);

        let selected = select(&mut cap, Instant::ZERO, &conditions);
        assert_eq!(selected.last(), Some(&true));
        assert_eq!(cap.omitted(), 5);
    }
}
