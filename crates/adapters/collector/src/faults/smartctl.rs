//! Reads the health of drives with `smartctl`, without waking them or keeping them awake.

use super::drives::{self, Drive};
use super::one_line;
use crate::file::read_trimmed;
use crate::root::Root;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Interval for NVMe drives, and between calls of [`Poller::poll`].
pub(crate) const INTERVAL: Duration = Duration::from_mins(1);
/// Interval for SATA and SAS disks, on which a query can stall other requests.
const DISK_INTERVAL: Duration = Duration::from_mins(10);
/// Interval for a hard disk that has done no I/O. A query can restart the timer that spins it down.
const IDLE_DISK_INTERVAL: Duration = Duration::from_hours(24);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The output for a SATA disk has about 15 KB.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Searched after `PATH`, which lacks them for an ordinary user.
const DIRECTORIES: [&str; 2] = ["/usr/sbin", "/usr/local/sbin"];
/// The attributes 5, 187, 197 and 198. Some SSDs use those numbers for something else.
const BAD_SECTOR_ATTRIBUTES: [&str; 4] = [
    "Reallocated_Sector_Ct",
    "Reported_Uncorrect",
    "Current_Pending_Sector",
    "Offline_Uncorrectable",
];
/// The meaning of each bit of an NVMe drive's critical warning.
const CRITICAL_WARNINGS: [&str; 5] = [
    "few spare blocks are left",
    "its temperature is out of range",
    "its reliability is degraded",
    "it has become read-only",
    "its power-loss protection has failed",
];

/// The health of all drives.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) lacks_smartctl: bool,
    /// By the name in `/dev`.
    pub(crate) drives: BTreeMap<String, DriveReport>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct DriveReport {
    /// The last reading, which remains while the drive sleeps or does not answer.
    pub(crate) health: Option<Health>,
    /// Why the last query failed.
    pub(crate) error: Option<String>,
}

/// What a drive says about itself. `None` is a value that it does not report.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Health {
    pub(crate) serial: Option<String>,
    /// Why the drive considers itself failing, if it does.
    pub(crate) failure: Option<String>,
    /// Bad sectors, or an NVMe drive's media errors.
    pub(crate) media_errors: Option<u64>,
    /// The fraction of its rated endurance that is used, which can exceed 1.
    pub(crate) worn: Option<f64>,
    pub(crate) celsius: Option<f64>,
}

#[derive(PartialEq, Debug)]
pub(crate) enum Answer {
    Health(Health),
    Asleep,
    /// The drive has no SMART, like the volume of a RAID controller.
    Unsupported,
    Failed(String),
}

/// Queries each drive when it is due.
pub(crate) struct Poller {
    root: Root,
    /// `None` searches for it.
    program: Option<PathBuf>,
    drives: BTreeMap<String, Polled>,
    pub(crate) survey: Survey,
}

#[derive(Default)]
struct Polled {
    identity: String,
    /// The time of the last query, and the sectors that the drive had transferred by then.
    last: Option<(Instant, Option<u64>)>,
    /// A query that was killed and has not exited. No other starts until it has.
    stuck: Option<Child>,
    report: DriveReport,
}

impl Poller {
    pub(crate) fn new(root: &Root) -> Poller {
        Poller {
            root: root.clone(),
            program: None,
            drives: BTreeMap::new(),
            survey: Survey::default(),
        }
    }

    /// Updates the survey. Blocks for up to 30 s for each drive.
    pub(crate) fn poll(&mut self, now: Instant) {
        let program = self.program.clone().or_else(find_program);
        let mut previous = std::mem::take(&mut self.drives);
        for drive in drives::list(&self.root) {
            let known = previous.remove(&drive.name);
            let mut polled = known
                .filter(|p| p.identity == drive.identity)
                .unwrap_or_default();
            polled.identity.clone_from(&drive.identity);
            if let Some(program) = &program {
                polled.update(now, program, &self.root, &drive);
            }
            self.drives.insert(drive.name, polled);
        }

        let reports = self
            .drives
            .iter()
            .map(|(name, p)| (name.clone(), p.report.clone()));
        self.survey = Survey {
            lacks_smartctl: program.is_none(),
            drives: reports.collect(),
        };
    }
}

