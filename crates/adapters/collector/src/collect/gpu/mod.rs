//! GPU metrics, with one backend per vendor.
//!
//! Drivers can block for seconds, so they are queried on a separate thread.

mod activity;
mod amd;
mod health;
mod holders;
mod inventory;
mod kfd;
mod nvidia;
mod nvml_status;
mod pci;
mod readings;

use super::{Collector, Round, Setup};
use crate::executor::{Outcome, TimeoutExecutor, Timeouts};
use crate::limits::{COLLECTOR_TIMEOUT, GPU_DETECT_INTERVAL, GPU_READING_TTL, GPU_TIMEOUT};
use crate::metrics::{push, push_labelled, push_labelled_opt, push_opt, vital};
use activity::Activity;
use holders::Holders;
use inventory::Inventory;
use peermon_api::gpus::{self as series, GpuState};
use peermon_faults::kinds::GPU_DRIVER;
use peermon_faults::{Fault, Faults};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_host::file::read_prefix;
use peermon_model::Unit::Count;
use peermon_model::{Facts, Instant, Metric, Sample, Samples, Value};
use readings::Readings;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Time for which a driver must fail before that is a fault. A single query can fail in an upgrade.
const FAILURE_TIME: Duration = Duration::from_secs(3);
/// Time for which a query must hang before that is a fault. The first one can take many seconds.
const HANG_TIME: Duration = Duration::from_secs(30);

static BUSIEST: &Metric = vital("gpu.busy");
static ALL_MEMORY: &Metric = vital("gpu.mem.used");
static PROCESSES: &Metric = &Metric::gauge(
    "peermon_gpu_procs",
    Count,
    "Number of processes using the GPU.",
)
.with_labels(&["gpu"]);

pub(crate) static METRICS: &[&Metric] = &[
    BUSIEST,
    ALL_MEMORY,
    &series::INFO,
    &series::BUSY,
    &series::SM_ACTIVE,
    &series::TENSOR_ACTIVE,
    &series::MEMORY_ACTIVE,
    &series::EXCLUSIVE,
    &series::MEMORY_USED,
    &series::MEMORY_TOTAL,
    &series::SHARES_HOST_MEMORY,
    &series::TEMPERATURE,
    &series::POWER,
    &series::CLOCK,
    PROCESSES,
    &series::UNUSABLE,
    &series::HOLDER,
    &series::HOLDER_MEMORY,
    &series::HOLDER_BUSY,
    // The node adds these five to the round, because they depend on claims.
    &series::HELD_IDLE,
    &series::USER_HELD,
    &series::USER_HELD_IDLE,
    &series::USER_POWER,
    &series::USER_SM_ACTIVE,
    health::ECC_ERRORS,
    health::PCIE_WIDTH,
    health::SLOWDOWN,
    health::NVLINKS,
];

/// The state of one GPU, or of one partition of it. Values that the driver does not report are `None`.
#[derive(Clone, Default, PartialEq, Debug)]
struct Gpu {
    identity: Identity,
    /// Why it cannot be used, or has no readings.
    problem: Option<Problem>,
    busy: Option<f64>,
    activity: Activity,
    /// Whether it allows only one process.
    is_exclusive: bool,
    memory_used: Option<u64>,
    memory_total: Option<u64>,
    /// Whether the two values above are the host's, because it has no memory of its own.
    shares_host_memory: bool,
    celsius: Option<f64>,
    watts: Option<f64>,
    hertz: Option<f64>,
    processes: Option<Vec<GpuProcess>>,
    health: Readings,
    /// If there are any, jobs get these instead of the whole GPU.
    partitions: Vec<Gpu>,
}

impl Gpu {
    /// Returns the devices that stand for it in lists.
    fn listed(&self) -> &[Gpu] {
        match self.partitions.as_slice() {
            [] => std::slice::from_ref(self),
            partitions => partitions,
        }
    }

