//! Detects a path that delivers small packets and drops larger ones.

/// Smaller packets fit any real path, so their loss has another cause.
const SIZE_MIN: usize = 256;
/// Consecutive losses that are unlikely to be random.
const LOSSES_MIN: u8 = 8;

/// The losses on one link since a packet of similar size was last acknowledged.
#[derive(Debug, Default)]
pub(crate) struct BlackHoleDetector {
    smallest_lost: Option<u16>,
    /// Counts only after a smaller packet has arrived. Earlier losses may be due to an outage.
    losses: u8,
    smaller_acked: bool,
}

impl BlackHoleDetector {
    pub(crate) fn on_lost(&mut self, bytes: usize) {
        if bytes >= SIZE_MIN {
            self.smallest_lost = Some(self.smallest_lost.unwrap_or(u16::MAX).min(bytes as u16));
            self.losses = self.losses.saturating_add(self.smaller_acked.into());
        }
    }

    pub(crate) fn on_acked(&mut self, bytes: usize) {
        match self.smallest_lost {
            Some(lost) if bytes < lost.into() => self.smaller_acked = true,
            _ => *self = Self::default(),
        }
    }

    /// Returns the smallest payload size that is consistently lost, in bytes.
    pub(crate) fn blocked_size(&self) -> Option<usize> {
        let confirmed = self.losses >= LOSSES_MIN;
        self.smallest_lost.filter(|_| confirmed).map(usize::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loss_that_depends_on_size_is_reported() {
        let mut detector = BlackHoleDetector::default();
        (900..910).for_each(|bytes| detector.on_lost(bytes));
        assert_eq!(detector.blocked_size(), None, "nothing arrives");

        detector.on_acked(80);
        assert_eq!(detector.blocked_size(), None, "an outage has ended");

        (900..910).for_each(|bytes| detector.on_lost(bytes));
        assert_eq!(detector.blocked_size(), Some(900));

        detector.on_acked(905);
        assert_eq!(detector.blocked_size(), None);
    }
}
