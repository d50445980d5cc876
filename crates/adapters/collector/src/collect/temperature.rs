//! Temperatures from hwmon sensors and thermal zones.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::hwmon;
use crate::metrics::{metrics, push_labelled_opt, push_opt, vital};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::numbered_entries;
use peermon_model::{Metric, Sample, Unit::Celsius};
use std::ops::Range;
use std::path::Path;

metrics! {
    HOTTEST = vital("temperature.max");
    SENSOR = &Metric::gauge("node_hwmon_temp_celsius", Celsius,
        "Temperature reported by the sensor.")
        .with_labels(hwmon::LABELS);
    ZONE = &Metric::gauge("node_thermal_zone_temp", Celsius, "Temperature of the thermal zone.")
        .with_labels(&["zone", "type"]);
}

/// Range of valid readings. Unconnected inputs report values such as -128, -62 or 127.5.
const PLAUSIBLE_CELSIUS: Range<f64> = -40.0..125.0;

struct Temperature(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Temperature(setup.root.clone()))
}

impl Collector for Temperature {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        let mut read_celsius = |file: &Path| {
            let celsius = errors.check(hwmon::read(file))?? / 1e3;
            PLAUSIBLE_CELSIUS.contains(&celsius).then_some(celsius)
        };

        let mut samples = Vec::new();
        for sensor in hwmon::chips(&self.0)
            .iter()
            .flat_map(|chip| chip.sensors("temp"))
        {
            if read_trimmed(&sensor.file("fault")).is_none_or(|fault| fault == "0") {
                samples.extend(
                    read_celsius(&sensor.file("input")).map(|value| sensor.sample(SENSOR, value)),
                );
            }
        }
        for (number, dir) in numbered_entries(&self.0.path("sys/class/thermal"), "thermal_zone") {
            let kind = read_trimmed(&dir.join("type")).unwrap_or_default();
            let labels = [number.to_string(), kind].into();
            push_labelled_opt(&mut samples, ZONE, &labels, read_celsius(&dir.join("temp")));
        }

        let hottest = samples.iter().map(|sample| sample.value).reduce(f64::max);
        out.append(&mut samples);
        push_opt(out, HOTTEST, hottest);
        errors.finish()
    }
}
