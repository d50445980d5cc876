//! States and restarts of systemd's units.

pub(super) mod dbus;
mod manager;

use super::{Collector, Round, Setup};
use crate::background::Background;
use crate::cap::{Condition, DeviceCap};
use crate::limits::{UNIT_HOLD, UNITS_IDLE_INTERVAL, UNITS_MAX, UNITS_TTL};
use crate::metrics::{metrics, push, push_labelled};
use manager::{INVOCATIONS, Manager, STATES, Unit, Units};
use peermon_host::CollectError;
use peermon_host::Root;
use peermon_model::Unit::Count;
use peermon_model::{Instant, LabelValues, Metric, Sample};
use std::collections::BTreeMap;
use std::time::SystemTime;

metrics! {
    /// The state of a systemd unit, with the labels `name`, `state` and `type`.
    pub UNIT_STATE = &Metric::gauge("node_systemd_unit_state", peermon_model::Unit::None,
        "1 if the unit is in this state. Every unit has `active` and `failed`, which are otherwise 0.")
        .with_labels(&["name", "state", "type"]);
    RESTARTS = &Metric::counter("node_systemd_service_restart_total", Count,
        "Number of times that systemd has restarted the service automatically.")
        .with_labels(&["name"]);
    UNITS = &Metric::gauge("node_systemd_units", Count,
        "Number of loaded units in this state.")
        .with_labels(&["state"]);
    REACHABLE = &Metric::gauge("peermon_systemd_reachable", peermon_model::Unit::None,
        "1 if systemd answers over D-Bus, and 0 if it runs but its units are unknown.");
}

struct Systemd {
    root: Root,
    query: Background<Query>,
    /// The time of the last query, and the modification time of [`INVOCATIONS`] before it.
    asked: Option<(Instant, Option<SystemTime>)>,
    /// The time of the last answer, or since when one is expected.
    answered_at: Option<Instant>,
    is_reachable: Option<bool>,
    table: UnitTable,
    samples: Vec<Sample>,
}

struct Query {
    manager: Manager,
    result: Option<std::io::Result<Units>>,
}

pub(super) fn make(setup: &Setup) -> Box<dyn Collector> {
    let query = Query {
        manager: Manager::new(&setup.root),
        result: None,
    };
    let work = |query: &mut Query, (): &()| query.result = Some(query.manager.units());
    Box::new(Systemd {
        root: setup.root.clone(),
        query: Background::new("peermon-systemd", &setup.root, query, work),
        asked: None,
        answered_at: None,
        is_reachable: None,
        table: UnitTable::new(UNITS_MAX),
        samples: Vec::new(),
    })
}

impl Collector for Systemd {
    fn collect(&mut self, round: &Round, out: &mut Vec<Sample>) -> Result<(), CollectError> {
        if !self.root.path("run/systemd/system").exists() {
            return Ok(());
        }

        let now = round.now;
        self.take_result(now);
        let invocations = std::fs::metadata(self.root.path(INVOCATIONS));
        let modified = invocations.and_then(|metadata| metadata.modified()).ok();
        if self.is_due(now, modified) && self.query.finished().is_some() {
            self.asked = Some((now, modified));
            self.query.start();
            self.take_result(now);
        }

        // A host without a message bus is not faulty, so this is a metric and not an error.
        if now.since(*self.answered_at.get_or_insert(now)) >= UNITS_TTL {
            self.is_reachable = Some(false);
            self.samples.clear();
        }
        out.extend_from_slice(&self.samples);
        if let Some(is_reachable) = self.is_reachable {
            push(out, REACHABLE, is_reachable);
        }
        Ok(())
    }

    fn omitted(&self) -> usize {
        self.table.cap.omitted()
    }
}

impl Systemd {
    /// Returns whether the units can have changed. Most of the time, none starts or stops.
    fn is_due(&self, now: Instant, modified: Option<SystemTime>) -> bool {
        self.asked.is_none_or(|(at, modified_then)| {
            modified.is_none()
                || modified != modified_then
                || self.is_reachable != Some(true)
                || self.table.is_unsettled
                || now.since(at) >= UNITS_IDLE_INTERVAL
        })
    }

    fn take_result(&mut self, now: Instant) {
        let Some(result) = self.query.finished().and_then(|query| query.result.take()) else {
            return;
        };
        self.is_reachable = Some(result.is_ok());
        if let Ok(units) = result {
            self.answered_at = Some(now);
            self.samples = self.table.update(now, units);
        }
    }
}

