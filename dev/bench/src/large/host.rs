//! A generated `/proc` and `/sys` for `--host-root`, which node_exporter can read too.
//!
//! Files whose size does not depend on the hardware are links to those of this machine.

use anyhow::{Context, Result};
use peermon_sim::Rng;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

const LINKED: [&str; 15] = [
    "etc/os-release",
    "etc/passwd",
    "proc/loadavg",
    "proc/meminfo",
    "proc/net/arp",
    "proc/net/netstat",
    "proc/net/snmp",
    "proc/net/sockstat",
    "proc/net/sockstat6",
    "proc/pressure",
    "proc/self",
    "proc/sys",
    "proc/uptime",
    "proc/version",
    "proc/vmstat",
];
const CLOCK_FILES: [(&str, &str); 10] = [
    ("cpuinfo_max_freq", "3700000"),
    ("cpuinfo_min_freq", "1200000"),
    ("cpuinfo_transition_latency", "0"),
    ("scaling_available_governors", "performance"),
    ("scaling_cur_freq", "2600000"),
    ("scaling_driver", "acpi-cpufreq"),
    ("scaling_governor", "performance"),
    ("scaling_max_freq", "3700000"),
    ("scaling_min_freq", "1200000"),
    ("scaling_setspeed", "<unsupported>"),
];
const LINK_FILES: [(&str, &str); 10] = [
    ("address", "02:00:00:00:00:01"),
    ("carrier", "1"),
    ("carrier_changes", "2"),
    ("duplex", "full"),
    ("flags", "0x1003"),
    ("mtu", "1500"),
    ("operstate", "up"),
    ("speed", "25000"),
    ("tx_queue_len", "1000"),
    ("type", "1"),
];
/// Packets per second, which interfaces get in turn: busy, quiet and almost idle.
const PACKET_RATES: [f64; 3] = [800.0, 10.0, 0.05];
/// The clock ticks of a CPU in one second.
const TICKS: u64 = 100;

/// The numbers of devices.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub(super) cpus: usize,
    pub(super) disks: usize,
    pub(super) physical_interfaces: usize,
    pub(super) containers: usize,
    pub(super) mounts: usize,
}

impl Size {
    pub(super) const SMALL: Size = Size {
        cpus: 2,
        disks: 1,
        physical_interfaces: 1,
        containers: 0,
        mounts: 1,
    };
    pub(super) const LARGE: Size = Size {
        cpus: 256,
        disks: 24,
        physical_interfaces: 8,
        containers: 292,
        mounts: 200,
    };
}

#[derive(Clone, Default)]
struct Cpu {
    user: u64,
    system: u64,
    idle: u64,
    softirq: u64,
    waited_nanoseconds: u64,
    time_slices: u64,
    packets: u64,
}

/// Operations in one direction of a disk, or packets in one direction of an interface.
#[derive(Clone, Copy, Default)]
struct Traffic {
    count: u64,
    bytes: u64,
}

impl Traffic {
    /// Adds about `rate` operations of about `bytes` each.
    fn advance(&mut self, rng: &mut Rng, rate: f64, bytes: f64) {
        let count = (rate * (0.75 + rng.next_f64() / 2.0) + rng.next_f64()).floor();
        self.count += count as u64;
        self.bytes += (count * bytes * (0.75 + rng.next_f64() / 2.0)) as u64;
    }
}

struct Device {
    name: String,
    input: Traffic,
    output: Traffic,
}

impl Device {
    fn new(name: String) -> Device {
        Device {
            name,
            input: Traffic::default(),
            output: Traffic::default(),
        }
    }
}

/// A host on which half of the CPUs and all disks are busy.
pub(super) struct SyntheticHost {
    root: PathBuf,
    rng: Rng,
    cpus: Vec<Cpu>,
    disks: Vec<Device>,
    physical: Vec<Device>,
    containers: Vec<Device>,
    containers_started: usize,
}

impl SyntheticHost {
    pub(super) fn create(root: &Path, size: Size) -> Result<SyntheticHost> {
        let disk = |number| Device::new(format!("nvme{number}n1"));
        let interface = |number| Device::new(format!("eth{number}"));
        let mut host = SyntheticHost {
            root: root.into(),
            rng: Rng::new(1),
            cpus: vec![Cpu::default(); size.cpus],
            disks: (0..size.disks).map(disk).collect(),
            physical: (0..size.physical_interfaces).map(interface).collect(),
            containers: Vec::new(),
            containers_started: 0,
        };

        for path in LINKED {
            host.link(&Path::new("/").join(path), path)?;
        }
        host.describe_cpus()?;
        host.describe_devices()?;
        host.describe_mounts(size.mounts)?;
        host.replace_containers(size.containers)?;
        Ok(host)
    }

