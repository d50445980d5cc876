//! Per-device statistics of the local host. These are not gossiped.

use peermon_model::{Sample, Samples};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Statistics for each device of a host.
///
/// Rates and ratios cover the interval between the last two samples. Unknown values are null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeviceStats {
    /// Node name.
    pub name: String,
    /// Age of the data in seconds. File system usage and CPU frequencies may be up to 30 s older.
    pub age_seconds: f64,
    /// Logical CPUs, in kernel order.
    pub cpus: Vec<CpuView>,
    /// Memory usage.
    pub memory: MemoryView,
    /// Block devices, including composite ones such as RAID arrays, in kernel order.
    pub disks: Vec<DiskView>,
    /// File systems, sorted by mount point.
    pub file_systems: Vec<FileSystemView>,
    /// Network interfaces, in kernel order.
    pub interfaces: Vec<InterfaceView>,
    /// GPUs, in driver order.
    #[serde(default)]
    pub gpus: Vec<GpuView>,
}

/// Statistics for one GPU.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GpuView {
    /// GPU index on this host.
    pub name: String,
    /// Fraction of time busy.
    pub busy: Option<f64>,
    /// Memory in use, in bytes.
    pub mem_used: Option<u64>,
    /// Total memory in bytes.
    pub mem_total: Option<u64>,
    /// Temperature in degrees Celsius.
    pub temperature: Option<f64>,
    /// Power draw in watts.
    pub power: Option<f64>,
}

/// Statistics for one logical CPU.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CpuView {
    /// CPU number.
    pub name: String,
    /// Fraction of time not idle.
    pub busy: Option<f64>,
    /// Fraction of time spent in the kernel, including interrupts.
    pub system: Option<f64>,
    /// Fraction of time spent idle while waiting for I/O.
    pub iowait: Option<f64>,
    /// Frequency in hertz.
    pub frequency: Option<f64>,
}

/// Memory usage in bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct MemoryView {
    /// Total usable memory.
    pub total: Option<u64>,
    /// The kernel's estimate of the memory available to new programs.
    pub available: Option<u64>,
    /// Unused memory, excluding caches.
    pub free: Option<u64>,
    /// Block device buffers.
    pub buffers: Option<u64>,
    /// Page cache, including shared memory.
    pub cached: Option<u64>,
    /// Shared memory and tmpfs.
    pub shared: Option<u64>,
    /// Kernel slab allocations.
    pub kernel: Option<u64>,
    /// Dirty pages waiting to be written to disk.
    pub dirty: Option<u64>,
    /// Total swap space.
    pub swap_total: Option<u64>,
    /// Swap space in use.
    pub swap_used: Option<u64>,
    /// Bytes per second read from swap space.
    pub swap_in: Option<f64>,
    /// Bytes per second written to swap space.
    pub swap_out: Option<f64>,
}

/// Statistics for one block device.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DiskView {
    /// Kernel device name.
    pub name: String,
    /// Fraction of time with I/O in progress.
    pub busy: Option<f64>,
    /// Bytes read per second.
    pub read: Option<f64>,
    /// Bytes written per second.
    pub written: Option<f64>,
    /// Reads completed per second.
    pub reads: Option<f64>,
    /// Writes completed per second.
    pub writes: Option<f64>,
    /// Mean latency of reads and writes in seconds, or null if none completed.
    pub latency_seconds: Option<f64>,
    /// Number of operations in progress.
    pub queue: Option<f64>,
}

/// Usage of one file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FileSystemView {
    /// Mount point.
    pub mountpoint: String,
    /// Device or remote export.
    pub device: String,
    /// File system type, such as `ext4` or `nfs4`.
    pub kind: String,
    /// Size in bytes.
    pub size: Option<u64>,
    /// Bytes available to unprivileged users.
    pub available: Option<u64>,
    /// Used fraction of the space that unprivileged users can allocate.
    pub used: Option<f64>,
    /// Whether the file system is read-only.
    pub read_only: bool,
    /// Whether the file system responds. False for a hung network mount.
    pub responsive: bool,
}

