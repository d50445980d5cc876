//! An invented cluster, whose history follows from what its programs do.

mod job;
mod node;

use crate::{History, Read, Series, Times, timestamp};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use peermon_api::{Error, JournalEvent, ProcessView, ProcessesResponse, UserView};
use peermon_model::{LabelSet, NodeEntry, NodeId, Record, Snapshot, Value, Workload, WorkloadKind};
use std::collections::BTreeMap;
use std::sync::Arc;

const NOW: i64 = 1_800_000_000;
const GIB: f64 = (1 << 30) as f64;
const CPUS: f64 = 8.0;
const MEMORY: f64 = 100.0 * GIB;
/// A disk is fully busy at this many bytes per second.
const DISK_RATE: f64 = 100e6;
const NODES: [&str; 3] = ["n1", "n2", "nas"];

/// Returns the times from `start` to `end` seconds ago.
fn ago(start: i64, end: i64) -> Times {
    NOW - start..NOW - end
}

/// A process. It gets its share of the CPUs if there are too few.
#[derive(Clone, Debug, Default)]
struct Program {
    node: &'static str,
    command: &'static str,
    user: &'static str,
    workload: Option<(WorkloadKind, &'static str)>,
    times: Times,
    cpus: f64,
    gib: f64,
    /// Bytes per second on its node's disk. As packaged, only its workload shows them.
    disk: f64,
    /// Bytes per second from `/data`, which is on the disk of `nas`.
    nfs: f64,
    is_waiting: bool,
}

fn program(command: &'static str, times: Times) -> Program {
    Program {
        node: "n1",
        command,
        user: "ada",
        times,
        ..Program::default()
    }
}

/// A further series, which has a value during its times and zero otherwise.
struct Extra {
    node: &'static str,
    metric: &'static str,
    labels: LabelSet,
    times: Times,
    value: f64,
}

struct Cluster {
    table: Snapshot,
    /// When the history begins.
    first: i64,
    programs: Vec<Program>,
    extras: Vec<Extra>,
    outages: Vec<(&'static str, Times)>,
}

impl Cluster {
    fn new(programs: impl IntoIterator<Item = Program>) -> Cluster {
        let nodes = NODES.iter().zip(1..).map(|(name, index)| {
            let mut record = Record::new(NodeId([index; 32]), name.parse().expect("a name"));
            record.addresses = vec![([10, 0, 0, index], 19810).into()];
            record.facts.put("cpu.threads", None, Value::Number(CPUS));
            NodeEntry::new(Arc::new(record), Default::default())
        });
        Cluster {
            table: Snapshot {
                nodes: nodes.collect(),
                ..Snapshot::empty(NodeId([1; 32]))
            },
            first: NOW - 7200,
            programs: programs.into_iter().collect(),
            extras: Vec::new(),
            outages: Vec::new(),
        }
    }

    fn with(
        mut self,
        metric: &'static str,
        labels: &[(&str, &str)],
        times: Times,
        value: f64,
    ) -> Cluster {
        self.extras.push(Extra {
            node: "n1",
            metric,
            labels: labels.iter().copied().collect(),
            times,
            value,
        });
        self
    }

    fn is_up(&self, node: &str, time: i64) -> bool {
        let is_away =
            |(name, times): &(&str, Times)| *name == node && times.start < time && time < times.end;
        (self.first..=NOW).contains(&time) && !self.outages.iter().any(is_away)
    }

    /// Returns the running programs with their process IDs and the CPUs that they get.
    fn running(&self, node: &str, time: i64) -> Vec<(u32, Program)> {
        let all = (100..).zip(&self.programs);
        let own = all
            .filter(|(_, one)| one.node == node && one.times.start < time && time <= one.times.end);
        let mut own = Vec::from_iter(own.map(|(pid, one)| (pid, one.clone())));
        let wanted: f64 = own.iter().map(|(_, one)| one.cpus).sum();
        for (_, one) in &mut own {
            one.cpus *= (CPUS / wanted).min(1.0);
        }
        own
    }