    /// Returns a partition of it. Drivers measure the utilisation and sensors only of the whole GPU, so
    /// all that is known is that a partition without a process is idle.
    fn partition(&self, identity: Identity, processes: Option<Vec<GpuProcess>>) -> Gpu {
        Gpu {
            identity,
            problem: self.problem.clone(),
            busy: processes.as_ref().filter(|p| p.is_empty()).map(|_| 0.0),
            processes,
            celsius: self.celsius,
            hertz: self.hertz,
            ..Gpu::default()
        }
    }

    /// Gives it the host's memory. Such a GPU is part of the processor, and its PCIe link is nominal.
    fn share_host_memory(&mut self, root: &Root) {
        let start = read_prefix(&root.path("proc/meminfo"), 256).unwrap_or_default();
        let text = String::from_utf8_lossy(&start);
        let bytes = |key: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(key))?;
            let kib = value.trim().strip_suffix(" kB")?.parse::<u64>().ok()?;
            kib.checked_mul(1024)
        };
        self.memory_total = bytes("MemTotal:");
        let sizes = self.memory_total.zip(bytes("MemAvailable:"));
        self.memory_used = sizes.map(|(total, available)| total.saturating_sub(available));
        self.shares_host_memory = true;
        self.health.lanes = None;
    }
}

/// What identifies a GPU, and remains known when it is lost.
#[derive(Clone, Default, PartialEq, Debug)]
struct Identity {
    vendor: &'static str,
    /// The position in the driver's list.
    position: usize,
    model: Option<String>,
    uuid: Option<String>,
    /// The PCI address in the kernel's form, such as `0000:3b:00.0`.
    pci: Option<String>,
    /// The value that selects it in the environment of a job.
    visible_as: String,
    driver: Option<String>,
    firmware: Option<String>,
}

/// The reasons why a GPU cannot be used, or has no readings.
#[derive(Clone, PartialEq, Debug)]
enum Problem {
    /// It has fallen off the bus, or is no longer listed.
    Lost,
    /// The driver reaches it, but its readings fail with this error.
    Failing(String),
    /// The driver fails or hangs, or the GPU is not set up for jobs, as described.
    Unknown(String),
}

/// A process and the GPU memory that it uses, in bytes.
#[derive(Clone, Copy, PartialEq, Debug)]
struct GpuProcess {
    pid: u32,
    memory: Option<u64>,
    /// The fraction of the time in which the GPU worked for it.
    busy: Option<f64>,
    /// False for a process that only draws, such as a display server.
    is_compute: bool,
}

/// A vendor backend. `read` may block.
trait Driver: Send {
    fn vendor(&self) -> &'static str;
    /// Returns whether the last `read` failed because the daemon may not use the devices.
    fn lacks_access(&self) -> bool;
    fn is_present(&self) -> bool;
    fn read(&mut self) -> Result<Vec<Gpu>, String>;
}

/// The result of querying a driver.
type Reading = Result<Vec<Gpu>, String>;

/// A driver and its latest reading.
struct Query {
    driver: Box<dyn Driver>,
    reading: Reading,
    at: Instant,
}

/// Static GPU information, shared between the collector and the runner.
#[derive(Clone, Default, Debug)]
pub(crate) struct GpuFacts(Arc<Mutex<Vec<GpuSpec>>>);

/// Model name and total memory in bytes.
type GpuSpec = (Option<String>, Option<u64>);

impl GpuFacts {
    /// Adds the GPU count, memory and models to `facts`.
    pub(crate) fn add_to(&self, facts: &mut Facts) {
        let specs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if specs.is_empty() {
            return;
        }

        facts.put("gpu.count", None, Value::Number(specs.len() as f64));
        let memory: Vec<u64> = specs.iter().filter_map(|(_, m)| *m).collect();
        if !memory.is_empty() {
            facts.put(
                "gpu.mem.total",
                None,
                Value::Number(memory.iter().sum::<u64>() as f64),
            );
        }
        let mut models: Vec<&str> = specs.iter().filter_map(|(m, _)| m.as_deref()).collect();
        models.dedup();
        if !models.is_empty() {
            facts.put("gpu.model", None, Value::text(&models.join(", ")));
        }
    }

