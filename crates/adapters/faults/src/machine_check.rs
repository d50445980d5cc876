//! Assembles machine checks and the firmware's error records, each of which spans several lines.
//!
//! The status bits are those of the Intel SDM, volume 3B, "Machine-Check Architecture". The
//! firmware's records are those of the UEFI specification, appendix N, as Linux prints them.

use crate::fault::Fault;
use crate::kinds::{
    MACHINE_CHECK, MACHINE_CHECK_CORRECTED, MACHINE_CHECK_EARLIER, MACHINE_CHECK_UNIDENTIFIED,
    MEMORY_CORRECTED, MEMORY_UNCORRECTABLE, PCIE_CORRECTED, PCIE_UNCORRECTED,
};
use crate::record::Record;
use crate::text::pci_address;
use peermon_model::Instant;
use std::time::Duration;

const VALID: u64 = 1 << 63;
const UNCORRECTED: u64 = 1 << 61;
/// Clear for an error from before the firmware or kernel had set the bank up.
const ENABLED: u64 = 1 << 60;
/// The error code of a memory controller is `000F 0000 1MMM CCCC`.
const MEMORY_CODE_MASK: u64 = 0xef80;
const MEMORY_CODE: u64 = 0x0080;
/// The time after boot within which the kernel prints what it found in the banks when it started.
const BOOT_TIME: Duration = Duration::from_mins(1);

/// Collects the lines of one report at a time.
#[derive(Default)]
pub struct Assembler {
    pending: Option<Report>,
    /// Whether a line has arrived since the last [`Assembler::finish_if_quiet`].
    has_news: bool,
}

/// A fault, and the first line of the report that it comes from.
pub type Assembled = (Record, Fault);

struct Report {
    first: Record,
    source: Source,
    /// `None` if it is only for information.
    severity: Option<Severity>,
    part: Part,
    /// The status of a machine check's bank.
    status: Option<u64>,
    /// Whether it raised an exception or has a timestamp, which a record from before boot has not.
    is_live: bool,
    /// The firmware's name for the part, such as the label of a memory slot.
    label: Option<String>,
    details: Vec<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// Only the notice that there are events, which is all if a program such as rasdaemon takes them.
    Notice,
    Bank,
    Firmware,
    /// The firmware's Boot Error Record Table.
    PreviousBoot,
}

#[derive(Clone, Copy, PartialEq)]
enum Severity {
    Corrected,
    /// It was not corrected, but the machine keeps running.
    Uncorrected,
    Fatal,
}

enum Part {
    Unknown,
    Processor,
    Memory,
    /// With the device's address.
    Pcie(Option<String>),
}

/// Returns whether a message is a line of a report.
pub(crate) fn is_line(text: &str) -> bool {
    split(text).is_some()
}

impl Assembler {
    /// Takes any record. Returns the fault of the previous report if this one starts another.
    pub fn push(&mut self, record: &Record) -> Option<Assembled> {
        let (is_numbered, line) = split(&record.text)?;
        self.has_news = true;

        let mut finished = None;
        if let Some(next) = Report::start(record, is_numbered, line) {
            match &self.pending {
                Some(pending) if pending.is_continued_by(&next, line) => {}
                Some(pending) if pending.is_replaced_by(&next, line) => self.pending = Some(next),
                _ => finished = self.pending.replace(next),
            }
        }
        if let Some(pending) = &mut self.pending {
            pending.read(line);
        }
        finished?.into_fault()
    }

    /// Returns the fault of the last report, if no line has arrived since the previous call.
    pub fn finish_if_quiet(&mut self) -> Option<Assembled> {
        if std::mem::take(&mut self.has_news) {
            return None;
        }
        self.pending.take()?.into_fault()
    }
}

/// Returns whether a line has the number of a firmware record, and its text after the prefix.
fn split(text: &str) -> Option<(bool, &str)> {
    let numbered = text.strip_prefix('{').and_then(|rest| {
        rest.trim_start_matches(|c: char| c.is_ascii_digit())
            .strip_prefix('}')
    });
    let rest = numbered.or(text.strip_prefix("mce: ")).unwrap_or(text);
    let line = rest.strip_prefix("[Hardware Error]: ")?;
    Some((numbered.is_some(), line.trim()))
}

impl Report {
    /// Returns a new report if `line` can be the first of one.
    fn start(record: &Record, is_numbered: bool, line: &str) -> Option<Report> {
        let (source, severity) = if let Some(word) = firmware_severity(line) {
            let source = if is_numbered {
                Source::Firmware
            } else {
                Source::PreviousBoot
            };
            let severity = match word {
                "corrected" => Some(Severity::Corrected),
                "recoverable" => Some(Severity::Uncorrected),
                "fatal" => Some(Severity::Fatal),
                _ => None,
            };
            (source, severity)
        } else if line.starts_with("Machine check events logged") {
            (Source::Notice, Some(Severity::Corrected))
        } else if line.starts_with("CPU ") && line.contains(" Bank ") {
            (Source::Bank, None)
        } else {
            (Source::Bank, Some(amd_severity(line)?))
        };

        Some(Report {
            first: record.clone(),
            source,
            severity,
            part: Part::Unknown,
            status: None,
            is_live: source == Source::Firmware,
            label: None,
            details: Vec::new(),
        })
    }

