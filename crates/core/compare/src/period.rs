//! The steps in which measurements are compared.

use peermon_model::Timestamp;
use std::ops::Range;
use std::time::Duration;

/// The steps of every period, which bounds the size of each node's answer.
pub(crate) const STEPS: usize = 20;
/// The interval at which GPUs and jobs are sampled.
const STEP_SECONDS_MIN: u64 = 2;
/// The shortest window with enough samples for a rate.
const RATE_SECONDS_MIN: u64 = 6;
/// The interval at which CPU clocks are read. The load must have been steady since then.
const CLOCK_AGE_SECONDS: u64 = 30;

/// A period of 20 equal steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    end: Timestamp,
    step: Duration,
}

impl Period {
    /// Returns the period that ends with `range`, and covers it in steps of whole seconds.
    pub fn covering(range: Range<Timestamp>) -> Period {
        let seconds = range.end.since(range.start).as_secs();
        Period {
            end: range.end.whole_millis(),
            step: Duration::from_secs(seconds.div_ceil(STEPS as u64).max(STEP_SECONDS_MIN)),
        }
    }

    /// Returns the length of a step.
    pub fn step(self) -> Duration {
        self.step
    }

    /// Returns the end of the first step, which is the start of a range query.
    pub fn first(self) -> Timestamp {
        self.end_of(0)
    }

    /// Returns the end of the last step.
    pub fn end(self) -> Timestamp {
        self.end
    }

    pub(crate) fn start_of(self, step: usize) -> Timestamp {
        self.end_of(step) - self.step
    }

    pub(crate) fn end_of(self, step: usize) -> Timestamp {
        self.end - self.step * (STEPS - 1 - step) as u32
    }

    /// Returns the step that ends closest to `time`, or `None` if that is outside the period.
    pub(crate) fn step_at(self, time: Timestamp) -> Option<usize> {
        let seconds = time.as_seconds() - self.first().as_seconds();
        let step = (seconds / self.step.as_secs_f64()).round();
        (0.0..STEPS as f64).contains(&step).then_some(step as usize)
    }

    /// Fills in the windows of a query, and the matchers that exclude scraped and pushed series.
    pub(crate) fn expand(self, template: &str) -> String {
        let step = self.step.as_secs();
        template
            .replace("$host", r#"job="node",pushed_by="""#)
            .replace("$step", &format!("{step}s"))
            .replace("$rate", &format!("{}s", step.max(RATE_SECONDS_MIN)))
            .replace("$steady", &format!("{}s", step + CLOCK_AGE_SECONDS))
    }
}
