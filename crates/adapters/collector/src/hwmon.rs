//! Discovery and naming of the sensors in `/sys/class/hwmon`.
//!
//! The `hwmonN` numbers depend on the order in which drivers load, so chips are identified by their
//! device instead, using the same labels as node_exporter.

use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::{read_trimmed, read_value};
use peermon_host::sysfs::{entries, file_name, is_suspended, is_unavailable, numbered_entries};
use peermon_host::text::{Text, parse_u64};
use peermon_model::{Metric, Sample};
use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

/// The labels of a sensor's metrics.
pub(crate) const LABELS: &[&str] = &["chip", "sensor"];

/// A hardware monitoring chip.
pub(crate) struct Chip {
    /// The unique `chip` label, such as `platform_coretemp_0`.
    pub(crate) id: String,
    /// The driver's name for the chip, such as `coretemp`.
    pub(crate) name: Option<String>,
    /// The directory that contains the sensor files.
    dir: PathBuf,
}

/// Returns all chips, except those on suspended devices, which a read would wake.
pub(crate) fn chips(root: &Root) -> Vec<Chip> {
    let mut chips = Vec::new();
    let mut ids = HashSet::new();
    for (_, class_dir) in numbered_entries(&root.path("sys/class/hwmon"), "hwmon") {
        // Older drivers keep their files in the device's directory.
        let device = class_dir.join("device");
        let has_inputs = |dir: &Path| {
            entries(dir)
                .iter()
                .any(|file| file_name(file).ends_with("_input"))
        };
        let dir = if has_inputs(&class_dir) || !has_inputs(&device) {
            &class_dir
        } else {
            &device
        };
        let name = read_trimmed(&class_dir.join("name"))
            .or_else(|| read_trimmed(&dir.join("name")))
            .map(|name| sanitise(&name));

        // Several chips can share a device or a name, but duplicate series would fail a scrape.
        let mut id = device_id(&device)
            .or_else(|| name.clone())
            .unwrap_or_else(|| file_name(&class_dir));
        while !ids.insert(id.clone()) {
            id = format!("{id}_{}", file_name(&class_dir));
        }
        if !is_suspended(&device) {
            chips.push(Chip {
                id,
                name,
                dir: dir.clone(),
            });
        }
    }
    chips
}

impl Chip {
    /// Returns the sensors of one type, such as `temp` or `fan`, in numeric order.
    pub(crate) fn sensors(&self, kind: &str) -> Vec<Sensor<'_>> {
        let sensor = |file: PathBuf| {
            let name = file_name(&file).split_once('_')?.0.to_string();
            let number = parse_u64(name.strip_prefix(kind)?.as_bytes())?;
            Some((number, Sensor { chip: self, name }))
        };
        let sensors: BTreeMap<_, _> = entries(&self.dir).into_iter().filter_map(sensor).collect();
        sensors.into_values().collect()
    }
}

/// One input of a chip, such as `temp1`.
pub(crate) struct Sensor<'a> {
    chip: &'a Chip,
    /// The `sensor` label.
    pub(crate) name: String,
}

impl Sensor<'_> {
    /// Returns the path of a property such as `input` or `max`.
    pub(crate) fn file(&self, property: &str) -> PathBuf {
        self.chip.dir.join(format!("{}_{property}", self.name))
    }

    /// Returns a sample of a metric that has [`LABELS`].
    pub(crate) fn sample(&self, metric: &'static Metric, value: f64) -> Sample {
        Sample::labelled(metric, [&self.chip.id, &self.name], value)
    }
}

/// Reads a sensor file. I/O errors yield `None`, because drivers use them for unconnected inputs.
pub(crate) fn read(file: &Path) -> Result<Option<f64>, CollectError> {
    match read_value(file) {
        Ok(Some(bytes)) if !is_unavailable(&bytes) => {
            let text = Text {
                file,
                bytes: &bytes,
            };
            text.parse_f64(Some(bytes.trim_ascii()), "the value")
                .map(Some)
        }
        _ => Ok(None),
    }
}

/// Joins the last two components of the device's real path.
fn device_id(link: &Path) -> Option<String> {
    let device = link.canonicalize().ok()?;
    Some(format!(
        "{}_{}",
        sanitise(&file_name(device.parent()?)),
        sanitise(&file_name(&device))
    ))
}

fn sanitise(name: &str) -> String {
    let name = name
        .to_ascii_lowercase()
        .replace(|c: char| !c.is_ascii_alphanumeric() && c != ':', "_");
    name.trim_matches('_').into()
}
