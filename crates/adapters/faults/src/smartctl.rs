//! Reads the health of drives with `smartctl`, without waking them or keeping them awake.

use crate::drive_health::{Health, items};
use crate::drives::{self, Drive};
use crate::text::one_line;
use peermon_host::Root;
use peermon_host::file::read_trimmed;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use thiserror::Error;

/// Interval for NVMe drives, and between calls of [`Poller::poll`].
pub const INTERVAL: Duration = Duration::from_mins(1);
/// Interval for SATA and SAS disks, on which a query can stall other requests.
const DISK_INTERVAL: Duration = Duration::from_mins(10);
/// Interval for a hard disk that has done no I/O. A query can restart the timer that spins it down.
const IDLE_DISK_INTERVAL: Duration = Duration::from_hours(24);
const TIMEOUT: Duration = Duration::from_secs(30);
/// The output for a SATA disk has about 15 KB.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// Searched after `PATH`, which lacks them for an ordinary user.
const DIRECTORIES: [&str; 2] = ["/usr/sbin", "/usr/local/sbin"];
/// Failed queries in a row after which a drive has stopped answering.
const FAILURES_MIN: u32 = 2;
/// Drives behind the RAID controllers of one node.
const MEMBERS_MAX: usize = 256;
/// Numbers in a row without a drive, after which a Smart Array controller has no more.
const EMPTY_SLOTS_MAX: usize = 8;
const OPTIONS: [&str; 6] = ["-j", "-n", "standby", "-i", "-H", "-A"];
/// The logs with a SAS disk's errors, self-tests and unreadable sectors, and a SATA SSD's wear.
const DISK_LOGS: [&str; 4] = ["error", "selftest", "defects", "devstat"];
/// The parts of smartctl's messages that show a [`QueryError::NoResponse`].
const NO_RESPONSE_SIGNS: [&str; 3] = ["timed out", "Input/output error", "temporarily unavailable"];
/// The parts of smartctl's messages that show a [`QueryError::PermissionDenied`].
const DENIAL_SIGNS: [&str; 2] = ["Permission denied", "not permitted"];

/// The health of all drives.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// Whether the program is not installed.
    pub lacks_smartctl: bool,
    /// By the name in `/dev`. That of a drive behind a RAID controller is like `bus/0:megaraid,1`.
    pub drives: BTreeMap<String, DriveReport>,
}

/// What is known about one drive.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct DriveReport {
    /// The last reading, which remains while the drive sleeps or does not answer.
    pub health: Option<Health>,
    /// Why the last query failed.
    pub error: Option<String>,
    /// Whether it failed for lack of permission. Only the process that ran it knows this.
    #[serde(skip)]
    pub is_denied: bool,
    /// Whether queries keep failing because of the drive, and not for lack of access to it.
    pub is_unresponsive: bool,
}

/// The result of one query.
#[derive(PartialEq, Debug)]
pub enum Answer {
    /// The drive reported its health.
    Health(Health),
    /// The drive is in standby, and was not woken.
    Asleep,
    /// The drive has no SMART, like the volume of a RAID controller.
    Unsupported,
    /// The volume of an HPE Smart Array controller, whose drives `--scan` does not list.
    SmartArray,
    /// The drive could not be queried.
    Failed(QueryError),
}

/// Why a query failed. Each variant has the message for the user.
#[derive(PartialEq, Debug, Error)]
pub enum QueryError {
    /// The process may not use the drive.
    #[error("{0}")]
    PermissionDenied(String),
    /// The drive timed out, or reported an I/O error.
    #[error("{0}")]
    NoResponse(String),
    /// Any other failure, such as a missing device file.
    #[error("{0}")]
    Other(String),
}

impl QueryError {
    /// Classifies a failure to run smartctl.
    fn from_io(error: &io::Error) -> QueryError {
        let message = format!("smartctl: {error}");
        match error.kind() {
            io::ErrorKind::PermissionDenied => QueryError::PermissionDenied(message),
            io::ErrorKind::TimedOut => QueryError::NoResponse(message),
            _ => QueryError::Other(message),
        }
    }

    /// Classifies a message in smartctl's output, which has no error numbers.
    fn from_output(message: &str) -> QueryError {
        if NO_RESPONSE_SIGNS.iter().any(|sign| message.contains(sign)) {
            QueryError::NoResponse(message.into())
        } else if DENIAL_SIGNS.iter().any(|sign| message.contains(sign)) {
            QueryError::PermissionDenied(message.into())
        } else {
            QueryError::Other(message.into())
        }
    }

