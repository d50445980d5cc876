//! Finds the default rules that report the same faults as a site's rules.

use peermon_alerts::api::{AlertRule, AlertRuleView};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Each default rule, and how the names start that a rule about the same fault selects.
const SUBJECTS: &[(&str, &[&str])] = &[
    ("clock-skew", &["node_ntp_", "node_timex_"]),
    (
        "container-unhealthy",
        &["container_health_", "container_last_seen"],
    ),
    ("ecc-corrected", &["node_edac_"]),
    (
        "filesystem-filling",
        &["node_filesystem_avail_", "node_filesystem_free_"],
    ),
    (
        "filesystem-full",
        &[
            "node_filesystem_avail_",
            "node_filesystem_files_free",
            "node_filesystem_free_",
        ],
    ),
    ("filesystem-read-only", &["node_filesystem_readonly"]),
    (
        "memory-pressure",
        &[
            "node_memory_MemAvailable_",
            "node_memory_MemFree_",
            "node_pressure_memory_",
        ],
    ),
    (
        "nic-errors",
        &["node_network_receive_errs_", "node_network_transmit_errs_"],
    ),
    ("node-down", &["up"]),
    ("oom-kill", &["node_vmstat_oom_kill"]),
    ("overheating", &["node_hwmon_temp_", "node_thermal_zone_"]),
    ("raid-degraded", &["node_md_"]),
    ("restart-loop", &["node_systemd_service_restart_"]),
    ("target-down", &["up"]),
    ("unit-failed", &["node_systemd_unit_state"]),
];

/// An enabled default rule, and the alerts of the site that are about the same thing.
#[derive(Debug, PartialEq, Serialize)]
pub(super) struct Overlap {
    default: &'static str,
    alerts: BTreeSet<String>,
}

pub(super) fn find(
    stored: &[AlertRuleView],
    imported: &BTreeMap<String, AlertRule>,
) -> Vec<Overlap> {
    let is_enabled = |name| {
        stored
            .iter()
            .any(|view| view.name == name && view.rule.enabled && !view.rule.imported)
    };
    let mut overlaps = Vec::new();
    for (default, starts) in SUBJECTS.iter().filter(|(name, _)| is_enabled(*name)) {
        let alerting = imported
            .iter()
            .filter(|(_, rule)| rule.record.is_none() && !rule.when.starts_with("absent"));
        let alike = alerting.filter(|(_, rule)| reads(rule, starts, imported, true));
        let alerts = BTreeSet::from_iter(
            alike.map(|(key, rule)| rule.alert_name.as_ref().unwrap_or(key).clone()),
        );
        overlaps.extend((!alerts.is_empty()).then_some(Overlap { default, alerts }));
    }
    overlaps
}

/// Returns whether a rule selects one of the metrics, or, if `follows`, a recording of one.
fn reads(
    rule: &AlertRule,
    starts: &[&str],
    all: &BTreeMap<String, AlertRule>,
    follows: bool,
) -> bool {
    let query = peermon_promql::Query::parse(&rule.when).ok();
    let selectors = query.iter().flat_map(|query| query.selectors());
    selectors
        .filter_map(|selector| selector.name())
        .any(|name| {
            let is_subject =
                |start: &&str| name == *start || (*start != "up" && name.starts_with(start));
            let mut recordings = all
                .values()
                .filter(|other| follows && other.record.as_deref() == Some(name));
            starts.iter().any(is_subject)
                || recordings.any(|other| reads(other, starts, all, false))
        })
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Overlap { default, alerts } = self;
        let alerts = Vec::from_iter(alerts.iter().map(String::as_str)).join(", ");
        write!(
            f,
            "the default rule {default} overlaps {alerts}, so one fault can page twice; to turn it \
             off: peermon alert rule remove {default}"
        )
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn subjects_are_default_rules() {
        let defaults = peermon_alert::default_rules();
        assert!(
            super::SUBJECTS
                .iter()
                .all(|(name, _)| defaults.contains_key(*name))
        );
    }
}
