//! Clock synchronisation metrics, from `adjtimex(2)`.

use super::{Collector, Round, Setup};
use crate::metrics::{metrics, push};
use peermon_host::CollectError;
use peermon_host::adjtimex::read_raw;
use peermon_model::Unit::{Count, None as NoUnit, Ratio, Seconds};
use peermon_model::{Metric, Sample};

metrics! {
    SYNCHRONISED = &Metric::gauge("node_timex_sync_status", NoUnit,
        "1 if the clock is synchronised to a time source, otherwise 0.");
    OFFSET = &Metric::gauge("node_timex_offset_seconds", Seconds,
        "Clock offset at the last adjustment.");
    ERROR_MAX = &Metric::gauge("node_timex_maxerror_seconds", Seconds,
        "Maximum clock error, which grows until the next adjustment.");
    ERROR = &Metric::gauge("node_timex_estimated_error_seconds", Seconds,
        "Clock error estimated by the time service.");
    FREQUENCY = &Metric::gauge("node_timex_frequency_adjustment_ratio", Ratio,
        "Clock frequency adjustment factor, where 1 means no adjustment.");
    TAI = &Metric::gauge("node_timex_tai_offset_seconds", Seconds,
        "Offset between TAI and UTC, or 0 if it has not been set.");
    TICK = &Metric::gauge("node_timex_tick_seconds", Seconds, "Time between clock ticks.");
    TIME_CONSTANT = &Metric::gauge("node_timex_loop_time_constant", NoUnit,
        "Time constant of the phase-locked loop.");
    PPS_FREQUENCY = &Metric::gauge("node_timex_pps_frequency_hertz", Ratio,
        "Frequency offset measured from the pulse-per-second (PPS) signal.");
    PPS_STABILITY = &Metric::gauge("node_timex_pps_stability_hertz", Ratio,
        "Mean change of the PPS frequency offset.");
    PPS_JITTER = &Metric::gauge("node_timex_pps_jitter_seconds", Seconds,
        "Jitter of the PPS signal.");
    PPS_SHIFT = &Metric::gauge("node_timex_pps_shift_seconds", NoUnit,
        "Base-2 logarithm of the PPS calibration interval in seconds.");
    PPS_CALIBRATIONS = &Metric::counter("node_timex_pps_calibration_total", Count,
        "PPS calibration intervals.");
    PPS_ERRORS = &Metric::counter("node_timex_pps_error_total", Count, "PPS calibration errors.");
    PPS_JITTER_EXCEEDED = &Metric::counter("node_timex_pps_jitter_total", Count,
        "PPS pulses that exceeded the jitter limit.");
    PPS_STABILITY_EXCEEDED = &Metric::counter("node_timex_pps_stability_exceeded_total", Count,
        "PPS calibrations that exceeded the stability limit.");
}

/// `timex.freq` is in parts per million with a 16-bit fractional part.
const FREQUENCY_UNIT: f64 = 65_536.0 * 1e6;

struct Timex {
    is_host: bool,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Timex {
        is_host: setup.root.is_host(),
    })
}

impl Collector for Timex {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        if !self.is_host {
            return Ok(());
        }

        // A sandbox may forbid the call.
        let Some((state, timex)) = read_raw() else {
            return Ok(());
        };
        push_samples(out, state, &timex);
        Ok(())
    }
}

fn push_samples(out: &mut Vec<Sample>, state: i32, timex: &libc::timex) {
    let nano = timex.status & libc::STA_NANO != 0;
    let units_per_second = if nano { 1e9 } else { 1e6 };

    push(out, SYNCHRONISED, state != libc::TIME_ERROR);
    push(out, OFFSET, timex.offset as f64 / units_per_second);
    push(out, ERROR_MAX, timex.maxerror as f64 / 1e6);
    push(out, ERROR, timex.esterror as f64 / 1e6);
    push(out, FREQUENCY, 1.0 + timex.freq as f64 / FREQUENCY_UNIT);
    push(out, TAI, f64::from(timex.tai));
    push(out, TICK, timex.tick as f64 / 1e6);
    push(out, TIME_CONSTANT, timex.constant as f64);
    push(out, PPS_FREQUENCY, timex.ppsfreq as f64 / FREQUENCY_UNIT);
    push(out, PPS_STABILITY, timex.stabil as f64 / FREQUENCY_UNIT);
    push(out, PPS_JITTER, timex.jitter as f64 / units_per_second);
    push(out, PPS_SHIFT, f64::from(timex.shift));
    push(out, PPS_CALIBRATIONS, timex.calcnt as f64);
    push(out, PPS_ERRORS, timex.errcnt as f64);
    push(out, PPS_JITTER_EXCEEDED, timex.jitcnt as f64);
    push(out, PPS_STABILITY_EXCEEDED, timex.stbcnt as f64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_converted_to_base_units() {
        let (_, mut timex) = read_raw().expect("adjtimex is permitted");
        timex.offset = -1500;
        timex.maxerror = 250_000;
        timex.esterror = 40;
        timex.freq = 65_536 * 12;
        timex.tai = 37;
        timex.status = libc::STA_NANO;
        let values = |state, timex: &libc::timex| {
            let mut out = Vec::new();
            push_samples(&mut out, state, timex);
            out.iter().map(|s| s.value).collect::<Vec<_>>()
        };
        assert_eq!(
            values(libc::TIME_OK, &timex)[..6],
            [1.0, -1.5e-6, 0.25, 4e-5, 1.0 + 12e-6, 37.0]
        );

        timex.tick = 10_000;
        timex.constant = 7;
        timex.jitter = 500;
        timex.ppsfreq = 65_536 * 2;
        timex.stabil = 65_536;
        assert_eq!(
            values(libc::TIME_OK, &timex)[6..11],
            [0.01, 7.0, 2e-6, 1e-6, 5e-7]
        );

        timex.status = 0;
        assert_eq!(values(libc::TIME_ERROR, &timex)[..2], [0.0, -1.5e-3]);
    }
}
