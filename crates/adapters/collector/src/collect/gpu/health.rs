//! Reads the health of GPUs, and turns it into hardware faults.

use crate::collect::Setup;
use crate::collect::workloads::WorkloadExchange;
use crate::faults::kinds::{
    GPU_ECC, GPU_LOST, GPU_NVLINK_DOWN, GPU_PCIE_WIDTH, GPU_REMAP_FAILED, GPU_REMAP_PENDING,
    GPU_SLOWDOWN, Kind,
};
use crate::faults::{Fault, Faults, pci_address};
use crate::file::{read_prefix, read_trimmed};
use crate::metrics::push_labelled_opt;
use crate::process_info::{ProcessInfo, find_workload};
use crate::root::Root;
use crate::sysfs::is_suspended;
use nvml_wrapper::bitmasks::device::ThrottleReasons;
use nvml_wrapper::enum_wrappers::device::{EccCounter, MemoryError};
use nvml_wrapper::enums::device::SampleValue;
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::sys_exports::field_id::{
    NVML_FI_DEV_REMAPPED_FAILURE, NVML_FI_DEV_REMAPPED_PENDING, NVML_FI_DEV_RETIRED_PENDING,
};
use peermon_model::{Instant, LabelValues, Metric, Sample, Unit};
use std::collections::BTreeMap;
use std::path::Path;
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

/// The most NVLinks that a GPU has.
const NVLINKS_MAX: u32 = 18;
/// Time for which a slowdown or a narrow link must last. Both occur briefly between power states.
const LASTING: Duration = Duration::from_secs(3);
/// The utilisation from which a GPU does not save power by narrowing its link.
const BUSY: f64 = 0.1;
/// The blocks of an AMD GPU whose uncorrectable errors are counted.
const AMD_BLOCKS: [&str; 3] = ["umc", "gfx", "sdma"];

/// The health of one GPU. Values that the driver does not report are `None`.
#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Readings {
    ecc_errors: Option<u64>,
    /// Whether bad memory stays in use until the next reset.
    is_remap_pending: Option<bool>,
    has_remap_failed: Option<bool>,
    is_slowed: Option<bool>,
    /// The lanes in use, and those that are possible.
    lanes: Option<(u32, u32)>,
    nvlinks: Option<u32>,
}

pub(super) fn read_nvidia(device: &nvml_wrapper::Device<'_>) -> Readings {
    let ids = [
        NVML_FI_DEV_REMAPPED_PENDING,
        NVML_FI_DEV_RETIRED_PENDING,
        NVML_FI_DEV_REMAPPED_FAILURE,
    ];
    let fields = device
        .field_values_for(&ids.map(FieldId))
        .unwrap_or_default();
    let flag = |index: usize| match fields.get(index)?.as_ref().ok()?.value.as_ref().ok()? {
        SampleValue::U32(value) => Some(*value != 0),
        SampleValue::U64(value) => Some(*value != 0),
        SampleValue::I64(_) | SampleValue::F64(_) => None,
    };
    let hardware_slowdown = ThrottleReasons::HW_SLOWDOWN
        | ThrottleReasons::HW_THERMAL_SLOWDOWN
        | ThrottleReasons::HW_POWER_BRAKE_SLOWDOWN;
    let links = (0..NVLINKS_MAX).map_while(|link| device.link_wrapper_for(link).is_active().ok());

    Readings {
        ecc_errors: device
            .total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile)
            .ok(),
        // Before Ampere, GPUs retire pages instead of remapping rows.
        is_remap_pending: flag(0).max(flag(1)),
        has_remap_failed: flag(2),
        is_slowed: (device.current_throttle_reasons().ok())
            .map(|r| r.intersects(hardware_slowdown)),
        lanes: (device.current_pcie_link_width().ok()).zip(device.max_pcie_link_width().ok()),
        nvlinks: links.map(u32::from).reduce(|sum, active| sum + active),
    }
}

/// Reads the sysfs directory of an AMD GPU, unless that would wake it.
pub(super) fn read_amd(device: &Path) -> Readings {
    if is_suspended(device) {
        return Readings::default();
    }
    let lanes = |file: &str| read_trimmed(&device.join(file))?.parse::<u32>().ok();
    let errors = AMD_BLOCKS.iter().filter_map(|block| {
        let text = read_trimmed(&device.join(format!("ras/{block}_err_count")))?;
        text.lines()
            .find_map(|line| line.strip_prefix("ue:")?.trim().parse::<u64>().ok())
    });
    // Each line ends with R for a reserved page, P for a pending one, or F if reserving it failed.
    let pages = read_prefix(&device.join("ras/gpu_vram_bad_pages"), 4096);
    let pages = pages.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let has_page = |end: &str| Some(pages.as_ref()?.lines().any(|line| line.ends_with(end)));

    Readings {
        ecc_errors: errors.reduce(u64::saturating_add),
        is_remap_pending: has_page(": P"),
        has_remap_failed: has_page(": F"),
        lanes: lanes("current_link_width").zip(lanes("max_link_width")),
        ..Readings::default()
    }
}

