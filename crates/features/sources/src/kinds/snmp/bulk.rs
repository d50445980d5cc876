//! Chooses how many rows to request at once.
//!
//! Some agents and firewalls drop a large response, which looks like packet loss.

/// The sizes to try, in rows.
const SIZES: [u32; 3] = [25, 5, 1];

/// The size of bulk requests during one poll. The next one starts afresh, so that a loss cannot slow it.
#[derive(Default)]
pub(super) struct BulkSize {
    /// An index into [`SIZES`].
    step: usize,
    /// Whether the agent has sent a full response of this size.
    is_proven: bool,
}

impl BulkSize {
    pub(super) fn rows(&self) -> u32 {
        SIZES[self.step]
    }

    pub(super) fn handle_response(&mut self, rows: usize) {
        self.is_proven |= rows >= self.rows() as usize;
    }

    /// Handles the `count`th timeout of one request. A single one is taken for packet loss if the
    /// size has worked before.
    pub(super) fn handle_timeout(&mut self, count: u32) {
        if !self.is_proven || count > 1 {
            self.reduce();
        }
    }

    pub(super) fn reduce(&mut self) {
        *self = BulkSize {
            step: (self.step + 1).min(SIZES.len() - 1),
            is_proven: false,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_lost_packet_does_not_reduce_a_size_that_worked() {
        let mut size = BulkSize::default();
        size.handle_response(25);
        size.handle_timeout(1);
        assert_eq!(size.rows(), 25);
        size.handle_timeout(2);
        assert_eq!(size.rows(), 5);
    }
}