/// Statistics for one network interface.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct InterfaceView {
    /// Interface name.
    pub name: String,
    /// Bytes received per second.
    pub received: Option<f64>,
    /// Bytes sent per second.
    pub sent: Option<f64>,
    /// Total bytes received.
    pub received_bytes: Option<u64>,
    /// Total bytes sent.
    pub sent_bytes: Option<u64>,
    /// Packets dropped per second.
    pub drops: Option<f64>,
    /// Receive and transmit errors per second.
    pub errors: Option<f64>,
    /// Link speed in bits per second. Null if not reported, as for most virtual interfaces.
    pub speed: Option<f64>,
    /// Whether a carrier is present, or null if the interface is down.
    pub link: Option<bool>,
}

impl DeviceStats {
    /// Groups `samples` by device.
    pub fn from_samples(name: String, samples: &Samples, age_seconds: f64) -> Self {
        let mut builder = StatsBuilder::default();
        samples
            .list
            .iter()
            .for_each(|sample| builder.add_sample(sample));
        let mut file_systems = builder.file_systems.list;
        file_systems.sort_by(|a, b| a.mountpoint.cmp(&b.mountpoint));

        DeviceStats {
            name,
            age_seconds,
            cpus: builder.cpus.list,
            memory: builder.memory,
            disks: builder.disks.list,
            file_systems,
            interfaces: builder.interfaces.list,
            gpus: builder.gpus.list,
        }
    }
}

/// Devices of one type, in order of first appearance.
struct DeviceList<T> {
    list: Vec<T>,
    indices: BTreeMap<Arc<str>, usize>,
}

impl<T> Default for DeviceList<T> {
    fn default() -> Self {
        DeviceList {
            list: Vec::new(),
            indices: BTreeMap::new(),
        }
    }
}

impl<T> DeviceList<T> {
    /// Returns the device named `instance`. A missing device is added only if `create` is given.
    fn get_or_create(
        &mut self,
        instance: &Arc<str>,
        create: Option<impl FnOnce() -> T>,
    ) -> Option<&mut T> {
        let index = match (self.indices.get(instance), create) {
            (Some(index), _) => *index,
            (None, None) => return None,
            (None, Some(create)) => {
                self.list.push(create());
                self.indices
                    .insert(Arc::clone(instance), self.list.len() - 1);
                self.list.len() - 1
            }
        };
        self.list.get_mut(index)
    }
}

#[derive(Default)]
struct StatsBuilder {
    cpus: DeviceList<CpuView>,
    memory: MemoryView,
    disks: DeviceList<DiskView>,
    file_systems: DeviceList<FileSystemView>,
    interfaces: DeviceList<InterfaceView>,
    gpus: DeviceList<GpuView>,
}

impl StatsBuilder {
    fn add_sample(&mut self, sample: &Sample) {
        let name = &*sample.metric.name;
        match (name.split_once(".{}."), &sample.instance) {
            (None, None) => self.add_memory(name, sample.value),
            (Some(("cpu", suffix)), Some(i)) => self.add_cpu(i, suffix, sample.value),
            (Some(("disk", suffix)), Some(i)) => self.add_disk(i, suffix, sample.value),
            (Some(("fs", suffix)), Some(i)) => self.add_file_system(i, suffix, sample),
            (Some(("gpu", suffix)), Some(i)) => self.add_gpu(i, suffix, sample.value),
            (Some(("net", suffix)), Some(i)) => self.add_interface(i, suffix, sample.value),
            _ => {}
        }
    }

    fn add_gpu(&mut self, instance: &Arc<str>, suffix: &str, value: f64) {
        let create = || GpuView {
            name: instance.to_string(),
            ..GpuView::default()
        };
        let Some(gpu) = self.gpus.get_or_create(instance, Some(create)) else {
            return;
        };
        match suffix {
            "busy" => gpu.busy = Some(value),
            "mem.used" => gpu.mem_used = Some(value as u64),
            "mem.total" => gpu.mem_total = Some(value as u64),
            "temperature" => gpu.temperature = Some(value),
            "power" => gpu.power = Some(value),
            _ => {}
        }
    }