    fn set(&self, gpus: &[&Gpu]) {
        let spec = |gpu: &&Gpu| (gpu.identity.model.clone(), gpu.memory_total);
        let specs = gpus.iter().map(spec).collect();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = specs;
    }
}

struct Gpus {
    facts: GpuFacts,
    faults: Faults,
    holders: Holders,
    health: health::Monitor,
    /// Drivers that have no query in progress, with their indices.
    idle: Vec<(usize, Query)>,
    executor: TimeoutExecutor<usize, Query, Instant, ()>,
    last_detection: Option<Instant>,
    detected: bool,
    last_query: Option<Instant>,
    /// By driver index.
    results: Vec<DriverResults>,
    /// Whether `results` has changed since the facts, holders and health were updated.
    has_news: bool,
}

/// What a driver has reported.
#[derive(Default)]
struct DriverResults {
    vendor: &'static str,
    inventory: Inventory,
    /// The time of the latest reading, until it expires.
    read_at: Option<Instant>,
    failure: Option<String>,
    /// Since when it has failed, unless the daemon never had access to its GPUs.
    failing_since: Option<Instant>,
    /// The start of a query that has not returned.
    hung_since: Option<Instant>,
    /// Whether a query has returned, and the last one showed no fault.
    is_sound: bool,
}

impl DriverResults {
    fn new(vendor: &'static str) -> Self {
        DriverResults {
            vendor,
            ..DriverResults::default()
        }
    }

    /// Returns the fault of a driver that has been failing or hanging for long enough.
    fn fault(&self, now: Instant) -> Option<Fault> {
        let has_lasted =
            |since: Option<Instant>, time: Duration| since.is_some_and(|at| now.since(at) >= time);
        let cause = if has_lasted(self.hung_since, HANG_TIME) {
            "a query hangs"
        } else if has_lasted(self.failing_since, FAILURE_TIME) {
            self.failure.as_deref()?
        } else {
            return None;
        };
        let reason = format!("the GPU driver is not answering: {cause}");
        let evidence = "no query of the GPUs has succeeded since the fault began";
        Some(Fault::new(&GPU_DRIVER, self.vendor, &reason, evidence))
    }
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let drivers: Vec<Box<dyn Driver>> = vec![
        Box::new(nvidia::Nvidia::new(setup.root.clone())),
        Box::new(amd::Amd::new(setup.root.clone())),
    ];
    Box::new(Gpus::new(setup, drivers))
}

impl Gpus {
    fn new(setup: &Setup, drivers: Vec<Box<dyn Driver>>) -> Self {
        let new_query = |(index, driver)| {
            (
                index,
                Query {
                    driver,
                    reading: Ok(Vec::new()),
                    at: Instant::ZERO,
                },
            )
        };
        // Wait longer for fixtures, so that tests get complete results in the first round.
        let timeout = if setup.root.is_host() {
            GPU_TIMEOUT
        } else {
            COLLECTOR_TIMEOUT
        };
        let timeouts = Timeouts {
            task: timeout,
            total: 2 * timeout,
            stuck_max: drivers.len(),
        };
        let work = |query: &mut Query, now: &Instant| {
            query.reading = if query.driver.is_present() {
                query.driver.read()
            } else {
                Ok(Vec::new())
            };
            query.at = *now;
        };

        Gpus {
            facts: setup.gpus.clone(),
            faults: setup.faults.clone(),
            holders: Holders::new(setup),
            health: health::Monitor::new(setup),
            results: drivers
                .iter()
                .map(|d| DriverResults::new(d.vendor()))
                .collect(),
            idle: drivers.into_iter().enumerate().map(new_query).collect(),
            executor: TimeoutExecutor::new("peermon-gpu", work, timeouts),
            last_detection: None,
            detected: false,
            last_query: None,
            has_news: false,
        }
    }