    /// Returns the samples of a node at one time. Counters are given as their rates.
    fn samples(&self, node: &str, time: i64) -> Vec<(&'static str, LabelSet, f64)> {
        let running = self.running(node, time);
        let sum = |node, field: fn(&Program) -> f64| {
            self.running(node, time)
                .iter()
                .map(|(_, one)| field(one))
                .sum::<f64>()
        };
        let served: f64 = NODES.iter().map(|node| sum(node, |one| one.nfs)).sum();
        let bytes = sum(node, |one| one.disk) + if node == "nas" { served } else { 0.0 };
        let busy = (bytes / DISK_RATE).min(1.0);
        let disk = LabelSet::from([("device", "sda")]);
        let mut all = vec![
            (
                "cpu.busy",
                LabelSet::new(),
                sum(node, |one| one.cpus) / CPUS,
            ),
            ("mem.total", LabelSet::new(), MEMORY),
            (
                "mem.available",
                LabelSet::new(),
                MEMORY - GIB * (2.0 + sum(node, |one| one.gib)),
            ),
            ("disk.busy", LabelSet::new(), busy),
            ("node_disk_io_time_seconds_total", disk.clone(), busy),
            ("node_disk_written_bytes_total", disk, bytes),
        ];
        if node == "nas" {
            all.push(("node_nfsd_server_rpcs_total", LabelSet::new(), served / 1e6));
        } else {
            let mount = LabelSet::from([
                ("export", "storage:/srv"),
                ("mountaddr", "10.0.0.3"),
                ("mountpoint", "/data"),
            ]);
            let own = sum(node, |one| one.nfs);
            let waiting = if own > 0.0 {
                (served / DISK_RATE).min(1.0)
            } else {
                0.0
            };
            all.push(("peermon_nfs_waiting_ratio", mount.clone(), waiting));
            all.push(("peermon_nfs_bytes_per_second", mount, own));
        }
        for (_, one) in running {
            if let Some((kind, id)) = one.workload {
                let labels =
                    LabelSet::from([("kind", kind.name()), ("id", id), ("user", one.user)]);
                all.push((
                    "peermon_workload_cpu_seconds_total",
                    labels.clone(),
                    one.cpus,
                ));
                all.extend((kind != WorkloadKind::Job).then_some((
                    "peermon_workload_written_bytes_total",
                    labels,
                    one.disk,
                )));
            }
        }
        for extra in self.extras.iter().filter(|extra| extra.node == node) {
            let is_on = extra.times.start < time && time <= extra.times.end;
            all.push((
                extra.metric,
                extra.labels.clone(),
                if is_on { extra.value } else { 0.0 },
            ));
        }
        all
    }

    /// Lists the times of the samples in each step. A long step has fewer than in reality, to save time.
    fn steps(&self, node: &str, times: &Times, step: i64) -> Vec<Vec<i64>> {
        let interval = if times.end - times.start > 100_000 {
            60
        } else {
            5
        };
        let all = (times.start.max(self.first) / interval * interval..times.end.min(NOW + 1))
            .step_by(interval as usize);
        let all =
            Vec::from_iter(all.filter(|time| *time >= times.start && self.is_up(node, *time)));
        all.chunk_by(|a, b| a / step == b / step)
            .map(Vec::from)
            .collect()
    }
}

impl History for Cluster {
    fn table(&self) -> &Snapshot {
        &self.table
    }

    fn series(&self, read: Read) -> BoxFuture<'_, Result<Vec<Series>, Error>> {
        let mut found = BTreeMap::<_, Vec<(i64, f64)>>::new();
        for node in NODES
            .into_iter()
            .filter(|node| read.node.as_ref().is_none_or(|own| own == node))
        {
            for times in self.steps(node, &read.times, read.step) {
                let mut values = BTreeMap::<_, Vec<_>>::new();
                for (metric, labels, value) in
                    times.iter().flat_map(|time| self.samples(node, *time))
                {
                    let is_wanted = read.wanted.iter().any(|wanted| {
                        let label = wanted.label.as_ref();
                        wanted.metric == metric
                            && label.is_none_or(|(name, value)| labels.get(name) == Some(value))
                    });
                    if is_wanted {
                        values
                            .entry((node, metric, labels))
                            .or_default()
                            .push(value);
                    }
                }
                for (key, values) in values {
                    let point = times.last().copied().zip(crate::mean(values));
                    found.entry(key).or_default().extend(point);
                }
            }
        }
        let series = found
            .into_iter()
            .map(|((node, metric, labels), points)| Series {
                node: node.into(),
                metric: metric.into(),
                labels,
                points,
            });
        std::future::ready(Ok(series.collect())).boxed()
    }

