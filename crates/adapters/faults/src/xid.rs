//! The error reports of NVIDIA's driver, and what each of their numbers calls for.
//!
//! The actions follow the "immediate action" column of NVIDIA's Xid catalogue,
//! <https://docs.nvidia.com/deploy/xid-errors/>.

use crate::kinds::{
    GPU_FIRMWARE, GPU_MEMORY, GPU_NEEDS_REBOOT, GPU_NEEDS_RESET, GPU_NVLINK_ERROR, GPU_OFF_BUS,
    GPU_POWER, GPU_XID, Kind,
};
use crate::text::pci_address;
use Action::{Application, Fault, Ignore};
use std::ops::RangeInclusive;

/// The number of the report that a GPU has fallen off the bus.
const OFF_BUS: u32 = 79;
/// The number of the report that names the driver's recovery action.
const RECOVERY_ACTION: u32 = 154;
/// The errors of fifth-generation NVLink, whose text says whether they are fatal.
const NVLINK_5: RangeInclusive<u32> = 144..=150;

/// What an Xid calls for.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Action {
    /// The message needs no reaction.
    Ignore,
    /// The program is to blame, and the GPU is sound.
    Application,
    /// The GPU has a fault of this kind.
    Fault(&'static Kind),
    /// The driver no longer asks for a reset or reboot.
    Recovered,
}

/// The GPU stays in service, and somebody should look if the error repeats.
const WATCH: Action = Fault(&GPU_XID);
const RESET: Action = Fault(&GPU_NEEDS_RESET);

/// Every number that is in use, in order. The catalogue marks the others as unused.
#[rustfmt::skip]
static CATALOGUE: &[(RangeInclusive<u32>, Action, &str)] = &[
    (8..=8,     WATCH,       "work timed out"),
    (11..=11,   Application, "invalid command stream"),
    (13..=13,   Application, "graphics engine exception"),
    (25..=25,   Application, "invalid command stream"),
    (31..=31,   Application, "illegal memory access"),
    (32..=32,   Application, "invalid command stream"),
    (37..=38,   WATCH,       "firmware error"),
    (39..=41,   WATCH,       "copy engine error"),
    (43..=43,   Application, "stopped by a software fault"),
    (44..=44,   WATCH,       "fault in a context switch"),
    // It follows Ctrl-C, or an error that has a report of its own.
    (45..=45,   Ignore,      "work was aborted"),
    (46..=46,   RESET,       "it has stopped working"),
    (48..=48,   Fault(&GPU_MEMORY), "uncorrectable memory error"),
    (54..=54,   Fault(&GPU_POWER), "its power cable is not connected"),
    (60..=60,   WATCH,       "video engine error"),
    // Only older drivers report 61.
    (61..=62,   Fault(&GPU_FIRMWARE), "its microcontroller has halted"),
    // NVML's flags tell whether a reset is pending.
    (63..=63,   WATCH,       "a memory row was remapped"),
    (64..=64,   RESET,       "a memory row could not be remapped"),
    (66..=67,   WATCH,       "illegal access by the driver"),
    (68..=68,   WATCH,       "video engine error"),
    (69..=69,   Application, "invalid graphics command"),
    (70..=72,   WATCH,       "copy engine error"),
    (74..=74,   Fault(&GPU_NVLINK_ERROR), "NVLink error"),
    (75..=77,   WATCH,       "copy engine error"),
    (78..=78,   WATCH,       "a virtual GPU did not start; check the drivers' versions"),
    (79..=79,   Fault(&GPU_OFF_BUS), "fallen off the bus"),
    (80..=80,   Application, "corrupt command stream"),
    (82..=84,   WATCH,       "video or image engine error"),
    (85..=85,   WATCH,       "copy engine error"),
    (86..=86,   WATCH,       "optical flow engine error"),
    (88..=89,   WATCH,       "video engine error"),
    (92..=92,   WATCH,       "many corrected memory errors"),
    (93..=93,   WATCH,       "its InfoROM is written too often"),
    (94..=94,   WATCH,       "contained memory error"),
    (95..=95,   Fault(&GPU_MEMORY), "uncontained memory error"),
    (96..=105,  WATCH,       "video or image engine error"),
    (106..=107, Ignore,      "test message"),
    (109..=109, RESET,       "a context switch timed out"),
    (110..=110, RESET,       "security fault"),
    (119..=120, Fault(&GPU_FIRMWARE), "firmware error or timeout"),
    (121..=121, WATCH,       "corrected errors on its link to the CPU"),
    (126..=135, WATCH,       "copy engine error"),
    (136..=136, RESET,       "a link could not be trained"),
    (137..=137, WATCH,       "NVLink access was refused"),
    (139..=139, WATCH,       "optical flow engine error"),
    (140..=140, Fault(&GPU_MEMORY), "uncorrectable memory error"),
    (141..=141, WATCH,       "error in CUDA's fast path"),
    (142..=142, WATCH,       "video engine error"),
    (143..=143, RESET,       "it could not be initialised"),
    (NVLINK_5,  WATCH,       "NVLink error that is not fatal"),
    (151..=151, Fault(&GPU_NEEDS_REBOOT), "its encryption keys could not be changed"),
    (152..=153, WATCH,       "deep learning accelerator error"),
    (154..=154, WATCH,       "its recovery action has changed"),
    (155..=155, RESET,       "NVLink went down"),
    (156..=156, RESET,       "a faulty unit is to be retired"),
    (157..=157, WATCH,       "a faulty unit could not be retired"),
    (158..=158, RESET,       "fatal timeout"),
    // The reset is needed wherever unified memory is in use, as it is with CUDA.
    (159..=159, RESET,       "error on its link to the CPU"),
    (160..=160, WATCH,       "a memory channel is to be retired"),
    (161..=161, WATCH,       "a memory channel could not be retired"),
    // The catalogue has no action for the rest. If one is needed, Xid 154 follows.
    (162..=162, Ignore,      "power smoothing works again"),
    (163..=165, WATCH,       "power smoothing is off or worn"),
    (166..=166, WATCH,       "confidential traffic on a link that was not ready"),
    (167..=167, WATCH,       "PCIe timeout"),
    (168..=168, WATCH,       "errors in protected memory"),
    (169..=169, WATCH,       "a microcontroller has halted"),
    (170..=170, WATCH,       "interrupt in confidential mode"),
    (171..=172, Fault(&GPU_MEMORY), "uncorrectable memory error"),
];

