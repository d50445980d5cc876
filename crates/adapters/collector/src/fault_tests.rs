//! Runs the collectors that find faults on an imitated machine.

use crate::collect::{Collector, Round, Setup, edac, inventory, kernel_log, links, smart, zfs};
use peermon_faults::drive_health::Health;
use peermon_faults::helper::{self, Recent};
use peermon_faults::record::Record;
use peermon_faults::smartctl::{DriveReport, Survey};
use peermon_faults::{FAULTS_MAX, Fault, Faults, kinds};
use peermon_host::Root;
use peermon_host::testing::Fixture;
use peermon_model::{Instant, NodeId, Workload, WorkloadKind};
use std::fs;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

const NODE: NodeId = NodeId([1; 32]);
const XID_79: &str = "NVRM: Xid (PCI:0000:05:00): 79, GPU has fallen off the bus.";
const NVME_RESET: &str = "nvme nvme0: I/O 1 QID 1 timeout, reset controller";
const NONE: [&str; 0] = [];

/// The files of a host, and a daemon's collectors for it.
pub(crate) struct Machine {
    fixture: Fixture,
    pub(crate) root: Root,
    pub(crate) setup: Setup,
    collectors: Vec<Box<dyn Collector>>,
    saved: Option<Vec<u8>>,
    sequence: u64,
}

impl Machine {
    pub(crate) fn new() -> Machine {
        let fixture = Fixture::empty();
        let root = fixture.root.clone();
        let mut machine = Machine {
            fixture,
            setup: Setup::new(&root, []),
            root,
            collectors: Vec::new(),
            saved: None,
            sequence: 0,
        };
        machine.reboot("first");
        machine
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        self.fixture.write(path, text);
    }

    /// Returns the kind and device of each fault that is in effect at this second after boot.
    pub(crate) fn faults(&self, second: u64) -> Vec<String> {
        let samples = self
            .setup
            .faults
            .samples(Instant::from_millis(second * 1000));
        let labels = samples
            .iter()
            .filter(|s| s.value > 0.0)
            .filter_map(|s| s.label("kind").zip(s.label("device")));
        labels
            .map(|(kind, device)| format!("{kind} {device}"))
            .collect()
    }

    /// Runs the collectors, and then returns [`Machine::faults`].
    fn run(&mut self, second: u64) -> Vec<String> {
        let round = Round::new(Instant::from_millis(second * 1000), &self.setup);
        for collector in &mut self.collectors {
            collector
                .collect(&round, &mut Vec::new())
                .expect("no error");
        }
        self.faults(second)
    }

    fn restart(&mut self) {
        self.saved = self.setup.faults.take_unsaved(NODE).or(self.saved.take());
        self.setup = Setup::new(&self.root, []);
        let restored = self
            .setup
            .faults
            .restore(&self.root, NODE, self.saved.as_deref());
        restored.expect("valid");
        let makers = [
            kernel_log::make,
            smart::make,
            inventory::make,
            links::make,
            edac::make,
            zfs::make,
        ];
        self.collectors = makers.iter().map(|make| make(&self.setup)).collect();
    }

    fn reboot(&mut self, boot_id: &str) {
        self.write("proc/sys/kernel/random/boot_id", boot_id);
        self.write("dev/kmsg", "");
        self.sequence = 0;
        self.restart();
    }

    fn log(&mut self, second: u64, text: &str) {
        self.sequence += 1;
        let file = fs::File::options()
            .append(true)
            .open(self.root.path("dev/kmsg"));
        let line = format!("3,{},{},-;{text}\n", self.sequence, second * 1_000_000);
        file.expect("a log")
            .write_all(line.as_bytes())
            .expect("written");
    }

    fn remove(&self, path: &str) {
        fs::remove_dir_all(self.root.path(path)).expect("removed");
    }

    fn acknowledge(&self) {
        for fault in self.setup.faults.list("n") {
            self.setup.faults.acknowledge(fault.id, "ada");
        }
    }

