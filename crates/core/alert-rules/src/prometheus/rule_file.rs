//! Reads a Prometheus rule file.

use super::{Position, Problem, duration};
use crate::definition::config::{AlertRule, Seconds};
use crate::definition::severity::severity;
use peermon_alert_template as template;
use peermon_model::names::{self, NAME_LABEL};
use peermon_promql::{Query, ValueType};
use peermon_yaml::Spanned;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The result of parsing a rule file: its valid rules, and the problems found in it.
#[derive(Clone, Debug, Default)]
pub struct RuleFile {
    /// The valid rules, in the order of the file.
    pub rules: Vec<FileRule>,
    /// The mistakes. A file that has any must not be applied.
    pub errors: Vec<Problem>,
    /// Problems that do not prevent applying the file, such as a template that names an unknown field.
    pub warnings: Vec<Problem>,
    /// The valid fields that `rules` lack, although they would change a result.
    pub unsupported: Vec<Problem>,
}

/// A rule and where it is written.
#[derive(Clone, Debug)]
pub struct FileRule {
    /// The name as written. In a Prometheus file, it is any text and need not be unique.
    pub name: String,
    /// The rule's definition, converted to peermon's format.
    pub rule: AlertRule,
    /// Where the rule starts in its file.
    pub position: Position,
    /// The positions of the rule's fields in the file. The keys are field names of [`AlertRule`], such as `when`.
    pub fields: BTreeMap<String, Position>,
}

type Text = Spanned<String>;
/// Labels or annotations. A YAML key without a value counts as an empty string.
type Templates = BTreeMap<String, Spanned<Option<String>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    groups: Option<Vec<Group>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: Text,
    interval: Option<Text>,
    query_offset: Option<Text>,
    limit: Option<usize>,
    labels: Option<Templates>,
    rules: Option<Vec<Spanned<Rule>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    alert: Option<Text>,
    record: Option<Text>,
    expr: Option<Text>,
    #[serde(rename = "for")]
    for_duration: Option<Text>,
    keep_firing_for: Option<Text>,
    labels: Option<Templates>,
    annotations: Option<Templates>,
    metadata: Option<Spanned<Metadata>>,
}

/// The description of a recorded metric. Prometheus uses it only with an experimental feature.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Metadata {
    #[serde(rename = "type")]
    kind: Option<Text>,
    #[serde(rename = "help")]
    _help: Option<String>,
    #[serde(rename = "unit")]
    _unit: Option<String>,
}

impl RuleFile {
    /// Parses a Prometheus rule file, and checks its queries, durations and templates.
    pub fn parse(text: &str) -> RuleFile {
        let mut file = RuleFile::default();
        let groups = match peermon_yaml::from_str::<Option<Document>>(text) {
            Ok(document) => document.and_then(|document| document.groups),
            Err(problem) => {
                file.errors.push(problem);
                None
            }
        };

        let mut names = BTreeSet::new();
        for group in groups.iter().flatten() {
            let name = &group.name.value;
            if name.is_empty() || !names.insert(name) {
                let message = format!("group {name:?}: each group needs a name of its own");
                file.errors.push(Problem::at(&group.name, message));
            }
            if let Err(problem) = file.add_group(group) {
                file.errors.push(problem);
            }
        }
        file
    }

    fn add_group(&mut self, group: &Group) -> Result<(), Problem> {
        let context = format!("group {}", group.name.value);
        let interval = seconds(group.interval.as_ref(), &format!("{context}, `interval`"))?;
        let offset = seconds(
            group.query_offset.as_ref(),
            &format!("{context}, `query_offset`"),
        )?;
        if let Some(written) = offset.and(group.query_offset.as_ref()) {
            let message =
                format!("{context}: peermon lacks `query_offset`; use `offset` in the query");
            self.unsupported.push(Problem::at(written, message));
        }

        for written in group.rules.iter().flatten() {
            match self.convert(group, written) {
                Ok(mut rule) => {
                    rule.rule.interval = interval;
                    rule.rule.limit = group.limit.and_then(std::num::NonZero::new);
                    self.rules.push(rule);
                }
                Err(problem) => self.errors.push(problem),
            }
        }
        Ok(())
    }

