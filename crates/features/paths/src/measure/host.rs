//! Records the local host. Values that cannot be read are left out.

use super::interface::Interface;
use super::{qdisc, sys};
use peermon_diagnosis::{HostFacts, PcieLink, Usage};
use peermon_host::file::{read_bounded, read_trimmed};
use peermon_host::limits::FILE_BYTES_MAX;
use peermon_host::procfs::{CpuTimes, cpu_lines, keyed_value, meminfo_bytes, snmp_counter};
use peermon_host::text::{Text, parse_hex, split_fields};
use peermon_host::{adjtimex, sysfs};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Instant;

const STAT: &str = "/proc/stat";

const SYSCTLS: &[&str] = &[
    "net.core.default_qdisc",
    "net.core.rmem_max",
    "net.core.wmem_max",
    "net.ipv4.tcp_congestion_control",
    "net.ipv4.tcp_moderate_rcvbuf",
    "net.ipv4.tcp_mtu_probing",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_sack",
    "net.ipv4.tcp_timestamps",
    "net.ipv4.tcp_window_scaling",
    "net.ipv4.tcp_wmem",
];

/// Returns the address from which this host sends to `peer`, unless it has no route there.
pub(crate) fn source_towards(peer: IpAddr) -> Option<IpAddr> {
    // Connecting a UDP socket selects a route and sends nothing.
    let socket = sys::connect_udp((peer, 9).into()).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the interface whose address this host uses to reach `peer`.
pub(crate) fn interface_towards(peer: IpAddr) -> Option<String> {
    let source = source_towards(peer)?;
    let interface = if_addrs::get_if_addrs()
        .ok()?
        .into_iter()
        .find(|interface| interface.ip() == source)?;
    interface.name.split(':').next().map(String::from)
}

/// Reads the facts of this host and of the interface that leads to `peer`.
pub(crate) fn facts_towards(peer: IpAddr) -> HostFacts {
    facts(&interface_towards(peer).unwrap_or_default())
}

/// Reads the facts of this host and `interface`, except for the firmware.
pub(crate) fn facts(interface: &str) -> HostFacts {
    let release = read_trimmed(Path::new("/proc/sys/kernel/osrelease"));
    let governor = Path::new("/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor");
    let link = Interface::read(interface);

    // In a container or sandbox, sysfs can show another namespace's interface of the same name.
    let directory = PathBuf::from(format!("/sys/class/net/{interface}"));
    let address = read_trimmed(&directory.join("address")).unwrap_or_default();
    let card = (address == link.address).then(|| card_facts(&directory));

    HostFacts {
        system: format!("Linux {}", release.unwrap_or_default()),
        cpus: std::thread::available_parallelism().ok().map(usize::from),
        governor: read_trimmed(governor),
        interface: interface.into(),
        mtu: link.mtu,
        qdiscs: qdisc::list(interface),
        sysctls: SYSCTLS.iter().copied().filter_map(sysctl).collect(),
        clock_error_seconds: adjtimex::max_error_seconds(),
        ..card.unwrap_or_default()
    }
}

/// Looks up the name of `address`, as servers do for a new client. Returns whether there was an
/// answer, even a negative one.
pub(crate) fn reverse_lookup(address: IpAddr) -> bool {
    match dns_lookup::getnameinfo(&SocketAddr::new(address, 0), libc::NI_NAMEREQD) {
        Ok(_) => true,
        Err(error) => matches!(error.kind(), dns_lookup::LookupErrorKind::NoName),
    }
}

/// The kernel's counters at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Counters {
    time: Instant,
    cores: Vec<CpuTimes>,
    daemon_seconds: f64,
    memory_available: Option<u64>,
    totals: BTreeMap<&'static str, u64>,
}

impl Counters {
    /// Reads the counters of this host and `interface`.
    pub(crate) fn read(interface: &str) -> Counters {
        let time = Instant::now();
        let mut totals = BTreeMap::from_iter(Interface::read(interface).counters);
        totals.extend(qdisc::counters(interface));

        let stat = read_or_empty(STAT);
        totals.extend(keyed_value(&stat, b"intr").map(|count| ("interrupts", count)));
        totals.insert("udp_buffer_errors", udp_buffer_errors());
        totals.insert("backlog_drops", backlog_drops());

        let cpu = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
        Counters {
            time,
            cores: core_times(&stat),
            daemon_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            memory_available: meminfo_bytes(&read_or_empty("/proc/meminfo"), b"MemAvailable:"),
            totals,
        }
    }