    fn events(&self, kind: &str) -> Vec<String> {
        let events = self.setup.faults.take_events().into_iter();
        events
            .filter(|e| e.kind == kind)
            .map(|e| e.message)
            .collect()
    }

    fn fix(&self, check: &str) -> Option<String> {
        let mut checks = self.setup.faults.checks().into_iter();
        checks.find(|c| c.name == check).expect("a check").fix
    }

    fn add_pci(&self, address: &str, class: &str, vendor: &str) {
        self.write(&format!("sys/bus/pci/devices/{address}/class"), class);
        self.write(&format!("sys/bus/pci/devices/{address}/vendor"), vendor);
    }

    fn report(&self, file: &str, report: &impl serde::Serialize) {
        fs::create_dir_all(self.root.path(helper::DIRECTORY)).expect("created");
        helper::write(&self.root, file, report).expect("written");
    }

    fn report_drive(&self, health: Option<Health>) {
        let survey = Survey {
            lacks_smartctl: false,
            drives: [(
                "sda".into(),
                DriveReport {
                    health,
                    ..DriveReport::default()
                },
            )]
            .into(),
        };
        self.report(helper::DRIVES_FILE, &survey);
    }
}

#[test]
fn logged_fault_survives_a_restart_and_ends_with_a_reboot_or_an_acknowledgement() {
    let mut machine = Machine::new();
    machine.log(5, XID_79);
    assert_eq!(machine.run(9000), ["off_bus 0000:05:00.0"]);
    machine.restart();
    assert_eq!(machine.faults(9001), ["off_bus 0000:05:00.0"]);

    machine.acknowledge();
    machine.restart();
    assert_eq!(machine.run(9002), NONE, "the old record is not read again");
    machine.log(9003, XID_79);
    machine.log(
        9003,
        "[Hardware Error]: Uncorrected, software containable error.",
    );
    machine.run(9003);
    assert_eq!(
        machine.run(9004),
        ["off_bus 0000:05:00.0", "machine_check cpu"]
    );

    machine.reboot("second");
    assert_eq!(machine.run(5), ["machine_check cpu"]);
    machine.log(6, XID_79);
    assert_eq!(machine.run(6).len(), 2, "sequence numbers start again");
}

#[test]
fn ended_fault_is_0_for_a_while_also_after_a_restart() {
    let values = |machine: &Machine, second: u64| {
        let now = Instant::from_millis(second * 1000);
        Vec::from_iter(machine.setup.faults.samples(now).iter().map(|s| s.value))
    };
    let mut machine = Machine::new();
    machine.log(5, XID_79);
    machine.run(10);
    assert_eq!(values(&machine, 10), [1.0]);
    machine.acknowledge();
    assert_eq!(values(&machine, 11), [0.0]);
    machine.log(12, XID_79);
    machine.run(12);
    assert_eq!(values(&machine, 12), [1.0]);

    machine.reboot("second");
    assert_eq!(values(&machine, 5), [0.0]);
    machine.restart();
    assert_eq!(values(&machine, 10), [0.0]);
    assert!(values(&machine, 130).is_empty());
    machine.restart();
    assert!(values(&machine, 140).is_empty());
}

#[test]
fn timed_fault_counts_from_its_last_record() {
    let mut machine = Machine::new();
    machine.log(100, "nvme nvme9: I/O 1 QID 1 timeout, reset controller");
    machine.log(900, NVME_RESET);
    assert_eq!(machine.run(1000), ["reset nvme0"]);
    machine.log(1400, NVME_RESET);
    machine.run(1400);
    assert_eq!(machine.run(1999), ["reset nvme0"]);
    assert_eq!(machine.run(2000), NONE);
}

#[test]
fn corrected_pcie_errors_are_a_fault_only_if_frequent() {
    let mut machine = Machine::new();
    machine.run(0);
    for count in 1..=10 {
        machine.log(
            count,
            "nvme 0000:01:00.0: PCIe Bus Error: severity=Corrected, type=Physical",
        );
        assert_eq!(machine.run(count).len(), usize::from(count == 10));
    }
}

