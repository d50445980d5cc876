//! The measurements that show whether a resource is saturated.

use crate::api::Resource;
use crate::history::{History, Read, Series, Wanted};
use crate::{STEP, Times, mean};
use peermon_api::Error;
use peermon_model::Facts;
use std::collections::BTreeMap;

/// The fact that holds the size of the memory.
pub const MEMORY_TOTAL: &str = "mem.total";
pub(crate) const CPU_BUSY: &str = "cpu.busy";
pub(crate) const MEMORY_AVAILABLE: &str = "mem.available";
pub(crate) const MEMORY_PRESSURE: &str = "pressure.memory";
pub(crate) const DISK_BUSY: &str = "disk.busy";
pub(crate) const IO_PRESSURE: &str = "pressure.io";
pub(crate) const NFS_WAITING: &str = "peermon_nfs_waiting_ratio";
/// With the label `probe="mount"`. It counts among the last [`PROBE_RUNS`].
pub(crate) const PROBES_FAILED: &str = "peermon_probe_failed";
const PROBE_RUNS: f64 = 32.0;

/// A measurement of a resource.
#[derive(Debug, PartialEq)]
pub struct Signal {
    /// The resource.
    pub resource: Resource,
    /// The metric's name, which is the short one if it has one.
    pub metric: &'static str,
    /// The name for users.
    pub name: &'static str,
    /// The [ratio](Capacity::ratio) from which the resource is saturated.
    pub threshold: f64,
}

/// A resource's signals are adjacent.
#[rustfmt::skip]
pub static SIGNALS: [Signal; 14] = [
    Signal::new(Resource::Cpu, CPU_BUSY, "CPU usage", 0.9),
    Signal::new(Resource::Memory, MEMORY_AVAILABLE, "memory usage", 0.9),
    Signal::new(Resource::Memory, MEMORY_PRESSURE, "memory pressure", 0.1),
    Signal::new(Resource::Disk, DISK_BUSY, "disk busy time", 0.8),
    Signal::new(Resource::Disk, IO_PRESSURE, "I/O pressure", 0.4),
    Signal::new(Resource::FileServer, NFS_WAITING, "NFS waiting time", 0.5),
    Signal::new(Resource::FileServer, PROBES_FAILED, "failed mount checks", 0.09),
    Signal::new(Resource::FileServer, IO_PRESSURE, "I/O pressure", 0.4),
    Signal::new(Resource::Space, "fs.used.max", "file system usage", 0.95),
    Signal::new(Resource::Network, "net.rx.rate", "inbound link usage", 0.85),
    Signal::new(Resource::Network, "net.tx.rate", "outbound link usage", 0.85),
    Signal::new(Resource::Gpu, "gpu.busy", "GPU usage", 0.95),
    Signal::new(Resource::Gpu, "gpu.mem.used", "GPU memory usage", 0.95),
    Signal::new(Resource::Hypervisor, "cpu.steal", "CPU steal time", 0.1),
];

impl Signal {
    const fn new(
        resource: Resource,
        metric: &'static str,
        name: &'static str,
        threshold: f64,
    ) -> Signal {
        Signal {
            resource,
            metric,
            name,
            threshold,
        }
    }

    /// Returns whether it has one series for each mount, of which the highest counts. The others are vitals.
    pub fn is_per_mount(&self) -> bool {
        [NFS_WAITING, PROBES_FAILED].contains(&self.metric)
    }

    pub(crate) fn wanted(&self) -> Wanted {
        Wanted {
            metric: self.metric,
            label: (self.metric == PROBES_FAILED).then(|| ("probe", "mount".into())),
        }
    }
}

/// The signals of one node over some time.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// Times and values by metric, oldest first.
    values: BTreeMap<&'static str, Vec<(i64, f64)>>,
    pub(crate) capacity: Capacity,
}

impl Signals {
    pub(crate) fn new(history: &dyn History, node: &str) -> Signals {
        let member = peermon_api::find_node(history.table(), node).ok();
        let capacity = member.map(|member| Capacity::of(&member.record.facts));
        Signals {
            values: BTreeMap::new(),
            capacity: capacity.unwrap_or_default(),
        }
    }

