//! Turns the kernel log into hardware faults, errors of workloads, and events.

use super::workloads::WorkloadExchange;
use super::{Collector, ProcessPrivacy, Round, Setup};
use crate::privacy::Privacy;
use crate::process_info::{ProcessInfo, find_workload};
use peermon_api::hardware::{KERNEL_WARNING, WORKLOAD_GPU_ERROR};
use peermon_api::kernel_log::PUBLIC;
use peermon_faults::kernel_log::{Access, KernelLog, is_public};
use peermon_faults::machine_check::Assembler;
use peermon_faults::patterns::{Finding, classify};
use peermon_faults::record::{Record, WARNING};
use peermon_faults::xid::{Action, Xid};
use peermon_faults::{Fault, Faults, drives, helper, kinds};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_model::{Instant, Metric, Sample, TokenBucket};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) static METRICS: &[&Metric] = &[];

/// Events of each kind in a burst, which fits the start of a kernel oops, and then per second.
const EVENTS_BURST: f64 = 30.0;
const EVENTS_PER_SECOND: f64 = 0.1;
/// The part of the burst that only errors may use, so that a firewall's log cannot hide them.
const EVENTS_RESERVED: f64 = 10.0;
/// A healthy PCIe link corrects an error now and then, so a fault takes this many within an hour.
const CORRECTED_ERRORS_MIN: u32 = 10;
const CORRECTED_ERRORS_WINDOW: Duration = Duration::from_hours(1);
/// One failure of an application logs many lines. Those within this time count once.
const APPLICATION_ERROR_WINDOW: Duration = Duration::from_secs(10);

struct Reader {
    root: Root,
    faults: Faults,
    workloads: WorkloadExchange,
    privacy: Privacy,
    /// Opened in the first round.
    log: Option<KernelLog>,
    access: Option<Access>,
    machine_checks: Assembler,
    warnings: TokenBucket,
    warnings_omitted: u64,
    application_errors: TokenBucket,
    last_application_error: Option<(Xid, Instant)>,
    /// The start of the window and the corrected errors in it, by PCI address.
    corrected: BTreeMap<String, (Instant, u32)>,
}

pub(crate) fn make(setup: &Setup) -> Box<dyn Collector> {
    let bucket = || TokenBucket::new(EVENTS_PER_SECOND, EVENTS_BURST, Instant::ZERO);
    Box::new(Reader {
        root: setup.root.clone(),
        faults: setup.faults.clone(),
        workloads: setup.workloads.clone(),
        privacy: setup.privacy(),
        log: None,
        access: None,
        machine_checks: Assembler::default(),
        warnings: bucket(),
        warnings_omitted: 0,
        application_errors: bucket(),
        last_application_error: None,
        corrected: BTreeMap::new(),
    })
}

impl Collector for Reader {
    fn collect(&mut self, round: &Round, _: &mut Vec<Sample>) -> Result<(), CollectError> {
        let now = round.now;
        let log = self.log.get_or_insert_with(|| KernelLog::open(&self.root));
        let (records, access) = log.read();
        if !records.is_empty() || self.access.is_none() {
            self.faults.set_log_public(is_public(&self.root));
        }
        if self.access.as_ref() != Some(&access) {
            self.report_access(&access);
            self.access = Some(access);
        }

        self.warnings.refill(now);
        for record in &records {
            // The kernel's messages can name processes.
            if record.is_warning()
                && !record.is_backlog
                && self.privacy.level(now) == ProcessPrivacy::Names
            {
                self.publish(now, record);
            }
            if let Some(finding) = classify(record)
                && self.faults.take_record(record.sequence)
            {
                self.handle(now, record, finding);
            }
        }
        if let Some((first, fault)) = self.machine_checks.finish_if_quiet() {
            self.raise(now, &first, fault);
        }
        if self.warnings_omitted > 0 && self.warnings.tokens() >= EVENTS_BURST / 2.0 {
            let count = std::mem::take(&mut self.warnings_omitted);
            let message = format!("{count} kernel warnings were left out");
            let data = json!({ "level": WARNING, PUBLIC: true });
            self.faults.emit(KERNEL_WARNING, message, data);
        }
        Ok(())
    }
}

impl Reader {
    fn report_access(&self, access: &Access) {
        let blind = "not running, so GPU, PCIe and CPU errors go unnoticed";
        let (detail, fix) = match access {
            Access::Direct => ("read by the daemon".into(), None),
            Access::Helper => ("read by the helper".into(), None),
            Access::Denied(error) => (
                format!("{blind}: the helper has no report, and /dev/kmsg: {error}"),
                Some(helper::START),
            ),
            Access::HelperDenied(error) => (
                format!("{blind}: the helper cannot open /dev/kmsg: {error}"),
                Some("run peermon on the host, or give its container /dev/kmsg and CAP_SYSLOG"),
            ),
        };
        self.faults.set_check("kernel log", &detail, fix);
    }