    fn heartbeats<'a>(
        &'a self,
        node: &'a str,
        times: Times,
        step: i64,
    ) -> BoxFuture<'a, Result<Vec<Times>, Error>> {
        let seconds = (times.start.max(self.first)..times.end.min(NOW + 1))
            .filter(|time| time % 5 == 0 && self.is_up(node, *time));
        let seconds = Vec::from_iter(seconds);
        let steps = seconds.chunk_by(|a, b| a / step == b / step);
        std::future::ready(Ok(steps
            .map(|times| times[0]..times[times.len() - 1])
            .collect()))
        .boxed()
    }

    /// One list is kept for every 15 s.
    fn processes<'a>(
        &'a self,
        node: &'a str,
        time: i64,
    ) -> BoxFuture<'a, Option<(i64, ProcessesResponse)>> {
        let nearest = (time + 7) / 15 * 15;
        let time = [nearest, nearest - 15]
            .into_iter()
            .find(|time| self.is_up(node, *time));
        let list = time.map(|time| {
            let mut list = ProcessesResponse::default();
            for (pid, one) in self.running(node, time) {
                let mem = ((one.gib * GIB) as u64).max(1);
                if list.users.iter().all(|user| user.user != one.user) {
                    list.users.push(UserView {
                        user: one.user.into(),
                        ..UserView::default()
                    });
                }
                for user in list.users.iter_mut().filter(|user| user.user == one.user) {
                    user.cpus += one.cpus;
                    user.mem += mem;
                }
                list.processes.push(ProcessView {
                    pid,
                    command: Some(one.command.into()),
                    user: Some(one.user.into()),
                    workload: one.workload.map(|(kind, id)| Workload {
                        kind,
                        id: id.into(),
                        name: None,
                        user: Some(one.user.into()),
                    }),
                    cpus: Some(one.cpus),
                    mem,
                    state: Some(if one.is_waiting { "waiting" } else { "running" }.into()),
                    ..ProcessView::default()
                });
            }
            (time, list)
        });
        std::future::ready(list).boxed()
    }

    fn events<'a>(
        &'a self,
        node: &'a str,
        _: &'a str,
        _: Times,
    ) -> BoxFuture<'a, Result<Vec<JournalEvent>, Error>> {
        let own = self.outages.iter().filter(|(name, _)| *name == node);
        let events = own.map(|(_, times)| event("member.down", "", times.start + 3));
        std::future::ready(Ok(events.collect())).boxed()
    }
}

fn event(kind: &str, message: &str, time: i64) -> JournalEvent {
    JournalEvent {
        time: timestamp(time),
        kind: kind.into(),
        node: "n1".into(),
        message: message.into(),
        data: serde_json::Value::Null,
    }
}

fn finish<T>(work: impl Future<Output = Result<T, Error>>) -> T {
    work.now_or_never()
        .expect("nothing waits")
        .expect("the history can be read")
}

/// Returns programs that are busy throughout, and saturate nothing.
fn bystanders() -> Vec<Program> {
    let steady = |node| {
        [
            Program {
                node,
                user: "db",
                workload: Some((WorkloadKind::Service, "postgres")),
                cpus: 1.0,
                gib: 45.0,
                disk: 8e6,
                ..program("postgres", ago(1 << 30, 0))
            },
            Program {
                node,
                user: "www",
                cpus: 1.5,
                gib: 1.0,
                ..program("web", ago(1 << 30, 0))
            },
        ]
    };
    NODES.into_iter().flat_map(steady).collect()
}

fn beside_bystanders(programs: impl IntoIterator<Item = Program>) -> Cluster {
    Cluster::new(programs.into_iter().chain(bystanders()))
}
