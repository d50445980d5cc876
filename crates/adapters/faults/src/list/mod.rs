//! The list of faults, which collectors add to, and which placement, alerts and the API read.

mod saved;

pub use saved::{Inventory, Item};

use crate::fault::Fault;
use crate::gpus::GpuUsers;
use crate::growth::Growth;
use crate::kinds::{Clears, Kind};
use crate::text::one_line;
use peermon_api::hardware::{FaultEffect, FaultView, HardwareCheck};
use peermon_api::{JournalEvent, kernel_log};
use peermon_model::{Instant, Metric, Sample, Timestamp, Unit};
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

/// Faults of one node. Beyond this, the least severe are left out.
pub const FAULTS_MAX: usize = 128;
/// Time for which the series of a fault is 0 before it ends. An alert takes only a value as a
/// recovery, and keeps firing for a while if its data is missing.
const RECOVERY_HOLD: Duration = Duration::from_mins(2);
/// Series of faults, including those that are 0.
const SERIES_MAX: usize = 2 * FAULTS_MAX;
/// Events that wait for the daemon, which takes them after each round.
const EVENTS_MAX: usize = 4 * FAULTS_MAX;

/// One series for each fault that is not acknowledged. It is 0 for two minutes before it ends.
pub static FAULT: Metric = Metric::gauge(
    "peermon_hardware_fault",
    Unit::None,
    "1 while a hardware fault is active and not acknowledged, and then 0 for two minutes.",
)
.with_labels(&["component", "device", "kind", "effect"]);

/// The hardware faults of a node. Clones share them. No method blocks or does I/O.
#[derive(Clone, Default, Debug)]
pub struct Faults(Arc<Mutex<State>>);

#[derive(Default, Debug)]
struct State {
    /// The most severe first, and then the oldest.
    entries: Vec<Entry>,
    /// What was last published: the faults in effect, and then those that have just ended.
    series: Vec<Series>,
    last_id: u64,
    /// Faults that did not fit, since the list was last below its limit.
    omitted: usize,
    boot_id: String,
    /// Records of the kernel log before this sequence number have already raised their faults.
    log_position: u64,
    is_log_public: bool,
    inventory: Inventory,
    /// By the drive's serial number.
    drive_growth: BTreeMap<String, Growth>,
    gpus: GpuUsers,
    checks: BTreeMap<&'static str, HardwareCheck>,
    events: Vec<JournalEvent>,
    is_unsaved: bool,
}

#[derive(Debug)]
struct Entry {
    fault: Fault,
    id: u64,
    since: Timestamp,
    /// For [`Clears::After`].
    expires: Option<Instant>,
    acknowledged_by: Option<String>,
}

#[derive(Debug)]
struct Series {
    fault: Fault,
    /// When it was first published as 0.
    ended: Option<Instant>,
}

impl Faults {
    /// Returns the faults, most severe first, with `node` as their node.
    pub fn list(&self, node: &str) -> Vec<FaultView> {
        self.lock().entries.iter().map(|e| e.view(node)).collect()
    }

    /// Returns the state of the checks that have run.
    pub fn checks(&self) -> Vec<HardwareCheck> {
        self.lock().checks.values().cloned().collect()
    }

    /// Forgets the state of the checks, before other collectors take over.
    pub fn reset_checks(&self) {
        self.lock().checks.clear();
    }

    /// Ends the faults whose time is up, and returns the samples of [`FAULT`]: 1 for each fault that
    /// is in effect, most severe first, and then 0 for each that has just ended.
    pub fn samples(&self, now: Instant) -> Vec<Sample> {
        let mut state = self.lock();
        state.clear(|entry| entry.expires.is_some_and(|at| at <= now));
        state.update_series(now);
        state.series.iter().map(Series::sample).collect()
    }

    /// Returns the number of reports that were dropped because the list was full.
    pub fn omitted(&self) -> usize {
        self.lock().omitted
    }

    /// Ends the effect of the fault with this ID, if it exists.
    ///
    /// A fault that a check still finds stays listed, and takes effect again if it gets worse.
    pub fn acknowledge(&self, id: u64, author: &str) {
        let mut state = self.lock();
        let is_open = |entry: &Entry| entry.id == id && entry.acknowledged_by.is_none();
        let Some(index) = state.entries.iter().position(is_open) else {
            return;
        };

        let fault = state.entries[index].fault.clone();
        if fault.kind.clears == Clears::WhenGone {
            state.entries[index].acknowledged_by = Some(one_line(author));
        } else {
            state.entries.remove(index);
        }
        tracing::info!(
            component = fault.kind.component,
            kind = fault.kind.name,
            device = %fault.device,
            author,
            "hardware fault was acknowledged"
        );
        let prefix = format!("acknowledged by {}: ", one_line(author));
        state.record("hardware.acknowledged", &prefix, &fault);
    }

