//! Gives the demo's replaying nodes invented workloads: an inefficient job on two nodes, an
//! efficient one, a container, a failed unit, and two jobs that have ended.

use super::INEFFICIENT_JOB;
use peermon_api::JournalEvent;
use peermon_job_report::{JobState, Mark, Summary};
use peermon_model::Timestamp;
use peermon_runtime::now;
use std::time::Duration;

const GIB: f64 = (1 << 30) as f64;
const CONTAINER_ID: &str = "5f2b8c0d41e97a63b1d0c4e8f7a29b35c6d1e0f48a7b92c3d4e5f60718293a4b";

/// A workload whose usage is constant.
struct Running {
    /// The trace of its node.
    trace: &'static str,
    kind: &'static str,
    id: &'static str,
    name: &'static str,
    user: &'static str,
    /// Seconds for which it has run when the demo starts.
    age: f64,
    cpus: Share,
    memory_gib: Share,
}

/// Usage and its limit.
struct Share(f64, f64);

const RUNNING: [Running; 4] = [
    Running {
        trace: "idle-desktop",
        kind: "job",
        id: INEFFICIENT_JOB,
        name: "sample-serial",
        user: "ada",
        age: 7200.0,
        cpus: Share(0.95, 8.0),
        memory_gib: Share(1.4, 8.0),
    },
    Running {
        trace: "file-server",
        kind: "job",
        id: INEFFICIENT_JOB,
        name: "sample-serial",
        user: "ada",
        age: 7200.0,
        cpus: Share(0.05, 8.0),
        memory_gib: Share(0.3, 8.0),
    },
    Running {
        trace: "busy-compute",
        kind: "job",
        id: "4713",
        name: "sample-solver",
        user: "grace",
        age: 1500.0,
        cpus: Share(21.0, 22.0),
        memory_gib: Share(12.0, 16.0),
    },
    Running {
        trace: "idle-desktop",
        kind: "container",
        id: CONTAINER_ID,
        name: "sample-web",
        user: "root",
        age: 86_400.0,
        cpus: Share(0.12, 2.0),
        memory_gib: Share(0.4, 0.5),
    },
];

/// The trace of the node with a failed unit, and the lines that describe the unit.
const FAILED_UNIT: (&str, &str) = (
    "idle-desktop",
    r#"sample node_systemd_unit_state{name="sample-backup.service",state="failed",type="oneshot"} 1 0
sample node_systemd_unit_state{name="sample-backup.service",state="active",type="oneshot"} 0 0
"#,
);

/// The traces of the nodes with a hardware fault, and the faults.
const FAULTS: [(&str, &str); 2] = [
    (
        "file-server",
        "fault drive failing nvme1 drive nvme1 is failing: few spare blocks are left (sample) \
         | SMART: the drive's own health status is FAILED\n",
    ),
    (
        "busy-compute",
        "fault gpu ecc 0000:3e:00.0 GPU 3 has uncorrectable ECC errors (sample) \
         | the driver has counted 2 since the GPU's last reset\n",
    ),
];

/// Returns the built-in trace with this name, with the series of its workloads added.
pub(super) fn trace(name: &str) -> String {
    let running = RUNNING.iter().filter(|workload| workload.trace == name);
    let mut lines: String = running.map(Running::trace_lines).collect();
    lines += &super::gpus::trace_lines(name);
    lines += &super::drives::trace_lines(name);
    lines.extend(
        FAULTS
            .iter()
            .filter(|fault| fault.0 == name)
            .map(|fault| fault.1),
    );
    if name == FAILED_UNIT.0 {
        lines += FAILED_UNIT.1;
    }

    let mut traces = peermon_collector::replay::BUILTIN.iter();
    let (_, text) = traces
        .find(|trace| trace.0 == name)
        .expect("a built-in trace");
    text.replacen("\nvitals ", &format!("\n{lines}vitals "), 1)
}

impl Running {
    fn trace_lines(&self) -> String {
        let Running {
            kind,
            id,
            name,
            user,
            ..
        } = self;
        let labels = format!(r#"{{kind="{kind}",id="{id}",name="{name}",user="{user}"}}"#);
        let Share(cpus, cpu_limit) = self.cpus;
        let Share(memory, memory_limit) = self.memory_gib;
        let series = [
            ("cpu_seconds_total", cpus * self.age, cpus),
            ("cpu_limit", cpu_limit, 0.0),
            ("memory_bytes", (memory * GIB).round(), 0.0),
            ("memory_limit_bytes", memory_limit * GIB, 0.0),
            ("oom_kills_total", 0.0, 0.0),
            ("start_time_seconds", now().as_seconds() - self.age, 0.0),
        ];
        let line = |(metric, value, change)| {
            format!("sample peermon_workload_{metric}{labels} {value} {change}\n")
        };
        series.map(line).concat()
    }
}

/// Returns the summaries of the jobs that ended on `node`. One of them leaked memory until `crash`.
pub(super) fn ended_jobs(node: &str, crash: Timestamp) -> Vec<JournalEvent> {
    let leak = Summary {
        id: "4709".into(),
        name: "sample-train".into(),
        user: "ada".into(),
        cpu_limit: Some(4.0),
        memory_limit: Some(50.0 * GIB),
        oom_kills: Some(1.0),
        ..ended_at(crash, |_| 4.0, |progress| 2.0 + 47.5 * progress)
    };
    let is_parallel = |progress| (0.3..0.55).contains(&progress);
    let mostly_serial = Summary {
        id: "4702".into(),
        name: "sample-mesh".into(),
        user: "grace".into(),
        cpu_limit: Some(8.0),
        memory_limit: Some(16.0 * GIB),
        oom_kills: Some(0.0),
        ..ended_at(
            crash - Duration::from_hours(9),
            |progress| if is_parallel(progress) { 7.5 } else { 1.0 },
            |progress| if is_parallel(progress) { 11.0 } else { 3.0 },
        )
    };
    let event = |summary: Summary| peermon_jobs::summary_event(node, summary.end, &summary);
    [mostly_serial, leak].map(event).into()
}

/// Returns a job of one hour. The functions give its CPUs and GiB at each point from 0 to 1.
fn ended_at(end: Timestamp, cpus: impl Fn(f64) -> f64, gib: impl Fn(f64) -> f64) -> Summary {
    const MARKS: u32 = 30;
    let duration = Duration::from_hours(1);
    let mut summary = Summary {
        state: JobState::Finished,
        start: end - duration,
        end,
        ..Summary::default()
    };
    for progress in (1..=MARKS).map(|mark| f64::from(mark) / f64::from(MARKS)) {
        let memory = gib(progress) * GIB;
        summary.cpu_seconds += cpus(progress) * (duration / MARKS).as_secs_f64();
        summary.memory_peak = Some(summary.memory_peak.unwrap_or(0.0).max(memory));
        summary.marks.push(Mark {
            age: progress * duration.as_secs_f64(),
            cpu_seconds: summary.cpu_seconds,
            memory: Some(memory),
        });
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_collector::Source;
    use peermon_collector::replay::Replay;
    use peermon_model::Instant;

    #[test]
    fn trace_replays_a_growing_job_and_a_failed_unit() {
        let mut replay = Replay::parse("test", &trace("idle-desktop")).expect("a valid trace");
        replay.round(Instant::ZERO);
        let round = replay.round(Instant::from_millis(100_000));
        let cpu_seconds = round.value("peermon_workload_cpu_seconds_total");
        assert_eq!(cpu_seconds.map(f64::round), Some(6935.0));
        assert_eq!(round.value("node_systemd_unit_state"), Some(1.0));
    }
}
