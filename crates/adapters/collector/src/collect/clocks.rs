//! CPU frequencies and thermal throttling, from `/sys/devices/system/cpu`.

use super::{Collector, Round, Setup};
use crate::error::FirstError;
use crate::limits::CLOCKS_TIME_PER_ROUND;
use crate::metrics::{metrics, push, push_labelled};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::sysfs::{numbered_entries, read_u64};
use peermon_model::Unit::{Count, Hertz};
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

metrics! {
    FREQUENCY_MEAN = &Metric::gauge("peermon_cpu_frequency_hertz", Hertz,
        "Mean frequency of all CPUs.");
    FREQUENCY = &Metric::gauge("node_cpu_scaling_frequency_hertz", Hertz,
        "Current frequency of the CPU.")
        .with_labels(&["cpu"]);
    FREQUENCY_MIN = &Metric::gauge("node_cpu_scaling_frequency_min_hertz", Hertz,
        "Minimum scaling frequency of the CPU.")
        .with_labels(&["cpu"]);
    FREQUENCY_MAX = &Metric::gauge("node_cpu_scaling_frequency_max_hertz", Hertz,
        "Maximum scaling frequency of the CPU.")
        .with_labels(&["cpu"]);
    THROTTLES = &Metric::counter("peermon_cpu_throttles_total", Count,
        "Number of thermal throttling events across all cores and packages.");
    CORE_THROTTLES = &Metric::counter("node_cpu_core_throttles_total", Count,
        "Number of thermal throttling events on the core.")
        .with_labels(&["core", "package"]);
    PACKAGE_THROTTLES = &Metric::counter("node_cpu_package_throttles_total", Count,
        "Number of thermal throttling events on the package.")
        .with_labels(&["package"]);
}

struct Clocks {
    root: Root,
    scan_started: Option<Instant>,
    cpus: Vec<Cpu>,
    /// Index of the next CPU to read.
    next: usize,
    /// Latest samples, indexed like `cpus`.
    samples: Vec<Vec<Sample>>,
    /// Throttle count by package ID. Every core reports the count of its package.
    packages: BTreeMap<u64, u64>,
    /// Samples aggregated over all CPUs.
    totals: Vec<Sample>,
}

struct Cpu {
    labels: LabelValues,
    dir: PathBuf,
    /// Package and core IDs. Set only for the first thread of a core, to avoid double counting.
    core: Option<(u64, u64)>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    Box::new(Clocks {
        root: setup.root.clone(),
        scan_started: None,
        cpus: Vec::new(),
        next: 0,
        samples: Vec::new(),
        packages: BTreeMap::new(),
        totals: Vec::new(),
    })
}

impl Collector for Clocks {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let mut result = Ok(());
        // A scan that restarted before its end would never reach the last CPUs.
        if self.next == self.cpus.len()
            && self
                .scan_started
                .is_none_or(|at| round.now.since(at) >= round.interval)
        {
            self.scan_started = Some(round.now);
            self.start_scan();
        }
        if self.next < self.cpus.len() {
            result = self.continue_scan();
        }

        out.extend(self.samples.iter().flatten().cloned());
        out.extend_from_slice(&self.totals);
        result
    }
}

impl Clocks {
    /// Lists the CPUs and restarts the scan.
    fn start_scan(&mut self) {
        let mut cores = BTreeSet::new();
        let dirs = numbered_entries(&self.root.path("sys/devices/system/cpu"), "cpu");
        let cpus = dirs.into_iter().filter_map(|(number, dir)| {
            let throttles = dir.join("thermal_throttle").exists();
            let id = |file: &str| read_u64(&dir.join("topology").join(file)).ok().flatten();
            let core = throttles
                .then(|| Some((id("physical_package_id")?, id("core_id")?)))
                .flatten();
            let core = core.filter(|c| cores.insert(*c));
            (core.is_some() || dir.join("cpufreq").exists()).then(|| Cpu {
                labels: [number.to_string()].into(),
                dir,
                core,
            })
        });

        let old = std::mem::replace(&mut self.cpus, cpus.collect());
        if old
            .iter()
            .map(|cpu| &cpu.labels)
            .ne(self.cpus.iter().map(|cpu| &cpu.labels))
        {
            self.samples = self.cpus.iter().map(|_| Vec::new()).collect();
        }
        self.next = 0;
    }

    /// Reads CPUs until the round's time budget is spent. Some kernels take 10 ms per CPU.
    fn continue_scan(&mut self) -> Result<(), CollectError> {
        let mut errors = FirstError::default();
        let started = std::time::Instant::now();
        while let Some(cpu) = self.cpus.get(self.next) {
            let samples = &mut self.samples[self.next];
            samples.clear();
            self.next += 1;
            errors.check(cpu.read(samples, &mut self.packages));
            // Fixtures are read in a single round to keep tests deterministic.
            if self.root.is_host() && started.elapsed() >= CLOCKS_TIME_PER_ROUND {
                break;
            }
        }

        if self.next == self.cpus.len() {
            self.update_totals();
        }
        errors.finish()
    }

    fn update_totals(&mut self) {
        self.totals.clear();
        let all = || self.samples.iter().flatten();
        let frequencies: Vec<f64> = all()
            .filter(|s| s.metric.is(FREQUENCY))
            .map(|s| s.value)
            .collect();
        if !frequencies.is_empty() {
            push(
                &mut self.totals,
                FREQUENCY_MEAN,
                frequencies.iter().sum::<f64>() / frequencies.len() as f64,
            );
        }

        let cores: Vec<f64> = all()
            .filter(|s| s.metric.is(CORE_THROTTLES))
            .map(|s| s.value)
            .collect();
        if !cores.is_empty() {
            push(
                &mut self.totals,
                THROTTLES,
                cores.iter().sum::<f64>() + self.packages.values().sum::<u64>() as f64,
            );
        }

        for (package, n) in &self.packages {
            push_labelled(
                &mut self.totals,
                PACKAGE_THROTTLES,
                &[package.to_string()].into(),
                *n,
            );
        }
    }
}

impl Cpu {
    fn read(
        &self,
        out: &mut Vec<Sample>,
        packages: &mut BTreeMap<u64, u64>,
    ) -> Result<(), CollectError> {
        let frequencies = [
            ("scaling_cur_freq", FREQUENCY),
            ("scaling_min_freq", FREQUENCY_MIN),
            ("scaling_max_freq", FREQUENCY_MAX),
        ];
        for (file, metric) in frequencies {
            let path = self.dir.join("cpufreq").join(file);
            // Reads fail with EBUSY while the CPU is offline.
            if let Ok(Some(k)) = read_u64(&path) {
                push_labelled(out, metric, &self.labels, k as f64 * 1e3);
            }
        }

        let Some((package, core)) = self.core else {
            return Ok(());
        };
        let throttles = |file: &str| read_throttle_count(&self.dir, file);
        if let Some(n) = throttles("core_throttle_count")? {
            let labels = [core.to_string(), package.to_string()].into();
            push_labelled(out, CORE_THROTTLES, &labels, n);
        }

        if let Some(n) = throttles("package_throttle_count")? {
            let max = packages.entry(package).or_default();
            *max = n.max(*max);
        }
        Ok(())
    }
}

fn read_throttle_count(cpu_dir: &Path, file: &str) -> Result<Option<u64>, CollectError> {
    read_u64(&cpu_dir.join("thermal_throttle").join(file))
}
