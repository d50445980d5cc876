//! Fan speeds and alarms from `/sys/class/hwmon`.

use super::temperature::chip_name;
use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::{read_trimmed, read_value};
use crate::limits::SENSORS_MAX;
use crate::metrics::{metrics, push_instance};
use crate::root::Root;
use crate::sysfs::{entries, file_name, is_suspended};
use crate::text::Text;
use peermon_model::{
    Metric, Sample,
    Unit::{None as NoUnit, Rpm},
};
use std::path::Path;
use std::sync::Arc;

metrics! {
    SPEED = &Metric::gauge("fan.{}.speed", Rpm, "Fan speed.").prom("node_hwmon_fan_rpm", "", &[]);
    ALARM = &Metric::gauge("fan.{}.alarm", NoUnit, "1 if the hardware reports that the fan is too slow, otherwise 0.").prom("node_hwmon_fan_alarm", "", &[]);
}

struct Fans(Root);

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Fans(setup.root.clone()))
}

impl Collector for Fans {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        read_all(&self.0, out)
    }
}

fn read_all(root: &Root, out: &mut Vec<Sample>) -> Result<(), CollectError> {
    let mut chips = entries(&root.path("sys/class/hwmon"));
    chips.retain(|chip| !is_suspended(&chip.join("device")));
    let fans = chips.iter().flat_map(|chip| {
        entries(chip)
            .into_iter()
            .filter_map(move |f| Some((chip, fan_name(&f)?)))
    });

    for (chip, fan) in fans.take(SENSORS_MAX) {
        let input = chip.join(format!("{fan}_input"));
        // Reading an unconnected fan fails with a driver-specific error.
        let Ok(Some(bytes)) = read_value(&input) else {
            continue;
        };
        let rpm = Text {
            file: &input,
            bytes: &bytes,
        }
        .parse_u64(Some(bytes.trim_ascii()), "the fan speed")?;

        let instance: Arc<str> = format!("{}.{fan}", file_name(chip)).into();
        let labels: Arc<[_]> = [("chip", chip_name(chip)), ("sensor", fan.clone())].into();
        let alarm = read_trimmed(&chip.join(format!("{fan}_alarm"))).map(|a| u64::from(a != "0"));
        for (metric, value) in [(SPEED, Some(rpm)), (ALARM, alarm)] {
            let Some(value) = value else { continue };
            push_instance(out, metric, &instance, value);
            if let Some(sample) = out.last_mut() {
                sample.labels = Some(Arc::clone(&labels));
            }
        }
    }
    Ok(())
}

/// Returns `fan2` for a file named `fan2_input`, or `None` if the file is not a fan input.
fn fan_name(input: &Path) -> Option<String> {
    let name = file_name(input).strip_suffix("_input")?.to_string();
    crate::text::parse_u64(name.strip_prefix("fan")?.as_bytes())?;
    Some(name)
}
