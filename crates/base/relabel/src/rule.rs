//! One `relabel_config`.

use md5::{Digest, Md5};
use peermon_model::names::Quoted;
use peermon_model::{LabelSet, Labels, LabelsTooLarge, Pattern, PatternError};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use utoipa::ToSchema;

/// A rule as it is written in Prometheus's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RuleConfig {
    /// The labels whose values are joined to give the input.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_labels: Vec<String>,
    /// The text between those values. The default is `;`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub separator: Option<String>,
    /// A pattern for the whole input. The default is `(.*)`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub regex: Option<String>,
    /// The divisor for `hashmod`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub modulus: Option<u64>,
    /// The label to set or compare.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target_label: String,
    /// The new value, in which `$1` is the first group. The default is `$1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replacement: Option<String>,
    /// What to do. The default is `replace`.
    #[schema(value_type = String)]
    pub action: Action,
}

/// What a rule does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "&str")]
pub enum Action {
    /// Sets the target label to the replacement, if the input matches.
    #[default]
    Replace,
    /// Drops what does not match.
    Keep,
    /// Drops what matches.
    Drop,
    /// Drops it unless the input equals the target label.
    KeepEqual,
    /// Drops it if the input equals the target label.
    DropEqual,
    /// Sets the target label to a hash of the input, modulo the modulus.
    HashMod,
    /// Copies the labels whose names match, to the names that the replacement gives.
    LabelMap,
    /// Removes the labels whose names match.
    LabelDrop,
    /// Removes the labels whose names do not match.
    LabelKeep,
    /// Sets the target label to the input in lower case.
    Lowercase,
    /// Sets the target label to the input in upper case.
    Uppercase,
}

const ACTIONS: [(&str, Action); 11] = [
    ("replace", Action::Replace),
    ("keep", Action::Keep),
    ("drop", Action::Drop),
    ("keepequal", Action::KeepEqual),
    ("dropequal", Action::DropEqual),
    ("hashmod", Action::HashMod),
    ("labelmap", Action::LabelMap),
    ("labeldrop", Action::LabelDrop),
    ("labelkeep", Action::LabelKeep),
    ("lowercase", Action::Lowercase),
    ("uppercase", Action::Uppercase),
];

/// A valid rule. It is serialised as its [`RuleConfig`], and is cheap to clone.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "RuleConfig", into = "RuleConfig")]
pub struct Rule {
    config: Arc<RuleConfig>,
    pattern: Pattern,
}

/// Why a rule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// The action does not exist.
    #[error("unknown action \"{0:.40}\"; use one of {names}", names = action_names())]
    Action(String),
    /// The pattern is invalid.
    #[error("invalid regex: {0}")]
    Regex(#[from] PatternError),
    /// The action needs this field.
    #[error("the action {0} needs {1}")]
    Missing(Action, &'static str),
    /// The action would ignore this field.
    #[error("the action {0} cannot have {1}; remove it")]
    Unused(Action, &'static str),
}

/// The rule that dropped a target, series or alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// Its position in the list, from 0.
    pub index: usize,
    rule: Rule,
    input: Result<String, LabelsTooLarge>,
}

impl Dropped {
    /// Returns whether the rule has made the labels too large, and was not meant to drop them.
    pub fn is_too_large(&self) -> bool {
        self.input.is_err()
    }
}

/// Applies the rules in order. A label with an empty value is removed.
///
/// # Errors
///
/// Fails if a rule drops the labels or makes them too large. They then have the changes so far.
pub fn apply(rules: &[Rule], labels: &mut Labels) -> Result<(), Dropped> {
    labels.retain(|_, value| !value.is_empty());
    for (index, rule) in rules.iter().enumerate() {
        let input = match rule.run(labels) {
            Ok(None) => continue,
            Ok(Some(input)) => Ok(input),
            Err(error) => Err(error),
        };
        let rule = rule.clone();
        return Err(Dropped { index, rule, input });
    }
    Ok(())
}

impl Rule {
    /// Returns whether the rule can set or remove the label `name`, for some input.
    pub fn may_change(&self, name: &str) -> bool {
        let target = &self.config.target_label;
        match self.config.action {
            Action::Keep | Action::Drop | Action::KeepEqual | Action::DropEqual => false,
            Action::Replace => target == name || target.contains('$'),
            Action::HashMod | Action::Lowercase | Action::Uppercase => target == name,
            Action::LabelMap => true,
            Action::LabelDrop => self.pattern.is_match(name),
            Action::LabelKeep => !self.pattern.is_match(name),
        }
    }

    /// Applies the rule. Returns its input if it drops the labels.
    fn run(&self, labels: &mut Labels) -> Result<Option<String>, LabelsTooLarge> {
        let names = self.config.source_labels.iter();
        let values = Vec::from_iter(names.map(|name| value(labels, name)));
        let separator = self.config.separator.as_deref().unwrap_or(";");
        LabelSet::check(values.iter().map(|value| (separator, value)))?;
        let input = values.join(separator);

        let is_kept = self.apply(&input, labels);
        LabelSet::check(&*labels)?;
        Ok((!is_kept).then_some(input))
    }

    /// Returns whether the labels are kept.
    fn apply(&self, input: &str, labels: &mut Labels) -> bool {
        let target = &self.config.target_label;
        match self.config.action {
            Action::Keep => return self.pattern.is_match(input),
            Action::Drop => return !self.pattern.is_match(input),
            Action::KeepEqual => return value(labels, target) == input,
            Action::DropEqual => return value(labels, target) != input,
            Action::Replace => {
                if let Some(found) = self.pattern.captures(input) {
                    let new = found.expand_label(self.replacement());
                    set(labels, found.expand_label(target), new);
                }
            }
            Action::HashMod => {
                let hash = u128::from_be_bytes(Md5::digest(input).into()) as u64;
                let remainder = hash % self.config.modulus.unwrap_or(1);
                set(labels, target.clone(), remainder.to_string());
            }
            Action::Lowercase => set(labels, target.clone(), input.to_lowercase()),
            Action::Uppercase => set(labels, target.clone(), input.to_uppercase()),
            Action::LabelMap => {
                for (name, value) in labels.clone() {
                    if let Some(found) = self.pattern.captures(&name) {
                        set(labels, found.expand_label(self.replacement()), value);
                    }
                }
            }
            Action::LabelDrop => labels.retain(|name, _| !self.pattern.is_match(name)),
            Action::LabelKeep => labels.retain(|name, _| self.pattern.is_match(name)),
        }
        true
    }

    fn replacement(&self) -> &str {
        self.config.replacement.as_deref().unwrap_or("$1")
    }
}

fn value<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.get(name).map_or("", String::as_str)
}

