//! Recognises hardware errors in the kernel log.
//!
//! A user can choose parts of some messages, such as the 15 bytes of a process name at their start.
//! Each pattern therefore starts at the beginning of the line, and fixes more than that.

use crate::fault::Fault;
use crate::kinds;
use crate::machine_check;
use crate::record::Record;
use crate::text::pci_address;
use crate::xid::Xid;

/// The drivers of network adapters that a hypervisor provides. An interface that a user creates, such
/// as a tunnel, has none.
const VIRTUAL_NETWORK_DRIVERS: [&str; 9] = [
    "",
    "tun",
    "veth",
    "virtio_net",
    "vif",
    "hv_netvsc",
    "vmxnet3",
    "ena",
    "gve",
];

/// What a record reports.
#[derive(PartialEq, Debug)]
pub enum Finding {
    /// A fault that one line shows.
    Fault(Fault),
    /// An error from NVIDIA's driver.
    Xid(Xid),
    /// One of the lines that [`machine_check::Assembler`] needs.
    MachineCheck,
}

/// Returns the hardware error that a record reports, if any.
pub fn classify(record: &Record) -> Option<Finding> {
    let text = record.text.as_str();
    if machine_check::is_line(text) {
        return Some(Finding::MachineCheck);
    }
    if let Some(xid) = Xid::parse(text) {
        return Some(Finding::Xid(xid));
    }
    let patterns = [
        lost_page,
        pci_device,
        nvme,
        storage_controller,
        network_adapter,
        nvswitch,
        nvidia_start,
    ];
    let fault = patterns.iter().find_map(|pattern| pattern(text));
    fault.map(Finding::Fault)
}

/// `nvidia-nvswitch3: SXid (PCI:0000:c1:00.0): 20034, Fatal, Link 30 LTSSM Fault Up`
fn nvswitch(text: &str) -> Option<Fault> {
    let (_, rest) = text.strip_prefix("nvidia-nvswitch")?.split_once(':')?;
    let (address, rest) = rest.strip_prefix(" SXid (PCI:")?.split_once("): ")?;
    let device = pci_address(address)?;
    let (number, rest) = rest.split_once(", ")?;
    let kind = match rest.split(',').next()? {
        "Fatal" => &kinds::GPU_NVLINK_ERROR,
        "Non-fatal" => &kinds::GPU_XID,
        _ => return None,
    };
    let reason = format!("NVSwitch {device} reported SXid {number}");
    Some(Fault::logged(kind, &device, &reason, text))
}

/// `NVRM: GPU 0000:01:00.0: RmInitAdapter failed! (0x22:0x56:894)`
fn nvidia_start(text: &str) -> Option<Fault> {
    let (address, message) = text.strip_prefix("NVRM: GPU ")?.split_once(": ")?;
    let device = pci_address(address)?;
    message.strip_prefix("RmInitAdapter failed")?;
    let reason = format!("GPU {device} did not start");
    Some(Fault::logged(
        &kinds::GPU_NOT_STARTED,
        &device,
        &reason,
        text,
    ))
}

/// `Memory failure: 0x3a2b1c: recovery action for dirty LRU page: Recovered`
fn lost_page(text: &str) -> Option<Fault> {
    let is_failure = text.starts_with("Memory failure: 0x") && text.contains(": recovery action ");
    if !is_failure && !text.starts_with("mce: Uncorrected hardware memory error") {
        return None;
    }
    let reason = "a page of memory had an uncorrectable error";
    Some(Fault::logged(
        &kinds::MEMORY_UNCORRECTABLE,
        "memory",
        reason,
        text,
    ))
}

/// `DRIVER 0000:01:00.0: MESSAGE`
fn pci_device(text: &str) -> Option<Fault> {
    let (source, message) = text.split_once(": ")?;
    let (driver, address) = source.split_once(' ')?;
    let device = pci_address(address)?;
    let message = message
        .trim_start_matches("AER: ")
        .trim_start_matches("amdgpu: ");
    let has = |start: &str| message.starts_with(start);

    let (kind, reason) = match driver {
        _ if has("PCIe Bus Error: severity=Uncorrect") => {
            (&kinds::PCIE_UNCORRECTED, "had an uncorrected PCIe error")
        }
        _ if has("PCIe Bus Error: severity=Correct") => {
            (&kinds::PCIE_CORRECTED, "keeps having corrected PCIe errors")
        }
        "amdgpu" if has("GPU reset begin") => (&kinds::GPU_RESET, "was reset by its driver"),
        "amdgpu"
            if has("GPU Recovery Failed") || has("GPU reset(") && message.contains("failed") =>
        {
            (&kinds::GPU_FIRMWARE, "did not recover from a reset")
        }
        "amdgpu" if has("Fatal error during GPU init") => {
            (&kinds::GPU_NOT_STARTED, "did not start")
        }
        "amdgpu" if has("device lost from bus") => (&kinds::GPU_OFF_BUS, "has fallen off the bus"),
        "amdgpu" if has("Saved bad pages") && message.contains("reaches threshold") => {
            (&kinds::GPU_MEMORY, "has too many bad pages of memory")
        }
        "megaraid_sas" if has("resetting fusion adapter") => (&kinds::DRIVE_RESET, "was reset"),
        _ => return None,
    };
    let reason = format!("{driver} device {device} {reason}");
    Some(Fault::logged(kind, &device, &reason, text))
}