    /// Returns the mount point with this number, as the host sees it.
    pub(super) fn mount_point(number: usize) -> String {
        format!("/volumes/v{number:05}")
    }

    /// Replaces the interfaces of all containers with `count` new ones, and advances by a second.
    pub(super) fn replace_containers(&mut self, count: usize) -> Result<()> {
        let ended = std::mem::take(&mut self.containers);
        for _ in 0..count {
            self.containers_started += 1;
            let name = format!("veth{:07x}", self.containers_started);
            self.link(&self.root.join("veth"), &format!("sys/class/net/{name}"))?;
            self.containers.push(Device::new(name));
        }
        self.advance()?;
        for device in ended {
            fs::remove_file(self.root.join("sys/class/net").join(device.name))?;
        }
        Ok(())
    }

    /// Returns the interface of the newest container.
    pub(super) fn newest_interface(&self) -> Option<&str> {
        self.containers.last().map(|device| device.name.as_str())
    }

    /// Advances all counters by one second.
    pub(super) fn advance(&mut self) -> Result<()> {
        let rng = &mut self.rng;
        for (number, cpu) in self.cpus.iter_mut().enumerate() {
            let user = (number % 2 * 85 + rng.below(8)) as u64;
            let system = rng.below(3) as u64;
            let softirq = u64::from(rng.random_bool(0.2));
            cpu.user += user;
            cpu.system += system;
            cpu.softirq += softirq;
            cpu.idle += TICKS - user - system - softirq;
            cpu.waited_nanoseconds += rng.below(1_000_000) as u64;
            cpu.time_slices += rng.below(200) as u64;
            cpu.packets += rng.below(500) as u64;
        }
        for disk in &mut self.disks {
            disk.input.advance(rng, 1000.0, 16_384.0);
            disk.output.advance(rng, 400.0, 32_768.0);
        }
        let interfaces = self.physical.iter_mut().chain(&mut self.containers);
        for (interface, rate) in interfaces.zip(PACKET_RATES.into_iter().cycle()) {
            interface.input.advance(rng, rate, 700.0);
            interface.output.advance(rng, rate, 700.0);
        }

        self.write_cpus()?;
        self.write_disks()?;
        self.write_interfaces()
    }

    fn write_cpus(&self) -> Result<()> {
        let total = |field: fn(&Cpu) -> u64| self.cpus.iter().map(field).sum::<u64>();
        let mut stat = format!(
            "cpu  {} 0 {} {} 0 0 {} 0 0 0\n",
            total(|cpu| cpu.user),
            total(|cpu| cpu.system),
            total(|cpu| cpu.idle),
            total(|cpu| cpu.softirq),
        );
        let mut schedstat = String::from("version 15\ntimestamp 1\n");
        let mut softnet = String::new();
        for (number, cpu) in self.cpus.iter().enumerate() {
            stat += &format!(
                "cpu{number} {} 0 {} {} 0 0 {} 0 0 0\n",
                cpu.user, cpu.system, cpu.idle, cpu.softirq
            );
            let ran = (cpu.user + cpu.system) * 10_000_000 + cpu.waited_nanoseconds / 3;
            schedstat += &format!(
                "cpu{number} 0 0 0 0 0 0 {ran} {} {}\n",
                cpu.waited_nanoseconds, cpu.time_slices
            );
            let unused = " 00000000".repeat(11);
            softnet += &format!("{:08x}{unused} {number:08x}\n", cpu.packets as u32);
        }
        stat += &format!(
            "intr {}\nctxt {}\nbtime 1700000000\nprocesses 1000\nprocs_running {}\nprocs_blocked 0\n",
            total(|cpu| cpu.packets),
            total(|cpu| cpu.time_slices),
            self.cpus.len() / 2,
        );
        self.write("proc/stat", &stat)?;
        self.write("proc/schedstat", &schedstat)?;
        self.write("proc/net/softnet_stat", &softnet)
    }