fn set(labels: &mut Labels, name: String, value: String) {
    if value.is_empty() {
        labels.remove(&name);
    } else if !name.is_empty() {
        labels.insert(name, value);
    }
}

impl RuleConfig {
    fn regex(&self) -> &str {
        self.regex.as_deref().unwrap_or("(.*)")
    }

    /// Lists the fields that differ from their defaults. Prometheus prints the defaults too.
    fn given_fields(&self) -> impl Iterator<Item = &'static str> {
        let differs = |text: &Option<String>, default| text.as_ref().is_some_and(|t| t != default);
        let fields = [
            ("source_labels", !self.source_labels.is_empty()),
            ("separator", differs(&self.separator, ";")),
            ("regex", differs(&self.regex, "(.*)")),
            ("modulus", self.modulus.is_some_and(|modulus| modulus > 0)),
            ("target_label", !self.target_label.is_empty()),
            ("replacement", differs(&self.replacement, "$1")),
        ];
        fields
            .into_iter()
            .filter_map(|(name, is_given)| is_given.then_some(name))
    }
}

impl TryFrom<RuleConfig> for Rule {
    type Error = RuleError;

    fn try_from(config: RuleConfig) -> Result<Rule, RuleError> {
        let action = config.action;
        let (needed, unused): (&[_], &[_]) = match action {
            Action::Keep | Action::Drop | Action::LabelMap => (&[], &[]),
            Action::Replace => (&["target_label"], &[]),
            Action::HashMod => (&["target_label", "modulus"], &[]),
            Action::Lowercase | Action::Uppercase => (&["target_label"], &["replacement"]),
            Action::KeepEqual | Action::DropEqual => (
                &["target_label"],
                &["separator", "regex", "modulus", "replacement"],
            ),
            Action::LabelDrop | Action::LabelKeep => (
                &[],
                &[
                    "source_labels",
                    "separator",
                    "modulus",
                    "target_label",
                    "replacement",
                ],
            ),
        };
        let given = Vec::from_iter(config.given_fields());
        if let Some(field) = needed.iter().find(|field| !given.contains(field)) {
            return Err(RuleError::Missing(action, field));
        }
        if let Some(field) = unused.iter().find(|field| given.contains(field)) {
            return Err(RuleError::Unused(action, field));
        }

        let pattern = match action {
            Action::Replace | Action::LabelMap => Pattern::anchored(config.regex()),
            _ => Pattern::matcher(config.regex()),
        };
        Ok(Rule {
            pattern: pattern?,
            config: Arc::new(config),
        })
    }
}