#[test]
fn application_s_xid_is_reported_against_its_workload() {
    let mut machine = Machine::new();
    let job = Arc::new(Workload {
        kind: WorkloadKind::Job,
        id: "4711".into(),
        name: None,
        user: None,
    });
    let faults = machine.setup.faults.clone();
    faults.with_gpus(|gpus| {
        gpus.indices.insert("0000:05:00.0".into(), 2);
        gpus.add_process(Instant::ZERO, 77, "0000:05:00.0", Arc::clone(&job));
    });
    machine.run(1);
    machine.log(
        2,
        "NVRM: Xid (PCI:0000:05:00): 31, pid=77, name=python, MMU Fault",
    );
    machine.log(
        2,
        "NVRM: Xid (PCI:0000:05:00): 43, pid=77, name=python, Ch 8",
    );

    assert_eq!(machine.run(2), NONE);
    assert_eq!(
        machine.events("workload.gpu_error"),
        ["job 4711 caused Xid 31 on GPU 2: illegal memory access"]
    );
    assert_eq!(faults.with_gpus(|gpus| gpus.errors(&job)), Some(1));
}

#[test]
fn new_warnings_become_a_limited_number_of_events() {
    let mut machine = Machine::new();
    machine.log(0, "before the daemon");
    machine.run(1000);
    for _ in 0..100 {
        machine.log(1001, "flood");
    }
    machine.run(1001);
    assert_eq!(machine.events("kernel.warning"), ["flood"; 30]);
    machine.run(1200);
    assert_eq!(
        machine.events("kernel.warning"),
        ["70 kernel warnings were left out"]
    );
}

#[test]
fn only_an_unrestricted_log_gives_public_events() {
    for (setting, is_public) in [(Some("0\n"), true), (Some("1\n"), false), (None, false)] {
        let mut machine = Machine::new();
        machine.run(1);
        if let Some(setting) = setting {
            machine.write("proc/sys/kernel/dmesg_restrict", setting);
        }
        machine.log(2, NVME_RESET);
        machine.run(2);

        let mut events = machine.setup.faults.take_events();
        events.retain(|event| event.contains(NVME_RESET));
        assert_eq!(events.len(), 2, "a warning and a fault");
        for mut event in events {
            peermon_api::kernel_log::hide_in_event(&mut event);
            assert_eq!(event.contains(NVME_RESET), is_public, "{event:?}");
        }
    }
}

#[test]
fn zfs_pool_is_a_fault_until_it_is_online_again() {
    let mut machine = Machine::new();
    machine.write("proc/spl/kstat/zfs/arcstats", "");
    machine.write("proc/spl/kstat/zfs/rpool/state", "ONLINE\n");
    for (state, expected) in [
        ("ONLINE\n", &NONE[..]),
        ("DEGRADED\n", &["degraded tank"]),
        ("TRANSITIONING\n", &["degraded tank"]),
        ("FAULTED\n", &["faulted tank"]),
        ("SUSPENDED\n", &["faulted tank"]),
        ("ONLINE\n", &NONE),
        ("UNAVAIL\n", &["faulted tank"]),
    ] {
        machine.write("proc/spl/kstat/zfs/tank/state", state);
        assert_eq!(machine.run(1), expected, "{state}");
    }

    machine.remove("proc/spl/kstat/zfs/tank");
    assert_eq!(machine.run(2), NONE, "the pool was exported");
}

#[test]
fn zfs_pool_of_the_host_is_no_fault_of_an_lxc_guest() {
    for (mount, expected) in [
        ("lxcfs /proc/meminfo fuse.lxcfs rw 0 0\n", &NONE[..]),
        ("proc /proc/meminfo proc ro 0 0\n", &["degraded tank"]),
    ] {
        let mut machine = Machine::new();
        machine.write("proc/mounts", mount);
        machine.write("proc/spl/kstat/zfs/tank/state", "DEGRADED\n");
        machine.restart();
        assert_eq!(machine.run(1), expected, "{mount}");
    }
}