/// `nvme nvme0: I/O 12 QID 3 timeout, reset controller`
fn nvme(text: &str) -> Option<Fault> {
    let (device, message) = text.strip_prefix("nvme ")?.split_once(": ")?;
    device.strip_prefix("nvme")?.parse::<u32>().ok()?;
    let has = |start: &str| message.starts_with(start);

    let is_timeout = has("I/O ") && message.ends_with("timeout, reset controller");
    let (kind, reason) = if is_timeout || has("controller is down; will reset") {
        (&kinds::DRIVE_RESET, "stopped responding and was reset")
    } else if has("Disabling device after reset failure") || has("Removing after probe failure") {
        (
            &kinds::DRIVE_RESET_FAILED,
            "was disabled after a failed reset",
        )
    } else {
        return None;
    };
    let reason = format!("drive {device} {reason}");
    Some(Fault::logged(kind, device, &reason, text))
}

/// `ata3.00: exception Emask 0x0 ... frozen` or `mpt3sas_cm0: sending diag reset !!`
fn storage_controller(text: &str) -> Option<Fault> {
    let (device, message) = text.split_once(": ")?;
    // An exception without a drive number is also logged when a drive is plugged in.
    let is_ata = device.starts_with("ata")
        && device.contains('.')
        && message.starts_with("exception Emask")
        && message.ends_with(" frozen");
    let is_sas = device.starts_with("mpt") && message.starts_with("sending diag reset");
    let reason = || format!("{device} stopped responding and was reset");
    (is_ata || is_sas).then(|| Fault::logged(&kinds::DRIVE_RESET, device, &reason(), text))
}

/// `NETDEV WATCHDOG: eth0 (ixgbe): transmit queue 0 timed out`, or since Linux 6.8
/// `ixgbe 0000:01:00.0 eth0: NETDEV WATCHDOG: CPU: 3: transmit queue 0 timed out 5 ms`
fn network_adapter(text: &str) -> Option<Fault> {
    let (driver, device) = if let Some(rest) = text.strip_prefix("NETDEV WATCHDOG: ") {
        let (device, rest) = rest.split_once(' ')?;
        let (driver, message) = rest.strip_prefix('(')?.split_once("): ")?;
        message.strip_prefix("transmit queue ")?;
        (driver, device)
    } else {
        let (source, message) = text.split_once(": ")?;
        message.strip_prefix("NETDEV WATCHDOG: ")?;
        let mut words = source.split(' ');
        let driver = words.next()?;
        pci_address(words.next()?)?;
        (driver, words.next()?)
    };
    if VIRTUAL_NETWORK_DRIVERS.contains(&driver) {
        return None;
    }
    let reason = format!("{device} stopped transmitting and was reset");
    Some(Fault::logged(&kinds::LINK_RESET, device, &reason, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::TEXT_BYTES_MAX;
    use crate::xid::Action;
    use proptest::prelude::*;

    /// Each line of the file is the expected finding, ` <- ` and a message.
    #[test]
    fn messages_are_classified() {
        let lines = include_str!("patterns.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (expected, text) = line.split_once(" <- ").expect("a separator");
            let record = Record::parse(&format!("3,1,2,-;{text}")).expect("a record");
            let actual = match classify(&record) {
                None => "nothing".into(),
                Some(Finding::Fault(Fault { kind, device, .. })) => {
                    format!("{} {} {device}", kind.component, kind.name)
                }
                Some(Finding::MachineCheck) => "machine check".into(),
                Some(Finding::Xid(xid)) => match xid.action {
                    Action::Fault(kind) => format!("gpu {} {}", kind.name, xid.device),
                    Action::Application => format!("application {}", xid.pid.unwrap_or(0)),
                    Action::Recovered => "recovered".into(),
                    Action::Ignore => "nothing".into(),
                },
            };
            assert_eq!(actual, expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_parsed_and_classified(text in "(ff|NVRM: Xid \\(|mce: |\\PC){0,100}") {
            if let Some(record) = Record::parse(&format!("3,1,2,-;{text}")) {
                prop_assert!(record.text.len() <= TEXT_BYTES_MAX);
                classify(&record);
            }
        }
    }
}