impl From<Rule> for RuleConfig {
    fn from(rule: Rule) -> RuleConfig {
        Arc::unwrap_or_clone(rule.config)
    }
}

impl PartialEq for Rule {
    fn eq(&self, other: &Rule) -> bool {
        self.config == other.config
    }
}

impl Eq for Rule {}

impl TryFrom<String> for Action {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Action, RuleError> {
        let found = ACTIONS
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(&text));
        found
            .map(|(_, action)| *action)
            .ok_or(RuleError::Action(text))
    }
}

impl From<Action> for &str {
    fn from(action: Action) -> &'static str {
        ACTIONS[action as usize].0
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad((*self).into())
    }
}

fn action_names() -> String {
    ACTIONS.map(|(name, _)| name).join(", ")
}

/// Formats as `rule 2 (keep): env is "test", which does not match "prod"`.
impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let config = &self.rule.config;
        let names = config.source_labels.join(";");
        write!(f, "rule {} ({}): ", self.index + 1, config.action)?;
        match &self.input {
            Ok(input) => write!(f, "{names} is {}, which ", Quoted(input))?,
            Err(error) => return error.fmt(f),
        }
        match config.action {
            Action::Keep => write!(f, "does not match {}", Quoted(config.regex())),
            Action::KeepEqual => write!(f, "differs from {}", config.target_label),
            Action::DropEqual => write!(f, "equals {}", config.target_label),
            _ => write!(f, "matches {}", Quoted(config.regex())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the labels after one rule, or why the rule is invalid or drops them.
    fn check(rule: Value) -> String {
        let rule = match serde_json::from_value(rule) {
            Ok(rule) => rule,
            Err(error) => return error.to_string(),
        };
        let labels = [("a", "Host:9"), ("b", "baz"), ("m_x", "baz")];
        let mut labels = Labels::from(labels.map(|(name, value)| (name.into(), value.into())));
        match apply(&[rule], &mut labels) {
            Ok(()) => Vec::from_iter(labels.iter().map(|(k, v)| format!("{k}={v}"))).join(" "),
            Err(dropped) => dropped.to_string(),
        }
    }

    #[test]
    fn each_action_has_its_effect() {
        let on = |action: &str, source: &str, target: &str| json!({"action": action, "source_labels": [source], "target_label": target});
        for (rule, expected) in [
            (
                json!({"source_labels": ["a", "b"], "regex": "(.+):9;(.)(.*)",
                       "target_label": "t_$2", "replacement": "${1}x$3"}),
                "a=Host:9 b=baz m_x=baz t_b=Hostxaz",
            ),
            (on("replace", "none", "a"), "b=baz m_x=baz"),
            (on("Lowercase", "a", "a"), "a=host:9 b=baz m_x=baz"),
            (on("uppercase", "b", "b"), "a=Host:9 b=BAZ m_x=baz"),
            (on("keepequal", "b", "m_x"), "a=Host:9 b=baz m_x=baz"),
            (
                on("dropequal", "b", "m_x"),
                r#"rule 1 (dropequal): b is "baz", which equals m_x"#,
            ),
            (
                json!({"action": "keep", "source_labels": ["b"], "regex": "ba"}),
                r#"rule 1 (keep): b is "baz", which does not match "ba""#,
            ),
            (
                json!({"action": "hashmod", "source_labels": ["b"], "target_label": "a",
                       "modulus": 1000}),
                "a=976 b=baz m_x=baz",
            ),
            (
                json!({"action": "labelmap", "regex": "m_(.*)"}),
                "a=Host:9 b=baz m_x=baz x=baz",
            ),
            (json!({"action": "labeldrop", "regex": "."}), "m_x=baz"),
            (json!({"action": "labelkeep", "regex": "b|m"}), "b=baz"),
        ] {
            assert_eq!(check(rule), expected);
        }
    }

    #[test]
    fn rule_that_cannot_do_what_it_says_is_refused() {
        for (rule, expected) in [
            (json!({"action": "remove"}), "use one of replace, keep"),
            (json!({"source_labels": ["a"]}), "needs target_label"),
            (
                json!({"action": "hashmod", "target_label": "a", "modulus": 0}),
                "needs modulus",
            ),
            (
                json!({"action": "labeldrop", "source_labels": ["a"]}),
                "cannot have source_labels",
            ),
            (json!({"action": "drop", "regex": "("}), "invalid regex"),
        ] {
            let error = check(rule);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn rule_cannot_make_labels_beyond_the_limit() {
        let replacement = "$1".repeat(20_000);
        let rule = json!({"source_labels": ["a"], "target_label": "b", "replacement": replacement});
        assert_eq!(check(rule), format!("rule 1 (replace): {LabelsTooLarge}"));
    }
}
