//! Software RAID status, from `/proc/mdstat`.

use super::{Collector, Round, Setup};
use crate::CollectError;
use crate::file::PolledFile;
use crate::limits::RAID_ARRAYS_MAX;
use crate::metrics::{metrics, push, push_instance};
use crate::text::{Text, lossy_str, parse_f64, parse_u64, split_fields};
use peermon_model::Unit::{Count, None as NoUnit, Ratio};
use peermon_model::{Metric, Sample};
use std::sync::Arc;

metrics! {
    DEGRADED_ALL = &Metric::gauge("raid.degraded", Count, "Number of degraded arrays.");
    ACTIVE = &Metric::gauge("raid.{}.active", NoUnit, "1 if the array is active, otherwise 0.").prom("node_md_state", "device", &[("state", "active")]);
    REQUIRED = &Metric::gauge("raid.{}.disks.required", Count, "Number of disks that the array should have.").prom("node_md_disks_required", "device", &[]);
    DISKS_ACTIVE = &Metric::gauge("raid.{}.disks.active", Count, "Number of active disks in the array.").prom("node_md_disks", "device", &[("state", "active")]);
    DISKS_FAILED = &Metric::gauge("raid.{}.disks.failed", Count, "Number of failed disks in the array.").prom("node_md_disks", "device", &[("state", "failed")]);
    DISKS_SPARE = &Metric::gauge("raid.{}.disks.spare", Count, "Number of spare disks in the array.").prom("node_md_disks", "device", &[("state", "spare")]);
    DEGRADED = &Metric::gauge("raid.{}.degraded", Count, "Number of disks missing from the array.").prom("node_md_degraded", "device", &[]);
    SYNC = &Metric::gauge("raid.{}.sync", Ratio, "Progress of the current recovery, resync, reshape or check. Absent if none is running.");
}

struct Raid {
    file: PolledFile,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Raid {
        file: setup.polled_file("proc/mdstat"),
    })
}

impl Collector for Raid {
    fn collect(&mut self, _: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        self.file
            .read_optional()?
            .map_or(Ok(()), |text| read(&text, out))
    }
}

/// One array of `/proc/mdstat`.
struct Array {
    name: Arc<str>,
    active: bool,
    failed: u64,
    spare: u64,
    listed: u64,
    /// Required and active disks. Arrays without redundancy do not report these.
    counts: Option<(u64, u64)>,
    sync: Option<f64>,
}

fn read(text: &Text<'_>, out: &mut Vec<Sample>) -> Result<(), CollectError> {
    let mut arrays: Vec<Array> = Vec::new();
    for line in text.lines() {
        let indented = line.first().is_some_and(u8::is_ascii_whitespace);
        if !indented && line.starts_with(b"md") {
            if arrays.len() == RAID_ARRAYS_MAX {
                break;
            }
            arrays.push(parse_array(text, line)?);
        } else if let Some(array) = arrays.last_mut().filter(|_| indented) {
            array.counts = array
                .counts
                .or_else(|| split_fields(line).find_map(parse_counts));
            array.sync = array.sync.or_else(|| parse_sync_progress(line));
        }
    }

    let mut degraded = 0;
    for array in &arrays {
        let (required, active) = array.counts.unwrap_or((array.listed, array.listed));
        let missing = required.saturating_sub(active);
        degraded += u64::from(missing > 0);
        push_instance(out, ACTIVE, &array.name, array.active);
        for (metric, value) in [
            (REQUIRED, required),
            (DISKS_ACTIVE, active),
            (DISKS_FAILED, array.failed),
            (DISKS_SPARE, array.spare),
            (DEGRADED, missing),
        ] {
            push_instance(out, metric, &array.name, value);
        }
        array
            .sync
            .into_iter()
            .for_each(|s| push_instance(out, SYNC, &array.name, s));
    }

    if !arrays.is_empty() {
        push(out, DEGRADED_ALL, degraded);
    }
    Ok(())
}

/// Parses a line such as `md0 : active raid1 sdb1[1](F) sda1[0]`.
fn parse_array(text: &Text<'_>, line: &[u8]) -> Result<Array, CollectError> {
    let mut parts = line.splitn(2, |b| *b == b':');
    let id = parts.next().unwrap_or_default().trim_ascii();
    let rest = parts.next().ok_or_else(|| {
        text.parse_error(Some(line), "a line", "an array name followed by a colon")
    })?;
    let disks = split_fields(rest).filter(|w| w.contains(&b'['));
    let marked = |mark: &[u8]| disks.clone().filter(|d| d.ends_with(mark)).count() as u64;
    let (failed, spare) = (marked(b"(F)"), marked(b"(S)"));
    Ok(Array {
        name: lossy_str(id).into(),
        active: split_fields(rest).next() == Some(b"active"),
        listed: (disks.count() as u64).saturating_sub(failed + spare),
        failed,
        spare,
        counts: None,
        sync: None,
    })
}

/// Parses required and active disk counts such as `[2/1]`.
fn parse_counts(field: &[u8]) -> Option<(u64, u64)> {
    let inner = field.strip_prefix(b"[")?.strip_suffix(b"]")?;
    let mut parts = inner.splitn(2, |b| *b == b'/');
    Some((parse_u64(parts.next()?)?, parse_u64(parts.next()?)?))
}

/// Parses a line such as `[==>..] recovery = 12.6% (37043392/292945152) finish=127.5min`.
fn parse_sync_progress(line: &[u8]) -> Option<f64> {
    let is_syncing =
        split_fields(line).any(|w| matches!(w, b"recovery" | b"resync" | b"reshape" | b"check"));
    let percent = split_fields(line).find_map(|w| parse_f64(w.strip_suffix(b"%")?))?;
    (is_syncing && (0.0..=100.0).contains(&percent)).then_some(percent / 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn collect(mdstat: &str) -> Vec<(String, f64)> {
        let mut out = Vec::new();
        read(
            &Text {
                file: Path::new("mdstat"),
                bytes: mdstat.as_bytes(),
            },
            &mut out,
        )
        .expect("valid mdstat");
        out.iter()
            .map(|s| (s.name().into_owned(), s.value))
            .collect()
    }

    #[test]
    fn raid0_is_not_reported_as_degraded() {
        let raid0 = collect(
            "Personalities : [raid0]\nmd1 : active raid0 sdb[1] sda[0]\n      1000 blocks super \
             1.2 512k chunks\n\n",
        );
        assert!(
            raid0.contains(&("raid.md1.disks.required".into(), 2.0))
                && raid0.contains(&("raid.degraded".into(), 0.0))
        );
        assert_eq!(collect("Personalities : \nunused devices: <none>\n"), []);
    }
}