    fn publish(&mut self, now: Instant, record: &Record) {
        let reserved = if record.level < WARNING {
            0.0
        } else {
            EVENTS_RESERVED
        };
        if self.warnings.tokens() >= reserved + 1.0 && self.warnings.try_take(1.0, now) {
            let data = json!({ "level": record.level, PUBLIC: self.faults.is_log_public() });
            self.faults.emit(KERNEL_WARNING, record.text.clone(), data);
        } else {
            self.warnings_omitted += 1;
        }
    }

    fn handle(&mut self, now: Instant, record: &Record, finding: Finding) {
        match finding {
            Finding::Fault(fault) if drives::is_virtual_nvme(&self.root, &fault.device) => {}
            Finding::Fault(fault) => self.raise(now, record, fault),
            Finding::Xid(xid) => self.handle_xid(now, record, xid),
            Finding::MachineCheck => {
                if let Some((first, fault)) = self.machine_checks.push(record) {
                    self.raise(now, &first, fault);
                }
            }
        }
    }

    fn handle_xid(&mut self, now: Instant, record: &Record, xid: Xid) {
        let gpu = self.faults.with_gpus(|gpus| gpus.name(&xid.device));
        match xid.action {
            Action::Application if !record.is_backlog => self.blame_application(now, xid, &gpu),
            Action::Application | Action::Ignore => {}
            Action::Recovered => {
                let kinds = [&kinds::GPU_NEEDS_RESET, &kinds::GPU_NEEDS_REBOOT];
                self.faults.resolve(&kinds, &xid.device);
            }
            Action::Fault(kind) => {
                let reason = format!("{gpu} reported Xid {}: {}", xid.number, xid.meaning);
                // The message can name a process.
                let evidence = match self.privacy.level(now) {
                    ProcessPrivacy::Names => record.text.clone(),
                    _ => format!("Xid {} of {}", xid.number, xid.device),
                };
                let fault = Fault::logged(kind, &xid.device, &reason, &evidence);
                self.raise(now, record, fault);
            }
        }
    }

    /// Raises a fault that happened at the time of `record`.
    fn raise(&mut self, now: Instant, record: &Record, fault: Fault) {
        // The log's clock stops during a suspend, so it is used only where there is no other.
        let time = if record.is_backlog {
            record.time()
        } else {
            now
        };
        if *fault.kind != kinds::PCIE_CORRECTED || self.is_frequent(time, &fault.device) {
            self.faults.raise(now, now.since(time), fault);
        }
    }

    fn is_frequent(&mut self, time: Instant, device: &str) -> bool {
        self.corrected
            .retain(|_, (start, _)| time.since(*start) < CORRECTED_ERRORS_WINDOW);
        let (_, count) = self.corrected.entry(device.into()).or_insert((time, 0));
        *count = count.saturating_add(1);
        *count >= CORRECTED_ERRORS_MIN
    }

    fn blame_application(&mut self, now: Instant, xid: Xid, gpu: &str) {
        let is_repeat = self
            .last_application_error
            .as_ref()
            .is_some_and(|(last, at)| {
                last.device == xid.device
                    && (xid.pid.is_none() || xid.pid == last.pid)
                    && now.since(*at) < APPLICATION_ERROR_WINDOW
            });
        if is_repeat {
            return;
        }

        let running = xid.pid.and_then(|pid| {
            let cgroups = ProcessInfo::new(&self.root, pid).cgroups();
            find_workload(&self.workloads.index(), pid, &cgroups).cloned()
        });
        let workload = self.faults.with_gpus(|gpus| {
            let workload = match xid.pid {
                Some(pid) => running.or_else(|| gpus.workload_of(pid)),
                None => gpus.only_user(&xid.device),
            };
            workload.inspect(|workload| gpus.count_error(workload.clone()))
        });

        if self.application_errors.try_take(1.0, now) {
            let culprit = workload
                .as_ref()
                .map_or("a process".into(), ToString::to_string);
            let meaning = xid.meaning;
            let message = format!("{culprit} caused Xid {} on {gpu}: {meaning}", xid.number);
            let data = json!({
                "kind": workload.as_ref().map(|workload| workload.kind),
                "id": workload.as_ref().map(|workload| &workload.id),
                "xid": xid.number,
            });
            self.faults.emit(WORKLOAD_GPU_ERROR, message, data);
        }
        self.last_application_error = Some((xid, now));
    }
}
