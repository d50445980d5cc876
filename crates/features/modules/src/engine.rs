//! The interface that each kind of module implements.

use crate::output::Outputs;
use peermon_model::{Instant, Point, Timestamp};

/// The code of a module. An error is the reason to disable it.
pub(crate) trait Engine {
    /// Sets the parameters, in the order of the manifest.
    fn set_params(&mut self, params: Vec<f64>) -> Result<(), String>;

    fn handle_samples(
        &mut self,
        points: &[Point],
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String>;

    /// Does the work of one second.
    fn handle_tick(
        &mut self,
        time: Timestamp,
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String>;
}