    fn complete(&mut self, index: usize, query: Query) {
        let results = &mut self.results[index];
        results.inventory.update(&query.reading);
        results.read_at = Some(query.at);
        results.failure = query.reading.as_ref().err().cloned();
        let is_excused = query.driver.lacks_access() && results.inventory.gpus().is_empty();
        results.is_sound = query.reading.is_ok() || is_excused;
        let since = results.failing_since.unwrap_or(query.at);
        results.failing_since = (!results.is_sound).then_some(since);
        results.hung_since = None;
        self.has_news = true;
        self.idle.push((index, query));
    }

    fn query_drivers(&mut self, now: Instant) {
        self.last_query = Some(now);
        let tasks = std::mem::take(&mut self.idle);
        for (index, outcome) in self.executor.run(tasks, &now) {
            match outcome {
                Outcome::Done { state, .. } => self.complete(index, state),
                Outcome::NotRun { state, .. } => self.idle.push((index, state)),
                // The driver is not queried again until this call returns.
                Outcome::Hung => self.results[index].hung_since = Some(now),
            }
        }
    }

    /// Reports the drivers that fail or hang. A fault from before a restart lasts until its driver
    /// answers.
    fn report_drivers(&self, now: Instant) {
        let found = self.results.iter().filter_map(|r| r.fault(now)).collect();
        let is_unknown = |vendor: &str| {
            self.detected
                && self
                    .results
                    .iter()
                    .any(|r| r.vendor == vendor && !r.is_sound)
        };
        self.faults.observe(&[&GPU_DRIVER], found, is_unknown);
    }

    /// Discards the readings of a driver that hangs.
    fn expire_readings(&mut self, round: &Round) {
        let valid_for = GPU_READING_TTL.max(round.interval * 2);
        for results in &mut self.results {
            let expired = results
                .read_at
                .take_if(|at| round.now.since(*at) > valid_for);
            if expired.is_some() {
                let problem = Problem::Unknown("the driver does not respond".into());
                results.inventory.invalidate(&problem);
                self.has_news = true;
            }
        }
    }
}

impl Collector for Gpus {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        let now = round.now;
        let returned = self.executor.take_recovered();
        returned
            .into_iter()
            .for_each(|(index, query)| self.complete(index, query));

        if self
            .last_detection
            .is_none_or(|at| now.since(at) >= GPU_DETECT_INTERVAL)
        {
            self.last_detection = Some(now);
            self.detected |= self.idle.iter().any(|(_, a)| a.driver.is_present());
        }
        // Avoid starting a thread on hosts without a GPU.
        if !self.detected {
            self.report_drivers(now);
            return Ok(());
        }

        let due = self
            .last_query
            .is_none_or(|at| now.since(at) >= round.interval);
        if due && !self.idle.is_empty() {
            self.query_drivers(now);
        }

        self.expire_readings(round);
        self.report_drivers(now);

        let inventories = self.results.iter().map(|results| &results.inventory);
        let devices = number(inventories.flat_map(Inventory::gpus));
        let gpus = Vec::from_iter(devices.iter().flat_map(|device| device.gpu.listed()));
        if std::mem::take(&mut self.has_news) {
            self.facts.set(&gpus);
            self.holders.update(now, &gpus);
            self.health.update(now, &devices);
        }

        for device in &devices {
            let fault = self.health.fault(device);
            for (index, gpu) in (device.index..).zip(device.gpu.listed()) {
                push_device(index, gpu, fault.clone(), out);
            }
            // These appear once, so that a sum over partitions is right.
            let labels = [device.index.to_string()].into();
            push_labelled_opt(out, &series::POWER, &labels, device.gpu.watts);
            health::push_samples(&device.gpu.health, &labels, out);
        }
        self.holders.push_samples(&gpus, out);
        push_vitals(&gpus, out);

        let failure = self.results.iter().find_map(|r| r.failure.clone());
        failure.map_or(Ok(()), |message| Err(CollectError::Other(message)))
    }

    fn attach_details(&self, round: &mut Samples) {
        round.gpu_usage = self.holders.usage();
    }
}

/// Gives each physical GPU an index, leaving room for its partitions.
fn number<'a>(gpus: impl Iterator<Item = &'a Gpu>) -> Vec<health::Device<'a>> {
    let mut devices = Vec::new();
    let mut index = 0;
    for gpu in gpus {
        devices.push(health::Device { index, gpu });
        index += gpu.listed().len() as u32;
    }
    devices
}