impl Polled {
    fn update(&mut self, now: Instant, program: &Path, root: &Root, drive: &Drive) {
        self.stuck
            .take_if(|child| !matches!(child.try_wait(), Ok(None)));
        let sectors = drive.block.as_deref().and_then(hard_disk_sectors);
        let is_due = self.last.is_none_or(|(at, before)| {
            let interval = match drive.block {
                None => Duration::ZERO,
                Some(_) if sectors.is_some() && sectors == before => IDLE_DISK_INTERVAL,
                Some(_) => DISK_INTERVAL,
            };
            now.duration_since(at) >= interval
        });
        if !is_due || self.stuck.is_some() {
            return;
        }

        self.last = Some((now, sectors));
        let output = self.run(program, &root.path("dev").join(&drive.name));
        let failed = |error| Answer::Failed(format!("smartctl: {error}"));
        self.report.error = None;
        match output.map_or_else(failed, |output| parse(&output)) {
            Answer::Health(health) => self.report.health = Some(health),
            Answer::Failed(error) => self.report.error = Some(one_line(&error)),
            Answer::Asleep | Answer::Unsupported => {}
        }
    }

    /// Returns the output. The exit status is also set for a failing drive, so it is ignored.
    fn run(&mut self, program: &Path, device: &Path) -> io::Result<Vec<u8>> {
        let mut child = Command::new(program)
            .args(["-j", "-n", "standby", "-i", "-H", "-A"])
            .arg(device)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let output = read_output(&mut child);
        // This also ends a program that closed its output and kept running.
        child.kill().ok();
        if output.is_ok() {
            child.wait()?;
        } else {
            self.stuck = Some(child);
        }
        output
    }
}

fn read_output(child: &mut Child) -> io::Result<Vec<u8>> {
    let mut pipe = child.stdout.take().expect("the output is piped");
    let deadline = Instant::now() + TIMEOUT;
    let mut output = Vec::new();
    let mut buffer = [0; 4096];
    while output.len() < OUTPUT_BYTES_MAX {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        let wait = || poll(&mut [PollFd::new(&pipe, PollFlags::IN)], Some(&left));
        if rustix::io::retry_on_intr(wait)? == 0 {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match pipe.read(&mut buffer)? {
            0 => return Ok(output),
            length => output.extend_from_slice(&buffer[..length]),
        }
    }
    Err(io::ErrorKind::FileTooLarge.into())
}

fn find_program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(DIRECTORIES.map(PathBuf::from));
    let mut candidates = directories.map(|directory| directory.join("smartctl"));
    candidates.find(|file| file.is_absolute() && file.is_file())
}

/// Returns the sectors read and written, if the disk rotates.
fn hard_disk_sectors(block: &Path) -> Option<u64> {
    read_trimmed(&block.join("queue/rotational")).filter(|flag| flag == "1")?;
    let stat = read_trimmed(&block.join("stat"))?;
    let field = |index| stat.split_whitespace().nth(index)?.parse::<u64>().ok();
    Some(field(2)?.wrapping_add(field(6)?))
}

pub(crate) fn parse(output: &[u8]) -> Answer {
    let Ok(json) = serde_json::from_slice::<Value>(output) else {
        return Answer::Failed("smartctl printed no JSON, which needs version 7.0 or later".into());
    };
    let Some(has_passed) = json["smart_status"]["passed"].as_bool() else {
        return parse_without_status(&json);
    };

    let nvme = &json["nvme_smart_health_information_log"];
    let bits = nvme["critical_warning"].as_u64().unwrap_or(0);
    let warnings = CRITICAL_WARNINGS.iter().enumerate();
    let warnings = Vec::from_iter(
        warnings
            .filter(|(bit, _)| bits >> bit & 1 == 1)
            .map(|w| *w.1),
    );
    let failure = if warnings.is_empty() {
        (!has_passed).then(|| "its SMART self-assessment failed".to_string())
    } else {
        Some(warnings.join(", "))
    };

    let attributes = json["ata_smart_attributes"]["table"]
        .as_array()
        .into_iter()
        .flatten();
    let bad_sectors = attributes
        .filter(|attribute| {
            BAD_SECTOR_ATTRIBUTES
                .iter()
                .any(|name| attribute["name"] == *name)
        })
        .filter_map(|attribute| attribute["raw"]["value"].as_u64())
        .reduce(u64::saturating_add);
    let percent_used = [
        &nvme["percentage_used"],
        &json["scsi_percentage_used_endurance_indicator"],
        &json["endurance_used"]["current_percent"],
    ];
    Answer::Health(Health {
        serial: json["serial_number"].as_str().map(one_line),
        failure,
        media_errors: (nvme["media_errors"].as_u64())
            .or(bad_sectors)
            .or(json["scsi_grown_defect_list"].as_u64()),
        worn: percent_used
            .into_iter()
            .find_map(Value::as_f64)
            .map(|p| p / 100.0),
        celsius: json["temperature"]["current"].as_f64(),
    })
}

