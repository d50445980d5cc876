//! Recognises hardware errors in the kernel log.
//!
//! A user can choose parts of some messages, such as the 15 bytes of a process name at their start.
//! Each pattern therefore starts at the beginning of the line, and fixes more than that.

use super::kernel_log::Record;
use super::kinds::{self, Kind};
use super::{Fault, pci_address};

/// The bit of a machine check's status that marks an uncorrected error.
const MCE_UNCORRECTED: u64 = 1 << 61;

/// What a record reports.
#[derive(PartialEq, Debug)]
pub(crate) enum Finding {
    Fault(Fault),
    Xid(Xid),
}

/// An error report from NVIDIA's driver.
#[derive(PartialEq, Debug)]
pub(crate) struct Xid {
    pub(crate) number: u32,
    /// The GPU's PCI address.
    pub(crate) device: String,
    pub(crate) pid: Option<u32>,
}

impl Xid {
    /// Returns the kind of fault, or `None` if the application is to blame, and what it means.
    pub(crate) fn class(&self) -> (Option<&'static Kind>, &'static str) {
        match self.number {
            13 => (None, "graphics engine exception"),
            31 => (None, "illegal memory access"),
            43 => (None, "stopped by a software fault"),
            45 => (None, "work was aborted"),
            48 | 95 | 140 => (Some(&kinds::GPU_MEMORY), "uncorrectable memory error"),
            61 | 62 | 119 | 120 => (Some(&kinds::GPU_FIRMWARE), "firmware error or timeout"),
            74 => (Some(&kinds::GPU_NVLINK_ERROR), "NVLink error"),
            79 => (Some(&kinds::GPU_OFF_BUS), "fallen off the bus"),
            // NVML's flags tell whether these need an action.
            63 => (Some(&kinds::GPU_XID), "a memory row was remapped"),
            64 => (Some(&kinds::GPU_XID), "a memory row could not be remapped"),
            92 => (Some(&kinds::GPU_XID), "many corrected memory errors"),
            94 => (Some(&kinds::GPU_XID), "contained memory error"),
            _ => (Some(&kinds::GPU_XID), "driver error"),
        }
    }
}

/// Returns the hardware error that a record reports, if any.
pub(crate) fn classify(record: &Record) -> Option<Finding> {
    let text = record.text.as_str();
    if let Some(xid) = xid(text) {
        return Some(Finding::Xid(xid));
    }
    let patterns = [
        machine_check,
        pci_device,
        nvme,
        storage_controller,
        network_adapter,
    ];
    let fault = patterns.iter().find_map(|pattern| pattern(text));
    fault.or_else(|| nvswitch(text)).map(Finding::Fault)
}

/// `NVRM: Xid (PCI:0000:05:00): 79, pid=1234, name=python, ...`
fn xid(text: &str) -> Option<Xid> {
    if let Some(rest) = text.strip_prefix("NVRM: GPU ") {
        let (address, message) = rest.trim_start_matches("at ").split_once(' ')?;
        let device = pci_address(address.trim_end_matches(':'))?;
        return message.contains("fallen off the bus").then_some(Xid {
            number: 79,
            device,
            pid: None,
        });
    }

    let (address, rest) = text.strip_prefix("NVRM: Xid (")?.split_once("): ")?;
    // A MIG instance follows the address.
    let address = address.trim_start_matches("PCI:").split(' ').next()?;
    let mut fields = rest.split(',').map(str::trim);
    Some(Xid {
        number: fields.next()?.parse().ok()?,
        device: pci_address(address)?,
        pid: fields
            .next()
            .and_then(|f| f.strip_prefix("pid=")?.parse().ok()),
    })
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
    Some(Fault::new(kind, &device, &reason))
}

fn machine_check(text: &str) -> Option<Fault> {
    if text.starts_with("mce: Uncorrected hardware memory error") {
        let reason = "a process read memory that had an uncorrectable error";
        return Some(Fault::new(&kinds::MEMORY_UNCORRECTABLE, "memory", reason));
    }

    // The firmware's reports start with a number in braces.
    let numbered = text
        .strip_prefix('{')
        .map(|rest| rest.trim_start_matches(char::is_numeric));
    let rest = numbered.and_then(|rest| rest.strip_prefix('}'));
    let rest = rest.or(text.strip_prefix("mce: ")).unwrap_or(text);
    let rest = rest.strip_prefix("[Hardware Error]: ")?;

    let is_uncorrected = if rest.starts_with("CPU ") && rest.contains(" Bank ") {
        let status = u64::from_str_radix(rest.rsplit(' ').next()?, 16);
        // A status with all of its top bits set looks like an address, and has been masked.
        status.map_or(true, |status| status & MCE_UNCORRECTED != 0)
    } else if rest.starts_with("Uncorrected") || rest.starts_with("event severity: fatal") {
        true
    } else if rest.starts_with("Machine check events logged")
        || rest.starts_with("Corrected error")
        || rest.starts_with("event severity: corrected")
        || rest.starts_with("event severity: recoverable")
    {
        false
    } else {
        return None;
    };
    let (kind, reason) = if is_uncorrected {
        (
            &kinds::MACHINE_CHECK,
            "a machine check reported an uncorrected error",
        )
    } else {
        (
            &kinds::MACHINE_CHECK_CORRECTED,
            "a machine check reported a corrected error",
        )
    };
    Some(Fault::new(kind, "cpu", reason))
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
        "megaraid_sas" if has("resetting fusion adapter") => (&kinds::DRIVE_RESET, "was reset"),
        _ => return None,
    };
    Some(Fault::new(
        kind,
        &device,
        &format!("{driver} device {device} {reason}"),
    ))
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
    Some(Fault::new(
        kind,
        device,
        &format!("drive {device} {reason}"),
    ))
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
    (is_ata || is_sas).then(|| Fault::new(&kinds::DRIVE_RESET, device, &reason()))
}

/// `NETDEV WATCHDOG: eth0 (ixgbe): transmit queue 0 timed out`, or since Linux 6.8
/// `ixgbe 0000:01:00.0 eth0: NETDEV WATCHDOG: CPU: 3: transmit queue 0 timed out 5 ms`
fn network_adapter(text: &str) -> Option<Fault> {
    let device = if let Some(rest) = text.strip_prefix("NETDEV WATCHDOG: ") {
        rest.split(' ').next()?
    } else {
        let (source, message) = text.split_once(": ")?;
        message.strip_prefix("NETDEV WATCHDOG: ")?;
        let mut words = source.split(' ');
        pci_address(words.nth(1)?)?;
        words.next()?
    };
    let reason = format!("{device} stopped transmitting and was reset");
    Some(Fault::new(&kinds::LINK_RESET, device, &reason))
}

#[cfg(test)]
mod tests {
    use super::*;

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
                Some(Finding::Xid(xid)) => match xid.class().0 {
                    Some(kind) => format!("gpu {} {}", kind.name, xid.device),
                    None => format!("application {}", xid.pid.unwrap_or(0)),
                },
            };
            assert_eq!(actual, expected, "{text}");
        }
    }
}