    /// Returns whether the drive is the cause. One that was never read may only be out of reach, as
    /// in a container without its device file.
    fn is_caused_by_drive(&self, was_read: bool) -> bool {
        match self {
            QueryError::PermissionDenied(_) => false,
            QueryError::NoResponse(_) => true,
            QueryError::Other(_) => was_read,
        }
    }
}

/// Queries each drive when it is due.
pub struct Poller {
    root: Root,
    /// `None` searches for it.
    program: Option<PathBuf>,
    /// The drives that the kernel shows.
    drives: BTreeMap<String, Polled>,
    /// The drives behind RAID controllers. One that goes stays, so that its silence is reported.
    members: BTreeMap<String, Polled>,
    last_scan: Option<Instant>,
    scanner: Runner,
    /// The result of the last [`Poller::poll`].
    pub survey: Survey,
}

/// How smartctl reaches a drive.
#[derive(Clone, Default, PartialEq)]
struct Target {
    /// Below `/dev`.
    device: String,
    /// The value of `-d`, for a drive behind a RAID controller.
    member: Option<String>,
    is_nvme: bool,
    /// The directory in `/sys/block`.
    block: Option<PathBuf>,
    /// See [`Drive::identity`].
    identity: String,
}

#[derive(Default)]
struct Polled {
    target: Target,
    /// The time of the last query, and the sectors that the drive had transferred by then.
    last: Option<(Instant, Option<u64>)>,
    runner: Runner,
    failures: u32,
    is_smart_array: bool,
    report: DriveReport,
}

/// Runs one smartctl at a time.
#[derive(Default)]
struct Runner {
    /// One that was killed and has not exited. No other starts until it has.
    stuck: Option<Child>,
}

impl Poller {
    /// Creates a poller for the host at `root`, without doing any I/O.
    pub fn new(root: &Root) -> Poller {
        Poller {
            root: root.clone(),
            program: None,
            drives: BTreeMap::new(),
            members: BTreeMap::new(),
            last_scan: None,
            scanner: Runner::default(),
            survey: Survey::default(),
        }
    }

    /// Updates the survey. Blocks for up to 30 s for each drive.
    pub fn poll(&mut self, now: Instant) {
        let mut previous = std::mem::take(&mut self.drives);
        for target in drives::list(&self.root).into_iter().map(Target::direct) {
            let name = target.name();
            let known = previous.remove(&name).filter(|p| p.target == target);
            let polled = known.unwrap_or_else(|| Polled::new(target));
            self.drives.insert(name, polled);
        }

        let program = self.program.clone().or_else(find_program);
        if let Some(program) = &program {
            for drive in self.drives.values_mut() {
                drive.update(now, program, &self.root);
            }
            self.find_members(now, program);
            for member in self.members.values_mut() {
                member.update(now, program, &self.root);
            }
        }
        self.survey = Survey {
            lacks_smartctl: program.is_none(),
            drives: self.reports(),
        };
    }

    fn find_members(&mut self, now: Instant, program: &Path) {
        let is_due = self
            .last_scan
            .is_none_or(|at| now.duration_since(at) >= DISK_INTERVAL);
        if !is_due || self.drives.values().all(|drive| drive.target.is_nvme) {
            return;
        }
        self.last_scan = Some(now);

        let output = self
            .scanner
            .run(Command::new(program).args(["-j", "--scan"]));
        for target in parse_scan(&output.unwrap_or_default()) {
            if self.members.len() < MEMBERS_MAX {
                let entry = self.members.entry(target.name());
                entry.or_insert_with(|| Polled::new(target));
            }
        }
        let volumes = self.drives.values().filter(|drive| drive.is_smart_array);
        for volume in Vec::from_iter(volumes.map(|drive| drive.target.device.clone())) {
            self.try_slots(now, program, &volume);
        }
    }

    /// Adds the drives of a Smart Array controller, which have consecutive numbers.
    fn try_slots(&mut self, now: Instant, program: &Path, volume: &str) {
        let mut empty = 0;
        for number in 0.. {
            if empty == EMPTY_SLOTS_MAX || self.members.len() >= MEMBERS_MAX {
                return;
            }
            let target = Target::member(volume, format!("cciss,{number}"));
            let name = target.name();
            if self.members.contains_key(&name) {
                empty = 0;
                continue;
            }

            let mut polled = Polled::new(target);
            polled.update(now, program, &self.root);
            if polled.report.health.is_some() {
                self.members.insert(name, polled);
                empty = 0;
            } else if polled.runner.stuck.is_some() {
                self.scanner = polled.runner;
                return;
            } else {
                empty += 1;
            }
        }
    }