    fn add_memory(&mut self, name: &str, value: f64) {
        let m = &mut self.memory;
        let field = match name {
            "mem.info.total" => &mut m.total,
            "mem.available" => &mut m.available,
            "mem.free" => &mut m.free,
            "mem.buffers" => &mut m.buffers,
            "mem.cached" => &mut m.cached,
            "mem.shared" => &mut m.shared,
            "mem.slab" => &mut m.kernel,
            "mem.dirty" => &mut m.dirty,
            "swap.info.total" => &mut m.swap_total,
            "swap.used" => &mut m.swap_used,
            "swap.in.rate" => return m.swap_in = Some(value),
            "swap.out.rate" => return m.swap_out = Some(value),
            _ => return,
        };
        *field = Some(value as u64);
    }

    fn add_cpu(&mut self, instance: &Arc<str>, suffix: &str, value: f64) {
        // Only time counters prove that a CPU exists. A cached frequency can outlive its CPU.
        let create = || CpuView {
            name: instance.to_string(),
            ..CpuView::default()
        };
        let Some(cpu) = self.cpus.get_or_create(
            instance,
            matches!(suffix, "busy" | "user.seconds").then_some(create),
        ) else {
            return;
        };
        match suffix {
            "busy" => cpu.busy = Some(value),
            "system" => cpu.system = Some(value),
            "iowait" => cpu.iowait = Some(value),
            "frequency" => cpu.frequency = Some(value),
            _ => {}
        }
    }

    fn add_disk(&mut self, instance: &Arc<str>, suffix: &str, value: f64) {
        let create = || DiskView {
            name: instance.to_string(),
            ..DiskView::default()
        };
        let Some(disk) = self.disks.get_or_create(instance, Some(create)) else {
            return;
        };
        match suffix {
            "busy" => disk.busy = Some(value),
            "read.rate" => disk.read = Some(value),
            "write.rate" => disk.written = Some(value),
            "reads.rate" => disk.reads = Some(value),
            "writes.rate" => disk.writes = Some(value),
            "latency" => disk.latency_seconds = Some(value),
            "queue" => disk.queue = Some(value),
            _ => {}
        }
    }

    fn add_file_system(&mut self, instance: &Arc<str>, suffix: &str, sample: &Sample) {
        let create = || FileSystemView {
            mountpoint: instance.to_string(),
            responsive: true,
            ..FileSystemView::default()
        };
        let Some(fs) = self.file_systems.get_or_create(instance, Some(create)) else {
            return;
        };

        for (label, value) in sample.labels.iter().flat_map(|l| l.iter()) {
            let field = match *label {
                "mountpoint" => &mut fs.mountpoint,
                "device" => &mut fs.device,
                "fstype" => &mut fs.kind,
                _ => continue,
            };
            if field != value {
                field.clone_from(value);
            }
        }

        match suffix {
            "size" => fs.size = Some(sample.value as u64),
            "available" => fs.available = Some(sample.value as u64),
            "used" => fs.used = Some(sample.value),
            "read_only" => fs.read_only = sample.value != 0.0,
            "error" => fs.responsive = sample.value == 0.0,
            _ => {}
        }
    }