    fn write_disks(&self) -> Result<()> {
        let mut text = String::new();
        for (number, disk) in self.disks.iter().enumerate() {
            text += &format!("259 {number} {}", disk.name);
            for Traffic { count, bytes } in [disk.input, disk.output] {
                text += &format!(" {count} 0 {} {}", bytes / 512, count / 8);
            }
            let busy_milliseconds = (disk.input.count + disk.output.count) / 6;
            text += &format!(" 0 {busy_milliseconds} {busy_milliseconds} 0 0 0 0 0 0\n");
        }
        self.write("proc/diskstats", &text)
    }

    fn write_interfaces(&self) -> Result<()> {
        let columns = "bytes packets errs drop fifo";
        let mut text = format!(
            "Inter-| Receive | Transmit\n \
             face |{columns} frame compressed multicast|{columns} colls carrier compressed\n"
        );
        for interface in self.physical.iter().chain(&self.containers) {
            text += &format!("{}:", interface.name);
            for Traffic { count, bytes } in [interface.input, interface.output] {
                text += &format!(" {bytes} {count} 0 0 0 0 0 0");
            }
            text.push('\n');
        }
        self.write("proc/net/dev", &text)
    }

    fn describe_cpus(&self) -> Result<()> {
        let count = self.cpus.len();
        let mut cpuinfo = String::new();
        for number in 0..count {
            let core = number / 2;
            let socket = number * 2 / count;
            cpuinfo += &format!(
                "processor\t: {number}\nmodel name\t: Generated\nphysical id\t: {socket}\n\
                 core id\t\t: {core}\n\n"
            );

            let cpu = format!("sys/devices/system/cpu/cpu{number}");
            self.write(&format!("{cpu}/topology/core_id"), &format!("{core}\n"))?;
            let package = format!("{cpu}/topology/physical_package_id");
            self.write(&package, &format!("{socket}\n"))?;
            self.write_values(&format!("{cpu}/cpufreq"), &CLOCK_FILES)?;
            self.write(
                &format!("{cpu}/cpufreq/related_cpus"),
                &format!("{number}\n"),
            )?;
        }
        let online = format!("0-{}\n", count - 1);
        self.write("sys/devices/system/cpu/online", &online)?;
        self.write("proc/cpuinfo", &cpuinfo)
    }

    fn describe_devices(&self) -> Result<()> {
        for disk in &self.disks {
            let values = [("size", "7500000000"), ("device/model", "Generated")];
            self.write_values(&format!("sys/block/{}", disk.name), &values)?;
        }
        for interface in &self.physical {
            let directory = format!("sys/class/net/{}", interface.name);
            self.write_values(&directory, &LINK_FILES)?;
            self.write_values(&directory, &[("device/vendor", "0x8086")])?;
        }
        // The interfaces of containers are links to this directory.
        self.write_values("veth", &LINK_FILES)
    }

    fn describe_mounts(&self, count: usize) -> Result<()> {
        let mut text = String::from("/dev/nvme0n1 / ext4 rw 0 0\n");
        for number in 1..count {
            let path = Self::mount_point(number);
            fs::create_dir_all(self.root.join(&path[1..]))?;
            text += &format!("/dev/mapper/volume{number} {path} xfs rw 0 0\n");
        }
        self.write("proc/mounts", &text)?;
        self.write("proc/1/mounts", &text)
    }

    fn write_values(&self, directory: &str, values: &[(&str, &str)]) -> Result<()> {
        let write = |(name, value): &(&str, &str)| {
            self.write(&format!("{directory}/{name}"), &format!("{value}\n"))
        };
        values.iter().try_for_each(write)
    }

    /// Overwrites a file in place, because monitors keep it open.
    fn write(&self, path: &str, text: &str) -> Result<()> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.prepare(path)?)
            .with_context(|| format!("cannot write {path}"))?;
        file.write_all_at(text.as_bytes(), 0)?;
        Ok(file.set_len(text.len() as u64)?)
    }

    fn link(&self, target: &Path, path: &str) -> Result<()> {
        symlink(target, self.prepare(path)?).with_context(|| format!("cannot create {path}"))
    }

    /// Creates the directory of `path`, and returns the full path.
    fn prepare(&self, path: &str) -> Result<PathBuf> {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().context("no directory")?)?;
        Ok(path)
    }
}
