//! Applies the values from `peermon config set` on top of the local configuration.

use super::options::Config;
use peermon_admin::ConfigOverrides;
use peermon_admin::api::ConfigValue;
use peermon_options::{Applied, OptionSpec};
use std::collections::BTreeMap;
use toml::Value;

/// The source of a value that no layer has set.
const DEFAULT: &str = "default";

/// Returns the keys that an administrator can set, such as `log.level` and `labels.NAME`.
pub fn cluster_keys() -> Vec<String> {
    let key = |option: &OptionSpec| match option.example() {
        Some(_) => format!("{}.NAME", option.key),
        None => option.key.to_string(),
    };
    allowed().map(key).collect()
}

/// Returns the configuration with all valid overrides, and the origin of each value.
pub(crate) fn apply(local: &Config, overrides: &ConfigOverrides) -> (Config, Vec<ConfigValue>) {
    let mut config = local.clone();
    let mut values = local_values(local);
    for key in overrides.keys() {
        values
            .entry(key.clone())
            .or_insert((String::new(), DEFAULT));
    }

    let mut report = Vec::new();
    for (key, (mut value, mut source)) in values {
        let mut error = None;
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
    let mut config = Config::default();
    overrides
        .iter()
        .try_for_each(|(key, value)| set(&mut config, key, value))
}

fn allowed() -> impl Iterator<Item = &'static OptionSpec> {
    let options = Config::default().options().into_iter();
    options.filter(|o| o.applied == Applied::Cluster)
}

/// Sets an option, or one entry of an option that is a table.
fn set(config: &mut Config, key: &str, text: &str) -> Result<(), String> {
    let change = allowed().find_map(|option| match config.get(option) {
        Value::Table(mut table) => {
            let name = key.strip_prefix(option.key)?.strip_prefix('.')?;
            table.insert(name.into(), text.into());
            Some((option.key, Value::Table(table)))
        }
        _ => (key == option.key).then(|| (option.key, text.into())),
    });

    let Some((key, value)) = change else {
        let keys = cluster_keys().join(", ");
        return Err(format!(
            "{key:?} cannot be set at run time; choose from {keys}"
        ));
    };
    config.set(key, value).map_err(|error| error.to_string())
}

/// Returns the value and source of each key that an administrator can set.
fn local_values(config: &Config) -> BTreeMap<String, (String, &'static str)> {
    let mut values = BTreeMap::new();
    for option in allowed() {
        let source = config
            .origin
            .as_ref()
            .and_then(|o| o.sources.get(option.key));
        let source = source.copied().unwrap_or(DEFAULT);
        let mut insert = |key, value: &Value| values.insert(key, (to_text(value), source));
        match config.get(option) {
            Value::Table(table) => {
                for (name, value) in table {
                    insert(format!("{}.{name}", option.key), &value);
                }
            }
            value => drop(insert(option.key.to_string(), &value)),
        }
    }
    values
}

/// Formats a value in the syntax that `peermon config set` accepts.
fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(to_text).collect::<Vec<_>>().join(","),
        value => value.to_string(),
    }
}
