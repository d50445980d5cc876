//! Turns the health of GPUs into hardware faults.

use super::nvml_status::Fabric;
use super::readings::{Readings, Recovery};
use super::{Gpu, Problem};
use crate::collect::Setup;
use crate::collect::workloads::WorkloadExchange;
use crate::metrics::push_labelled_opt;
use crate::process_info::{ProcessInfo, find_workload};
use peermon_faults::kinds::{
    GPU_ECC, GPU_FABRIC, GPU_INCOMPLETE, GPU_LOST, GPU_NVLINK_DOWN, GPU_PCIE_WIDTH,
    GPU_REBOOT_PENDING, GPU_REMAP_FAILED, GPU_REMAP_PENDING, GPU_RESET_PENDING, GPU_SLOWDOWN,
    GPU_UNREADABLE, Kind,
};
use peermon_faults::{Fault, Faults, pci_address};
use peermon_host::Root;
use peermon_model::{Instant, LabelValues, Metric, Sample, Unit};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) static ECC_ERRORS: &Metric = &Metric::counter(
    "peermon_gpu_ecc_uncorrected_total",
    Unit::Count,
    "Uncorrectable memory errors of the GPU since its last reset.",
)
.with_labels(&["gpu"]);
pub(super) static PCIE_WIDTH: &Metric = &Metric::gauge(
    "peermon_gpu_pcie_lanes",
    Unit::Count,
    "Number of PCIe lanes that the GPU is using.",
)
.with_labels(&["gpu"]);
pub(super) static SLOWDOWN: &Metric = &Metric::gauge(
    "peermon_gpu_hardware_slowdown",
    Unit::None,
    "1 while heat or the power supply makes the GPU's hardware cut its clocks, otherwise 0.",
)
.with_labels(&["gpu"]);
pub(super) static NVLINKS: &Metric = &Metric::gauge(
    "peermon_gpu_nvlinks_active",
    Unit::Count,
    "Number of the GPU's NVLinks that are active.",
)
.with_labels(&["gpu"]);

/// Time for which a slowdown, a narrow link or a failing reading must last. Each occurs briefly
/// between power states.
const LASTING: Duration = Duration::from_secs(3);
/// Time after boot in which the fabric manager may still be training links.
const FABRIC_START_TIME: Duration = Duration::from_mins(5);
/// The utilisation from which a GPU does not save power by narrowing its link.
const BUSY: f64 = 0.1;
/// Parts of the names of GPUs that sit on a baseboard, which connects all of their NVLinks.
const BASEBOARD_MODELS: [&str; 5] = ["SXM", "HBM", "H20", "B200", "B300"];
/// Parts of the names of the variants that are cards, whose links need an optional bridge.
const CARD_MODELS: [&str; 3] = ["NVL", "PCIe", "PCIE"];
/// The GPUs of a full baseboard. Machines also get 1, 2 or 4 of them, but not one fewer.
const BASEBOARD_GPUS: usize = 8;

/// Judges one GPU for one kind of fault.
type Check = fn(&Case<'_>) -> Verdict;

static CHECKS: [(&Kind, Check); 11] = [
    (&GPU_LOST, lost),
    (&GPU_UNREADABLE, unreadable),
    (&GPU_RESET_PENDING, reset_pending),
    (&GPU_REBOOT_PENDING, reboot_pending),
    (&GPU_FABRIC, fabric),
    (&GPU_ECC, ecc),
    (&GPU_REMAP_PENDING, remap_pending),
    (&GPU_REMAP_FAILED, remap_failed),
    (&GPU_PCIE_WIDTH, pcie_width),
    (&GPU_NVLINK_DOWN, nvlink_down),
    (&GPU_INCOMPLETE, incomplete),
];

pub(super) fn push_samples(readings: &Readings, labels: &LabelValues, out: &mut Vec<Sample>) {
    let lanes = readings.lanes.map(|lanes| u64::from(lanes.used));
    let nvlinks = readings.nvlinks.map(|links| u64::from(links.active));
    push_labelled_opt(out, ECC_ERRORS, labels, readings.ecc_errors);
    push_labelled_opt(out, PCIE_WIDTH, labels, lanes);
    push_labelled_opt(out, SLOWDOWN, labels, readings.is_slowed);
    push_labelled_opt(out, NVLINKS, labels, nvlinks);
}

/// A physical GPU as of its latest reading.
pub(super) struct Device<'a> {
    /// Its index, or that of its first partition.
    pub(super) index: u32,
    pub(super) gpu: &'a Gpu,
}