    fn add_interface(&mut self, instance: &Arc<str>, suffix: &str, value: f64) {
        // Only the byte counter proves that an interface exists. Cached queue and ring sizes can
        // outlive it.
        let create = || InterfaceView {
            name: instance.to_string(),
            ..InterfaceView::default()
        };
        let Some(net) = self
            .interfaces
            .get_or_create(instance, (suffix == "rx.bytes").then_some(create))
        else {
            return;
        };
        match suffix {
            "rx.rate" => net.received = Some(value),
            "tx.rate" => net.sent = Some(value),
            "rx.bytes" => net.received_bytes = Some(value as u64),
            "tx.bytes" => net.sent_bytes = Some(value as u64),
            "drops.rate" => net.drops = Some(value),
            "errors.rate" => net.errors = Some(value),
            "speed" => net.speed = Some(value),
            "carrier" => net.link = Some(value != 0.0),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::Metric;
    use peermon_model::Unit::None as NoUnit;

    const fn gauge(name: &'static str) -> Metric {
        Metric::gauge(name, NoUnit, "")
    }
    static METRICS: [Metric; 17] = [
        gauge("cpu.{}.busy"),
        gauge("cpu.{}.user.seconds"),
        gauge("cpu.{}.system"),
        gauge("cpu.{}.frequency"),
        gauge("cpu.core.{}.throttles"),
        gauge("cpu.busy"),
        gauge("mem.info.total"),
        gauge("swap.in.rate"),
        gauge("disk.{}.read.ops"),
        gauge("disk.{}.latency"),
        gauge("fs.{}.size"),
        gauge("fs.{}.used"),
        gauge("fs.{}.error"),
        gauge("net.{}.rx.bytes"),
        gauge("net.{}.drops.rate"),
        gauge("net.{}.rx.ring"),
        gauge("net.{}.carrier"),
    ];

    /// Builds statistics from `(metric, instance, value)` tuples, adding labels to file system
    /// samples.
    fn device_stats(samples: &[(&str, &str, f64)]) -> DeviceStats {
        let sample = |(name, instance, value): &(&str, &str, f64)| Sample {
            metric: METRICS
                .iter()
                .find(|a| a.name == *name)
                .expect("metric should be registered")
                .into(),
            instance: (!instance.is_empty()).then(|| (*instance).into()),
            labels: name.starts_with("fs").then(|| {
                [
                    ("mountpoint", format!("/{instance}")),
                    ("fstype", "ext4".into()),
                ]
                .into()
            }),
            value: *value,
        };
        let samples = Samples {
            list: samples.iter().map(sample).collect(),
            ..Samples::default()
        };
        DeviceStats::from_samples("a".into(), &samples, 0.5)
    }

    #[test]
    fn samples_are_grouped_by_device() {
        let stats = device_stats(&[
            ("cpu.busy", "", 0.3),
            ("cpu.{}.user.seconds", "0", 8.0),
            ("cpu.{}.busy", "1", 0.5),
            ("cpu.{}.system", "1", 0.25),
            ("cpu.{}.frequency", "1", 3e9),
            ("mem.info.total", "", 64.0),
            ("swap.in.rate", "", 1.5),
            ("disk.{}.read.ops", "sda", 7.0),
            ("disk.{}.latency", "sda", 0.01),
            ("fs.{}.size", "b", 100.0),
            ("fs.{}.error", "b", 0.0),
            ("fs.{}.error", "a", 1.0),
            ("net.{}.rx.bytes", "eth0", 9.0),
            ("net.{}.drops.rate", "eth0", 2.0),
            ("net.{}.carrier", "eth0", 0.0),
        ]);

        assert_eq!((stats.name.as_str(), stats.age_seconds), ("a", 0.5));
        let cpu = |name: &str| CpuView {
            name: name.into(),
            ..CpuView::default()
        };
        let second = CpuView {
            busy: Some(0.5),
            system: Some(0.25),
            frequency: Some(3e9),
            ..cpu("1")
        };
        assert_eq!(stats.cpus, [cpu("0"), second]);
        assert_eq!(
            stats.memory,
            MemoryView {
                total: Some(64),
                swap_in: Some(1.5),
                ..MemoryView::default()
            }
        );
        assert_eq!(
            stats.disks,
            [DiskView {
                name: "sda".into(),
                latency_seconds: Some(0.01),
                ..DiskView::default()
            }]
        );

        let fs = |mountpoint: &str, size, responsive| FileSystemView {
            mountpoint: mountpoint.into(),
            kind: "ext4".into(),
            size,
            responsive,
            ..FileSystemView::default()
        };
        assert_eq!(
            stats.file_systems,
            [fs("/a", None, false), fs("/b", Some(100), true)]
        );

        let eth0 = InterfaceView {
            name: "eth0".into(),
            received_bytes: Some(9),
            drops: Some(2.0),
            link: Some(false),
            ..InterfaceView::default()
        };
        assert_eq!(stats.interfaces, [eth0]);
    }

    #[test]
    fn cached_samples_do_not_recreate_removed_devices() {
        let stats = device_stats(&[
            ("cpu.{}.frequency", "7", 3e9),
            ("cpu.core.{}.throttles", "0", 1.0),
            ("net.{}.rx.ring", "veth9", 512.0),
        ]);
        assert_eq!(
            stats,
            DeviceStats {
                name: "a".into(),
                age_seconds: 0.5,
                ..DeviceStats::default()
            }
        );
    }
}
