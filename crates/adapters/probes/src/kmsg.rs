//! Watches the kernel log for disk errors, hung tasks and OOM kills.
//!
//! A user chooses the 15 bytes of a process's name, with which some messages start, and file names
//! further on. Each pattern is therefore anchored, fixes more than 15 bytes, and has no gap that is
//! long enough to reach a file name.

use crate::probe::{Kind, Probe, ProbeContext, TargetSpec};
use peermon_faults::kernel_log::{Access, KernelLog};
use peermon_health::ProbeOutcome;
use peermon_host::Root;
use peermon_model::{Pattern, Severity};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const KIND: Kind = Kind {
    name: "kmsg",
    discover,
};

fn discover(context: &ProbeContext) -> Vec<TargetSpec> {
    let root = context.root.clone();
    vec![TargetSpec {
        instance: None,
        server: None,
        interval: INTERVAL,
        late_after: Duration::from_secs(3),
        timeout: Duration::from_secs(10),
        timeout_message: "reading the kernel log is slow".into(),
        severity: Severity::Degraded,
        optional: false,
        make: Box::new(move || {
            Box::new(LogProbe {
                log: KernelLog::open_at_end(&root),
                root: root.clone(),
                active: None,
            })
        }),
    }]
}

/// Log patterns that indicate a fault, and how long a match keeps the node degraded.
struct Rule {
    /// Regular expressions for the start of a message. `DEVICE` stands for a block device's name.
    patterns: &'static [&'static str],
    message: &'static str,
    hold_time: Duration,
}

static RULES: [Rule; 3] = [
    Rule {
        patterns: &[
            r"(?:\w+_(?:request|error): )?(?:I/O|critical medium) error, dev DEVICE, sector \d",
            r"Buffer I/O error on dev(?:ice)? DEVICE, logical block",
            r"EXT4-fs error \(device DEVICE\)",
            r"EXT4-fs \(DEVICE\): (?:previous )?I/O error ",
            r"XFS \(DEVICE\): (?:metadata I/O|[Ll]og I/O|Internal|Metadata CRC) [Ee]rror",
            r"XFS \(DEVICE\): (?:Metadata corruption|Corruption) ",
            r"BTRFS(?: error|: error| critical) \(device DEVICE[ ):]",
            r"sd [\d:]+ \[DEVICE\] (?:tag#\d+ )?Sense Key : Medium Error",
        ],
        message: "the kernel reported disk errors",
        hold_time: Duration::from_mins(10),
    },
    Rule {
        patterns: &[
            r"INFO: task .{1,15}:\d+ blocked (?:in I/O wait )?for more than \d+ seconds",
            r"(?:(?:NMI )?watchdog: )?BUG: soft lockup - CPU",
            r"(?:(?:NMI )?watchdog: )?(?:CPU\d+: )?Watchdog detected hard LOCKUP",
            r"(?:rcu: )?INFO: rcu_\w+ self-detected stall",
        ],
        message: "the kernel reported hung tasks",
        hold_time: Duration::from_mins(2),
    },
    Rule {
        patterns: &[
            r"Out of memory(?: \(oom_kill_allocating_task\))?: Kill(?:ed)? process \d",
            r"oom-kill:constraint=CONSTRAINT_NONE,",
        ],
        message: "the kernel killed a process: out of memory",
        hold_time: Duration::from_mins(1),
    },
];

/// The patterns of [`RULES`], compiled when the first message arrives.
static PATTERNS: LazyLock<Vec<(&Rule, Pattern)>> = LazyLock::new(|| {
    let mut compiled = Vec::new();
    for rule in &RULES {
        for pattern in rule.patterns {
            let pattern = format!("^{}", pattern.replace("DEVICE", "([a-z][a-z0-9-]*)"));
            compiled.push((rule, Pattern::new(&pattern).expect("a valid pattern")));
        }
    }
    compiled
});

/// Floppy and optical drives, which report errors when empty, and devices that a file or program
/// backs, which users can create and break.
const IGNORED_DEVICES: [&str; 7] = ["fd", "sr", "loop", "nbd", "ublk", "ram", "zram"];

struct LogProbe {
    root: Root,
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
        for rule in new.filter_map(|record| match_rule(&self.root, &record.text)) {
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
fn match_rule(root: &Root, text: &str) -> Option<&'static Rule> {
    PATTERNS.iter().find_map(|(rule, pattern)| {
        let device = pattern.captures(text)?.get(1);
        let is_ignored = device.is_some_and(|device| is_ignored(root, device));
        (!is_ignored).then_some(*rule)
    })
}

/// Returns whether errors of a block device say nothing about the node.
fn is_ignored(root: &Root, device: &str) -> bool {
    let location = root.path("sys/class/block").join(device).read_link();
    IGNORED_DEVICES
        .iter()
        .any(|start| device.starts_with(start))
        || location.is_ok_and(|path| path.to_string_lossy().contains("/usb"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_faults::record::Record;
    use peermon_host::testing::Fixture;
    use proptest::prelude::*;

    fn check(record: &str, expected: Option<&str>) {
        let root = Fixture::empty().root;
        let rule = Record::parse(record).and_then(|record| match_rule(&root, &record.text));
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
    fn users_text_and_virtual_devices_match_nothing() {
        for text in [
            "netlink: 4 bytes leftover after parsing attributes in process `I/O error'.",
            "soft lockup: page allocation failure: order:5",
            "Out of memory:  invoked oom-killer: gfp_mask=0xcc0",
            "I/O error, dev [7]: segfault at 0 ip 1 sp 2 error 4 in a, sector 5[400000+1000]",
            "XFS (sda): [7]: segfault at 0 ip 1 sp 2 error 4 in Corruption [400000+1000]",
            "INFO: task [7]: segfault at 0 ip 1 sp 2 error 4 in a:1 blocked for more than 1 seconds",
            "I/O error, dev loop3, sector 0 op 0x0:(READ)",
            "EXT4-fs error (device nbd0): ext4_find_entry:1455",
        ] {
            check(&format!("3,1,2,-;{text}"), None);
        }
    }

    #[test]
    fn shorter_hold_time_does_not_replace_longer() {
        let machine = Fixture::empty();
        machine.write("dev/kmsg", "");
        let mut log = LogProbe {
            root: machine.root.clone(),
            log: KernelLog::open_at_end(&machine.root),
            active: None,
        };
        machine.write(
            "dev/kmsg",
            "3,1,2,-;I/O error, dev sda, sector 5\n6,2,3,-;oom-kill:constraint=CONSTRAINT_NONE,task=x\n",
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
            match_rule(&Root::host(), &line);
        }
    }
}
