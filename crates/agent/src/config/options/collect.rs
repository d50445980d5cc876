//! Options for collectors, self-probes and CPU usage.

use super::OptionSpec;
use super::common::{auto_or_off, quoted, quoted_list};
use crate::config::input::{Input, format_duration, format_percent};
use crate::config::tables;
use peermon_collector::ProcessPrivacy;
use peermon_collector::limits::SYSTEM_WINDOW_MAX;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Essential work alone exceeds the minimum, and the daemon can hardly use more than one CPU.
const CPU_BUDGETS: RangeInclusive<f64> = 0.0005..=1.0;
/// Limited to the three minutes that the probe's failure message mentions.
const CPU_WINDOWS: RangeInclusive<Duration> = Duration::from_secs(10)..=SYSTEM_WINDOW_MAX;
/// Maximum list length, which exceeds the number of collectors and probes.
const WITHOUT_MAX: usize = 64;

pub(super) const LIST: &[OptionSpec] = &[
    OptionSpec {
        key: "without_collectors",
        help: "Collectors to disable, such as [\"users\", \"temperature\"]. `peermon status\n\
               --all` lists them. Their metrics, including any vitals, will be missing.",
        reloadable: true,
        example: None,
        format: |c| quoted_list(&c.without_collectors),
        apply: |c, i| {
            let name = |i: &Input| {
                i.text()
                    .and_then(|t| tables::collector(t).map(str::to_string))
            };
            c.without_collectors = i
                .list(WITHOUT_MAX)?
                .iter()
                .map(name)
                .collect::<Result<_, _>>()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "cpu_budget",
        help: "CPU budget as a percentage of one CPU (\"0.05%\" to \"100%\"), or \"off\" for no\n\
               limit. Above the budget, collectors run up to 16 times less often and local\n\
               metrics can be up to 2 minutes old. Vitals, self-probes and gossip are not\n\
               throttled. Throttling is shown in `peermon status`, the log and the self.slowdown\n\
               metric.",
        reloadable: true,
        example: None,
        format: |c| quoted(&c.cpu_budget.map_or("off".to_string(), format_percent)),
        apply: |c, i| {
            c.cpu_budget = i.limit("off", |i| i.percent(&CPU_BUDGETS))?;
            Ok(())
        },
    },
    OptionSpec {
        key: "hardware_counters",
        help: "Count CPU cycles, instructions and cache misses as perf.* (\"auto\" or \"off\").\n\
               Requires root or CAP_PERFMON. Most virtual machines have no such counters.",
        reloadable: true,
        example: None,
        format: |c| quoted(if c.hardware_counters { "auto" } else { "off" }),
        apply: |c, i| {
            c.hardware_counters = auto_or_off(i)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "ebpf",
        help: "Load eBPF programs (\"auto\" or \"off\"). They provide the kernel.* metrics: run\n\
               queue latency, disk latency, TCP round-trip times and retransmits. Requires Linux\n\
               5.14 and either root or CAP_BPF and CAP_PERFMON. Programs that cannot be loaded\n\
               are skipped and logged. Costs about 0.1 to 0.5 µs per context switch and per TCP\n\
               segment.",
        reloadable: false,
        example: None,
        format: |c| quoted(if c.ebpf { "auto" } else { "off" }),
        apply: |c, i| {
            c.ebpf = auto_or_off(i)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "realtime",
        help: "Use real-time priority (SCHED_FIFO 1) and lock memory, so that an overloaded node\n\
               still reports on time (\"auto\" or \"off\"). Requires CAP_SYS_NICE and\n\
               CAP_IPC_LOCK, or equivalent resource limits. Features that lack permission are\n\
               skipped and logged.",
        reloadable: false,
        example: None,
        format: |c| quoted(if c.realtime { "auto" } else { "off" }),
        apply: |c, i| {
            c.realtime = auto_or_off(i)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "processes",
        help: "Per-process detail in `peermon ps` and /api/v1/processes: \"names\" includes\n\
               program and user names, \"numbers\" omits them, and \"off\" lists no processes.\n\
               The setting also applies to requests from other nodes.",
        reloadable: true,
        example: None,
        format: |c| {
            quoted(match c.processes {
                ProcessPrivacy::Names => "names",
                ProcessPrivacy::Numbers => "numbers",
                ProcessPrivacy::Off => "off",
            })
        },
        apply: |c, i| {
            c.processes = match i.text()? {
                "names" => ProcessPrivacy::Names,
                "numbers" => ProcessPrivacy::Numbers,
                "off" => ProcessPrivacy::Off,
                other => {
                    return Err(format!(
                        "must be \"names\", \"numbers\" or \"off\", not {other:?}"
                    ));
                }
            };
            Ok(())
        },
    },
    OptionSpec {
        key: "probes.without",
        help: "Self-probes to disable, such as [\"ssh\"] or [\"all\"]. `peermon health` lists\n\
               them. The probes determine the node's health score, which affects placement. The\n\
               `peers` probe cannot be disabled.",
        reloadable: true,
        example: None,
        format: |c| quoted_list(&c.probes.without),
        apply: |c, i| {
            let name = |i: &Input| match i.text()? {
                n if n == "all" || crate::event_loop::probes::names().any(|k| k == n) => {
                    Ok(n.to_string())
                }
                n => {
                    let all: Vec<_> = crate::event_loop::probes::names().collect();
                    Err(format!(
                        "contains unknown self-probe {n:?}; expected one of {} or \"all\"",
                        all.join(", ")
                    ))
                }
            };
            c.probes.without = i
                .list(WITHOUT_MAX)?
                .iter()
                .map(name)
                .collect::<Result<_, String>>()?;
            Ok(())
        },
    },
    OptionSpec {
        key: "probes.cpu_window",
        help: "How long the cpu probe fails after system CPU usage exceeds 95% (10s to 3m). A\n\
               shorter window makes the node eligible again sooner, but may miss a recurring\n\
               problem.",
        reloadable: true,
        example: None,
        format: |c| quoted(&format_duration(c.probes.cpu_window)),
        apply: |c, i| {
            c.probes.cpu_window = i.duration(&CPU_WINDOWS)?;
            Ok(())
        },
    },
    OptionSpec {
        key: "probes.write",
        help: "Directories that must be writable. A small file is created and removed on each of\n\
               their file systems once a minute, or sooner if one appears full or read-only.\n\
               Directories that are missing or that the daemon has no permission for are skipped.\n\
               With the packaged systemd unit, also add new directories to ReadWritePaths=.",
        reloadable: true,
        example: None,
        format: |c| {
            quoted_list(
                &c.probes
                    .write
                    .iter()
                    .map(|p| p.display().to_string())
                    .collect::<Vec<_>>(),
            )
        },
        apply: |c, i| {
            let path = |i: &Input| match i.text()? {
                p if p.starts_with('/') => Ok(std::path::PathBuf::from(p)),
                p => Err(format!("{p:?} is not an absolute path")),
            };
            c.probes.write = i
                .list(WITHOUT_MAX)?
                .iter()
                .map(path)
                .collect::<Result<_, String>>()?;
            Ok(())
        },
    },
];

pub(super) const TABLES: &[OptionSpec] = &[OptionSpec {
    key: "collector_periods",
    help: "Interval overrides for individual collectors (125ms to 1h, or up to 10s for those\n\
               that provide vitals). No collector runs more than once per `period`. `peermon\n\
               status --all` shows the current intervals. Environment syntax:\n\
               NAME=PERIOD,NAME=PERIOD.",
    reloadable: true,
    example: Some("[collector_periods]\ncgroups = \"1m\"\nfans = \"30s\""),
    format: |c| {
        let pairs: Vec<_> = c
            .collector_periods
            .iter()
            .map(|(k, d)| format!("{} = {}", quoted(k), quoted(&format_duration(*d))))
            .collect();
        format!("{{ {} }}", pairs.join(", "))
    },
    apply: |c, i| {
        c.collector_periods = tables::collector_periods(i)?;
        Ok(())
    },
}];