    /// Returns the activity since `earlier`.
    pub(crate) fn since(&self, earlier: &Counters) -> Usage {
        let seconds = (self.time - earlier.time).as_secs_f64().max(1e-3);
        let mut usage = Usage {
            seconds,
            daemon_cores: (self.daemon_seconds - earlier.daemon_seconds) / seconds,
            memory_available_bytes: self.memory_available,
            ..Usage::default()
        };

        for (now, before) in self.cores.iter().zip(&earlier.cores) {
            let [user, nice, system, idle, iowait, irq, softirq, steal]: [f64; 8] =
                std::array::from_fn(|i| now.ticks[i].saturating_sub(before.ticks[i]) as f64);
            let busy = user + nice + system + irq + softirq + steal;
            let total = (busy + idle + iowait).max(1.0);
            usage.core_busy.push((100.0 * busy / total).round() / 100.0);
            usage.interrupt_share = usage.interrupt_share.max((irq + softirq) / total);
        }
        for (name, now) in &self.totals {
            if let Some(before) = earlier.totals.get(name).filter(|before| *before < now) {
                usage.counters.insert((*name).into(), now - before);
            }
        }
        usage
    }
}

/// Reads the facts in an interface's sysfs directory.
fn card_facts(directory: &Path) -> HostFacts {
    let speed = sysfs::speed_megabits(directory);
    let duplex = read_trimmed(&directory.join("duplex"));
    let queues = sysfs::entries(&directory.join("queues")).len();
    let driver = std::fs::read_link(directory.join("device/driver")).ok();

    HostFacts {
        driver: driver.and_then(|path| Some(path.file_name()?.to_str()?.into())),
        link_bits_per_second: speed.map(|megabits| megabits * 1e6),
        half_duplex: speed.is_some() && duplex.as_deref() == Some("half"),
        queues: (queues > 0).then_some(queues),
        pcie: pcie_link(&directory.join("device")),
        ..HostFacts::default()
    }
}

fn pcie_link(device: &Path) -> Option<PcieLink> {
    Some(PcieLink {
        lanes: first_word(&device.join("current_link_width")).filter(|lanes| *lanes > 0.0)?,
        gigatransfers: first_word(&device.join("current_link_speed"))?,
        max_lanes: first_word(&device.join("max_link_width"))?,
        max_gigatransfers: first_word(&device.join("max_link_speed"))?,
    })
}

/// Returns the name and value of a kernel parameter.
fn sysctl(name: &str) -> Option<(String, String)> {
    let value = read_trimmed(&Path::new("/proc/sys").join(name.replace('.', "/")))?;
    Some((name.into(), value.replace('\t', " ")))
}

fn core_times(stat: &[u8]) -> Vec<CpuTimes> {
    let stat = Text {
        file: Path::new(STAT),
        bytes: stat,
    };
    cpu_lines(&stat)
        .skip(1)
        .filter_map(|line| CpuTimes::parse(&stat, line).ok())
        .collect()
}

/// Returns the number of datagrams that were dropped because a socket's buffer was full.
fn udp_buffer_errors() -> u64 {
    let ipv4 = snmp_counter(&read_or_empty("/proc/net/snmp"), b"Udp:", b"RcvbufErrors");
    let ipv6 = keyed_value(&read_or_empty("/proc/net/snmp6"), b"Udp6RcvbufErrors");
    ipv4.into_iter().chain(ipv6).sum()
}

/// Returns the number of packets that were dropped because a CPU's receive backlog was full.
fn backlog_drops() -> u64 {
    read_or_empty("/proc/net/softnet_stat")
        .split(|byte| *byte == b'\n')
        .filter_map(|line| parse_hex(split_fields(line).nth(1)?))
        .sum()
}

fn read_or_empty(path: &str) -> Vec<u8> {
    let contents = read_bounded(Path::new(path), FILE_BYTES_MAX);
    contents.ok().flatten().unwrap_or_default()
}

/// Parses a value that a unit can follow, as in `8.0 GT/s PCIe`.
fn first_word<T: FromStr>(path: &Path) -> Option<T> {
    read_trimmed(path)?.split_whitespace().next()?.parse().ok()
}