/// Keeps the faults of the GPUs up to date.
pub(super) struct Monitor {
    root: Root,
    faults: Faults,
    workloads: WorkloadExchange,
    /// By the device name in faults.
    histories: BTreeMap<String, History>,
}

#[derive(Default)]
struct History {
    slowed_since: Option<Instant>,
    narrow_since: Option<Instant>,
    failing_since: Option<Instant>,
    nvlinks_most: u32,
}

/// The evidence about one GPU.
struct Case<'a> {
    now: Instant,
    gpu: &'a Gpu,
    history: &'a History,
    /// The node's GPUs of the same model, including this one.
    siblings: Vec<&'a Gpu>,
}

/// The result of one check of one GPU.
enum Verdict {
    Unknown,
    Good,
    Bad {
        /// What follows the GPU's name in the reason.
        text: String,
        evidence: String,
        count: u64,
    },
}

impl Verdict {
    fn new(is_bad: Option<bool>, text: &str, evidence: &str) -> Verdict {
        match is_bad {
            None => Verdict::Unknown,
            Some(false) => Verdict::Good,
            Some(true) => Verdict::bad(text, evidence, 0),
        }
    }

    fn bad(text: &str, evidence: &str, count: u64) -> Verdict {
        Verdict::Bad {
            text: text.into(),
            evidence: evidence.into(),
            count,
        }
    }
}

impl Monitor {
    pub(super) fn new(setup: &Setup) -> Monitor {
        Monitor {
            root: setup.root.clone(),
            faults: setup.faults.clone(),
            workloads: setup.workloads.clone(),
            histories: BTreeMap::new(),
        }
    }

    /// Returns why a GPU should not be offered, if it has such a fault.
    pub(super) fn fault(&self, device: &Device<'_>) -> Option<String> {
        self.faults.device_fault(&device.name())
    }

    /// Judges a new reading of all GPUs, including those that are lost.
    pub(super) fn update(&mut self, now: Instant, devices: &[Device<'_>]) {
        self.remember_users(now, devices);
        for device in devices {
            self.follow(now, device);
        }

        let cases = Vec::from_iter(devices.iter().map(|device| self.case(now, device, devices)));
        for (kind, check) in CHECKS {
            let mut found = Vec::new();
            let mut unknown = Vec::new();
            for (device, case) in devices.iter().zip(&cases) {
                match check(case) {
                    Verdict::Unknown => unknown.push(device.name()),
                    Verdict::Good => {}
                    Verdict::Bad {
                        text,
                        evidence,
                        count,
                    } => found.push(device.fault(kind, &text, &evidence).with_count(count)),
                }
            }
            // Without any GPU, the driver has not answered yet.
            let is_unknown = |name: &str| devices.is_empty() || unknown.iter().any(|n| n == name);
            self.faults.observe(&[kind], found, is_unknown);
        }
    }

    fn case<'a>(&'a self, now: Instant, device: &Device<'a>, all: &[Device<'a>]) -> Case<'a> {
        let gpu = device.gpu;
        let others = all.iter().map(|other| other.gpu);
        let siblings = others.filter(|other| other.identity.model == gpu.identity.model);
        Case {
            now,
            gpu,
            history: &self.histories[&device.name()],
            siblings: siblings.collect(),
        }
    }

    /// Updates a GPU's history, and reports a lasting slowdown.
    fn follow(&mut self, now: Instant, device: &Device<'_>) {
        let gpu = device.gpu;
        let readings = &gpu.health;
        let history = self.histories.entry(device.name()).or_default();
        let active = readings.nvlinks.map_or(0, |links| links.active);
        history.nvlinks_most = history.nvlinks_most.max(active);

        // Only consumer GPUs, which have no ECC, narrow their link while they are idle.
        let needs_lanes = gpu.busy >= Some(BUSY) || readings.ecc_errors.is_some();
        let is_narrow = needs_lanes && readings.lanes.is_some_and(|l| l.used < l.possible);
        history.narrow_since = is_narrow.then(|| history.narrow_since.unwrap_or(now));

        let is_failing = matches!(gpu.problem, Some(Problem::Failing(_)));
        history.failing_since = is_failing.then(|| history.failing_since.unwrap_or(now));

        let is_slowed = readings.is_slowed == Some(true);
        history.slowed_since = is_slowed.then(|| history.slowed_since.unwrap_or(now));
        // The fault outlasts the slowdown, because a GPU that gets no work cools down.
        if has_lasted(history.slowed_since, now) {
            let text = "is slowed down by heat or its power supply";
            let evidence =
                "NVML has given a hardware slowdown as the reason for its clocks for 3 s";
            let fault = device.fault(&GPU_SLOWDOWN, text, evidence);
            self.faults.raise(now, Duration::ZERO, fault);
        }
    }

    fn remember_users(&self, now: Instant, gpus: &[Device<'_>]) {
        let index = self.workloads.index();
        for gpu in gpus {
            let name = gpu.name();
            for pid in gpu.pids() {
                let workload = self
                    .faults
                    .with_gpus(|users| users.workload_of(pid))
                    .or_else(|| {
                        find_workload(&index, pid, &ProcessInfo::new(&self.root, pid).cgroups())
                            .cloned()
                    });
                if let Some(workload) = workload {
                    self.faults
                        .with_gpus(|users| users.add_process(now, pid, &name, workload));
                }
            }
        }
        self.faults.with_gpus(|users| {
            users.forget_old_processes(now);
            users.indices = gpus.iter().map(|gpu| (gpu.name(), gpu.index)).collect();
        });
    }
}

