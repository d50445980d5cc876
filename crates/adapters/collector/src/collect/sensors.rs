//! Sensor names, temperature thresholds and cooling devices.
//!
//! These are separate from the temperatures, which are gossiped and so are read even when idle.

use super::{Collector, Round, Setup};
use crate::error::{CollectError, FirstError};
use crate::file::read_trimmed;
use crate::hwmon::{self, Chip};
use crate::limits::SENSORS_MAX;
use crate::metrics::metrics;
use crate::root::Root;
use crate::sysfs::numbered_entries;
use peermon_model::Unit::{Celsius, None as NoUnit};
use peermon_model::{Metric, Sample};

metrics! {
    CHIP = &Metric::gauge("sensor.{}.chip", NoUnit, "Always 1. The labels give the name of the sensor chip.").prom("node_hwmon_chip_names", "", &[]);
    LABEL = &Metric::gauge("sensor.{}.label", NoUnit, "Always 1. The labels describe what the sensor measures.").prom("node_hwmon_sensor_label", "", &[]);
    MAX = &Metric::gauge("sensor.{}.max", Celsius, "Highest normal temperature.").prom("node_hwmon_temp_max_celsius", "", &[]);
    CRITICAL = &Metric::gauge("sensor.{}.critical", Celsius, "Critical temperature.").prom("node_hwmon_temp_crit_celsius", "", &[]);
    HYSTERESIS = &Metric::gauge("sensor.{}.critical_clear", Celsius, "Temperature at which the critical alarm clears.").prom("node_hwmon_temp_crit_hyst_celsius", "", &[]);
    ALARM = &Metric::gauge("sensor.{}.critical_alarm", NoUnit, "Nonzero if the temperature is critical.").prom("node_hwmon_temp_crit_alarm_celsius", "", &[]);
    COOLING = &Metric::gauge("cooling.{}.state", NoUnit, "Current level of the cooling device.").prom("node_cooling_device_cur_state", "name", &[]);
    COOLING_MAX = &Metric::gauge("cooling.{}.state.max", NoUnit, "Highest level of the cooling device.").prom("node_cooling_device_max_state", "name", &[]);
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
        for chip in hwmon::chips(&self.0).iter().take(SENSORS_MAX) {
            push_names(chip, out);
            for sensor in chip.sensors("temp") {
                for (property, metric) in THRESHOLDS {
                    let value = errors.check(hwmon::read(&sensor.file(property))).flatten();
                    out.extend(value.map(|value| sensor.sample(metric, value / 1e3)));
                }
            }
        }

        for (number, dir) in numbered_entries(
            &self.0.path("sys/class/thermal"),
            "cooling_device",
            SENSORS_MAX,
        ) {
            let kind = read_trimmed(&dir.join("type")).unwrap_or_default();
            for (file, metric) in [("cur_state", COOLING), ("max_state", COOLING_MAX)] {
                let value = errors.check(hwmon::read(&dir.join(file))).flatten();
                out.extend(value.map(|value| Sample {
                    metric: peermon_model::MetricRef::Static(metric),
                    instance: Some(number.to_string().into()),
                    labels: Some([("type", kind.clone())].into()),
                    value,
                }));
            }
        }
        errors.finish()
    }
}

/// Appends the info series that dashboards join with readings to show readable names.
fn push_names(chip: &Chip, out: &mut Vec<Sample>) {
    out.extend(chip.name.clone().map(|name| Sample {
        metric: CHIP.into(),
        instance: Some(chip.id.as_str().into()),
        labels: Some([("chip", chip.id.clone()), ("chip_name", name)].into()),
        value: 1.0,
    }));
    for sensor in ["temp", "fan"]
        .into_iter()
        .flat_map(|kind| chip.sensors(kind))
    {
        if let Some(label) = read_trimmed(&sensor.file("label")) {
            let mut sample = sensor.sample(LABEL, 1.0);
            sample.labels = sample
                .labels
                .map(|labels| labels.iter().cloned().chain([("label", label)]).collect());
            out.push(sample);
        }
    }
}
