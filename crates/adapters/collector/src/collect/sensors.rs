//! Sensor names, temperature thresholds and cooling devices.
//!
//! These are separate from the temperatures, which are gossiped and so are read even when idle.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::hwmon::{self, Chip};
use crate::metrics::{metrics, push_labelled, push_labelled_opt};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::numbered_entries;
use peermon_model::Unit::{Celsius, None as NoUnit};
use peermon_model::{Metric, Sample};

metrics! {
    CHIP = &Metric::gauge("node_hwmon_chip_names", NoUnit,
        "Always 1. The labels give the name of the sensor chip.")
        .with_labels(&["chip", "chip_name"]);
    LABEL = &Metric::gauge("node_hwmon_sensor_label", NoUnit,
        "Always 1. The labels describe what the sensor measures.")
        .with_labels(&["chip", "sensor", "label"]);
    MAX = &Metric::gauge("node_hwmon_temp_max_celsius", Celsius, "Highest normal temperature.")
        .with_labels(hwmon::LABELS);
    CRITICAL = &Metric::gauge("node_hwmon_temp_crit_celsius", Celsius, "Critical temperature.")
        .with_labels(hwmon::LABELS);
    HYSTERESIS = &Metric::gauge("node_hwmon_temp_crit_hyst_celsius", Celsius,
        "Temperature at which the critical alarm clears.")
        .with_labels(hwmon::LABELS);
    ALARM = &Metric::gauge("node_hwmon_temp_crit_alarm_celsius", NoUnit,
        "Nonzero if the temperature is critical.")
        .with_labels(hwmon::LABELS);
    COOLING = &Metric::gauge("node_cooling_device_cur_state", NoUnit,
        "Current level of the cooling device.")
        .with_labels(&["name", "type"]);
    COOLING_MAX = &Metric::gauge("node_cooling_device_max_state", NoUnit,
        "Highest level of the cooling device.")
        .with_labels(&["name", "type"]);
}

/// Properties in thousandths. node_exporter scales the alarm flag like a temperature, too.
const THRESHOLDS: [(&str, &&Metric); 4] = [
    ("max", &MAX),
    ("crit", &CRITICAL),
    ("crit_hyst", &HYSTERESIS),
    ("crit_alarm", &ALARM),
];

struct Sensors(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Sensors(setup.root.clone()))
}

impl Collector for Sensors {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        for chip in &hwmon::chips(&self.0) {
            push_names(chip, out);
            for sensor in chip.sensors("temp") {
                for (property, metric) in THRESHOLDS {
                    let value = errors.check(hwmon::read(&sensor.file(property))).flatten();
                    out.extend(value.map(|value| sensor.sample(metric, value / 1e3)));
                }
            }
        }

        for (number, dir) in numbered_entries(&self.0.path("sys/class/thermal"), "cooling_device") {
            let kind = read_trimmed(&dir.join("type")).unwrap_or_default();
            let labels = [number.to_string(), kind].into();
            for (file, metric) in [("cur_state", COOLING), ("max_state", COOLING_MAX)] {
                let value = errors.check(hwmon::read(&dir.join(file))).flatten();
                push_labelled_opt(out, metric, &labels, value);
            }
        }
        errors.finish()
    }
}

/// Appends the info series that dashboards join with readings to show readable names.
fn push_names(chip: &Chip, out: &mut Vec<Sample>) {
    if let Some(name) = &chip.name {
        push_labelled(out, CHIP, &[&chip.id, name].into(), 1.0);
    }
    for sensor in ["temp", "fan"]
        .into_iter()
        .flat_map(|kind| chip.sensors(kind))
    {
        if let Some(label) = read_trimmed(&sensor.file("label")) {
            push_labelled(out, LABEL, &[&chip.id, &sensor.name, &label].into(), 1.0);
        }
    }
}