impl Device<'_> {
    /// Returns its name in faults. The kernel log knows only the PCI address.
    fn name(&self) -> String {
        let address = self.gpu.identity.pci.as_deref().and_then(pci_address);
        address.unwrap_or_else(|| format!("gpu{}", self.index))
    }

    fn fault(&self, kind: &'static Kind, text: &str, evidence: &str) -> Fault {
        let reason = format!("GPU {} {text}", self.index);
        Fault::new(kind, &self.name(), &reason, evidence)
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        let listed = self.gpu.listed().iter();
        listed.flat_map(|gpu| gpu.processes.iter().flatten().map(|process| process.pid))
    }
}

fn lost(case: &Case<'_>) -> Verdict {
    let evidence = match case.gpu.identity.model {
        Some(_) => "the driver had listed it, and no longer reaches it",
        None => "it is on the PCI bus, but the driver does not reach it",
    };
    let is_lost = case.gpu.problem == Some(Problem::Lost);
    Verdict::new(Some(is_lost), "is lost: it does not respond", evidence)
}

fn unreadable(case: &Case<'_>) -> Verdict {
    match &case.gpu.problem {
        Some(Problem::Failing(error)) if has_lasted(case.history.failing_since, case.now) => {
            Verdict::bad("cannot be read", error, 0)
        }
        Some(Problem::Failing(_) | Problem::Unknown(_)) => Verdict::Unknown,
        _ => Verdict::Good,
    }
}

fn reset_pending(case: &Case<'_>) -> Verdict {
    let evidence = "NVML says that the GPU cannot be used until it is reset";
    Verdict::new(case.asks_for(Recovery::Reset), "needs a reset", evidence)
}

fn reboot_pending(case: &Case<'_>) -> Verdict {
    let text = "needs a reboot of the node";
    let evidence = "NVML's recovery action is a reboot";
    Verdict::new(case.asks_for(Recovery::Reboot), text, evidence)
}

fn fabric(case: &Case<'_>) -> Verdict {
    let text = "is not connected to its NVLink fabric";
    match &case.gpu.health.fabric {
        Some(Fabric::Failed(evidence)) => Verdict::bad(text, &format!("NVML: {evidence}"), 0),
        Some(Fabric::Waiting) if case.has_fabric_started() => {
            Verdict::bad(text, "NVML: its registration has not completed", 0)
        }
        Some(Fabric::Waiting) => Verdict::Unknown,
        None if case.gpu.problem.is_some() => Verdict::Unknown,
        Some(Fabric::Ready) | None => Verdict::Good,
    }
}

fn ecc(case: &Case<'_>) -> Verdict {
    match case.gpu.health.ecc_errors {
        None => Verdict::Unknown,
        Some(0) => Verdict::Good,
        Some(count) => {
            let evidence = format!("the driver has counted {count} since the GPU's last reset");
            Verdict::bad("has uncorrectable ECC errors", &evidence, count)
        }
    }
}

fn remap_pending(case: &Case<'_>) -> Verdict {
    let is_pending = case.gpu.health.is_remap_pending;
    let evidence = "the driver says that a row, page or unit waits to be replaced";
    Verdict::new(is_pending, "needs a reset to remap bad memory", evidence)
}

fn remap_failed(case: &Case<'_>) -> Verdict {
    let has_failed = case.gpu.health.has_remap_failed;
    let evidence =
        "the driver says that a remapping failed, or that its caches have too many errors";
    Verdict::new(has_failed, "failed to remap bad memory", evidence)
}