fn push_device(index: u32, gpu: &Gpu, fault: Option<String>, out: &mut Vec<Sample>) {
    let index = index.to_string();
    let identity = &gpu.identity;
    let info = [
        &*index,
        identity.vendor,
        identity.model.as_deref().unwrap_or_default(),
        identity.uuid.as_deref().unwrap_or_default(),
        identity.pci.as_deref().unwrap_or_default(),
        &identity.visible_as,
        identity.driver.as_deref().unwrap_or_default(),
        identity.firmware.as_deref().unwrap_or_default(),
    ];
    out.push(Sample::labelled(&series::INFO, info, 1.0));

    let unusable = match (&gpu.problem, fault) {
        (Some(Problem::Lost), fault) => {
            let reason = fault.unwrap_or_else(|| "it does not respond".into());
            Some((GpuState::Lost, reason))
        }
        (_, Some(reason)) => Some((GpuState::Faulty, reason)),
        (Some(Problem::Unknown(reason) | Problem::Failing(reason)), None) => {
            Some((GpuState::Unknown, reason.clone()))
        }
        (None, None) => None,
    };
    if let Some((state, reason)) = unusable {
        let labels = [&*index, state.name(), &reason];
        out.push(Sample::labelled(&series::UNUSABLE, labels, 1.0));
    }

    let labels = [index].into();
    push_labelled_opt(out, &series::BUSY, &labels, gpu.busy);
    push_labelled_opt(out, &series::SM_ACTIVE, &labels, gpu.activity.sm);
    push_labelled_opt(out, &series::TENSOR_ACTIVE, &labels, gpu.activity.tensor);
    push_labelled_opt(out, &series::MEMORY_ACTIVE, &labels, gpu.activity.memory);
    if gpu.is_exclusive {
        push_labelled(out, &series::EXCLUSIVE, &labels, true);
    }
    push_labelled_opt(out, &series::MEMORY_USED, &labels, gpu.memory_used);
    push_labelled_opt(out, &series::MEMORY_TOTAL, &labels, gpu.memory_total);
    push_labelled_opt(out, &series::TEMPERATURE, &labels, gpu.celsius);
    push_labelled_opt(out, &series::CLOCK, &labels, gpu.hertz);
    if let Some(processes) = &gpu.processes {
        push_labelled(out, PROCESSES, &labels, processes.len() as u64);
    }
    if gpu.shares_host_memory {
        push_labelled(out, &series::SHARES_HOST_MEMORY, &labels, true);
    }
}