    /// The notice can come after the details.
    fn is_continued_by(&self, next: &Report, line: &str) -> bool {
        let is_close = next.first.time().since(self.first.time()) < Duration::from_secs(1);
        self.source == Source::Bank && line.starts_with("Machine check events") && is_close
    }

    /// A notice gives way to the details, and the heading of a firmware record to its first section.
    fn is_replaced_by(&self, next: &Report, line: &str) -> bool {
        let is_heading = self.source == next.source && self.details.is_empty();
        match next.source {
            Source::Bank => self.source == Source::Notice,
            Source::Firmware | Source::PreviousBoot => is_heading && line.starts_with("Error "),
            Source::Notice => false,
        }
    }

    fn read(&mut self, line: &str) {
        match self.source {
            Source::Notice => {}
            Source::Bank => self.read_bank(line),
            Source::Firmware | Source::PreviousBoot => self.read_section(line),
        }
    }

    /// Reads `CPU 3: Machine Check Exception: 5 Bank 1: STATUS`, AMD's
    /// `CPU:2 (19:11:1) MC21_STATUS[...]: 0xSTATUS`, and the lines after them.
    fn read_bank(&mut self, line: &str) {
        if line.starts_with("CPU") {
            let word = line.rsplit(' ').next().unwrap_or_default();
            let word = word.trim_start_matches("0x");
            // A status with all of its top bits set looks like an address, and has been masked.
            let status = u64::from_str_radix(word, 16).unwrap_or(0xff << 56);
            let severity = match status & UNCORRECTED {
                0 => Severity::Corrected,
                _ => Severity::Uncorrected,
            };
            self.severity = self.severity.or(Some(severity));
            self.status = Some(status);
            self.is_live |= line.contains("Machine Check Exception");
            self.part = match status & MEMORY_CODE_MASK {
                MEMORY_CODE => Part::Memory,
                _ => Part::Processor,
            };
            self.add_detail(line);
        } else if let Some(rest) = line.strip_prefix("TSC") {
            self.is_live |= rest.trim_start_matches(':').split_whitespace().next() != Some("0");
        } else if line.starts_with("Unified Memory Controller") || line.contains("DRAM ECC error") {
            self.part = Part::Memory;
        }
    }

    fn read_section(&mut self, line: &str) {
        let Some((field, value)) = line.split_once(": ") else {
            return;
        };
        match (field, &mut self.part) {
            ("section_type" | "section type", part) => {
                *part = match value {
                    "memory error" => Part::Memory,
                    "PCIe error" => Part::Pcie(None),
                    _ if value.ends_with("processor error") => Part::Processor,
                    _ => Part::Unknown,
                };
            }
            ("device_id", Part::Pcie(address @ None)) => *address = pci_address(value),
            ("fru_text" | "DIMM location", _) => self.label = Some(value.into()),
            ("error_type", _) => {}
            _ => return,
        }
        self.add_detail(line);
    }

    fn add_detail(&mut self, line: &str) {
        /// More do not fit in a fault's evidence.
        const DETAILS_MAX: usize = 8;
        if self.details.len() < DETAILS_MAX {
            self.details.push(line.into());
        }
    }

    fn into_fault(self) -> Option<Assembled> {
        let has = |bit: u64| self.status.is_none_or(|status| status & bit != 0);
        let severity = self.severity.filter(|_| has(VALID))?;
        let is_corrected = severity == Severity::Corrected;
        let is_at_boot = self.first.time().since(Instant::ZERO) < BOOT_TIME;
        let is_earlier = self.source == Source::PreviousBoot || (is_at_boot && !self.is_live);
        if is_earlier && (is_corrected || !has(ENABLED)) {
            return None;
        }

        let (kind, device, what) = match (&self.part, severity) {
            _ if is_earlier => (
                &MACHINE_CHECK_EARLIER,
                "cpu",
                "an uncorrected error from before this boot",
            ),
            (Part::Memory, Severity::Corrected) => {
                (&MEMORY_CORRECTED, "memory", "a corrected memory error")
            }
            (Part::Memory, _) => (
                &MEMORY_UNCORRECTABLE,
                "memory",
                "an uncorrectable memory error",
            ),
            (Part::Pcie(address), _) => {
                let device = address.as_deref().unwrap_or("pcie");
                if is_corrected {
                    (&PCIE_CORRECTED, device, "repeated corrected PCIe errors")
                } else {
                    (&PCIE_UNCORRECTED, device, "an uncorrected PCIe error")
                }
            }
            (_, Severity::Corrected) => (&MACHINE_CHECK_CORRECTED, "cpu", "a corrected error"),
            (Part::Unknown, Severity::Uncorrected) if self.source == Source::Firmware => (
                &MACHINE_CHECK_UNIDENTIFIED,
                "cpu",
                "an uncorrected error of an unknown part",
            ),
            _ => (&MACHINE_CHECK, "cpu", "an uncorrected error"),
        };
        let reporter = match self.source {
            Source::Notice | Source::Bank => "a machine check",
            Source::Firmware | Source::PreviousBoot => "the firmware",
        };
        let evidence = if self.details.is_empty() {
            self.first.text.clone()
        } else {
            self.details.join("; ")
        };
        let reason = match &self.label {
            Some(label) => format!("{reporter} reported {what} ({label})"),
            None => format!("{reporter} reported {what}"),
        };
        let fault = Fault::logged(kind, device, &reason, &evidence);
        Some((self.first, fault))
    }
}

