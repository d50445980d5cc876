//! Software RAID status, from `/proc/mdstat`.

use super::{Collector, Round, Setup};
use crate::cap::{Condition, DeviceCap};
use crate::error::FirstError;
use crate::limits::RAID_ARRAYS_MAX;
use crate::metrics::{metrics, push, push_labelled};
use peermon_host::CollectError;
use peermon_host::file::PolledFile;
use peermon_host::text::{Text, lossy_str, parse_f64, parse_u64, split_fields};
use peermon_model::Unit::{Count, None as NoUnit, Ratio};
use peermon_model::{LabelValues, Metric, Sample};

metrics! {
    DEGRADED_ALL = &Metric::gauge("peermon_raid_degraded", Count, "Number of degraded arrays.");
    STATE = &Metric::gauge("node_md_state", NoUnit,
        "1 if the array is in this state, otherwise 0.")
        .with_labels(&["device", "state"]);
    REQUIRED = &Metric::gauge("node_md_disks_required", Count,
        "Number of disks that the array should have.")
        .with_labels(&["device"]);
    DISKS = &Metric::gauge("node_md_disks", Count,
        "Number of active, failed and spare disks in the array.")
        .with_labels(&["device", "state"]);
    DEGRADED = &Metric::gauge("node_md_degraded", Count, "Number of disks missing from the array.")
        .with_labels(&["device"]);
    SYNC = &Metric::gauge("peermon_raid_sync_ratio", Ratio,
        "Progress of the current recovery, resync, reshape or check. Absent if none is running.")
        .with_labels(&["device"]);
}

struct Raid {
    file: PolledFile,
    cap: DeviceCap,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Raid {
        file: setup.polled_file("proc/mdstat"),
        cap: DeviceCap::new(RAID_ARRAYS_MAX),
    })
}

impl Collector for Raid {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let Some(text) = self.file.read_optional()? else {
            return Ok(());
        };
        let mut errors = FirstError::default();
        let arrays = parse(&text, &mut errors);

        let labels: Vec<LabelValues> = arrays.iter().map(|array| [&array.name].into()).collect();
        let conditions = arrays.iter().map(Array::condition);
        let selected = self.cap.select(round.now, labels.iter().zip(conditions));
        for (array, has_series) in arrays.iter().zip(selected) {
            if has_series {
                array.push_samples(out);
            }
        }
        if !arrays.is_empty() {
            let degraded = arrays.iter().filter(|array| array.is_degraded()).count();
            push(out, DEGRADED_ALL, degraded as u64);
        }
        errors.finish()
    }

    fn omitted(&self) -> usize {
        self.cap.omitted()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Active,
    Inactive,
    Recovering,
    Resyncing,
    Checking,
    /// The array has lost more disks than its redundancy allows.
    Broken,
}

/// The `state` label of each state. node_exporter has none for a broken array.
const STATES: [(State, &str); 5] = [
    (State::Active, "active"),
    (State::Inactive, "inactive"),
    (State::Recovering, "recovering"),
    (State::Resyncing, "resync"),
    (State::Checking, "check"),
];

/// One array of `/proc/mdstat`.
struct Array {
    name: String,
    state: State,
    failed: u64,
    spare: u64,
    listed: u64,
    /// Required and active disks. Arrays without redundancy do not report these.
    counts: Option<(u64, u64)>,
    sync: Option<f64>,
}

impl Array {
    /// Applies one of the indented lines that follow the array's first line.
    fn parse_details(&mut self, line: &[u8]) {
        self.counts = self
            .counts
            .or_else(|| split_fields(line).find_map(parse_counts));
        self.sync = self.sync.or_else(|| parse_sync_progress(line));
        // An operation that has not started yet appears as `resync=DELAYED`.
        for field in line.split(|b| b.is_ascii_whitespace() || *b == b'=') {
            match field {
                b"recovery" | b"recover" => self.state = State::Recovering,
                b"resync" => self.state = State::Resyncing,
                b"check" => self.state = State::Checking,
                _ => {}
            }
        }
    }

