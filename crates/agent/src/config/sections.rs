//! The options of features. Their values are kept as TOML, which each feature deserialises.

use peermon_options::OptionSpec;
use peermon_runtime::Feature;
use toml::{Table, Value};

/// The features that a daemon starts.
#[derive(Clone, Copy, Default, Debug)]
pub struct Features(pub &'static [Feature]);

impl Features {
    pub(super) fn options(self) -> impl Iterator<Item = &'static OptionSpec> {
        self.0
            .iter()
            .flat_map(|feature| feature.options)
            .copied()
            .flatten()
    }
}

impl PartialEq for Features {
    fn eq(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|f| f.name)
            .eq(other.0.iter().map(|f| f.name))
    }
}

/// Returns the value of a dotted key.
pub(super) fn get<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        Some((section, key)) => table.get(section)?.get(key),
        None => table.get(key),
    }
}

/// Stores the value of a dotted key, or removes it. No empty section remains.
pub(super) fn set(table: &mut Table, key: &str, value: Option<Value>) {
    match (key.split_once('.'), value) {
        (None, Some(value)) => drop(table.insert(key.into(), value)),
        (None, None) => drop(table.remove(key)),
        (Some((name, key)), value) => {
            let section = table.get(name).and_then(Value::as_table);
            let mut section = section.cloned().unwrap_or_default();
            set(&mut section, key, value);
            set(table, name, (!section.is_empty()).then(|| section.into()));
        }
    }
}
