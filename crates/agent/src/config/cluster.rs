//! Applies the values from `peermon config set` on top of the local configuration.

use super::input::{Input, format_duration};
use super::{Config, DefaultPaths, options};
use peermon_admin::ConfigOverrides;
use peermon_admin::api::ConfigValue;
use std::collections::BTreeMap;

/// The options that an administrator can set. None of them names a file, an address or a program.
const ALLOWED: [&str; 5] = [
    "without_collectors",
    "cpu_budget",
    "probes.without",
    "probes.cpu_window",
    "log.level",
];
/// The options whose entries an administrator can set.
const TABLES: [&str; 2] = ["labels", "collector_periods"];

/// Returns the configuration with all valid overrides, and the origin of each value.
pub(crate) fn apply(local: &Config, overrides: &ConfigOverrides) -> (Config, Vec<ConfigValue>) {
    let mut config = local.clone();
    let mut values = current_values(local);
    for key in overrides.keys() {
        values.entry(key.clone()).or_default();
    }

    let mut report = Vec::new();
    for (key, mut value) in values {
        let source = local
            .origin
            .as_ref()
            .and_then(|origin| origin.sources.get(&key));
        let (mut source, mut error) = (source.copied().unwrap_or("default"), None);
        if let Some(wanted) = overrides.get(&key) {
            match set(&mut config, &key, wanted) {
                Ok(()) => (value, source) = (wanted.clone(), ConfigValue::CLUSTER),
                Err(message) => error = Some(message),
            }
        }
        report.push(ConfigValue {
            key,
            value,
            source: source.into(),
            error,
        });
    }
    (config, report)
}

/// Checks overrides against the default configuration.
pub(crate) fn check(overrides: &ConfigOverrides) -> Result<(), String> {
    let mut config = Config::defaults(&DefaultPaths::for_current_user());
    overrides
        .iter()
        .try_for_each(|(key, value)| set(&mut config, key, value))
}

/// Records which layer of the local configuration last changed each value.
pub(super) struct SourceTracker {
    values: BTreeMap<String, String>,
    pub(super) sources: BTreeMap<String, &'static str>,
}

impl SourceTracker {
    pub(super) fn new(defaults: &Config) -> Self {
        SourceTracker {
            values: current_values(defaults),
            sources: BTreeMap::new(),
        }
    }

    pub(super) fn record(&mut self, config: &Config, source: &'static str) {
        for (key, value) in current_values(config) {
            if self.values.insert(key.clone(), value.clone()) != Some(value) {
                self.sources.insert(key, source);
            }
        }
    }
}

fn set(config: &mut Config, key: &str, value: &str) -> Result<(), String> {
    let (name, input) = match key.split_once('.') {
        Some((table, entry)) if TABLES.contains(&table) => {
            let mut entries = entries(config, table);
            entries.insert(entry.into(), value.into());
            let entries = entries
                .into_iter()
                .map(|(name, value)| (name, Input::String(value)));
            (table, Input::Table(entries.collect()))
        }
        _ if ALLOWED.contains(&key) => (key, Input::String(value.into())),
        _ => {
            let allowed = format!("{}.NAME, {}", TABLES.join(".NAME, "), ALLOWED.join(", "));
            return Err(format!(
                "{key:?} cannot be set at run time; choose from {allowed}"
            ));
        }
    };

    let option = options::find(name).expect("allowed options exist");
    option
        .apply(config, &input)
        .map_err(|message| format!("{name} {message}"))
}

fn current_values(config: &Config) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for option in ALLOWED.into_iter().filter_map(options::find) {
        // Convert from TOML to the syntax that `set` accepts.
        values.insert(
            option.key.into(),
            option.format(config).replace(['"', '[', ']', ' '], ""),
        );
    }
    for table in TABLES {
        for (name, value) in entries(config, table) {
            values.insert(format!("{table}.{name}"), value);
        }
    }
    values
}

fn entries(config: &Config, table: &str) -> BTreeMap<String, String> {
    if table == "labels" {
        return config.labels.clone();
    }
    config
        .collector_periods
        .iter()
        .map(|(name, period)| (name.clone(), format_duration(*period)))
        .collect()
}