    /// Returns the numbers of required and active disks.
    fn disks(&self) -> (u64, u64) {
        match self.state {
            State::Inactive => (0, 0),
            _ => self
                .counts
                .unwrap_or((self.listed + self.failed, self.listed)),
        }
    }

    fn is_degraded(&self) -> bool {
        let (required, active) = self.disks();
        active < required || self.state == State::Broken
    }

    fn condition(&self) -> Condition {
        if self.is_degraded() {
            Condition::Faulty
        } else if self.state == State::Active {
            Condition::Healthy
        } else {
            Condition::Suspect
        }
    }

    fn push_samples(&self, out: &mut Vec<Sample>) {
        let name = self.name.as_str();
        for (state, label) in STATES {
            push_labelled(out, STATE, &[name, label].into(), self.state == state);
        }

        let (required, active) = self.disks();
        let labels = [name].into();
        push_labelled(out, REQUIRED, &labels, required);
        for (state, count) in [
            ("active", active),
            ("failed", self.failed),
            ("spare", self.spare),
        ] {
            push_labelled(out, DISKS, &[name, state].into(), count);
        }
        push_labelled(out, DEGRADED, &labels, required.saturating_sub(active));
        if let Some(progress) = self.sync {
            push_labelled(out, SYNC, &labels, progress);
        }
    }
}

fn parse(text: &Text<'_>, errors: &mut FirstError) -> Vec<Array> {
    let mut arrays = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.find(|line| line.starts_with(b"md")) {
        let Some(mut array) = errors.check(parse_array(text, line)) else {
            continue;
        };
        while let Some(details) = lines.next_if(|line| line[0].is_ascii_whitespace()) {
            array.parse_details(details);
        }
        arrays.push(array);
    }
    arrays
}

/// Parses a line such as `md0 : active raid1 sdb1[1](F) sda1[0]`.
fn parse_array(text: &Text<'_>, line: &[u8]) -> Result<Array, CollectError> {
    let mut parts = line.splitn(2, |b| *b == b':');
    let id = parts.next().unwrap_or_default().trim_ascii();
    let rest = parts.next().ok_or_else(|| {
        text.parse_error(Some(line), "a line", "an array name followed by a colon")
    })?;
    let disks = split_fields(rest).filter(|w| w.contains(&b'['));
    let marked = |mark: &[u8]| {
        disks
            .clone()
            .filter(|d| d.windows(mark.len()).any(|flag| flag == mark))
            .count() as u64
    };
    let failed = marked(b"(F)");
    let spare = marked(b"(S)");
    Ok(Array {
        name: lossy_str(id).into(),
        state: match split_fields(rest).next() {
            Some(b"active") => State::Active,
            Some(b"broken") => State::Broken,
            _ => State::Inactive,
        },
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
    use crate::metrics::value_of;
    use peermon_host::Root;
    use peermon_model::Instant;

    fn collect(mdstat: &str) -> Vec<Sample> {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("proc")).expect("a directory");
        std::fs::write(dir.path().join("proc/mdstat"), mdstat).expect("a file");
        let root = Root::at(dir.path(), |_| Err(std::io::ErrorKind::NotFound.into()));
        let setup = Setup::new(&root, []);

        let mut out = Vec::new();
        make(&setup)
            .collect(&Round::new(Instant::ZERO, &setup), &mut out)
            .expect("valid mdstat");
        out
    }

    #[test]
    fn raid0_is_not_reported_as_degraded() {
        let raid0 = collect(
            "Personalities : [raid0]\nmd1 : active raid0 sdb[1] sda[0]\n      1000 blocks super \
             1.2 512k chunks\n\n",
        );
        assert_eq!(
            value_of(&raid0, "node_md_disks_required{device=md1}"),
            Some(2.0)
        );
        assert_eq!(value_of(&raid0, "peermon_raid_degraded"), Some(0.0));
        assert_eq!(collect("Personalities : \nunused devices: <none>\n"), []);
    }
}