/// Turns systemd's answers into samples.
struct UnitTable {
    cap: DeviceCap,
    /// The restarts of each service in the last answer.
    restarts: BTreeMap<String, u32>,
    /// The units that failed or restarted within [`UNIT_HOLD`], with the last time that they did.
    faulty: BTreeMap<String, (Instant, Unit)>,
    /// Whether a unit can change its state without starting or stopping.
    is_unsettled: bool,
}

impl UnitTable {
    fn new(units_max: usize) -> Self {
        UnitTable {
            cap: DeviceCap::new(units_max),
            restarts: BTreeMap::new(),
            faulty: BTreeMap::new(),
            is_unsettled: false,
        }
    }

    fn update(&mut self, now: Instant, mut units: Units) -> Vec<Sample> {
        self.record_faults(now, &units);
        // systemd forgets a unit that is reset or stopped, but its alert needs a 0 to resolve.
        for (name, (_, unit)) in &self.faulty {
            units.by_name.entry(name.clone()).or_insert_with(|| Unit {
                state: "inactive",
                ..unit.clone()
            });
        }
        let mut states = units.by_name.values().map(|unit| unit.state);
        self.is_unsettled = states.any(|state| state != "active" && state != "inactive");

        let condition = |name: &String| match self.faulty.contains_key(name) {
            true => Condition::Faulty,
            false => Condition::Healthy,
        };
        let names = units.by_name.keys();
        let keys = Vec::from_iter(names.map(|name| (LabelValues::from([name]), condition(name))));
        let selected = self
            .cap
            .select(now, keys.iter().map(|(key, condition)| (key, *condition)));

        let mut out = Vec::new();
        for ((name, unit), is_selected) in units.by_name.iter().zip(selected) {
            if is_selected {
                push_unit(name, unit, &mut out);
            }
        }
        for (state, count) in STATES.into_iter().zip(units.counts) {
            push_labelled(&mut out, UNITS, &[state].into(), count);
        }
        out
    }

    fn record_faults(&mut self, now: Instant, units: &Units) {
        self.faulty.retain(|_, (at, _)| now.since(*at) < UNIT_HOLD);
        let before = std::mem::take(&mut self.restarts);
        for (name, unit) in &units.by_name {
            let restarts = unit.restarts.unwrap_or(0);
            if unit.state == "failed" || restarts > before.get(name).copied().unwrap_or(0) {
                self.faulty.insert(name.clone(), (now, unit.clone()));
            }
            self.restarts.insert(name.clone(), restarts);
        }
    }
}

fn push_unit(name: &str, unit: &Unit, out: &mut Vec<Sample>) {
    // Five series for each unit, as node_exporter has, would outnumber those of a small host.
    for state in STATES {
        if state == unit.state || state == "active" || state == "failed" {
            let labels = [name, state, &unit.service_type].into();
            push_labelled(out, UNIT_STATE, &labels, state == unit.state);
        }
    }
    if let Some(restarts) = unit.restarts {
        push_labelled(out, RESTARTS, &[name].into(), u64::from(restarts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::value_of;

    fn units(list: &[(&str, &'static str, u32)]) -> Units {
        let mut units = Units::default();
        for (name, state, restarts) in list {
            let unit = Unit {
                state,
                restarts: Some(*restarts),
                ..Unit::default()
            };
            units.by_name.insert(name.to_string(), unit);
        }
        units
    }

    fn failed(samples: &[Sample], name: &str) -> Option<f64> {
        let selector = format!(r#"node_systemd_unit_state{{name="{name}",state="failed"}}"#);
        value_of(samples, &selector)
    }

    #[test]
    fn limit_hides_no_failure_or_restart() {
        let mut table = UnitTable::new(1);
        let list = [
            ("a", "active", 0),
            ("b", "active", 0),
            ("c", "failed", 0),
            ("d", "active", 2),
        ];
        let samples = table.update(Instant::ZERO, units(&list));
        assert_eq!(
            ["a", "b", "c", "d"].map(|name| failed(&samples, name)),
            [Some(0.0), None, Some(1.0), Some(0.0)]
        );
        assert_eq!(table.cap.omitted(), 1);
    }

    #[test]
    fn failed_unit_that_systemd_forgets_recovers_and_then_ends() {
        let mut table = UnitTable::new(10);
        table.update(Instant::ZERO, units(&[("a", "failed", 0)]));
        assert!(table.is_unsettled);

        let samples = table.update(Instant::ZERO + UNIT_HOLD / 2, units(&[]));
        assert_eq!(failed(&samples, "a"), Some(0.0));
        assert!(!table.is_unsettled);

        let samples = table.update(Instant::ZERO + UNIT_HOLD, units(&[]));
        assert_eq!(failed(&samples, "a"), None);
    }
}
