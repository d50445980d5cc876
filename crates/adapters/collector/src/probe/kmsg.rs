//! Watches the kernel log for disk errors, hung tasks and OOM kills.

use super::{Kind, Probe, ProbeContext, ProbeOutcome, TargetSpec};
use crate::faults::kernel_log::{Access, KernelLog};
use peermon_model::Severity;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) const KIND: Kind = Kind {
    name: "kmsg",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    let root = context.root.clone();
    vec![TargetSpec {
        instance: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        timeout_message: "reading the kernel log is slow".into(),
        severity: Severity::Degraded,
        optional: false,
        make: Box::new(move || {
            Box::new(LogProbe {
                log: KernelLog::open_at_end(&root),
                active: None,
            })
        }),
    }]
}

/// Log patterns that indicate a fault, and how long a match keeps the node degraded.
struct Rule {
    patterns: &'static [&'static str],
    message: &'static str,
    hold_time: Duration,
}

static RULES: [Rule; 3] = [
    Rule {
        patterns: &[
            "I/O error",
            "EXT4-fs error",
            "XFS (",
            "BTRFS error",
            "Medium Error",
            "critical medium error",
        ],
        message: "the kernel reported disk errors",
        hold_time: Duration::from_mins(10),
    },
    Rule {
        patterns: &[
            "blocked for more than",
            "soft lockup",
            "hard LOCKUP",
            "self-detected stall",
        ],
        message: "the kernel reported hung tasks",
        hold_time: Duration::from_mins(2),
    },
    Rule {
        patterns: &["Out of memory: Kill", "oom-kill:"],
        message: "the kernel killed a process: out of memory",
        hold_time: Duration::from_mins(1),
    },
];
/// An `XFS (` message indicates a fault only if it also contains one of these.
const XFS_ERROR_PATTERNS: [&str; 3] = ["error", "corruption", "Corruption"];

/// Floppy and optical drives, which report harmless I/O errors when empty.
const REMOVABLE_DRIVES: [&str; 2] = ["dev fd", "dev sr"];

/// Starts of the messages about a cgroup at its own limit, which is not a fault of the node.
const WORKLOAD_PREFIXES: [&str; 2] = ["Memory cgroup ", "oom-kill:constraint=CONSTRAINT_MEMCG"];

struct LogProbe {
    log: KernelLog,
    /// The matched rule that expires last, and its expiry time.
    active: Option<(&'static Rule, Instant)>,
}

impl Probe for LogProbe {
    fn run(&mut self, _: &ProbeContext) -> Option<ProbeOutcome> {
        let (records, Access::Direct | Access::Helper) = self.log.read() else {
            return None;
        };
        let new = records.iter().filter(|record| !record.is_backlog);
        for rule in new.filter_map(|record| match_rule(&record.text)) {
            let until = Instant::now() + rule.hold_time;
            if self.active.is_none_or(|(_, expires)| expires <= until) {
                self.active = Some((rule, until));
            }
        }

        match self.active {
            Some((rule, until)) if Instant::now() < until => {
                ProbeOutcome::failed(Severity::Degraded, rule.message)
            }
            _ => ProbeOutcome::good(),
        }
    }
}

/// Returns the rule that matches a message of the kernel.
fn match_rule(text: &str) -> Option<&'static Rule> {
    let text = Some(text)
        .filter(|t| !REMOVABLE_DRIVES.iter().any(|d| t.contains(d)))
        .filter(|t| !WORKLOAD_PREFIXES.iter().any(|start| t.starts_with(start)))?;

    let is_match = |rule: &&Rule| {
        rule.patterns.iter().any(|m| {
            text.contains(m)
                && (*m != "XFS (" || XFS_ERROR_PATTERNS.iter().any(|t| text.contains(t)))
        })
    };
    RULES.iter().find(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::kernel_log::Record;
    use crate::faults::tests::Machine;
    use proptest::prelude::*;

    fn check(record: &str, expected: Option<&str>) {
        let rule = Record::parse(record).and_then(|record| match_rule(&record.text));
        assert_eq!(rule.map(|rule| rule.message), expected, "{record}");
    }

    #[test]
    fn rules_match_kernel_messages() {
        let memory = Some("the kernel killed a process: out of memory");
        check(
            "3,1,2,-;Out of memory: Killed process 77 (cc1plus) total-vm:1kB\n",
            memory,
        );
        check(
            "6,1,2,-;oom-kill:constraint=CONSTRAINT_NONE,task=stress\n",
            memory,
        );
        for own_limit in [
            "6,1,2,-;oom-kill:constraint=CONSTRAINT_MEMCG,task=stress\n",
            "6,1,2,-;oom-kill:constraint=CONSTRAINT_MEMCG,oom_memcg=/I/O error,task=x\n",
            "3,1,2,-;Memory cgroup out of memory: Killed process 77 (tail) total-vm:1kB\n",
            "3,1,2,-;Memory cgroup out of memory: Killed process 77 (soft lockup)\n",
            "4,1,2,-;tail invoked oom-killer: gfp_mask=0xcc0(GFP_KERNEL), order=0\n",
        ] {
            check(own_limit, None);
        }
        check(
            "3,1,2,-;blk_update_request: I/O error, dev fd0, sector 0\n",
            None,
        );
        check(
            "11,1,2,-;Out of memory: Killed process 77, says a program\n",
            None,
        );
        check(
            "3,1,2,-;blk_update_request: I/O error, dev sda, sector 5\n",
            Some("the kernel reported disk errors"),
        );
        check(
            "3,1,2,-;INFO: task nfsd:12 blocked for more than 120 seconds.\n",
            Some("the kernel reported hung tasks"),
        );
        check("6,1,2,-;XFS (sda1): Mounting V5 Filesystem\n", None);
        check(
            "1,1,2,-;XFS (sda1): metadata I/O error in x\n",
            Some("the kernel reported disk errors"),
        );
        check("6,1,2,-;usb 1-1: new device\n SUBSYSTEM=I/O error\n", None);
        check("", None);
    }

    #[test]
    fn shorter_hold_time_does_not_replace_longer() {
        let machine = Machine::new();
        let mut log = LogProbe {
            log: KernelLog::open_at_end(&machine.root),
            active: None,
        };
        machine.write(
            "dev/kmsg",
            "3,1,2,-;I/O error, dev sda, sector 5\n6,2,3,-;oom-kill:task=x\n",
        );
        assert_eq!(
            log.run(&ProbeContext::default())
                .expect("probe returns a result")
                .message,
            "the kernel reported disk errors"
        );
    }

    proptest! {
        #[test]
        fn match_rule_accepts_any_input(line in ".{0,100}") {
            match_rule(&line);
        }
    }
}
