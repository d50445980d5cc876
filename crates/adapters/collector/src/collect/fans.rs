//! Fan speeds and alarms from `/sys/class/hwmon`.

use super::{Collector, Round, Setup};
use crate::error::{CollectError, FirstError};
use crate::hwmon;
use crate::limits::SENSORS_MAX;
use crate::metrics::metrics;
use crate::root::Root;
use peermon_model::Unit::{None as NoUnit, Rpm};
use peermon_model::{Metric, Sample};

metrics! {
    SPEED = &Metric::gauge("fan.{}.speed", Rpm, "Fan speed.").prom("node_hwmon_fan_rpm", "", &[]);
    MIN = &Metric::gauge("fan.{}.speed.min", Rpm, "Speed below which the fan raises an alarm.").prom("node_hwmon_fan_min_rpm", "", &[]);
    ALARM = &Metric::gauge("fan.{}.alarm", NoUnit, "1 if the hardware reports that the fan is too slow, otherwise 0.").prom("node_hwmon_fan_alarm", "", &[]);
}

struct Fans(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Fans(setup.root.clone()))
}

impl Collector for Fans {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        let chips = hwmon::chips(&self.0);
        for fan in chips
            .iter()
            .flat_map(|chip| chip.sensors("fan"))
            .take(SENSORS_MAX)
        {
            for (property, metric) in [("input", SPEED), ("min", MIN), ("alarm", ALARM)] {
                let value = errors.check(hwmon::read(&fan.file(property))).flatten();
                out.extend(value.map(|value| fan.sample(metric, value)));
            }
        }
        errors.finish()
    }
}