    /// Reads consecutive `parts`, which are periods with their steps.
    pub(crate) async fn read(
        history: &dyn History,
        node: &str,
        parts: &[(Times, i64)],
    ) -> Result<Signals, Error> {
        let parts = Vec::from_iter(parts.iter().filter(|(times, _)| !times.is_empty()));
        let reads = parts.iter().map(|(times, step)| {
            history.series(Read {
                node: Some(node.into()),
                wanted: Signals::wanted(),
                times: times.clone(),
                step: *step,
            })
        });
        let found = futures_util::future::try_join_all(Vec::from_iter(reads)).await?;

        let mut signals = Signals::new(history, node);
        for (series, (_, step)) in found.iter().zip(parts) {
            signals.append(series, *step);
        }
        Ok(signals)
    }

    pub(crate) fn wanted() -> Vec<Wanted> {
        let signals = SIGNALS.iter().map(Signal::wanted);
        let mut all = BTreeMap::from_iter(signals.map(|wanted| (wanted.metric, wanted)));
        all.insert(MEMORY_TOTAL, MEMORY_TOTAL.into());
        all.into_values().collect()
    }

    /// Adds the signals among `series`, which are later than those that it has.
    pub(crate) fn append(&mut self, series: &[Series], step: i64) {
        let metrics = SIGNALS.iter().map(|one| (one.metric, one.is_per_mount()));
        for (metric, is_per_mount) in BTreeMap::from_iter(metrics) {
            // An administrator can push a series with the name of a vital and other labels.
            let own = series
                .iter()
                .filter(|one| one.metric == metric && one.labels.is_empty() != is_per_mount);
            let mut points = Vec::from_iter(own.flat_map(|one| one.points.iter().copied()));
            points.sort_by(|a, b| (a.0 / step).cmp(&(b.0 / step)).then(b.1.total_cmp(&a.1)));
            points.dedup_by_key(|point| point.0 / step);
            self.values.entry(metric).or_default().extend(points);
        }

        let total = series.iter().find(|one| one.metric == MEMORY_TOTAL);
        if let Some(&(_, bytes)) = total.and_then(|total| total.points.last()) {
            self.capacity.memory = Some(bytes);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.values.values().all(Vec::is_empty)
    }

    /// Returns a metric as the used fraction of its resource, or nothing if the capacity is unknown.
    pub(crate) fn ratios(&self, metric: &str) -> Vec<(i64, f64)> {
        self.ratios_in(metric, &(i64::MIN..i64::MAX)).collect()
    }

    /// Returns the mean ratio in `times`. If no point is in them, the next one stands for them.
    pub(crate) fn mean(&self, metric: &str, times: &Times) -> Option<f64> {
        let own = mean(self.ratios_in(metric, times).map(|point| point.1));
        let later = times.end..times.end + crate::MINUTE + STEP;
        own.or_else(|| Some(self.ratios_in(metric, &later).next()?.1))
    }

    pub(crate) fn ratios_in<'a>(
        &'a self,
        metric: &'a str,
        times: &Times,
    ) -> impl Iterator<Item = (i64, f64)> + use<'a> {
        let points = self.values.get(metric).map_or(&[][..], Vec::as_slice);
        let points = &points[points.partition_point(|point| point.0 < times.start)..];
        let points = &points[..points.partition_point(|point| point.0 <= times.end)];
        points
            .iter()
            .filter_map(move |&(time, value)| Some((time, self.capacity.ratio(metric, value)?)))
    }
}

/// The size of a node's resources, where it is known.
#[derive(Clone, Copy, Debug, Default)]
pub struct Capacity {
    /// Logical CPUs.
    pub cpus: Option<f64>,
    /// Bytes.
    pub memory: Option<f64>,
    /// Bytes per second, over all network cards.
    pub network: Option<f64>,
}

impl Capacity {
    /// Takes the sizes from a node's facts.
    pub fn of(facts: &Facts) -> Capacity {
        let bits: f64 = facts
            .iter()
            .filter(|fact| fact.kind.name == "nic.{}.speed")
            .filter_map(|fact| fact.value.number())
            .sum();
        Capacity {
            cpus: facts.number("cpu.threads"),
            memory: facts.number(MEMORY_TOTAL),
            network: (bits > 0.0).then_some(bits / 8.0),
        }
    }

    /// Returns the value of a signal as the used fraction of its resource, if that is known.
    pub fn ratio(self, metric: &str, value: f64) -> Option<f64> {
        let ratio = match metric {
            MEMORY_AVAILABLE => 1.0 - value / self.memory?,
            "net.rx.rate" | "net.tx.rate" => value / self.network?,
            PROBES_FAILED => value / PROBE_RUNS,
            _ => value,
        };
        ratio.is_finite().then_some(ratio)
    }
}