    /// Reports each drive once, although a controller can show it directly and through each volume.
    fn reports(&self) -> BTreeMap<String, DriveReport> {
        let mut serials = BTreeSet::new();
        let mut reports = BTreeMap::new();
        for (name, polled) in self.drives.iter().chain(&self.members) {
            let health = polled.report.health.as_ref();
            let serial = health.and_then(|health| health.serial.as_ref());
            let is_new = serial.is_none_or(|serial| serials.insert(serial));
            if is_new || polled.target.member.is_none() {
                reports.insert(name.clone(), polled.report.clone());
            }
        }
        reports
    }
}

impl Target {
    fn direct(drive: Drive) -> Target {
        Target {
            device: drive.name,
            member: None,
            is_nvme: drive.block.is_none(),
            block: drive.block,
            identity: drive.identity,
        }
    }

    fn member(device: &str, member: String) -> Target {
        Target {
            device: device.into(),
            member: Some(member),
            ..Target::default()
        }
    }

    fn name(&self) -> String {
        match &self.member {
            Some(member) => format!("{}:{member}", self.device),
            None => self.device.clone(),
        }
    }

    fn command(&self, program: &Path, root: &Root) -> Command {
        let mut command = Command::new(program);
        command.args(OPTIONS);
        if !self.is_nvme {
            command.args(DISK_LOGS.iter().flat_map(|log| ["-l", log]));
        }
        match &self.member {
            // `/dev/bus/N` is smartctl's name for a controller, and not a file.
            Some(member) if self.device.starts_with("bus/") => {
                command.args(["-d", member, &format!("/dev/{}", self.device)]);
            }
            member => {
                command.args(member.iter().flat_map(|member| ["-d", member]));
                command.arg(root.path("dev").join(&self.device));
            }
        }
        command
    }
}

impl Polled {
    fn new(target: Target) -> Polled {
        Polled {
            target,
            ..Polled::default()
        }
    }

    fn update(&mut self, now: Instant, program: &Path, root: &Root) {
        let sectors = self.target.block.as_deref().and_then(hard_disk_sectors);
        if !self.is_due(now, sectors) {
            return;
        }
        self.last = Some((now, sectors));

        let output = self.runner.run(&mut self.target.command(program, root));
        let answer = match output {
            Ok(output) => parse(&output),
            Err(error) => Answer::Failed(QueryError::from_io(&error)),
        };
        self.is_smart_array = answer == Answer::SmartArray;
        let mut error = None;
        match answer {
            Answer::Health(health) => self.report.health = Some(health),
            Answer::Failed(cause) => error = Some(cause),
            Answer::Asleep | Answer::Unsupported | Answer::SmartArray => {}
        }
        self.report.error = error.as_ref().map(|error| one_line(&error.to_string()));
        self.report.is_denied = matches!(error, Some(QueryError::PermissionDenied(_)));

        let was_read = self.report.health.is_some();
        self.failures = match error.filter(|error| error.is_caused_by_drive(was_read)) {
            Some(_) => self.failures.saturating_add(1),
            None => 0,
        };
        self.report.is_unresponsive = self.failures >= FAILURES_MIN;
    }

    fn is_due(&self, now: Instant, sectors: Option<u64>) -> bool {
        let Some((at, before)) = self.last else {
            return true;
        };
        let interval = if self.target.is_nvme || (1..FAILURES_MIN).contains(&self.failures) {
            Duration::ZERO
        } else if sectors.is_some() && sectors == before && self.failures == 0 {
            IDLE_DISK_INTERVAL
        } else {
            DISK_INTERVAL
        };
        now.duration_since(at) >= interval
    }
}