fn parse_without_status(json: &Value) -> Answer {
    let messages = json["smartctl"]["messages"]
        .as_array()
        .into_iter()
        .flatten();
    let messages = Vec::from_iter(messages.filter_map(|message| message["string"].as_str()));
    if messages
        .iter()
        .any(|text| text.starts_with("Device is in "))
    {
        Answer::Asleep
    } else if json["smart_support"]["available"] == false {
        Answer::Unsupported
    } else {
        let message = messages
            .first()
            .unwrap_or(&"smartctl reported no health status");
        Answer::Failed(message.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::tests::Machine;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt;

    fn answer(json: &Value) -> Answer {
        parse(json.to_string().as_bytes())
    }

    fn message(text: &str) -> Value {
        json!({"smartctl": {"messages": [{"string": text}]}})
    }

    #[test]
    fn output_is_parsed() {
        let nvme = json!({
            "smart_status": {"passed": false},
            "nvme_smart_health_information_log":
                {"critical_warning": 5, "percentage_used": 101, "media_errors": 2},
        });
        let expected = Health {
            failure: Some("few spare blocks are left, its reliability is degraded".into()),
            media_errors: Some(2),
            worn: Some(1.01),
            ..Health::default()
        };
        assert_eq!(answer(&nvme), Answer::Health(expected));

        let attribute = |name, value| json!({"name": name, "raw": {"value": value}});
        let table = [
            attribute("Reallocated_Sector_Ct", 8),
            attribute("Host_Reads_GiB", 900),
        ];
        let ata =
            json!({"smart_status": {"passed": true}, "ata_smart_attributes": {"table": table}});
        let expected = Health {
            media_errors: Some(8),
            ..Health::default()
        };
        assert_eq!(answer(&ata), Answer::Health(expected));

        assert_eq!(
            answer(&message("Device is in STANDBY mode, exit(2)")),
            Answer::Asleep
        );
        assert_eq!(
            answer(&json!({"smart_support": {"available": false}})),
            Answer::Unsupported
        );
        assert_eq!(
            answer(&message("Permission denied")),
            Answer::Failed("Permission denied".into())
        );
        assert!(matches!(
            parse(b"=======> UNRECOGNIZED OPTION: j"),
            Answer::Failed(_)
        ));
    }

    #[test]
    fn idle_hard_disk_is_left_alone_and_keeps_its_reading_while_asleep() {
        let machine = Machine::new();
        machine.write("sys/block/sda/queue/rotational", "1");
        machine.write("sys/block/sda/stat", "1 0 8 0 1 0 8");
        machine.write("answer", r#"{"smart_status": {"passed": false}}"#);
        // Another test's fork can hold a file open that this process wrote, and prevent its exec.
        machine.write(
            "script",
            "#!/bin/sh\ncd ${0%/*}; echo $* >>calls; cat answer\n",
        );
        let program = machine.root.path("smartctl");
        let mut copy = Command::new("cp");
        copy.arg(machine.root.path("script"))
            .arg(&program)
            .status()
            .expect("copied");
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).expect("changed");

        let mut poller = Poller::new(&machine.root);
        poller.program = Some(program);
        let start = Instant::now();
        let mut calls_after = |minutes| {
            poller.poll(start + Duration::from_mins(minutes));
            let health = poller.survey.drives["sda"].health.as_ref();
            assert!(health.is_some_and(|health| health.failure.is_some()));
            let calls = std::fs::read_to_string(machine.root.path("calls")).expect("a call");
            calls.matches("-n standby").count()
        };
        assert_eq!([0, 60].map(&mut calls_after), [1, 1]);

        machine.write("sys/block/sda/stat", "2 0 16 0 1 0 8");
        machine.write(
            "answer",
            &message("Device is in STANDBY mode, exit(2)").to_string(),
        );
        assert_eq!([61, 120, 61 + 24 * 60].map(&mut calls_after), [2, 2, 3]);
    }
}