    /// Returns whether there are events to take or changes to save.
    pub fn has_news(&self) -> bool {
        let state = self.lock();
        state.is_unsaved || !state.events.is_empty()
    }

    /// Returns the events since the last call. Their `node` is empty.
    pub fn take_events(&self) -> Vec<JournalEvent> {
        std::mem::take(&mut self.lock().events)
    }

    /// Replaces the faults of `kinds` with those that a check has `found`.
    ///
    /// A device for which `is_unknown` holds could not be checked, so it keeps its faults.
    pub fn observe(
        &self,
        kinds: &[&'static Kind],
        found: Vec<Fault>,
        is_unknown: impl Fn(&str) -> bool,
    ) {
        let mut state = self.lock();
        state.clear(|Entry { fault, .. }| {
            kinds.contains(&fault.kind)
                && !found.iter().any(|other| other.is_same(fault))
                && !is_unknown(&fault.device)
        });
        for fault in found {
            state.insert(fault, None);
        }
    }

    /// Adds a fault that happened `age` before `now`, or extends it if it exists.
    pub fn raise(&self, now: Instant, age: Duration, fault: Fault) {
        let expires = match fault.kind.clears {
            Clears::After(time) if time <= age => return,
            Clears::After(time) => Some(now + (time - age)),
            _ => None,
        };
        self.lock().insert(fault, expires);
    }

    /// Ends a device's faults of `kinds`, because its driver says that they are over.
    pub fn resolve(&self, kinds: &[&'static Kind], device: &str) {
        self.lock()
            .clear(|Entry { fault, .. }| kinds.contains(&fault.kind) && fault.device == device);
    }

    /// Returns why a device should not be offered, if it has such a fault.
    pub fn device_fault(&self, device: &str) -> Option<String> {
        let state = self.lock();
        let mut faults = state.in_effect();
        let fault = faults.find(|f| f.device == device && f.kind.effect > FaultEffect::Record);
        fault.map(|fault| fault.reason.clone())
    }

    /// Returns whether a fault of the same kind and device is listed as acknowledged.
    pub fn is_acknowledged(&self, fault: &Fault) -> bool {
        let is_match = |e: &Entry| e.fault.is_same(fault) && e.acknowledged_by.is_some();
        self.lock().entries.iter().any(is_match)
    }

    /// Returns whether a record of the kernel log is new, and remembers it. The log is read from its
    /// start after a restart, which must not bring back acknowledged faults.
    pub fn take_record(&self, sequence: u64) -> bool {
        let mut state = self.lock();
        let is_new = sequence >= state.log_position;
        if is_new {
            state.log_position = sequence.saturating_add(1);
        }
        is_new
    }

    /// Returns whether all users of the host can read its kernel log. It is false until it is known.
    pub fn is_log_public(&self) -> bool {
        self.lock().is_log_public
    }

    /// Sets what [`Faults::is_log_public`] returns, and what later events say about their evidence.
    pub fn set_log_public(&self, is_public: bool) {
        self.lock().is_log_public = is_public;
    }

    /// Sets the state of a check. `fix` is `None` unless it should run and does not.
    pub fn set_check(&self, name: &'static str, detail: &str, fix: Option<&str>) {
        let check = HardwareCheck {
            name: name.into(),
            detail: one_line(detail),
            fix: fix.map(Into::into),
        };
        let previous = self.lock().checks.insert(name, check);

        let needed_fix = previous.is_some_and(|check| check.fix.is_some());
        match fix {
            Some(fix) if !needed_fix => {
                tracing::info!(check = name, detail, fix, "hardware check cannot run");
            }
            None if needed_fix => tracing::info!(check = name, "hardware check is running again"),
            _ => {}
        }
    }

    /// Queues an event for [`Faults::take_events`]. It is dropped if too many are waiting.
    pub fn emit(&self, kind: &str, message: String, data: serde_json::Value) {
        self.lock().emit(kind, message, data);
    }

    /// Calls `use_gpus` with what is known about the GPUs and their processes.
    pub fn with_gpus<T>(&self, use_gpus: impl FnOnce(&mut GpuUsers) -> T) -> T {
        use_gpus(&mut self.lock().gpus)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn in_effect(&self) -> impl Iterator<Item = &Fault> {
        let open = self.entries.iter().filter(|e| e.acknowledged_by.is_none());
        open.map(|entry| &entry.fault)
    }

    fn update_series(&mut self, now: Instant) {
        let previous = std::mem::take(&mut self.series);
        let previous_len = previous.len();
        let mut series: Vec<_> = self.in_effect().cloned().map(Series::new).collect();
        for mut old in previous {
            let ended = *old.ended.get_or_insert(now);
            let is_in_effect = self.in_effect().any(|f| f.is_same(&old.fault));
            if !is_in_effect && now.since(ended) < RECOVERY_HOLD {
                series.push(old);
            }
        }
        series.truncate(SERIES_MAX);
        self.is_unsaved |= series.len() != previous_len;
        self.series = series;
    }

    fn insert(&mut self, fault: Fault, expires: Option<Instant>) {
        if let Some(index) = self.entries.iter().position(|e| e.fault.is_same(&fault)) {
            let entry = &mut self.entries[index];
            entry.expires = entry.expires.max(expires);
            if entry.acknowledged_by.is_none() {
                if fault.kind.clears == Clears::WhenGone {
                    entry.fault = fault;
                }
                return;
            }
            if fault.count <= entry.fault.count {
                return;
            }
            self.entries.remove(index);
        }

        let effect = fault.kind.effect;
        if self.entries.len() >= FAULTS_MAX {
            self.omitted = self.omitted.saturating_add(1);
            if self.entries[FAULTS_MAX - 1].fault.kind.effect >= effect {
                return;
            }
            self.entries.pop();
        }

        tracing::warn!(
            component = fault.kind.component,
            kind = fault.kind.name,
            device = %fault.device,
            effect = effect.name(),
            reason = %fault.reason,
            "detected a hardware fault"
        );
        self.record("hardware.fault", "", &fault);
        let since = wall_clock();
        // An ID that follows the clock stays unique even if the saved state is lost.
        self.last_id = self
            .last_id
            .saturating_add(1)
            .max(since.as_millis().unsigned_abs());
        self.entries.push(Entry {
            fault,
            id: self.last_id,
            since,
            expires,
            acknowledged_by: None,
        });
        self.entries
            .sort_by_key(|entry| Reverse(entry.fault.kind.effect));
    }

    fn clear(&mut self, has_ended: impl Fn(&Entry) -> bool) {
        let ended: Vec<_> = self.entries.extract_if(.., |e| has_ended(e)).collect();
        for entry in ended {
            tracing::info!(
                component = entry.fault.kind.component,
                kind = entry.fault.kind.name,
                device = %entry.fault.device,
                "hardware fault has cleared"
            );
            self.record("hardware.cleared", "cleared: ", &entry.fault);
            self.omitted = 0;
        }
    }

    /// Records a change to the list.
    fn record(&mut self, event: &str, prefix: &str, fault: &Fault) {
        let data = json!({
            "component": fault.kind.component,
            "device": fault.device,
            "kind": fault.kind.name,
            "effect": fault.kind.effect,
            "evidence": fault.evidence,
            kernel_log::PUBLIC: self.is_log_public,
        });
        self.emit(event, format!("{prefix}{}", fault.reason), data);
        self.is_unsaved = true;
    }

    fn emit(&mut self, kind: &str, message: String, data: serde_json::Value) {
        if self.events.len() < EVENTS_MAX {
            self.events.push(JournalEvent {
                time: wall_clock(),
                kind: kind.into(),
                node: String::new(),
                message,
                data,
            });
        }
    }
}

impl Series {
    fn new(fault: Fault) -> Series {
        Series { fault, ended: None }
    }

    fn sample(&self) -> Sample {
        let kind = self.fault.kind;
        let labels = [
            kind.component,
            self.fault.device.as_str(),
            kind.name,
            kind.effect.name(),
        ];
        let value = if self.ended.is_some() { 0.0 } else { 1.0 };
        Sample::labelled(&FAULT, labels, value)
    }
}

impl Entry {
    fn view(&self, node: &str) -> FaultView {
        let kind = self.fault.kind;
        FaultView {
            node: node.into(),
            id: self.id,
            component: kind.component.into(),
            device: self.fault.device.clone(),
            kind: kind.name.into(),
            reason: self.fault.reason.clone(),
            evidence: self.fault.evidence.clone(),
            next_step: kind.next_step.into(),
            effect: kind.effect,
            clears: kind.clears.describe(),
            since: self.since,
            acknowledged_by: self.acknowledged_by.clone(),
        }
    }
}

/// Returns the current wall-clock time.
pub fn wall_clock() -> Timestamp {
    Timestamp(0) + UNIX_EPOCH.elapsed().unwrap_or_default()
}
