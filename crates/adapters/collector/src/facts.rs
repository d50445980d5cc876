//! Collection of facts: static information about the host.

use crate::addresses::interface_addresses;
use crate::container::{self, Limits, MemoryLimit};
use crate::ethtool::{DriverInfo, driver_info};
use crate::limits::{FACT_INTERFACES_MAX, FILE_BYTES_MAX};
use peermon_host::Root;
use peermon_host::file::{read_bounded, read_trimmed};
use peermon_host::procfs::meminfo_bytes;
use peermon_host::sysfs::{is_link_up, speed_megabits};
use peermon_host::text::{lossy_str, parse_u64, split_fields};
use peermon_model::{Facts, Value};
use std::collections::HashSet;
use std::fs;
use std::path::Path;

/// Returns the facts of the host at `root`, omitting any that cannot be determined.
///
/// The caller adds facts that come from configuration, such as labels.
///
/// This may block in a network driver, so [`crate::Runner`] calls it with a timeout.
pub fn gather(root: &Root) -> Facts {
    let mut facts = Facts::default();
    let read = |path: &str| read_trimmed(&root.path(path));

    put_text(&mut facts, "host.name", root.host_name());
    let limits = Limits::read(root);
    add_cpu_facts(root, &limits, &mut facts);
    add_memory_facts(root, &limits, &mut facts);
    put_text(&mut facts, "os.name", os_name(root));
    put_text(&mut facts, "os.kernel", read("proc/sys/kernel/osrelease"));
    let arch = read("proc/sys/kernel/arch")
        .or_else(|| root.is_host().then(|| std::env::consts::ARCH.to_string()));
    put_text(&mut facts, "os.arch", arch);
    put_text(
        &mut facts,
        "host.virtualisation",
        Some(virtualisation(root)),
    );
    put_number(&mut facts, "boot.time", boot_time(root));
    put_text(
        &mut facts,
        "peermon.version",
        Some(env!("CARGO_PKG_VERSION").into()),
    );
    add_interface_facts(root, &mut facts);
    add_tcp_facts(root, &mut facts);

    if root.is_host() {
        let addresses: Vec<_> = interface_addresses()
            .iter()
            .map(ToString::to_string)
            .collect();
        put_text(&mut facts, "host.addresses", Some(addresses.join(" ")));
    }
    facts
}

fn put_text(facts: &mut Facts, fact: &str, text: Option<String>) {
    if let Some(t) = text.filter(|t| !t.trim().is_empty()) {
        facts.put(fact, None, Value::text(&t));
    }
}

fn put_number(facts: &mut Facts, fact: &str, number: Option<u64>) {
    if let Some(n) = number {
        facts.put(fact, None, Value::Number(n as f64));
    }
}

/// Adds CPU facts from `/proc/cpuinfo`, falling back to `/sys` for the topology on ARM.
fn add_cpu_facts(root: &Root, limits: &Limits, facts: &mut Facts) {
    let text = read_or_empty(root, "proc/cpuinfo");
    let mut cpus = Vec::new();
    let mut cores = HashSet::new();
    let mut sockets = HashSet::new();
    let mut socket = None;
    let mut core = None;

    for line in text.split(|b| *b == b'\n') {
        let mut parts = line.splitn(2, |b| *b == b':');
        let key = parts.next().unwrap_or_default().trim_ascii();
        let value = parts.next().unwrap_or_default().trim_ascii();
        match key {
            b"processor" => cpus.extend(parse_u64(value)),
            b"physical id" => socket = parse_u64(value),
            b"core id" => core = parse_u64(value),
            _ => continue,
        }
        if let (Some(s), b"core id") = (socket, key) {
            sockets.insert(s);
            cores.extend(core.map(|c| (s, c)));
        }
    }

    // s390 and SPARC have no `processor` key, but `/proc/stat` is the same on all architectures.
    if cpus.is_empty() {
        let stat = read_or_empty(root, "proc/stat");
        cpus.extend(split_fields(&stat).filter_map(|field| parse_u64(field.strip_prefix(b"cpu")?)));
    }
    if cores.is_empty() {
        read_topology(root, &mut cores, &mut sockets);
    }

    // Core IDs can repeat across dies or clusters, but each core has a unique sibling list.
    let siblings = |n: &u64| {
        read_trimmed(&root.path(&format!(
            "sys/devices/system/cpu/cpu{n}/topology/thread_siblings_list"
        )))
    };
    let sibling_sets: HashSet<String> = cpus.iter().filter_map(siblings).collect();
    let cores = [sibling_sets.len(), cores.len()]
        .into_iter()
        .find(|n| *n > 0)
        .unwrap_or(cpus.len());

    let allowed = limits
        .cpu
        .as_ref()
        .map_or(usize::MAX, |limit| limit.cpus.ceil() as usize);
    for (fact, count) in [
        ("cpu.threads", cpus.len()),
        ("cpu.cores", cores),
        ("cpu.sockets", sockets.len()),
    ] {
        let count = count.min(cpus.len()).min(allowed);
        put_number(facts, fact, (count > 0).then_some(count as u64));
    }
    put_text(facts, "cpu.model", cpu_model(&lossy_str(&text)));
}

