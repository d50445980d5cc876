//! Block device throughput, latency and utilisation, from `/proc/diskstats`.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::error::FirstError;
use crate::limits::{DISK_SATURATED, DISKS_MAX};
use crate::metrics::{metrics, push_labelled_opt, push_opt, vital};
use crate::rate::{RateTracker, max_opt, per_second, time_ratio};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::PolledFile;
use peermon_host::text::{Text, lossy_str, split_fields};
use peermon_model::Unit::{Bytes, BytesPerSecond, Count, PerSecond, Ratio, Seconds};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::HashMap;
use std::sync::Arc;

metrics! {
    BUSIEST = vital("disk.busy");
    BUSY = &Metric::gauge("peermon_disk_device_busy_ratio", Ratio,
        "Fraction of the last interval during which the disk had I/O in progress.")
        .with_labels(&["device"]);
    READ_RATE = &Metric::gauge("peermon_disk_read_bytes_per_second", BytesPerSecond,
        "Bytes read per second.")
        .with_labels(&["device"]);
    WRITE_RATE = &Metric::gauge("peermon_disk_write_bytes_per_second", BytesPerSecond,
        "Bytes written per second.")
        .with_labels(&["device"]);
    READS_RATE = &Metric::gauge("peermon_disk_reads_per_second", PerSecond,
        "Reads completed per second.")
        .with_labels(&["device"]);
    WRITES_RATE = &Metric::gauge("peermon_disk_writes_per_second", PerSecond,
        "Writes completed per second.")
        .with_labels(&["device"]);
    LATENCY = &Metric::gauge("peermon_disk_latency_seconds", Seconds,
        "Mean latency of the reads and writes completed in the last interval.")
        .with_labels(&["device"]);
    READS = &Metric::counter("node_disk_reads_completed_total", Count, "Reads completed.")
        .with_labels(&["device"]);
    READS_MERGED = &Metric::counter("node_disk_reads_merged_total", Count,
        "Read requests merged with adjacent requests.")
        .with_labels(&["device"]);
    READ_BYTES = &Metric::counter("node_disk_read_bytes_total", Bytes, "Bytes read.")
        .with_labels(&["device"]);
    READ_SECONDS = &Metric::counter("node_disk_read_time_seconds_total", Seconds,
        "Total time spent on reads.")
        .with_labels(&["device"]);
    WRITES = &Metric::counter("node_disk_writes_completed_total", Count, "Writes completed.")
        .with_labels(&["device"]);
    WRITES_MERGED = &Metric::counter("node_disk_writes_merged_total", Count,
        "Write requests merged with adjacent requests.")
        .with_labels(&["device"]);
    WRITE_BYTES = &Metric::counter("node_disk_written_bytes_total", Bytes, "Bytes written.")
        .with_labels(&["device"]);
    WRITE_SECONDS = &Metric::counter("node_disk_write_time_seconds_total", Seconds,
        "Total time spent on writes.")
        .with_labels(&["device"]);
    IN_FLIGHT = &Metric::gauge("node_disk_io_now", Count, "Number of I/O requests in progress.")
        .with_labels(&["device"]);
    BUSY_SECONDS = &Metric::counter("node_disk_io_time_seconds_total", Seconds,
        "Time during which the disk had I/O in progress.")
        .with_labels(&["device"]);
    WEIGHTED = &Metric::counter("node_disk_io_time_weighted_seconds_total", Seconds,
        "I/O time weighted by the number of requests in progress.")
        .with_labels(&["device"]);
    DISCARDS = &Metric::counter("node_disk_discards_completed_total", Count, "Discards completed.")
        .with_labels(&["device"]);
    FLUSHES = &Metric::counter("node_disk_flush_requests_total", Count, "Flushes completed.")
        .with_labels(&["device"]);
    DISCARDS_MERGED = &Metric::counter("node_disk_discards_merged_total", Count,
        "Discard requests merged with adjacent requests.")
        .with_labels(&["device"]);
    DISCARD_SECTORS = &Metric::counter("node_disk_discarded_sectors_total", Count,
        "512-byte sectors discarded.")
        .with_labels(&["device"]);
    DISCARD_SECONDS = &Metric::counter("node_disk_discard_time_seconds_total", Seconds,
        "Total time spent on discards.")
        .with_labels(&["device"]);
    FLUSH_SECONDS = &Metric::counter("node_disk_flush_requests_time_seconds_total", Seconds,
        "Total time spent on flushes.")
        .with_labels(&["device"]);
}

/// `/proc/diskstats` always counts 512-byte sectors, regardless of the hardware.
const SECTOR_BYTES: f64 = 512.0;

/// Number of required columns after the device name. Newer kernels have up to [`COLUMNS`].
const COLUMNS_MIN: usize = 11;
const COLUMNS: usize = 17;

