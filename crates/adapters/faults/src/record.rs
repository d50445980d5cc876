//! A record of the kernel log.

use crate::text::one_line;
use peermon_model::Instant;
use serde::{Deserialize, Serialize};

/// The syslog level of a warning. Lower levels are more severe.
pub const WARNING: u8 = 4;
/// The starts of the lines of a stack trace or register dump, which would bury the message before them.
const DETAIL_PREFIXES: [&str; 20] = [
    " ",
    "Call Trace:",
    "CPU: ",
    "Hardware name:",
    "Modules linked in:",
    "Code: ",
    "RSP: ",
    "RAX: ",
    "RDX: ",
    "RBP: ",
    "R10: ",
    "R13: ",
    "FS: ",
    "CS: ",
    "CR2: ",
    "DR0: ",
    "DR3: ",
    "PKRU: ",
    "RIP: 0033:",
    "---[ end trace",
];

/// A message from the kernel.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The syslog level.
    pub level: u8,
    /// Its position in the log of this boot.
    pub sequence: u64,
    /// Microseconds since boot.
    pub(crate) micros: u64,
    /// One line of limited size, without kernel addresses.
    pub text: String,
    /// Whether it was logged before the reader started.
    #[serde(skip)]
    pub is_backlog: bool,
}

impl Record {
    /// Parses `priority,sequence,time,flags;text`.
    ///
    /// Returns `None` unless the facility is the kernel's, because programs can write the others.
    pub fn parse(line: &str) -> Option<Record> {
        let (head, text) = line.split_once(';')?;
        let mut fields = head.split(',');
        Some(Record {
            level: fields
                .next()?
                .parse()
                .ok()
                .filter(|priority| *priority < 8)?,
            sequence: fields.next()?.parse().ok()?,
            micros: fields.next()?.parse().ok()?,
            text: one_line(&mask_addresses(text.lines().next()?)),
            is_backlog: false,
        })
    }

    /// Returns whether it is a warning or worse, and about the node rather than one workload.
    pub fn is_warning(&self) -> bool {
        let text = &self.text;
        self.level <= WARNING
            && !DETAIL_PREFIXES.iter().any(|start| text.starts_with(start))
            // The line that names the victim follows, and tells whose limit it was.
            && !text.contains(" invoked oom-killer: ")
            && !text.starts_with("Memory cgroup ")
    }

    /// Returns when it was logged.
    pub fn time(&self) -> Instant {
        Instant::from_micros(self.micros)
    }
}

/// Hides kernel addresses, which would help an attacker who cannot read the log.
fn mask_addresses(text: &str) -> String {
    const DIGITS: usize = 16;
    let mut masked = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("ff") {
        let (before, word) = rest.split_at(start);
        let length = word.bytes().take_while(u8::is_ascii_hexdigit).count();
        masked += before;
        masked += if length == DIGITS {
            "(address)"
        } else {
            &word[..length]
        };
        rest = &word[length..];
    }
    masked + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_the_kernel_s_and_hide_its_addresses() {
        let text = |line| Record::parse(line).map(|record| record.text);
        assert_eq!(
            text("4,7,9,-;RSP: 0018:ffffc90000a3bd58 off\x1b 0xff\n SUBSYSTEM=x").as_deref(),
            Some("RSP: 0018:(address) off 0xff")
        );
        assert_eq!(text("12,7,9,-;written by a program"), None);
        assert_eq!(text(" DEVICE=+pci:0000:00:01.0"), None);
    }

    #[test]
    fn stack_traces_and_a_workload_s_own_limit_are_no_warnings() {
        for (line, expected) in [
            (
                "4,1,2,-;watchdog: BUG: soft lockup - CPU#3 stuck for 22s!",
                true,
            ),
            ("6,1,2,-;usb 1-1: new device", false),
            ("4,1,2,-; dump_stack_lvl+0x44/0x5c", false),
            (
                "3,1,2,-;Memory cgroup out of memory: Killed process 77",
                false,
            ),
        ] {
            assert_eq!(
                Record::parse(line).map(|r| r.is_warning()),
                Some(expected),
                "{line}"
            );
        }
    }
}