fn pcie_width(case: &Case<'_>) -> Verdict {
    match case.gpu.health.lanes {
        Some(lanes) if lanes.used >= lanes.possible => Verdict::Good,
        Some(lanes) if has_lasted(case.history.narrow_since, case.now) => {
            let text = format!("uses {} of its {} PCIe lanes", lanes.used, lanes.possible);
            let evidence = format!(
                "the GPU and every port above it support x{}, but a link runs at x{}",
                lanes.possible, lanes.used
            );
            Verdict::bad(&text, &evidence, (lanes.possible - lanes.used).into())
        }
        _ => Verdict::Unknown,
    }
}

fn nvlink_down(case: &Case<'_>) -> Verdict {
    let Some(links) = case.gpu.health.nvlinks else {
        return Verdict::Unknown;
    };
    // A card that never had an active link may simply have no bridge.
    let is_connected = case.is_on_baseboard() && case.has_fabric_started();
    if case.history.nvlinks_most == 0 && !is_connected {
        return Verdict::Unknown;
    }

    let siblings = case.siblings.iter().filter_map(|gpu| gpu.health.nvlinks);
    let expected = siblings.fold(case.history.nvlinks_most, |most, l| most.max(l.active));
    match expected.saturating_sub(links.active) {
        0 => Verdict::Good,
        down => {
            let evidence = format!(
                "{} are active, but it or another GPU of its model has had {expected}",
                links.active
            );
            let text = format!("has {down} of its NVLinks down");
            Verdict::bad(&text, &evidence, down.into())
        }
    }
}

/// Finds what a whole baseboard lacks, so that no sibling shows it. It is reported for the first GPU,
/// and only as a warning, because a virtual machine can be given such a part on purpose.
fn incomplete(case: &Case<'_>) -> Verdict {
    let is_first = std::ptr::eq(case.siblings[0], case.gpu);
    if !is_first || !case.is_on_baseboard() {
        return Verdict::Good;
    }
    let is_unsettled = case.siblings.iter().any(|gpu| gpu.problem.is_some());
    if is_unsettled || !case.has_fabric_started() {
        return Verdict::Unknown;
    }

    let links = case.siblings.iter().filter_map(|gpu| gpu.health.nvlinks);
    match links.max_by_key(|links| links.active) {
        Some(best) if best.active < best.present => {
            let evidence = format!("none has more than {} of {} up", best.active, best.present);
            let text = "and the others of its baseboard have NVLinks down";
            Verdict::bad(text, &evidence, (best.present - best.active).into())
        }
        _ => Verdict::new(
            Some(case.siblings.len() == BASEBOARD_GPUS - 1),
            "is on a baseboard that lacks a GPU",
            "the driver lists 7 GPUs of a model that comes in sets of 8",
        ),
    }
}

impl Case<'_> {
    /// A driver without recovery actions asks for a reset only through the errors of its readings.
    fn asks_for(&self, action: Recovery) -> Option<bool> {
        let readable = self.gpu.problem.is_none().then_some(Recovery::Nothing);
        Some(self.gpu.health.recovery.or(readable)? == action)
    }

    fn has_fabric_started(&self) -> bool {
        self.now.since(Instant::ZERO) >= FABRIC_START_TIME
    }

    /// A single one in a virtual machine has nothing to connect to.
    fn is_on_baseboard(&self) -> bool {
        let model = self.gpu.identity.model.as_deref().unwrap_or_default();
        let is_among = |parts: &[&str]| parts.iter().any(|part| model.contains(part));
        self.siblings.len() > 1 && is_among(&BASEBOARD_MODELS) && !is_among(&CARD_MODELS)
    }
}