/// Returns the CPU model, which each architecture reports under a different `cpuinfo` key.
fn cpu_model(cpuinfo: &str) -> Option<String> {
    const KEYS: [&str; 9] = [
        "model name", // x86
        "Model Name", // LoongArch
        "cpu model",  // MIPS
        "cpu",        // POWER, SPARC
        "Processor",  // ARM before Linux 3.8
        "Model",      // Raspberry Pi
        "uarch",      // RISC-V
        "isa",        // RISC-V without a named core
        "vendor_id",  // s390
    ];
    let value = |key: &str| {
        let mut pairs = cpuinfo.lines().filter_map(|line| line.split_once(':'));
        Some(
            pairs
                .find(|(name, _)| name.trim() == key)?
                .1
                .trim()
                .to_string(),
        )
    };
    KEYS.into_iter().find_map(value).or_else(|| {
        let implementer = value("CPU implementer")?;
        let part = value("CPU part")?;
        Some(format!("ARM (implementer {implementer}, part {part})"))
    })
}

fn read_topology(root: &Root, cores: &mut HashSet<(u64, u64)>, sockets: &mut HashSet<u64>) {
    for entry in fs::read_dir(root.path("sys/devices/system/cpu"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let id = |file: &str| {
            parse_u64(read_trimmed(&entry.path().join("topology").join(file))?.as_bytes())
        };
        if let Some(core) = id("core_id") {
            // The package ID is -1 if the firmware does not provide one.
            let socket = id("physical_package_id").unwrap_or(0);
            sockets.insert(socket);
            cores.insert((socket, core));
        }
    }
}

fn add_memory_facts(root: &Root, limits: &Limits, facts: &mut Facts) {
    let text = read_or_empty(root, "proc/meminfo");
    let capped = |key: &[u8], limit: Option<&MemoryLimit>| {
        Some(meminfo_bytes(&text, key)?.min(limit.map_or(u64::MAX, |limit| limit.bytes)))
    };
    put_number(
        facts,
        "mem.total",
        capped(b"MemTotal:", limits.memory.as_ref()),
    );
    put_number(
        facts,
        "swap.total",
        capped(b"SwapTotal:", limits.swap.as_ref()),
    );
}

fn os_name(root: &Root) -> Option<String> {
    let text = ["etc/os-release", "usr/lib/os-release"]
        .into_iter()
        .find_map(|p| read_trimmed(&root.path(p)))?;
    let value = text.lines().find_map(|l| l.strip_prefix("PRETTY_NAME="))?;
    Some(value.trim_matches(['"', '\'']).to_string())
}

fn boot_time(root: &Root) -> Option<u64> {
    let text = read_or_empty(root, "proc/stat");
    parse_u64(
        split_fields(
            text.split(|b| *b == b'\n')
                .find_map(|l| l.strip_prefix(b"btime "))?,
        )
        .next()?,
    )
}

/// Substrings of the DMI vendor and product names, with the hypervisor that each indicates. The
/// first match wins.
const HYPERVISORS: &[(&str, &str)] = &[
    ("QEMU", "kvm"),
    ("KVM", "kvm"),
    ("OpenStack", "kvm"),
    ("Amazon EC2", "amazon"),
    ("Google", "google"),
    ("VMware", "vmware"),
    ("VirtualBox", "virtualbox"),
    ("innotek", "virtualbox"),
    ("Xen", "xen"),
    ("Microsoft Corporation Virtual", "hyper-v"),
    ("Parallels", "parallels"),
    ("Bochs", "bochs"),
    ("Apple Virtualization", "apple"),
];

/// Returns the container runtime if there is one, otherwise the hypervisor, otherwise `none`.
fn virtualisation(root: &Root) -> String {
    let read = |path: &str| read_trimmed(&root.path(path));
    if let Some(runtime) = container::runtime(root) {
        return runtime;
    }

    if let Some(kind) = read("sys/hypervisor/type") {
        return kind;
    }

    let dmi = ["sys_vendor", "product_name"]
        .map(|file| read(&format!("sys/class/dmi/id/{file}")).unwrap_or_default());
    let dmi = dmi.join(" ");

    // Bare-metal cloud instances have the same DMI vendor as VMs, so check the CPU flag too.
    let cpuinfo = read_or_empty(root, "proc/cpuinfo");
    let line = cpuinfo
        .split(|b| *b == b'\n')
        .find(|l| l.starts_with(b"flags"));
    let has_hypervisor_flag = line.map(|l| split_fields(l).any(|w| w == b"hypervisor"));
    match HYPERVISORS.iter().find(|(marker, _)| dmi.contains(marker)) {
        Some((_, kind)) if has_hypervisor_flag != Some(false) => (*kind).into(),
        _ if has_hypervisor_flag == Some(true) => "unknown hypervisor".into(),
        _ => "none".into(),
    }
}

fn add_interface_facts(root: &Root, facts: &mut Facts) {
    let dir = root.path("sys/class/net");
    let mut names: Vec<String> = fs::read_dir(&dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|e| e.file_name().into_string().ok())
        .collect();
    names.retain(|n| is_nic(&dir.join(n)));
    names.sort();
    names.sort_by_cached_key(|name| !is_link_up(&dir.join(name)));

    for nic in names.iter().take(FACT_INTERFACES_MAX) {
        let sys = dir.join(nic);
        let mut put = |fact: &str, value: Option<Value>| {
            if let Some(v) = value {
                facts.put(fact, Some(nic), v);
            }
        };
        let text = |t: &str| (!t.is_empty()).then(|| Value::text(t));
        let info = if root.is_host() {
            driver_info(nic)
        } else {
            None
        }
        .unwrap_or_default();
        let info = fill_from_sysfs(info, &sys);

        put(
            "nic.{}.speed",
            speed_megabits(&sys).map(|m| Value::Number(m * 1e6)),
        );
        put(
            "nic.{}.driver",
            text(format!("{} {}", info.driver, info.version).trim()),
        );
        put("nic.{}.firmware", text(&info.firmware));
        put(
            "nic.{}.mtu",
            read_trimmed(&sys.join("mtu"))
                .and_then(|m| parse_u64(m.as_bytes()))
                .map(|m| Value::Number(m as f64)),
        );
        put(
            "nic.{}.duplex",
            read_trimmed(&sys.join("duplex"))
                .filter(|d| d != "unknown")
                .and_then(|d| text(&d)),
        );
    }
}

/// Returns whether the interface is a hardware device or a bond.
fn is_nic(sys: &Path) -> bool {
    sys.join("device").exists() || sys.join("bonding").exists()
}

/// Fills in the fields that ethtool did not report from `/sys`.
fn fill_from_sysfs(mut info: DriverInfo, sys: &Path) -> DriverInfo {
    if info.driver.is_empty() {
        let link = fs::read_link(sys.join("device/driver")).ok();
        info.driver = link
            .and_then(|l| Some(l.file_name()?.to_string_lossy().into_owned()))
            .unwrap_or_default();
    }
    if info.driver.is_empty() && sys.join("bonding").exists() {
        info.driver = "bonding".into();
    }
    if info.version.is_empty() {
        info.version = read_trimmed(&sys.join("device/driver/module/version")).unwrap_or_default();
    }
    info
}

/// TCP sysctls and their names in the `tcp.options` fact.
const TCP_OPTIONS: [(&str, &str); 4] = [
    ("tcp_window_scaling", "scaling"),
    ("tcp_timestamps", "timestamps"),
    ("tcp_sack", "sack"),
    ("tcp_mtu_probing", "mtu-probing"),
];

fn add_tcp_facts(root: &Root, facts: &mut Facts) {
    let ipv4 = |file: &str| read_trimmed(&root.path("proc/sys/net/ipv4").join(file));
    let core = |file: &str| read_trimmed(&root.path("proc/sys/net/core").join(file));
    let normalise =
        |text: Option<String>| text.map(|t| t.split_whitespace().collect::<Vec<_>>().join(" "));

    put_text(facts, "tcp.congestion", ipv4("tcp_congestion_control"));
    put_text(facts, "tcp.rmem", normalise(ipv4("tcp_rmem")));
    put_text(facts, "tcp.wmem", normalise(ipv4("tcp_wmem")));
    put_number(
        facts,
        "tcp.rmem_max",
        core("rmem_max").and_then(|t| parse_u64(t.as_bytes())),
    );
    put_number(
        facts,
        "tcp.wmem_max",
        core("wmem_max").and_then(|t| parse_u64(t.as_bytes())),
    );
    put_text(facts, "tcp.qdisc", core("default_qdisc"));

    let options: Vec<_> = TCP_OPTIONS
        .iter()
        .filter_map(|(file, option)| Some((ipv4(file)?, *option)))
        .collect();
    if !options.is_empty() {
        let enabled: Vec<_> = options
            .iter()
            .filter(|(value, _)| value != "0")
            .map(|(_, option)| *option)
            .collect();
        put_text(
            facts,
            "tcp.options",
            Some(if enabled.is_empty() {
                "none".into()
            } else {
                enabled.join(" ")
            }),
        );
    }
}

/// Returns the contents of a file, or an empty vector on any error.
fn read_or_empty(root: &Root, path: &str) -> Vec<u8> {
    read_bounded(&root.path(path), FILE_BYTES_MAX)
        .ok()
        .flatten()
        .unwrap_or_default()
}