pub(super) fn push_samples(readings: &Readings, labels: &LabelValues, out: &mut Vec<Sample>) {
    push_labelled_opt(out, ECC_ERRORS, labels, readings.ecc_errors);
    push_labelled_opt(
        out,
        PCIE_WIDTH,
        labels,
        readings.lanes.map(|lanes| u64::from(lanes.0)),
    );
    push_labelled_opt(out, SLOWDOWN, labels, readings.is_slowed);
    push_labelled_opt(out, NVLINKS, labels, readings.nvlinks.map(u64::from));
}

/// A GPU as of its latest reading.
pub(super) struct Device<'a> {
    pub(super) index: u32,
    pub(super) pci: Option<&'a str>,
    pub(super) is_lost: bool,
    pub(super) busy: Option<f64>,
    pub(super) pids: Vec<u32>,
    pub(super) readings: &'a Readings,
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
    nvlinks_most: u32,
}

/// The result of one check of one GPU.
enum Verdict {
    Unknown,
    Good,
    /// What follows the GPU's name in the reason, and how bad it is.
    Bad(String, u64),
}

impl Verdict {
    fn new(is_bad: Option<bool>, text: &str) -> Verdict {
        match is_bad {
            None => Verdict::Unknown,
            Some(false) => Verdict::Good,
            Some(true) => Verdict::Bad(text.into(), 0),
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
    pub(super) fn fault(&self, index: u32, pci: Option<&str>) -> Option<String> {
        self.faults.device_fault(&device_name(index, pci))
    }

    /// Judges a new reading of all GPUs, including those that are lost.
    pub(super) fn update(&mut self, now: Instant, gpus: &[Device<'_>]) {
        self.remember_users(now, gpus);
        for gpu in gpus {
            self.follow(now, gpu);
        }

        self.check(&GPU_LOST, gpus, |gpu, _| {
            Verdict::new(Some(gpu.is_lost), "is lost: it does not respond")
        });
        self.check(&GPU_ECC, gpus, |gpu, _| match gpu.readings.ecc_errors {
            None => Verdict::Unknown,
            Some(0) => Verdict::Good,
            Some(count) => Verdict::Bad("has uncorrectable ECC errors".into(), count),
        });
        self.check(&GPU_REMAP_PENDING, gpus, |gpu, _| {
            Verdict::new(
                gpu.readings.is_remap_pending,
                "needs a reset to remap bad memory",
            )
        });
        self.check(&GPU_REMAP_FAILED, gpus, |gpu, _| {
            Verdict::new(gpu.readings.has_remap_failed, "failed to remap bad memory")
        });
        self.check(&GPU_PCIE_WIDTH, gpus, |gpu, history| {
            match gpu.readings.lanes {
                Some((lanes, possible)) if lanes >= possible => Verdict::Good,
                Some((lanes, possible)) if has_lasted(history.narrow_since, now) => {
                    let text = format!("uses {lanes} of its {possible} PCIe lanes");
                    Verdict::Bad(text, u64::from(possible - lanes))
                }
                _ => Verdict::Unknown,
            }
        });
        let most = gpus
            .iter()
            .filter_map(|gpu| gpu.readings.nvlinks)
            .max()
            .unwrap_or(0);
        self.check(&GPU_NVLINK_DOWN, gpus, |gpu, history| {
            // A GPU that never had an active link may simply have no bridge.
            let Some(active) = gpu.readings.nvlinks.filter(|_| history.nvlinks_most > 0) else {
                return Verdict::Unknown;
            };
            match history.nvlinks_most.max(most) - active {
                0 => Verdict::Good,
                down => Verdict::Bad(format!("has {down} of its NVLinks down"), down.into()),
            }
        });
    }

    /// Updates a GPU's history, and reports a lasting slowdown.
    fn follow(&mut self, now: Instant, gpu: &Device<'_>) {
        let name = gpu.name();
        let readings = gpu.readings;
        let history = self.histories.entry(name.clone()).or_default();
        history.nvlinks_most = history.nvlinks_most.max(readings.nvlinks.unwrap_or(0));

        // Only consumer GPUs, which have no ECC, narrow their link while they are idle.
        let needs_lanes = gpu.busy >= Some(BUSY) || readings.ecc_errors.is_some();
        let is_narrow = needs_lanes && readings.lanes.is_some_and(|(now, most)| now < most);
        history.narrow_since = is_narrow.then(|| history.narrow_since.unwrap_or(now));

        let is_slowed = readings.is_slowed == Some(true);
        history.slowed_since = is_slowed.then(|| history.slowed_since.unwrap_or(now));
        // The fault outlasts the slowdown, because a GPU that gets no work cools down.
        if has_lasted(history.slowed_since, now) {
            let reason = format!(
                "GPU {} is slowed down by heat or its power supply",
                gpu.index
            );
            self.faults.raise(
                now,
                Duration::ZERO,
                Fault::new(&GPU_SLOWDOWN, &name, &reason),
            );
        }
    }

    fn check(
        &self,
        kind: &'static Kind,
        gpus: &[Device<'_>],
        judge: impl Fn(&Device<'_>, &History) -> Verdict,
    ) {
        let mut found = Vec::new();
        let mut unknown = Vec::new();
        for gpu in gpus {
            let name = gpu.name();
            match judge(gpu, &self.histories[&name]) {
                Verdict::Unknown => unknown.push(name),
                Verdict::Good => {}
                Verdict::Bad(text, count) => {
                    let reason = format!("GPU {} {text}", gpu.index);
                    found.push(Fault::new(kind, &name, &reason).with_count(count));
                }
            }
        }
        // Without any GPU, the driver has not answered yet.
        let is_unknown = |device: &str| gpus.is_empty() || unknown.iter().any(|n| n == device);
        self.faults.observe(&[kind], found, is_unknown);
    }

    fn remember_users(&self, now: Instant, gpus: &[Device<'_>]) {
        let index = self.workloads.index();
        for gpu in gpus {
            let name = gpu.name();
            for &pid in &gpu.pids {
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
    fn name(&self) -> String {
        device_name(self.index, self.pci)
    }
}

/// Returns the name of a GPU in its faults. The kernel log knows only the PCI address.
fn device_name(index: u32, pci: Option<&str>) -> String {
    pci.and_then(pci_address)
        .unwrap_or_else(|| format!("gpu{index}"))
}

fn has_lasted(since: Option<Instant>, now: Instant) -> bool {
    since.is_some_and(|since| now.since(since) >= LASTING)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::tests::Machine;

    const PCI: [&str; 2] = ["00000000:3B:00.0", "0000:5e:00.0"];

    fn healthy() -> Readings {
        Readings {
            ecc_errors: Some(0),
            is_remap_pending: Some(false),
            has_remap_failed: Some(false),
            is_slowed: Some(false),
            lanes: Some((16, 16)),
            nvlinks: Some(12),
        }
    }

    /// Updates an idle GPU 0 with `first`, next to a healthy GPU 1.
    fn update(monitor: &mut Monitor, second: u64, first: &Readings) {
        let other = healthy();
        let device = |index: u32, readings| Device {
            index,
            pci: Some(PCI[index as usize]),
            is_lost: false,
            busy: Some(0.0),
            pids: Vec::new(),
            readings,
        };
        monitor.update(
            Instant::from_millis(second * 1000),
            &[device(0, first), device(1, &other)],
        );
    }

    /// Checks the fault that a reading causes when it lasts, and that it then survives a reading
    /// without values.
    #[track_caller]
    fn check(readings: &Readings, expected: &[&str]) {
        let machine = Machine::new();
        let mut monitor = Monitor::new(&machine.setup);
        update(&mut monitor, 0, readings);
        update(&mut monitor, 4, readings);
        update(&mut monitor, 6, &Readings::default());
        let kinds = Vec::from_iter(expected.iter().map(|kind| format!("{kind} 0000:3b:00.0")));
        assert_eq!(machine.faults(6), kinds);
        assert_eq!(
            monitor.fault(0, Some(PCI[0])).is_some(),
            !expected.is_empty()
        );
        assert_eq!(monitor.fault(1, Some(PCI[1])), None);

        update(&mut monitor, 8, &healthy());
        assert!(machine.faults(700).is_empty());
    }

    #[test]
    fn readings_become_faults_of_their_gpu() {
        let changed = |change: fn(&mut Readings)| {
            let mut readings = healthy();
            change(&mut readings);
            readings
        };
        check(&healthy(), &[]);
        check(&changed(|r| r.ecc_errors = Some(2)), &["ecc"]);
        check(
            &changed(|r| r.is_remap_pending = Some(true)),
            &["remap_pending"],
        );
        check(
            &changed(|r| r.has_remap_failed = Some(true)),
            &["remap_failed"],
        );
        check(&changed(|r| r.is_slowed = Some(true)), &["slowdown"]);
        check(&changed(|r| r.lanes = Some((4, 16))), &["pcie_width"]);
        check(&changed(|r| r.nvlinks = Some(11)), &["nvlink_down"]);
        check(&changed(|r| r.nvlinks = Some(0)), &[]);

        let idle_consumer_gpu = Readings {
            lanes: Some((2, 16)),
            ..Readings::default()
        };
        check(&idle_consumer_gpu, &[]);
    }

    #[test]
    fn amd_files_are_read() {
        let machine = Machine::new();
        machine.write("card/ras/umc_err_count", "ue: 2\nce: 9\n");
        machine.write(
            "card/ras/gpu_vram_bad_pages",
            "0x00000001 : 0x00001000 : P\n",
        );
        machine.write("card/current_link_width", "8");
        machine.write("card/max_link_width", "16");
        let readings = read_amd(&machine.root.path("card"));
        check(&readings, &["ecc", "remap_pending", "pcie_width"]);
    }
}
