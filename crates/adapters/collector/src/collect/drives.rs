//! Drive health information available without privileges. The `smart` collector has the rest.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::limits::DISKS_MAX;
use crate::metrics::{metrics, push_labelled};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use peermon_host::sysfs::{entries, file_name, numbered_entries};
use peermon_model::Unit::{Count, None as NoUnit, Ratio};
use peermon_model::{LabelValues, Metric, Sample};
use std::path::Path;

metrics! {
    NVME_INFO = &Metric::gauge("node_nvme_info", NoUnit,
        "Always 1. The labels describe the NVMe drive.")
        .with_labels(&["device", "firmware_revision", "model", "serial", "state"]);
    LIVE = &Metric::gauge("peermon_drive_live", NoUnit,
        "1 if the drive is operational, otherwise 0.")
        .with_labels(&["device"]);
    ERRORS = &Metric::counter("peermon_drive_errors_total", Count,
        "Requests to the SCSI or SATA drive that failed.")
        .with_labels(&["device"]);
    TIMEOUTS = &Metric::counter("peermon_drive_timeouts_total", Count,
        "Requests to the SCSI or SATA drive that timed out.")
        .with_labels(&["device"]);
    WORN = &Metric::gauge("peermon_drive_worn_ratio", Ratio,
        "Estimated fraction of the eMMC device's lifetime used, in steps of 0.1.")
        .with_labels(&["device"]);
}

struct Drives {
    root: Root,
    cap: DeviceCap,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Drives {
        root: setup.root.clone(),
        cap: DeviceCap::new(DISKS_MAX),
    })
}

impl Collector for Drives {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut drives = Vec::new();
        for (number, dir) in numbered_entries(&self.root.path("sys/class/nvme"), "nvme") {
            let mut samples = Vec::new();
            read_nvme(&format!("nvme{number}"), &dir, &mut samples);
            drives.push(samples);
        }
        for disk in entries(&self.root.path("sys/block")) {
            let mut samples = Vec::new();
            read_scsi_or_mmc(&disk, &mut samples);
            drives.push(samples);
        }
        drives.retain(|samples| !samples.is_empty());

        let conditions = drives
            .iter()
            .map(|samples| (&samples[0].labels, condition(samples)));
        let selected = self.cap.select(round.now, conditions);
        for (samples, has_series) in drives.into_iter().zip(selected) {
            if has_series {
                out.extend(samples);
            }
        }
        Ok(())
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

/// Judges a drive by its samples. Errors are not a sign, because healthy drives count the commands
/// that they do not support.
fn condition(samples: &[Sample]) -> Condition {
    let value = |metric| Some(samples.iter().find(|s| s.metric.is(metric))?.value);
    if value(LIVE) == Some(0.0) {
        Condition::Faulty
    } else if value(TIMEOUTS) > Some(0.0) {
        Condition::Suspect
    } else {
        Condition::Healthy
    }
}

fn read_nvme(device: &str, dir: &Path, out: &mut Vec<Sample>) {
    let read = |file: &str| read_trimmed(&dir.join(file)).unwrap_or_default();
    let state = read("state");
    push_labelled(out, LIVE, &[device].into(), state == "live");
    let info = [
        device.into(),
        read("firmware_rev"),
        read("model"),
        read("serial"),
        state,
    ];
    push_labelled(out, NVME_INFO, &info.into(), 1.0);
}

/// Appends samples for a SCSI, SATA or eMMC device. Other devices are ignored.
fn read_scsi_or_mmc(disk: &Path, out: &mut Vec<Sample>) {
    let name = file_name(disk);
    let scsi = name.starts_with("sd");
    let mmc = name.starts_with("mmcblk");
    if !(scsi || mmc) {
        return;
    }

    let device = LabelValues::from([name]);
    let read = |file: &str| read_trimmed(&disk.join("device").join(file));
    if scsi {
        let state = read("state");
        state
            .into_iter()
            .for_each(|s| push_labelled(out, LIVE, &device, s == "running"));
        for (file, metric) in [("ioerr_cnt", ERRORS), ("iotmo_cnt", TIMEOUTS)] {
            read(file)
                .and_then(|w| parse_hex(&w))
                .into_iter()
                .for_each(|n| push_labelled(out, metric, &device, n));
        }
    } else if let Some(estimates) = read("life_time") {
        // There is one estimate per cell type: 0x01 means up to 10% used, 0x0a up to 100%, 0x0b
        // exceeded, and 0 unknown.
        let worst = estimates
            .split_whitespace()
            .filter_map(parse_hex)
            .filter(|n| (1..=11).contains(n))
            .max();
        worst
            .into_iter()
            .for_each(|n| push_labelled(out, WORN, &device, (n as f64 / 10.0).min(1.0)));
    }
}

fn parse_hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text.strip_prefix("0x")?, 16).ok()
}
