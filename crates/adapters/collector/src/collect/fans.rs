//! Fan speeds and alarms from `/sys/class/hwmon`.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::hwmon;
use crate::metrics::metrics;
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_model::Unit::{None as NoUnit, Rpm};
use peermon_model::{Metric, Sample};

metrics! {
    SPEED = &Metric::gauge("node_hwmon_fan_rpm", Rpm, "Fan speed.")
        .with_labels(hwmon::LABELS);
    MIN = &Metric::gauge("node_hwmon_fan_min_rpm", Rpm,
        "Speed below which the fan raises an alarm.")
        .with_labels(hwmon::LABELS);
    ALARM = &Metric::gauge("node_hwmon_fan_alarm", NoUnit,
        "1 if the hardware reports that the fan is too slow, otherwise 0.")
        .with_labels(hwmon::LABELS);
}

struct Fans(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Fans(setup.root.clone()))
}

impl Collector for Fans {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        let chips = hwmon::chips(&self.0);
        for fan in chips.iter().flat_map(|chip| chip.sensors("fan")) {
            for (property, metric) in [("input", SPEED), ("min", MIN), ("alarm", ALARM)] {
                let value = errors.check(hwmon::read(&fan.file(property))).flatten();
                out.extend(value.map(|value| fan.sample(metric, value)));
            }
        }
        errors.finish()
    }
}
