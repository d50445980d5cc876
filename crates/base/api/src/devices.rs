//! Per-device statistics of the local host. These are not gossiped.

use peermon_model::{Point, SeriesKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Statistics for each device of a host.
///
/// Rates and ratios cover the interval between the last two samples. Unknown values are null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeviceStats {
    /// Node name.
    pub name: String,
    /// Age of the data in seconds. File system usage and CPU frequencies may be up to 30 s older.
    pub age_seconds: f64,
    /// Logical CPUs, sorted by number.
    pub cpus: Vec<CpuView>,
    /// Memory usage.
    pub memory: MemoryView,
    /// Block devices, including composite ones such as RAID arrays, in order of appearance.
    pub disks: Vec<DiskView>,
    /// File systems, sorted by mount point.
    pub file_systems: Vec<FileSystemView>,
    /// Network interfaces, in order of appearance.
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
    /// Groups the latest samples of one host's collectors by device. Values that are not finite
    /// count as unknown.
    pub fn from_points(name: String, points: &[Point], age_seconds: f64) -> Self {
        // Series are registered in the order in which the kernel lists the devices.
        let mut points: Vec<_> = points.iter().filter(|p| p.value.is_finite()).collect();
        points.sort_by_key(|point| point.series.id);

        let mut builder = StatsBuilder::default();
        for point in &points {
            builder.add_device(&point.series.key);
        }
        for point in &points {
            builder.add_value(&point.series.key, point.value);
        }

        let mut cpus = builder.cpus.list;
        cpus.sort_by_key(|cpu| cpu.name.parse::<u32>().ok());
        let mut file_systems = builder.file_systems.list;
        file_systems.sort_by(|a, b| a.mountpoint.cmp(&b.mountpoint));
        DeviceStats {
            name,
            age_seconds,
            cpus,
            memory: builder.memory,
            disks: builder.disks.list,
            file_systems,
            interfaces: builder.interfaces.list,
            gpus: builder.gpus.list,
        }
    }
}

/// Devices of one type, in order of first appearance.
#[derive(Default)]
struct DeviceList<T> {
    list: Vec<T>,
    indices: BTreeMap<String, usize>,
}

impl<T: Default> DeviceList<T> {
    /// Returns the device with this name, adding it if necessary.
    fn add(&mut self, name: &str) -> &mut T {
        let index = *self.indices.entry(name.into()).or_insert(self.list.len());
        if index == self.list.len() {
            self.list.push(T::default());
        }
        &mut self.list[index]
    }