#[test]
fn helper_passes_on_errors_despite_a_flood() {
    let mut machine = Machine::new();
    machine.remove("dev");
    machine.run(1);
    assert_eq!(machine.fix("kernel log").as_deref(), Some(helper::START));

    let mut recent = Recent::default();
    machine.report(helper::LOG_FILE, &recent.report());
    machine.run(2);
    assert_eq!(machine.fix("kernel log"), None);

    let texts = std::iter::once(XID_79)
        .chain(["a firewall's log"; 1000])
        .enumerate();
    let records = texts.filter_map(|(i, text)| Record::parse(&format!("4,{i},0,-;{text}")));
    assert!(recent.add(records.collect()));
    machine.report(helper::LOG_FILE, &recent.report());
    assert_eq!(machine.run(3), ["off_bus 0000:05:00.0"]);
}

#[test]
fn drive_keeps_its_fault_while_unknown_and_an_acknowledgement_until_it_gets_worse() {
    let with_errors = |count| {
        Some(Health {
            unreadable: Some(count),
            ..Health::default()
        })
    };
    let mut machine = Machine::new();
    machine.report_drive(with_errors(8));
    assert_eq!(machine.run(1), ["media_errors sda"]);

    machine.report_drive(None);
    machine.reboot("second");
    assert_eq!(machine.run(1), ["media_errors sda"]);

    machine.acknowledge();
    machine.report_drive(with_errors(8));
    machine.restart();
    assert_eq!(machine.run(2), NONE);
    machine.report_drive(with_errors(16));
    assert_eq!(machine.run(3), ["media_errors sda"]);
    machine.report_drive(with_errors(0));
    assert_eq!(machine.run(4), NONE);

    machine.run(4000);
    assert!(machine.fix("drive health").is_some(), "the helper is stuck");
}

#[test]
fn old_defects_are_no_fault_but_their_growth_is_also_across_a_restart() {
    let with_remapped = |count| {
        Some(Health {
            serial: Some("A".into()),
            remapped: Some(count),
            media_errors: Some(3),
            is_ata: true,
            ..Health::default()
        })
    };
    let mut machine = Machine::new();
    machine.report_drive(with_remapped(8));
    assert_eq!(machine.run(1), NONE);

    machine.report_drive(None);
    machine.restart();
    assert_eq!(machine.run(2), NONE);
    machine.report_drive(with_remapped(200));
    assert_eq!(machine.run(3), ["growing_defects sda"]);
    assert_eq!(
        machine.setup.faults.list("n")[0].evidence,
        "SMART: remapped sectors rose from 8 to 200"
    );
}

#[test]
fn driver_ends_its_own_request_for_a_reset() {
    let change = "NVRM: Xid (PCI:0000:05:00): 154, GPU recovery action changed from";
    let mut machine = Machine::new();
    machine.log(1, &format!("{change} 0x0 (None) to 0x1 (Reset)"));
    assert_eq!(machine.run(1), ["needs_reset 0000:05:00.0"]);
    machine.log(2, &format!("{change} 0x1 (Reset) to 0x0 (None)"));
    assert_eq!(machine.run(2), NONE);
}

#[test]
fn reset_of_a_remote_drive_is_no_fault() {
    let mut machine = Machine::new();
    machine.write("sys/class/nvme/nvme0/transport", "tcp");
    machine.log(1, NVME_RESET);
    assert_eq!(machine.run(1), NONE);
}