fn has_lasted(since: Option<Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now.since(since) >= LASTING)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collect::gpu::Identity;
    use crate::collect::gpu::pci::Lanes;
    use crate::collect::gpu::readings::{Nvlinks, read_amd};
    use crate::fault_tests::Machine;

    const PCI: [&str; 2] = ["00000000:3B:00.0", "0000:5e:00.0"];
    const CARD: &str = "NVIDIA H200 NVL";
    const MODULE: &str = "NVIDIA H100 80GB HBM3";
    /// Seconds after boot.
    const START: u64 = 1000;

    fn lanes(used: u32) -> Option<Lanes> {
        Some(Lanes { used, possible: 16 })
    }

    fn nvlinks(active: u32) -> Option<Nvlinks> {
        Some(Nvlinks {
            active,
            present: 12,
        })
    }

    fn healthy(model: &str, index: usize) -> Gpu {
        Gpu {
            identity: Identity {
                model: Some(model.into()),
                pci: Some(PCI[index].into()),
                ..Identity::default()
            },
            busy: Some(0.0),
            health: Readings {
                ecc_errors: Some(0),
                is_remap_pending: Some(false),
                has_remap_failed: Some(false),
                is_slowed: Some(false),
                lanes: lanes(16),
                nvlinks: nvlinks(12),
                recovery: Some(Recovery::Nothing),
                fabric: Some(Fabric::Ready),
            },
            ..Gpu::default()
        }
    }

    /// Returns whether each GPU is withdrawn.
    fn update(monitor: &mut Monitor, second: u64, gpus: [&Gpu; 2]) -> [bool; 2] {
        let devices = [0, 1].map(|index| Device {
            index,
            gpu: gpus[index as usize],
        });
        monitor.update(Instant::from_millis(second * 1000), &devices);
        devices.map(|device| monitor.fault(&device).is_some())
    }

    /// Checks the faults that a lasting change to GPU 0 causes, next to a healthy GPU 1, and that they
    /// then survive a time without readings.
    #[track_caller]
    fn check(model: &str, change: impl Fn(&mut Gpu), expected: &[&str]) {
        let machine = Machine::new();
        let mut monitor = Monitor::new(&machine.setup);
        let other = healthy(model, 1);
        let mut changed = healthy(model, 0);
        change(&mut changed);
        let unknown = Gpu {
            problem: Some(Problem::Unknown("it hangs".into())),
            health: Readings::default(),
            ..healthy(model, 0)
        };

        update(&mut monitor, START, [&changed, &other]);
        update(&mut monitor, START + 4, [&changed, &other]);
        let withdrawn = update(&mut monitor, START + 6, [&unknown, &other]);
        let kinds = Vec::from_iter(expected.iter().map(|kind| format!("{kind} 0000:3b:00.0")));
        assert_eq!(machine.faults(START + 6), kinds);
        assert_eq!(withdrawn, [!expected.is_empty(), false]);

        update(&mut monitor, START + 8, [&healthy(model, 0), &other]);
        assert!(machine.faults(START + 700).is_empty());
    }

    #[test]
    fn readings_become_faults_of_their_gpu() {
        type Change = fn(&mut Readings);
        let cases: [(Change, &str); 9] = [
            (|r| r.ecc_errors = Some(2), "ecc"),
            (|r| r.is_remap_pending = Some(true), "remap_pending"),
            (|r| r.has_remap_failed = Some(true), "remap_failed"),
            (|r| r.is_slowed = Some(true), "slowdown"),
            (|r| r.lanes = lanes(4), "pcie_width"),
            (|r| r.nvlinks = nvlinks(11), "nvlink_down"),
            (|r| r.recovery = Some(Recovery::Reset), "reset_pending"),
            (|r| r.recovery = Some(Recovery::Reboot), "reboot_pending"),
            (|r| r.fabric = Some(Fabric::Waiting), "fabric"),
        ];
        for (change, kind) in cases {
            check(CARD, |gpu| change(&mut gpu.health), &[kind]);
        }
        check(CARD, |_| {}, &[]);

        let fail = |gpu: &mut Gpu| gpu.problem = Some(Problem::Failing("error".into()));
        check(CARD, fail, &["unreadable"]);

        let idle_consumer_gpu = |gpu: &mut Gpu| {
            gpu.health.lanes = lanes(2);
            gpu.health.ecc_errors = None;
        };
        check(CARD, idle_consumer_gpu, &[]);
    }

    #[test]
    fn links_that_never_came_up_matter_only_on_a_baseboard() {
        let unlink = |gpu: &mut Gpu| gpu.health.nvlinks = nvlinks(0);
        check(CARD, unlink, &[]);
        check(MODULE, unlink, &["nvlink_down"]);

        let machine = Machine::new();
        let mut monitor = Monitor::new(&machine.setup);
        let mut gpus = [healthy(MODULE, 0), healthy(MODULE, 1)];
        gpus.iter_mut().for_each(unlink);
        update(&mut monitor, 10, gpus.each_ref());
        assert!(machine.faults(10).is_empty(), "links may still be training");
        assert_eq!(update(&mut monitor, START, gpus.each_ref()), [false; 2]);
        assert_eq!(machine.faults(START), ["incomplete 0000:3b:00.0"]);
    }

    #[test]
    fn amd_files_are_read() {
        let machine = Machine::new();
        machine.write("card/ras/xgmi_wafl_err_count", "ue: 2\nce: 9\n");
        machine.write(
            "card/ras/gpu_vram_bad_pages",
            "0x00000001 : 0x00001000 : P\n",
        );
        machine.write("card/current_link_width", "8");
        machine.write("card/max_link_width", "16");
        let readings = read_amd(&machine.root.path("card"));
        let expected = ["ecc", "remap_pending", "pcie_width"];
        check(CARD, |gpu| gpu.health = readings.clone(), &expected);
    }
}
