//! Gives each rule of a Prometheus file the unique name under which it is stored.

use super::FileRule;
use crate::definition::config::AlertRule;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of a stored name before a suffix such as `.2`. The whole name must fit in 64 bytes.
const STEM_BYTES_MAX: usize = 58;

/// Returns the unique name (key) under which to store each rule. If an alerting rule's key differs from its name in the
/// file, sets `alert_name` to the name in the file.
///
/// If a rule in `stored` has the same group and name as a new rule, the new rule takes its key. Otherwise the key is
/// the new rule's name, with a suffix such as `.2` if that name is in use. The keys of stored rules in other groups
/// count as in use unless `prune` is set, which means that those rules will be removed. Keys in `taken` are never used.
pub fn assign_keys(
    rules: &mut [FileRule],
    stored: &BTreeMap<String, AlertRule>,
    mut taken: BTreeSet<String>,
    prune: bool,
) -> Vec<String> {
    let mut keys = vec![None; rules.len()];
    // Several rules in a group can share a name, so pair them with stored rules by the strictest test first. An
    // unchanged rule then keeps its key, and thus its alerts, even if a rule of the same name was added before it.
    for matches in [is_unchanged, has_same_labels, is_same_rule] {
        for (new, key) in rules.iter().zip(&mut keys).filter(|(_, key)| key.is_none()) {
            let old = stored
                .iter()
                .find(|(name, old)| matches(new, name, old) && !taken.contains(*name));
            *key = old.map(|(name, _)| name.clone());
            taken.extend(key.clone());
        }
    }

    let mut assigned = Vec::new();
    for (new, key) in rules.iter_mut().zip(keys) {
        let key = key.unwrap_or_else(|| {
            free_key(&new.name, |key| {
                let is_replaced =
                    |old: &AlertRule| prune || (old.group.is_none() && key == new.name);
                !taken.contains(key) && stored.get(key).is_none_or(is_replaced)
            })
        });
        if key != new.name && new.rule.record.is_none() {
            new.rule.alert_name = Some(new.name.clone());
        }
        taken.insert(key.clone());
        assigned.push(key);
    }
    assigned
}

fn is_same_rule(new: &FileRule, key: &str, old: &AlertRule) -> bool {
    let name = old.record.as_deref().or(old.alert_name.as_deref());
    name.unwrap_or(key) == new.name && old.group == new.rule.group
}

fn is_unchanged(new: &FileRule, key: &str, old: &AlertRule) -> bool {
    has_same_labels(new, key, old) && old.when == new.rule.when
}

fn has_same_labels(new: &FileRule, key: &str, old: &AlertRule) -> bool {
    is_same_rule(new, key, old) && old.labels == new.rule.labels
}

fn free_key(name: &str, is_free: impl Fn(&str) -> bool) -> String {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let words: Vec<&str> = name
        .split(|c| !is_allowed(c))
        .filter(|word| !word.is_empty())
        .collect();
    let mut stem = if words.is_empty() {
        "rule".into()
    } else {
        words.join("_")
    };
    stem.truncate(STEM_BYTES_MAX);

    let mut key = stem.clone();
    let mut number = 1;
    while !is_free(&key) {
        number += 1;
        key = format!("{stem}.{number}");
    }
    key
}
