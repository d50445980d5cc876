//! Queries to another program, which may take longer than a round.

use crate::executor::{Outcome, TimeoutExecutor, Timeouts};
use crate::limits::{BACKGROUND_WAIT, COLLECTOR_TIMEOUT};
use peermon_host::Root;

/// A query that runs on its own thread, which starts with the first run.
pub(crate) struct Background<S> {
    executor: TimeoutExecutor<(), S, (), ()>,
    /// `None` while the query runs.
    state: Option<S>,
}

impl<S: Send + 'static> Background<S> {
    /// Creates a query that stores its result in `state`. `work` must not panic.
    pub(crate) fn new(name: &'static str, root: &Root, state: S, work: fn(&mut S, &())) -> Self {
        // Wait longer for fixtures, so that tests get the result in the first round.
        let wait = if root.is_host() {
            BACKGROUND_WAIT
        } else {
            COLLECTOR_TIMEOUT / 2
        };
        let timeouts = Timeouts {
            task: wait,
            total: wait,
            stuck_max: 1,
        };
        Background {
            executor: TimeoutExecutor::new(name, work, timeouts),
            state: Some(state),
        }
    }

    /// Starts the query unless it is running, and waits briefly for it.
    pub(crate) fn start(&mut self) {
        let Some(state) = self.state.take() else {
            return;
        };
        if let Some(((), Outcome::Done { state, .. } | Outcome::NotRun { state, .. })) =
            self.executor.run(vec![((), state)], &()).pop()
        {
            self.state = Some(state);
        }
    }

    /// Returns the state, or `None` while the query runs.
    pub(crate) fn finished(&mut self) -> Option<&mut S> {
        if let Some(((), state)) = self.executor.take_recovered().pop() {
            self.state = Some(state);
        }
        self.state.as_mut()
    }
}
