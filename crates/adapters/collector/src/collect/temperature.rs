//! Temperatures from hwmon sensors and thermal zones.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::{read_trimmed, read_value};
use crate::limits::SENSORS_MAX;
use crate::metrics::{metrics, push, push_instance, vital};
use crate::rate::max_opt;
use crate::root::Root;
use crate::sysfs::{entries, file_name, is_suspended};
use crate::text::Text;
use peermon_model::{Metric, Sample, Unit::Celsius};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

metrics! {
    HOTTEST = vital("temperature.max");
    SENSOR = &Metric::gauge("temperature.{}", Celsius, "Temperature reported by the sensor.").prom("node_hwmon_temp_celsius", "", &[]);
    ZONE = &Metric::gauge("temperature.zone.{}", Celsius, "Temperature of the thermal zone.").prom("node_thermal_zone_temp", "zone", &[]);
}

/// Range of valid readings. Unconnected inputs report values such as -128, -62 or 127.5.
const PLAUSIBLE_CELSIUS: Range<f64> = -40.0..125.0;

struct Temperature(Root);

/// A temperature input and the series that it feeds.
struct Sensor {
    metric: &'static Metric,
    instance: Arc<str>,
    labels: Arc<[(&'static str, String)]>,
    input: PathBuf,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Temperature(setup.root.clone()))
}

impl Collector for Temperature {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        read_all(&self.0, out)
    }
}

fn read_all(root: &Root, out: &mut Vec<Sample>) -> Result<(), CollectError> {
    let mut sensors = hwmon_sensors(&root.path("sys/class/hwmon"));
    sensors.extend(thermal_zones(&root.path("sys/class/thermal")));
    sensors.truncate(SENSORS_MAX);

    let mut hottest: Option<f64> = None;
    for sensor in sensors {
        let Some(celsius) = read_celsius(&sensor.input)? else {
            continue;
        };
        push_instance(out, sensor.metric, &sensor.instance, celsius);
        if let Some(sample) = out.last_mut() {
            sample.labels = Some(sensor.labels);
        }
        hottest = max_opt(hottest, Some(celsius));
    }

    hottest.into_iter().for_each(|h| push(out, HOTTEST, h));
    Ok(())
}

/// Reads a sensor. Returns `None` if the reading is unavailable or implausible.
fn read_celsius(input: &Path) -> Result<Option<f64>, CollectError> {
    // Reading a suspended or unconnected sensor fails with a driver-specific error.
    let Ok(Some(bytes)) = read_value(input) else {
        return Ok(None);
    };
    let text = Text {
        file: input,
        bytes: &bytes,
    };
    let millidegrees = text.parse_f64(Some(bytes.trim_ascii()), "temperature")?;
    Ok(Some(millidegrees / 1000.0).filter(|c| PLAUSIBLE_CELSIUS.contains(c)))
}

fn hwmon_sensors(dir: &Path) -> Vec<Sensor> {
    let mut sensors = Vec::new();
    for chip in entries(dir)
        .into_iter()
        .filter(|chip| !is_suspended(&chip.join("device")))
    {
        let chip_name = chip_name(&chip);
        for input in entries(&chip)
            .into_iter()
            .filter(|f| is_input(&file_name(f)))
        {
            let sensor = file_name(&input).trim_end_matches("_input").to_string();
            if read_trimmed(&chip.join(format!("{sensor}_fault"))).is_some_and(|f| f == "1") {
                continue;
            }
            sensors.push(Sensor {
                metric: SENSOR,
                instance: format!("{}.{sensor}", file_name(&chip)).into(),
                labels: Arc::new([("chip", chip_name.clone()), ("sensor", sensor)]),
                input,
            });
        }
    }
    sensors
}

/// Returns node_exporter's `chip` label, which joins the bus and device: `platform_coretemp_0`.
pub(super) fn chip_name(chip: &Path) -> String {
    let link_name = |link: PathBuf| fs::read_link(link).ok().map(|target| file_name(&target));
    let device = link_name(chip.join("device"));
    let name = match (link_name(chip.join("device/subsystem")), device) {
        (Some(bus), Some(device)) => format!("{bus}_{device}"),
        (None, Some(device)) => device,
        _ => file_name(chip),
    };
    name.to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

fn thermal_zones(dir: &Path) -> Vec<Sensor> {
    let zone = |path: PathBuf| {
        let number = file_name(&path).strip_prefix("thermal_zone")?.to_string();
        let kind = read_trimmed(&path.join("type")).unwrap_or_default();
        let labels = Arc::new([("type", kind)]);
        Some(Sensor {
            metric: ZONE,
            instance: number.into(),
            labels,
            input: path.join("temp"),
        })
    };
    entries(dir).into_iter().filter_map(zone).collect()
}

fn is_input(file: &str) -> bool {
    file.strip_prefix("temp")
        .and_then(|f| f.strip_suffix("_input"))
        .is_some_and(|n| n.parse::<u32>().is_ok())
}