/// An error report from NVIDIA's driver.
#[derive(PartialEq, Debug)]
pub struct Xid {
    /// The error's number in NVIDIA's catalogue.
    pub number: u32,
    /// The GPU's PCI address.
    pub device: String,
    /// The process that was affected, if the message names one.
    pub pid: Option<u32>,
    /// How to react to it.
    pub action: Action,
    /// A short description of the error.
    pub meaning: &'static str,
}

impl Xid {
    /// Parses `NVRM: Xid (PCI:0000:05:00): 79, pid=1234, name=python, ...`, and the messages without
    /// a number that say that a GPU has fallen off the bus.
    pub(crate) fn parse(text: &str) -> Option<Xid> {
        let text = text.strip_prefix("NVRM: ")?;
        let Some(report) = text.strip_prefix("Xid (") else {
            return Some(Xid::new(OFF_BUS, off_bus_address(text)?, ""));
        };

        let (address, rest) = report.split_once("): ")?;
        // A MIG instance follows the address.
        let address = address.trim_start_matches("PCI:").split(' ').next()?;
        let (number, details) = rest.split_once(',').unwrap_or((rest, ""));
        let number = number.trim().parse().ok()?;
        Some(Xid::new(number, pci_address(address)?, details.trim()))
    }

    fn new(number: u32, device: String, details: &str) -> Xid {
        let listed = CATALOGUE.iter().find(|row| row.0.contains(&number));
        let (action, meaning) = stated_action(number, details)
            .or(listed.map(|(_, action, meaning)| (*action, *meaning)))
            .unwrap_or((WATCH, "driver error"));
        let pid = details.strip_prefix("pid=");
        Xid {
            number,
            device,
            pid: pid.and_then(|rest| rest.split(',').next()?.parse().ok()),
            action,
            meaning,
        }
    }
}

/// Returns the action that a report states itself. It is read from the end, because a process's name
/// comes first.
fn stated_action(number: u32, details: &str) -> Option<(Action, &'static str)> {
    if NVLINK_5.contains(&number) {
        // `NETIR_LINK_EVT Fatal XC0 i0 Link 00 (...)`
        let (before, _) = details.rsplit_once(" XC")?;
        let is_fatal = before.trim_end().ends_with(" Fatal");
        return is_fatal.then_some((RESET, "fatal NVLink error"));
    }
    if number != RECOVERY_ACTION {
        return None;
    }

    // `GPU recovery action changed from 0x0 (None) to 0x1 (GPU Reset Required)`
    let (_, new) = details.rsplit_once(" to 0x")?;
    Some(
        match u32::from_str_radix(new.split(' ').next()?, 16).ok()? {
            0 => (Action::Recovered, "it has recovered"),
            2 => (Fault(&GPU_NEEDS_REBOOT), "the node needs a reboot"),
            _ => (RESET, "it needs a reset"),
        },
    )
}

fn off_bus_address(text: &str) -> Option<String> {
    let starts = ["GPU at ", "GPU ", "The NVIDIA GPU "];
    let rest = starts.iter().find_map(|start| text.strip_prefix(start))?;
    // The message at boot has several lines, whose breaks the kernel writes as `\x0a`.
    let (address, message) = rest.split_once([' ', '\\'])?;
    let device = pci_address(address.trim_end_matches(':'))?;

    // `NVRM: GPU ` is short enough to be a process's name, but not together with an address.
    message.contains("fallen off the bus").then_some(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalogue_has_each_number_at_most_once() {
        for rows in CATALOGUE.windows(2) {
            assert!(rows[0].0.end() < rows[1].0.start(), "{rows:?}");
        }
    }
}