/// Column index, metric, and factor that converts the column to base units.
const VALUES: [(usize, &&Metric, f64); COLUMNS] = [
    (0, &READS, 1.0),
    (1, &READS_MERGED, 1.0),
    (2, &READ_BYTES, SECTOR_BYTES),
    (3, &READ_SECONDS, 1e-3),
    (4, &WRITES, 1.0),
    (5, &WRITES_MERGED, 1.0),
    (6, &WRITE_BYTES, SECTOR_BYTES),
    (7, &WRITE_SECONDS, 1e-3),
    (8, &IN_FLIGHT, 1.0),
    (9, &BUSY_SECONDS, 1e-3),
    (10, &WEIGHTED, 1e-3),
    (11, &DISCARDS, 1.0),
    (12, &DISCARDS_MERGED, 1.0),
    (13, &DISCARD_SECTORS, 1.0),
    (14, &DISCARD_SECONDS, 1e-3),
    (15, &FLUSHES, 1.0),
    (16, &FLUSH_SECONDS, 1e-3),
];
const BUSY_COLUMN: usize = 9;
/// Columns used to calculate rates, in the order of [`Counters`].
const RATE_COLUMNS: [usize; 7] = [2, 6, BUSY_COLUMN, 0, 4, 3, 7];
/// Sectors read, sectors written, busy time, reads, writes, read time and write time. Times are in
/// milliseconds.
type Counters = [u64; RATE_COLUMNS.len()];

struct Disks {
    file: PolledFile,
    root: Root,
    devices: HashMap<Arc<str>, Device>,
    cap: DeviceCap,
}

struct Device {
    name: Arc<str>,
    labels: LabelValues,
    kind: DeviceKind,
    /// The busy time in milliseconds, as of the previous round.
    busy_time: RateTracker<u64>,
    /// The counters when the device's series were last refreshed.
    previous: RateTracker<Counters>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum DeviceKind {
    /// A whole disk.
    Disk,
    /// A device-mapper or RAID device, whose I/O is also counted on the underlying disks.
    Stacked,
    /// A partition, RAM disk, loop device or similar.
    Ignored,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Disks {
        file: setup.polled_file("proc/diskstats"),
        root: setup.root.clone(),
        devices: HashMap::new(),
        cap: DeviceCap::new(DISKS_MAX),
    })
}

impl Collector for Disks {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.file.read_optional()? else {
            return Ok(());
        };

        let mut errors = FirstError::default();
        let mut listed = Vec::with_capacity(self.devices.len());
        for line in text.lines() {
            let mut fields = split_fields(line).skip(2);
            let id = fields
                .next()
                .ok_or_else(|| text.parse_error(Some(line), "a line", "device statistics"));
            let Some(id) = errors.check(id).map(lossy_str) else {
                continue;
            };
            let device = self.devices.remove(&*id).unwrap_or_else(|| Device {
                kind: classify(&self.root, &id),
                labels: [&id].into(),
                name: id.into(),
                busy_time: RateTracker::default(),
                previous: RateTracker::default(),
            });
            listed.push((device, fields));
        }
        listed.sort_by_key(|(device, _)| device.kind);

        let mut readings = Vec::new();
        for (device, fields) in &mut listed {
            if device.kind != DeviceKind::Ignored
                && let Some((columns, count)) =
                    errors.check(parse_columns(&text, &device.name, fields))
                && !is_unattached(&device.name, &columns)
            {
                readings.push(Reading {
                    busy: device.busy(round.now, columns[BUSY_COLUMN]),
                    device,
                    columns,
                    count,
                });
            }
        }

        if round.with_details {
            let conditions = readings.iter().map(|r| (&r.device.labels, r.condition()));
            let selected = self.cap.select(round.now, conditions);
            for (reading, has_series) in readings.iter_mut().zip(selected) {
                if has_series {
                    let columns = &reading.columns[..reading.count];
                    reading.device.push_samples(columns, round.now, out);
                }
            }
        }
        let disks = readings
            .iter()
            .filter(|r| r.device.kind == DeviceKind::Disk);
        push_opt(out, BUSIEST, disks.map(|r| r.busy).fold(None, max_opt));

        self.devices.clear();
        for (device, _) in listed {
            self.devices.insert(Arc::clone(&device.name), device);
        }
        errors.finish()
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

/// One line of `/proc/diskstats`.
struct Reading<'a> {
    device: &'a mut Device,
    columns: [u64; COLUMNS],
    /// Number of columns that the kernel provides.
    count: usize,
    busy: Option<f64>,
}

impl Reading<'_> {
    fn condition(&self) -> Condition {
        if self.busy >= Some(DISK_SATURATED) {
            Condition::Suspect
        } else {
            Condition::Healthy
        }
    }
}

/// Returns whether the device is one that the kernel creates although nothing is attached.
fn is_unattached(name: &str, columns: &[u64]) -> bool {
    ["nbd", "sr"].iter().any(|prefix| is_numbered(name, prefix))
        && columns.iter().all(|value| *value == 0)
}

impl Device {
    /// Returns the fraction of time since the previous round that the device was busy.
    fn busy(&mut self, now: Instant, milliseconds: u64) -> Option<f64> {
        let (seconds, old) = self.busy_time.replace(now, milliseconds)?;
        time_ratio(old as f64 / 1e3, milliseconds as f64 / 1e3, seconds)
    }