#[test]
fn hardware_that_has_gone_is_found_across_a_reboot() {
    let mut machine = Machine::new();
    machine.write("proc/meminfo", "MemTotal: 67108864 kB\n");
    machine.add_pci("0000:05:00.0", "0x030200", "0x10de");
    machine.add_pci("0000:06:00.0", "0x020000", "0x8086");
    machine.add_pci("0000:07:00.0", "0x020000", "0x1af4");
    machine.write("sys/class/nvme/nvme0/serial", "A");
    machine.write("sys/class/nvme/nvme1/serial", "B");
    assert_eq!(machine.run(100), NONE);

    // The network adapter has moved, and the remaining drive has another name.
    machine.remove("sys");
    machine.add_pci("0000:16:00.0", "0x020000", "0x8086");
    machine.write("sys/class/nvme/nvme0/serial", "B");
    machine.write("proc/meminfo", "MemTotal: 50331648 kB\n");
    machine.reboot("second");
    assert_eq!(machine.run(5), ["missing 0000:05:00.0", "missing memory"]);
    assert_eq!(machine.run(40)[2], "missing nvme0");

    machine.write("sys/class/nvme/nvme1/serial", "replacement");
    assert_eq!(machine.run(50).len(), 2);
    machine.acknowledge();
    machine.run(60);
    machine.reboot("third");
    assert_eq!(machine.run(200), NONE);
    assert!(machine.setup.faults.list("n").is_empty());
}

#[test]
fn smaller_instance_or_copied_state_is_no_fault() {
    let mut machine = Machine::new();
    machine.write("sys/class/dmi/id/product_name", "large");
    machine.write("proc/meminfo", "MemTotal: 67108864 kB\n");
    machine.log(1, XID_79);
    machine.run(1);
    machine.write("sys/class/dmi/id/product_name", "small");
    machine.write("proc/meminfo", "MemTotal: 8388608 kB\n");
    machine.restart();
    assert_eq!(machine.run(2), ["off_bus 0000:05:00.0"]);

    let clone = Faults::default();
    let restored = clone.restore(&machine.root, NodeId([2; 32]), machine.saved.as_deref());
    assert!(restored.is_ok() && clone.list("n").is_empty());
    assert!(clone.restore(&machine.root, NODE, Some(b"{")).is_err());
}

#[test]
fn links_flap_and_ports_stay_down() {
    let mut machine = Machine::new();
    machine.write("sys/class/net/eth0/device/vendor", "0x8086");
    let port = "sys/class/infiniband/mlx5_0/ports/1/state";
    machine.write(port, "4: ACTIVE");
    machine.write("sys/class/infiniband/mlx5_0/ports/2/state", "1: DOWN");
    for (second, changes) in [(0, 41), (10, 43), (20, 45), (700, 47), (710, 49)] {
        machine.write("sys/class/net/eth0/carrier_changes", &changes.to_string());
        machine.write(
            "sys/class/net/br0/carrier_changes",
            &(changes * 9).to_string(),
        );
        assert_eq!(machine.run(second), NONE);
    }

    machine.write("sys/class/net/eth0/carrier_changes", "51");
    machine.write(port, "1: DOWN");
    assert_eq!(machine.run(720), ["flapping eth0"]);
    assert_eq!(machine.run(1320), ["down mlx5_0/1"]);
    machine.write(port, "4: ACTIVE");
    assert_eq!(machine.run(1330), NONE);
}

#[test]
fn uncorrectable_memory_error_returns_only_with_another() {
    let mut machine = Machine::new();
    let count = "sys/devices/system/edac/mc/mc0/ue_count";
    machine.write(count, "1");
    assert_eq!(machine.run(1), ["ecc mc0"]);
    machine.acknowledge();
    assert_eq!(machine.run(2), NONE);
    machine.write(count, "2");
    assert_eq!(machine.run(3), ["ecc mc0"]);
}

#[test]
fn minor_faults_do_not_displace_a_severe_one() {
    let machine = Machine::new();
    let faults = &machine.setup.faults;
    let raise = |kind, device: &str| {
        faults.raise(
            Instant::ZERO,
            Duration::ZERO,
            Fault::new(kind, device, "", ""),
        );
    };
    for device in 0..2 * FAULTS_MAX {
        raise(&kinds::PCIE_CORRECTED, &device.to_string());
    }
    raise(&kinds::MACHINE_CHECK, "cpu");

    let listed = machine.faults(0);
    assert_eq!(listed.len(), FAULTS_MAX);
    assert_eq!(listed[0], "machine_check cpu");
    assert!(faults.omitted() > 0);
}