impl Runner {
    /// Returns the output. The exit status is also set for a failing drive, so it is ignored.
    fn run(&mut self, command: &mut Command) -> io::Result<Vec<u8>> {
        self.stuck
            .take_if(|child| !matches!(child.try_wait(), Ok(None)));
        if self.stuck.is_some() {
            return Err(io::ErrorKind::TimedOut.into());
        }

        let mut child = command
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

/// Parses the output of `smartctl -j` for one drive.
pub fn parse(output: &[u8]) -> Answer {
    let Ok(json) = serde_json::from_slice::<Value>(output) else {
        let message = "smartctl printed no JSON, which needs version 7.0 or later";
        return Answer::Failed(QueryError::Other(message.into()));
    };
    Health::from_json(&json).map_or_else(|| parse_without_status(&json), Answer::Health)
}

/// Returns the drives behind RAID controllers in the output of `--scan`. Their types are like
/// `megaraid,1`.
fn parse_scan(output: &[u8]) -> Vec<Target> {
    let json = serde_json::from_slice::<Value>(output).unwrap_or_default();
    let member = |entry: &Value| {
        let device = entry["name"].as_str()?.strip_prefix("/dev/")?;
        let member = entry["type"].as_str().filter(|kind| kind.contains(','))?;
        Some(Target::member(device, member.into()))
    };
    items(&json["devices"]).iter().filter_map(member).collect()
}

fn parse_without_status(json: &Value) -> Answer {
    let messages = items(&json["smartctl"]["messages"]).iter();
    let messages = Vec::from_iter(messages.filter_map(|message| message["string"].as_str()));
    let says = |part: &str| messages.iter().any(|text| text.contains(part));
    if says("Device is in ") {
        Answer::Asleep
    } else if says("-d cciss") || json["scsi_product"] == "LOGICAL VOLUME" {
        Answer::SmartArray
    } else if says("-d megaraid") || json["smart_support"]["available"] == false {
        Answer::Unsupported
    } else {
        let message = messages
            .first()
            .unwrap_or(&"smartctl reported no health status");
        Answer::Failed(QueryError::from_output(message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_host::testing::Fixture;
    use serde_json::json;
    use std::os::unix::fs::PermissionsExt;

    fn answer(json: &Value) -> Answer {
        parse(json.to_string().as_bytes())
    }

    fn message(text: &str) -> Value {
        json!({"smartctl": {"messages": [{"string": text}]}})
    }

    #[test]
    fn output_without_a_status_is_explained() {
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
            Answer::Failed(QueryError::PermissionDenied("Permission denied".into()))
        );
        assert!(matches!(
            parse(b"=======> UNRECOGNIZED OPTION: j"),
            Answer::Failed(_)
        ));
    }

    /// Returns a poller whose smartctl runs `script` in the machine's root.
    fn poller(machine: &Fixture, script: &str) -> Poller {
        // Another test's fork can hold a file open that this process wrote, and prevent its exec.
        machine.write("script", &format!("#!/bin/sh\ncd ${{0%/*}}; {script}\n"));
        let program = machine.root.path("smartctl");
        let mut copy = Command::new("cp");
        copy.arg(machine.root.path("script"))
            .arg(&program)
            .status()
            .expect("copied");
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).expect("changed");

        let mut poller = Poller::new(&machine.root);
        poller.program = Some(program);
        poller
    }

    #[test]
    fn drives_behind_controllers_are_read_once_and_missed_when_they_stop_answering() {
        let machine = Fixture::empty();
        machine.write("sys/block/sda/size", "1");
        let member = |number| json!({"name": "/dev/bus/0", "type": format!("megaraid,{number}")});
        let drive = |serial| json!({"smart_status": {"passed": true}, "serial_number": serial});
        for (file, output) in [
            ("scan", json!({"devices": [member(0), member(1)]})),
            ("volume", message("requires option '-d cciss,N'")),
            ("megaraid,0", drive("A")),
            ("megaraid,1", drive("A")),
            ("cciss,1", drive("B")),
        ] {
            machine.write(file, &output.to_string());
        }
        let script =
            "f=volume; for a; do case $a in *,?) f=$a;; --scan) f=scan;; esac; done; cat $f";
        let mut poller = poller(&machine, script);
        let start = Instant::now();
        let mut unresponsive_after = |minutes| {
            poller.poll(start + Duration::from_mins(minutes));
            let drives = &poller.survey.drives;
            assert!(drives.keys().eq(["bus/0:megaraid,0", "sda", "sda:cciss,1"]));
            drives.values().filter(|d| d.is_unresponsive).count()
        };
        assert_eq!(unresponsive_after(0), 0);

        machine.write("cciss,1", &message("No such device").to_string());
        assert_eq!([10, 11].map(&mut unresponsive_after), [0, 1]);
        machine.write("cciss,1", &message("Permission denied").to_string());
        assert_eq!(unresponsive_after(21), 0);
    }

    #[test]
    fn idle_hard_disk_is_left_alone_and_keeps_its_reading_while_asleep() {
        let machine = Fixture::empty();
        machine.write("sys/block/sda/queue/rotational", "1");
        machine.write("sys/block/sda/stat", "1 0 8 0 1 0 8");
        machine.write("answer", r#"{"smart_status": {"passed": false}}"#);
        let mut poller = poller(&machine, "echo $* >>calls; cat answer");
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