fn push_vitals(gpus: &[&Gpu], out: &mut Vec<Sample>) {
    push_opt(
        out,
        BUSIEST,
        gpus.iter().filter_map(|g| g.busy).reduce(f64::max),
    );
    let memory = gpus
        .iter()
        .filter_map(|g| g.memory_used.zip(g.memory_total));
    let (used, total) = memory.fold((0.0, 0.0), |(u, t), (used, total)| {
        (u + used as f64, t + total as f64)
    });
    if total > 0.0 {
        push(out, ALL_MEMORY, (used / total).min(1.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault_tests::Machine;
    use crate::metrics::value_of;

    /// Alternates between failing and reporting two GPUs, the second with missing values.
    struct FakeDriver {
        fails: bool,
        lacks_access: bool,
    }

    impl Driver for FakeDriver {
        fn vendor(&self) -> &'static str {
            "fake"
        }

        fn lacks_access(&self) -> bool {
            self.lacks_access
        }

        fn is_present(&self) -> bool {
            true
        }

        fn read(&mut self) -> Result<Vec<Gpu>, String> {
            self.fails = !self.fails;
            if self.fails {
                return Err("driver version mismatch".into());
            }
            let process = GpuProcess {
                pid: std::process::id(),
                memory: Some(3 << 30),
                busy: None,
                is_compute: true,
            };
            let first = Gpu {
                identity: Identity {
                    model: Some("Example 9000".into()),
                    ..Identity::default()
                },
                busy: Some(0.75),
                memory_used: Some(8 << 30),
                memory_total: Some(16 << 30),
                celsius: Some(61.0),
                watts: Some(250.5),
                processes: Some(vec![process]),
                ..Gpu::default()
            };
            Ok(vec![
                first.clone(),
                Gpu {
                    busy: None,
                    memory_used: Some(0),
                    processes: None,
                    ..first
                },
            ])
        }
    }

    fn driver(lacks_access: bool) -> Box<dyn Driver> {
        Box::new(FakeDriver {
            fails: true,
            lacks_access,
        })
    }

    #[test]
    fn driver_that_keeps_failing_or_hangs_is_a_fault() {
        let machine = Machine::new();
        let mut gpus = Gpus::new(&machine.setup, vec![driver(false)]);
        gpus.detected = true;
        let at = |second: u64| Instant::from_millis(second * 1000);
        let answer = |gpus: &mut Gpus, second: u64, lacks_access: bool, reading: Reading| {
            let query = Query {
                driver: driver(lacks_access),
                reading,
                at: at(second),
            };
            gpus.complete(0, query);
        };
        let faults = |gpus: &Gpus, second: u64| {
            gpus.report_drivers(at(second));
            machine.faults(second)
        };

        answer(&mut gpus, 0, true, Err("no permission".into()));
        assert!(faults(&gpus, 100).is_empty());

        answer(&mut gpus, 100, false, Err("version mismatch".into()));
        assert!(faults(&gpus, 100).is_empty());
        answer(&mut gpus, 104, false, Err("version mismatch".into()));
        assert_eq!(faults(&gpus, 104), ["driver fake"]);
        answer(&mut gpus, 106, false, Ok(vec![Gpu::default()]));
        assert!(faults(&gpus, 106).is_empty());

        gpus.results[0].hung_since = Some(at(110));
        assert!(faults(&gpus, 139).is_empty());
        assert_eq!(faults(&gpus, 140), ["driver fake"]);
        answer(&mut gpus, 150, false, Ok(vec![Gpu::default()]));
        assert!(faults(&gpus, 150).is_empty());
    }

    #[test]
    fn collector_reports_vitals_facts_and_processes() {
        let setup = Setup::new(&Root::host(), []);
        let mut gpus = Gpus::new(&setup, vec![driver(false)]);
        let mut out = Vec::new();
        let at = |s: u64| Round::new(Instant::from_millis(s * 1000), &setup);

        // On a busy host the query can time out, and its result then arrives in a later round.
        let collected = (1..600).step_by(60).any(|s| {
            out.clear();
            gpus.collect(&at(s), &mut out).is_ok() && !out.is_empty()
        });
        assert!(collected);

        for (name, expected) in [
            ("gpu.busy", Some(0.75)),
            ("gpu.mem.used", Some(0.25)),
            ("peermon_gpu_power_watts{gpu=0}", Some(250.5)),
            ("peermon_gpu_procs{gpu=0}", Some(1.0)),
            ("peermon_gpu_holder_procs{gpu=0}", Some(1.0)),
            ("peermon_gpu_device_busy_ratio{gpu=1}", None),
            ("peermon_gpu_temperature_celsius{gpu=1}", Some(61.0)),
        ] {
            assert_eq!(value_of(&out, name), expected, "{name}");
        }

        let mut facts = Facts::default();
        setup.gpus.add_to(&mut facts);
        assert_eq!(
            (facts.number("gpu.count"), facts.number("gpu.mem.total")),
            (Some(2.0), Some((32_u64 << 30) as f64))
        );
        assert_eq!(facts.value("gpu.model"), Some(&Value::text("Example 9000")));

        let mut round = Samples::default();
        gpus.attach_details(&mut round);
        let usage = round.gpu_usage.expect("GPU processes are reported");
        assert_eq!(
            (usage.len(), usage[0].pid, usage[0].memory),
            (1, std::process::id(), Some(3 << 30))
        );
        assert!(usage[0].user.is_some() && usage[0].command.is_some());
    }
}