    fn convert(&mut self, group: &Group, spanned: &Spanned<Rule>) -> Result<FileRule, Problem> {
        let written = &spanned.value;
        let name = match (&written.alert, &written.record) {
            (Some(name), None) | (None, Some(name)) if names::is_valid(&name.value) => name,
            _ => {
                let message = format!(
                    "group {}: a rule needs either `alert` or `record`, with a name of at most {} \
                     bytes",
                    group.name.value,
                    names::NAME_BYTES_MAX
                );
                return Err(Problem::at(spanned, message));
            }
        };
        let context = format!("rule {}", name.value);
        let Some(expr) = &written.expr else {
            return Err(Problem::at(name, format!("{context}: `expr` is missing")));
        };
        check_query(expr, &context)?;
        if let Some(metadata) = &written.metadata {
            check_metadata(metadata, written.record.is_some(), &context)?;
        }

        // The rule's labels come after the group's labels, so they override group labels of the same name.
        let labels = || group.labels.iter().chain(&written.labels).flatten();
        let annotations = || written.annotations.iter().flatten();
        let mut rule = AlertRule {
            when: expr.value.trim().into(),
            for_duration: seconds(written.for_duration.as_ref(), &format!("{context}, `for`"))?
                .unwrap_or_default(),
            keep_firing_for: seconds(
                written.keep_firing_for.as_ref(),
                &format!("{context}, `keep_firing_for`"),
            )?
            .unwrap_or_default(),
            labels: labels().map(to_pair).collect(),
            annotations: annotations().map(to_pair).collect(),
            record: written.record.as_ref().map(|name| name.value.clone()),
            group: Some(group.name.value.clone()),
            ..AlertRule::default()
        };
        if let Some((label, value)) =
            labels().find(|(l, _)| *l == NAME_LABEL || !names::is_valid(l))
        {
            return Err(Problem::at(
                value,
                format!("{context}: invalid label name {label:?}"),
            ));
        }

        if rule.record.is_some() {
            check_recording(&rule, name, &context)?;
        } else {
            self.check_templates(labels(), &format!("{context}, label"))?;
            self.check_templates(annotations(), &format!("{context}, annotation"))?;
            rule.severity = rule
                .labels
                .get("severity")
                .map_or(rule.severity, |l| severity(l));
        }
        Ok(FileRule {
            name: name.value.clone(),
            rule,
            position: Position::of(name),
            fields: [("when".into(), Position::of(expr))].into(),
        })
    }

    fn check_templates<'a>(
        &mut self,
        templates: impl Iterator<Item = (&'a String, &'a Spanned<Option<String>>)>,
        context: &str,
    ) -> Result<(), Problem> {
        for (name, written) in templates {
            let text = written.value.as_deref().unwrap_or_default();
            let describe = |error| Problem::at(written, format!("{context} `{name}`: {error}"));
            let checked = template::check(text).map_err(describe)?;
            self.warnings.extend(checked.mistake.map(describe));
        }
        Ok(())
    }
}

fn check_query(expr: &Text, context: &str) -> Result<(), Problem> {
    let problem = match Query::parse(expr.value.trim()).map(|query| query.value_type()) {
        Ok(ValueType::Vector | ValueType::Scalar) => return Ok(()),
        Ok(_) => "the query must return an instant vector or a number".into(),
        Err(error) => error.to_string(),
    };
    Err(Problem::at(expr, format!("{context}, `expr`, {problem}")))
}

fn check_metadata(
    metadata: &Spanned<Metadata>,
    is_recording: bool,
    context: &str,
) -> Result<(), Problem> {
    const KINDS: [&str; 9] = [
        "",
        "counter",
        "gauge",
        "gaugehistogram",
        "histogram",
        "info",
        "stateset",
        "summary",
        "unknown",
    ];
    if !is_recording {
        let message = format!("{context}: only a recording rule can have `metadata`");
        return Err(Problem::at(metadata, message));
    }
    match &metadata.value.kind {
        Some(kind) if !KINDS.contains(&kind.value.as_str()) => {
            let message =
                format!("{context}, `metadata`: unknown type; write one such as counter or gauge");
            Err(Problem::at(kind, message))
        }
        _ => Ok(()),
    }
}

fn check_recording(rule: &AlertRule, name: &Text, context: &str) -> Result<(), Problem> {
    let has_timers = !rule.for_duration.get().is_zero() || !rule.keep_firing_for.get().is_zero();
    let problem = if has_timers || !rule.annotations.is_empty() {
        "a recording rule cannot have `for`, `keep_firing_for` or `annotations`"
    } else if name.value.contains(['{', '}']) {
        "`record` is the name of a metric; put labels under `labels`"
    } else {
        return Ok(());
    };
    Err(Problem::at(name, format!("{context}: {problem}")))
}

/// Parses an optional duration. Returns `None` for zero, because Prometheus treats a zero duration as not set.
fn seconds(text: Option<&Text>, context: &str) -> Result<Option<Seconds>, Problem> {
    let millis = duration(text, context)?.filter(|millis| *millis > 0);
    Ok(millis.map(|millis| Duration::from_millis(millis.cast_unsigned()).into()))
}

fn to_pair((name, text): (&String, &Spanned<Option<String>>)) -> (String, String) {
    (name.clone(), text.value.clone().unwrap_or_default())
}