    fn get(&mut self, name: &str) -> Option<&mut T> {
        self.list.get_mut(*self.indices.get(name)?)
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
    /// Adds the device that a series proves to exist. Series that are read less often, such as a
    /// CPU's frequency, can outlive their device.
    fn add_device(&mut self, key: &SeriesKey) {
        let device = key.label("device");
        match key.metric.as_str() {
            "node_cpu_seconds_total" | "peermon_cpu_thread_busy_ratio" => {
                self.cpus.add(key.label("cpu")).name = key.label("cpu").into();
            }
            "node_disk_reads_completed_total" | "peermon_disk_device_busy_ratio" => {
                self.disks.add(device).name = device.into();
            }
            "node_network_receive_bytes_total" => self.interfaces.add(device).name = device.into(),
            "node_filesystem_device_error" | "node_filesystem_size_bytes" => {
                *self.file_systems.add(key.label("mountpoint")) = FileSystemView {
                    mountpoint: key.label("mountpoint").into(),
                    device: device.into(),
                    kind: key.label("fstype").into(),
                    responsive: true,
                    ..FileSystemView::default()
                };
            }
            name if name.starts_with("peermon_gpu_") && key.labels.contains_key("gpu") => {
                self.gpus.add(key.label("gpu")).name = key.label("gpu").into();
            }
            _ => {}
        }
    }

    fn add_value(&mut self, key: &SeriesKey, value: f64) {
        let name = key.metric.as_str();
        self.memory.set(name, value);
        if let Some(cpu) = self.cpus.get(key.label("cpu")) {
            cpu.set(name, value);
        }
        if let Some(disk) = self.disks.get(key.label("device")) {
            disk.set(name, value);
        }
        if let Some(interface) = self.interfaces.get(key.label("device")) {
            interface.set(name, value);
        }
        if let Some(file_system) = self.file_systems.get(key.label("mountpoint")) {
            file_system.set(name, value);
        }
        if let Some(gpu) = self.gpus.get(key.label("gpu")) {
            gpu.set(name, value);
        }
    }
}

impl GpuView {
    fn set(&mut self, metric: &str, value: f64) {
        match metric {
            "peermon_gpu_device_busy_ratio" => self.busy = Some(value),
            "peermon_gpu_device_mem_used_bytes" => self.mem_used = Some(value as u64),
            "peermon_gpu_device_mem_total_bytes" => self.mem_total = Some(value as u64),
            "peermon_gpu_temperature_celsius" => self.temperature = Some(value),
            "peermon_gpu_power_watts" => self.power = Some(value),
            _ => {}
        }
    }
}

impl MemoryView {
    fn set(&mut self, metric: &str, value: f64) {
        let bytes = Some(value as u64);
        match metric {
            "node_memory_MemTotal_bytes" => self.total = bytes,
            "peermon_mem_available_bytes" => self.available = bytes,
            "node_memory_MemFree_bytes" => self.free = bytes,
            "node_memory_Buffers_bytes" => self.buffers = bytes,
            "node_memory_Cached_bytes" => self.cached = bytes,
            "node_memory_Shmem_bytes" => self.shared = bytes,
            "node_memory_Slab_bytes" => self.kernel = bytes,
            "node_memory_Dirty_bytes" => self.dirty = bytes,
            "node_memory_SwapTotal_bytes" => self.swap_total = bytes,
            "peermon_swap_used_bytes" => self.swap_used = bytes,
            "peermon_swap_in_bytes_per_second" => self.swap_in = Some(value),
            "peermon_swap_out_bytes_per_second" => self.swap_out = Some(value),
            _ => {}
        }
    }
}

impl CpuView {
    fn set(&mut self, metric: &str, value: f64) {
        match metric {
            "peermon_cpu_thread_busy_ratio" => self.busy = Some(value),
            "peermon_cpu_thread_system_ratio" => self.system = Some(value),
            "peermon_cpu_thread_iowait_ratio" => self.iowait = Some(value),
            "node_cpu_scaling_frequency_hertz" => self.frequency = Some(value),
            _ => {}
        }
    }
}

impl DiskView {
    fn set(&mut self, metric: &str, value: f64) {
        match metric {
            "peermon_disk_device_busy_ratio" => self.busy = Some(value),
            "peermon_disk_read_bytes_per_second" => self.read = Some(value),
            "peermon_disk_write_bytes_per_second" => self.written = Some(value),
            "peermon_disk_reads_per_second" => self.reads = Some(value),
            "peermon_disk_writes_per_second" => self.writes = Some(value),
            "peermon_disk_latency_seconds" => self.latency_seconds = Some(value),
            "node_disk_io_now" => self.queue = Some(value),
            _ => {}
        }
    }
}

impl FileSystemView {
    fn set(&mut self, metric: &str, value: f64) {
        match metric {
            "node_filesystem_size_bytes" => self.size = Some(value as u64),
            "node_filesystem_avail_bytes" => self.available = Some(value as u64),
            "peermon_filesystem_used_ratio" => self.used = Some(value),
            "node_filesystem_readonly" => self.read_only = value != 0.0,
            "node_filesystem_device_error" => self.responsive = value == 0.0,
            _ => {}
        }
    }
}

impl InterfaceView {
    fn set(&mut self, metric: &str, value: f64) {
        match metric {
            "peermon_network_receive_bytes_per_second" => self.received = Some(value),
            "peermon_network_transmit_bytes_per_second" => self.sent = Some(value),
            "node_network_receive_bytes_total" => self.received_bytes = Some(value as u64),
            "node_network_transmit_bytes_total" => self.sent_bytes = Some(value as u64),
            "peermon_network_drops_per_second" => self.drops = Some(value),
            "peermon_network_errors_per_second" => self.errors = Some(value),
            // The kernel reports an unknown speed as a negative number.
            "node_network_speed_bytes" if value > 0.0 => self.speed = Some(value * 8.0),
            "node_network_carrier" => self.link = Some(value != 0.0),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, Series, SeriesId, Timestamp, Unit};

    /// Builds statistics from metric names, labels written as `a=1,b=2`, and values.
    fn device_stats(samples: &[(&str, &str, f64)]) -> DeviceStats {
        let mut points = Vec::new();
        for (id, (metric, labels, value)) in (0..).zip(samples) {
            let mut key = SeriesKey::new("a", *metric);
            for (name, value) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
                key = key.with_label(name, value);
            }
            let series = Series {
                id: SeriesId(id),
                key,
                unit: Unit::None,
                kind: Kind::Gauge,
                has_own_time: false,
                producer: None,
            };
            points.push(Point {
                series: series.into(),
                time: Timestamp(0),
                value: *value,
            });
        }
        DeviceStats::from_points("a".into(), &points, 0.5)
    }

    #[test]
    fn samples_are_grouped_by_device() {
        let first_mount = "mountpoint=/a,fstype=ext4";
        let second_mount = "mountpoint=/b,fstype=ext4";
        let stats = device_stats(&[
            ("peermon_cpu_busy_ratio", "", 0.3),
            ("node_cpu_scaling_frequency_hertz", "cpu=10", 3e9),
            ("peermon_cpu_thread_busy_ratio", "cpu=10", 0.5),
            ("peermon_cpu_thread_system_ratio", "cpu=10", 0.25),
            ("node_cpu_seconds_total", "cpu=2,mode=user", 8.0),
            ("node_memory_MemTotal_bytes", "", 64.0),
            ("node_memory_MemFree_bytes", "", f64::NAN),
            ("peermon_swap_in_bytes_per_second", "", 1.5),
            ("node_disk_reads_completed_total", "device=sda", 7.0),
            ("peermon_disk_latency_seconds", "device=sda", 0.01),
            ("node_filesystem_size_bytes", second_mount, 100.0),
            ("node_filesystem_device_error", second_mount, 0.0),
            ("node_filesystem_device_error", first_mount, 1.0),
            ("node_network_receive_bytes_total", "device=eth0", 9.0),
            ("peermon_network_drops_per_second", "device=eth0", 2.0),
            ("node_network_carrier", "device=eth0", 0.0),
            ("node_network_speed_bytes", "device=eth0", 125e6),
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
            ..cpu("10")
        };
        assert_eq!(stats.cpus, [cpu("2"), second]);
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
            speed: Some(1e9),
            ..InterfaceView::default()
        };
        assert_eq!(stats.interfaces, [eth0]);
    }

    #[test]
    fn cached_samples_do_not_recreate_removed_devices() {
        let stats = device_stats(&[
            ("node_cpu_scaling_frequency_hertz", "cpu=7", 3e9),
            ("node_cpu_core_throttles_total", "core=0", 1.0),
            ("node_network_speed_bytes", "device=veth9", 512.0),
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