    /// Appends the counters and rates.
    fn push_samples(&mut self, columns: &[u64], now: Instant, out: &mut Vec<Sample>) {
        for (column, metric, scale) in VALUES {
            push_labelled_opt(
                out,
                metric,
                &self.labels,
                columns.get(column).map(|value| *value as f64 * scale),
            );
        }

        let new = RATE_COLUMNS.map(|column| columns[column]);
        if let Some((seconds, old)) = self.previous.replace(now, new) {
            self.push_rates(&old, &new, seconds, out);
        }
    }

    /// Appends the rates over `seconds`.
    fn push_rates(&self, old: &Counters, new: &Counters, seconds: f64, out: &mut Vec<Sample>) {
        let rate = |i: usize| per_second(old[i], new[i], seconds);
        let busy = time_ratio(old[2] as f64 / 1e3, new[2] as f64 / 1e3, seconds);
        push_labelled_opt(
            out,
            READ_RATE,
            &self.labels,
            rate(0).map(|s| s * SECTOR_BYTES),
        );
        push_labelled_opt(
            out,
            WRITE_RATE,
            &self.labels,
            rate(1).map(|s| s * SECTOR_BYTES),
        );
        push_labelled_opt(out, BUSY, &self.labels, busy);
        push_labelled_opt(out, READS_RATE, &self.labels, rate(3));
        push_labelled_opt(out, WRITES_RATE, &self.labels, rate(4));
        push_labelled_opt(out, LATENCY, &self.labels, latency(old, new));
    }
}

/// Returns the mean latency in seconds, or `None` if no request completed or a counter was reset.
fn latency(old: &Counters, new: &Counters) -> Option<f64> {
    let delta = |i: usize| new[i].checked_sub(old[i]);
    let completed = delta(3)?
        .checked_add(delta(4)?)
        .filter(|completed| *completed > 0)?;
    Some(delta(5)?.checked_add(delta(6)?)? as f64 / 1e3 / completed as f64)
}

fn parse_columns<'a>(
    text: &Text<'_>,
    device: &str,
    mut fields: impl Iterator<Item = &'a [u8]>,
) -> Result<([u64; COLUMNS], usize), CollectError> {
    let mut columns = [0; COLUMNS];
    for (i, column) in columns.iter_mut().enumerate() {
        let field = fields.next();
        if field.is_none() && i >= COLUMNS_MIN {
            return Ok((columns, i));
        }
        *column = text.parse_u64(field, format_args!("{device} column {}", i + 1))?;
    }
    Ok((columns, COLUMNS))
}

/// Classifies a device. Partitions are recognised by their absence from `/sys/block`, or by name if
/// sysfs is unavailable.
fn classify(root: &Root, device: &str) -> DeviceKind {
    if ["loop", "ram", "zram", "fd"]
        .iter()
        .any(|p| is_numbered(device, p))
    {
        return DeviceKind::Ignored;
    }

    let blocks = root.path("sys/block");
    // sysfs replaces `/` in device names with `!`.
    let is_whole_device = if blocks.is_dir() {
        blocks.join(device.replace('/', "!")).exists()
    } else {
        !is_partition_name(device)
    };
    match is_whole_device {
        false => DeviceKind::Ignored,
        true if is_numbered(device, "dm-") || is_numbered(device, "md") => DeviceKind::Stacked,
        true => DeviceKind::Disk,
    }
}

fn is_numbered(device: &str, prefix: &str) -> bool {
    device
        .strip_prefix(prefix)
        .is_some_and(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()))
}

/// Returns whether the name has a form such as `sda1`, `nvme0n1p2` or `mmcblk0p1`.
fn is_partition_name(device: &str) -> bool {
    let stem = device.trim_end_matches(|c: char| c.is_ascii_digit());
    if stem.len() == device.len() {
        return false;
    }
    ["sd", "hd", "vd", "xvd", "dasd"]
        .iter()
        .any(|prefix| stem.starts_with(prefix))
        || stem
            .strip_suffix('p')
            .is_some_and(|disk| disk.ends_with(|c: char| c.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_averages_completed_requests() {
        let counters =
            |reads, writes, read_ms, write_ms| [0, 0, 0, reads, writes, read_ms, write_ms];
        let old = counters(10, 20, 100, 400);
        assert_eq!(
            latency(&old, &counters(14, 26, 120, 480)),
            Some(0.01),
            "10 operations in 100 ms"
        );
        assert_eq!(latency(&old, &old), None, "no completed requests");
        assert_eq!(
            latency(&old, &counters(1, 30, 110, 500)),
            None,
            "counter reset"
        );
    }

    #[test]
    fn partitions_are_recognised_by_name() {
        for (device, partition) in [
            ("sda", false),
            ("sda1", true),
            ("sdp1", true),
            ("dasda1", true),
            ("xvdb12", true),
            ("nvme0n1", false),
            ("nvme0n1p2", true),
            ("mmcblk0", false),
            ("mmcblk0p1", true),
            ("md127", false),
            ("dm-3", false),
        ] {
            assert_eq!(is_partition_name(device), partition, "{device}");
        }
    }
}