/// Returns the last word of `event severity: fatal`, or of a section's `Error 0, type: fatal`.
fn firmware_severity(line: &str) -> Option<&str> {
    line.strip_prefix("event severity: ").or_else(|| {
        let (number, severity) = line.strip_prefix("Error ")?.split_once(", type: ")?;
        number.parse::<u32>().is_ok().then_some(severity)
    })
}

/// Reads the first line of a machine check that AMD's decoder prints.
fn amd_severity(line: &str) -> Option<Severity> {
    let starts = [
        ("Corrected error", Severity::Corrected),
        // The data is lost, but nothing has read it yet.
        ("Deferred error", Severity::Uncorrected),
        ("Uncorrected", Severity::Uncorrected),
        ("System Fatal error", Severity::Fatal),
    ];
    let found = starts.iter().find(|(start, _)| line.starts_with(start));
    found.map(|(_, severity)| *severity)
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT_BOOT: u64 = 1;
    const LATER: u64 = 5000;

    /// Checks the faults of lines that have `prefix`, and were logged `second`s after boot.
    #[track_caller]
    fn check(second: u64, prefix: &str, lines: &[&str], expected: &[&str]) {
        let mut assembler = Assembler::default();
        let mut found = Vec::new();
        for line in lines {
            let line = format!("0,1,{second}000000,-;{prefix}[Hardware Error]: {line}");
            found.extend(assembler.push(&Record::parse(&line).expect("a record")));
            assert!(assembler.finish_if_quiet().is_none(), "more may follow");
        }
        found.extend(assembler.finish_if_quiet());

        let describe = |(_, fault): &Assembled| format!("{} {}", fault.kind.name, fault.device);
        assert_eq!(Vec::from_iter(found.iter().map(describe)), expected);
    }

    #[test]
    fn bank_is_judged_by_its_status_and_time() {
        let notice = "Machine check events logged";
        for (second, status, tsc, expected) in [
            (LATER, "b200000000070005", "0", &["machine_check cpu"][..]),
            (LATER, "ff80000000010090", "0", &["machine_check cpu"]),
            (LATER, "bc00000000010090", "7", &["uncorrectable memory"]),
            (LATER, "8c00004000010090", "7", &["corrected memory"]),
            (LATER, "9000004000010005", "7", &["corrected cpu"]),
            (LATER, "0000000000000000", "7", &[]),
            (AT_BOOT, "b200000000070005", "7", &["machine_check cpu"]),
            (AT_BOOT, "b200000000070005", "0", &["previous_boot cpu"]),
            (AT_BOOT, "a600000000020408", "0", &[]),
            (AT_BOOT, "8c00004000010090", "0", &[]),
        ] {
            let bank = format!("CPU 0: Machine Check: 0 Bank 4: {status}");
            let tsc = format!("TSC {tsc} ADDR 1000");
            check(second, "mce: ", &[notice, &bank, &tsc], expected);
            check(second, "mce: ", &[&bank, &tsc, notice], expected);
        }
        check(LATER, "mce: ", &[notice], &["corrected cpu"]);
    }

    #[test]
    fn amd_s_deferred_error_is_lost_data() {
        let lines = [
            "Deferred error, no action required.",
            "CPU:2 (19:11:1) MC21_STATUS[-|-|UECC|Deferred]: 0x9c2030000000011b",
            "Unified Memory Controller Ext. Error Code: 0",
        ];
        check(LATER, "", &lines, &["uncorrectable memory"]);
    }

    #[test]
    fn each_section_of_a_firmware_record_has_its_severity_and_part() {
        let lines = [
            "event severity: recoverable",
            " Error 0, type: corrected",
            "  section_type: general processor error",
            " Error 1, type: recoverable",
            "  fru_text: B1",
            "  section_type: memory error",
            " Error 2, type: recoverable",
            "  section_type: PCIe error",
            "  device_id: 0000:3b:00.0",
            " Error 3, type: info",
            "  section_type: memory error",
        ];
        let expected = [
            "corrected cpu",
            "uncorrectable memory",
            "uncorrected 0000:3b:00.0",
        ];
        check(AT_BOOT, "{12}", &lines, &expected);
        check(AT_BOOT, "", &lines[..6], &["previous_boot cpu"]);
        check(
            LATER,
            "{1}",
            &["event severity: fatal"],
            &["machine_check cpu"],
        );
    }
}
