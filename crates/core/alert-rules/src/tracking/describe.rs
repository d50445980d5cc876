//! The labels, message and evidence of an alert.

use crate::cluster::probes::{self, PROBE_LABEL};
use crate::definition::compiled::{CompiledRule, Scope};
use crate::definition::severity::severity;
use crate::evaluation::context::EvalContext;
use crate::evaluation::observation::{Element, Texts};
use crate::support::hash::stable_hash;
use peermon_alert_template::{self as template, Queries, TemplateError};
use peermon_api::{Alert, AlertEvidence, AlertState};
use peermon_expr::nodeset;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB, short_name};
use peermon_model::{LabelSet, Labels, NodeEntry, Usage, WorkloadKind, units};
use std::sync::Arc;

/// The annotation that says why an alert ended without a recovery.
pub const CLOSED_BECAUSE: &str = "closed_because";

/// The annotation that says why an alert is held open although the rule's query no longer returns the alert's series.
pub const HELD_BECAUSE: &str = "held_because";
/// An internal label that is added to an alert's identity if a label template of the rule uses `$value` or is deferred.
/// Its value is a hash of the rule's expanded labels, so that a change in any of them makes a new alert.
const COMPUTED_LABEL: &str = "__computed__";

/// The number of processes that an alert lists as evidence for each resource (CPU or memory) that its rule is about.
const TOP_PROCESSES: usize = 3;
/// The name prefixes of the host's CPU metrics.
const CPU_METRICS: &[&str] = &[
    "node_cpu_",
    "node_load",
    "node_pressure_cpu_",
    "node_procs_",
    "peermon_cpu_",
    "peermon_load_",
    "peermon_pressure_cpu_",
];
/// The name prefixes of the host's memory metrics.
const MEMORY_METRICS: &[&str] = &[
    "node_memory_",
    "node_pressure_memory_",
    "node_vmstat_",
    "peermon_mem_",
    "peermon_pressure_memory_",
    "peermon_swap_",
];
/// The maximum length of an expanded message or label value, which bounds the size of episodes and notifications.
const MESSAGE_BYTES_MAX: usize = 400;
/// The maximum length of an expanded annotation, which bounds the size of episodes.
pub(crate) const ANNOTATION_BYTES_MAX: usize = 2_048;
/// The maximum length of a condition quoted in a message, which leaves room for the node and the labels.
const CONDITION_BYTES_MAX: usize = 200;
/// The estimated memory of an alert and its state, without labels and texts.
const ALERT_BYTES: usize = 2_048;
/// The estimated memory overhead of each label or annotation.
pub(crate) const LABEL_BYTES: usize = 160;
/// The memory of a map with about twenty short labels.
const USUAL_LABELS_BYTES: usize = 4_096;
/// The labels that peermon sets on a native alert. If the series has a label with one of these names, `alert_labels`
/// renames that label with the prefix `exported_`.
const OWN_LABELS: [&str; 3] = ["alertname", "node", "severity"];
/// The advice that an alert shows if the rule's action is not run because the result is untrusted.
const ACTION_WITHHELD: &str = "The rule's action was not taken, because it depends on series of other \
                               nodes, or on one that anyone can send to a listener. To allow a \
                               listener, select the series' job in the rule.";

/// A series that a rule's query has returned, with the details that [`alert`] needs to build its alert.
pub(crate) struct Occurrence<'a> {
    /// The labels that identify the alert: those of the series, without the node labels of the member that it is about.
    pub(crate) labels: &'a LabelSet,
    pub(crate) element: &'a Element,
    pub(crate) trend: Vec<f64>,
    /// Whether the rule's action is withheld (not run) for this alert, because the series is untrusted.
    pub(crate) is_withheld: bool,
}

/// An alert that has begun to fire or flap, or has ended.
#[derive(Clone, Debug)]
pub struct Transition {
    /// The alert in its new state.
    pub alert: Arc<Alert>,
    /// Why the alert has ended, if it did not recover.
    pub cause: Option<Cause>,
}

impl From<Arc<Alert>> for Transition {
    fn from(alert: Arc<Alert>) -> Transition {
        Transition { alert, cause: None }
    }
}

/// Why an alert ends without a recovery. If you add a variant, also add it to [`Cause::ALL`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The alert's series has ended.
    MissingData,
    /// A node's data has been missing for longer than an alert can be held.
    MissingNode,
    /// The rule matches more series than its limits allow.
    Limit,
    /// The rule was edited.
    RuleChanged,
    /// The rule was removed or disabled.
    RuleRemoved,
    /// The alert's node has a new name.
    NodeRenamed,
    /// The alert's node was reinstalled, and has a new ID.
    NodeReinstalled,
    /// An administrator made the cluster forget the alert's node.
    NodeForgotten,
    /// The membership of the alert's node was revoked.
    NodeRevoked,
    /// The alert's node is no longer in the cluster table.
    NodeUnlisted,
}

impl Cause {
    /// All variants.
    pub const ALL: [Cause; 10] = [
        Cause::MissingData,
        Cause::MissingNode,
        Cause::Limit,
        Cause::RuleChanged,
        Cause::RuleRemoved,
        Cause::NodeRenamed,
        Cause::NodeReinstalled,
        Cause::NodeForgotten,
        Cause::NodeRevoked,
        Cause::NodeUnlisted,
    ];

    /// Returns the text that completes the phrase "closed because" in an alert's message. The alert log stores a cause
    /// as this text, so the wording must not change.
    pub fn reason(self) -> &'static str {
        match self {
            Cause::MissingData => "its data is missing",
            Cause::MissingNode => "the data of a node is missing",
            Cause::Limit => "its rule matches too many series",
            Cause::RuleChanged => "its rule was changed",
            Cause::RuleRemoved => "its rule was removed",
            Cause::NodeRenamed => "its node was renamed",
            Cause::NodeReinstalled => "its node was reinstalled",
            Cause::NodeForgotten => "its node was forgotten",
            Cause::NodeRevoked => "its node was revoked",
            Cause::NodeUnlisted => "its node is no longer listed",
        }
    }
}

/// Returns the labels that identify a series across evaluations. Node labels are left out, so that an alert continues
/// when its node is relabelled.
pub(crate) fn series_identity(eval: &EvalContext<'_>, labels: &LabelSet) -> LabelSet {
    let attached = labelling_node(eval, labels)
        .map(|node| node.record.target_labels())
        .unwrap_or_default();
    let is_own = |&(name, value): &(&str, &str)| {
        !value.is_empty()
            && (eval.rule.keeps_names() || name != NAME_LABEL)
            && attached.get(name) != Some(value)
    };
    let mut identity = labels.clone();
    if !labels.iter().all(|pair| is_own(&pair)) {
        identity.retain(|name, value| is_own(&(name, value)));
    }
    identity
}

/// Returns the labels that identify the alert of a result. If a label template of the rule uses `$value` or is
/// deferred, they include a hash of the expanded labels. A changed label then makes a new alert, as in Prometheus.
pub(crate) fn identity(eval: &EvalContext<'_>, element: &Element) -> LabelSet {
    let mut labels = series_identity(eval, &element.labels);
    let templates = &eval.rule.rule().labels;
    if templates.values().any(|text| {
        text.contains("$value") || text.contains(".Value") || is_deferred(eval.rule, text)
    }) {
        let computed =
            Expander::new(eval, &labels, element).values(eval.rule, templates, MESSAGE_BYTES_MAX);
        labels.insert(COMPUTED_LABEL, &stable_hash(computed.values()).to_string());
    }
    labels
}

/// Converts the labels that identify an alert ([`identity`]) to those that identify its series ([`series_identity`]),
/// by removing the hash of the rule's expanded labels.
pub(crate) fn series_of(identity: &LabelSet) -> LabelSet {
    let mut labels = identity.clone();
    labels.remove(COMPUTED_LABEL);
    labels
}

/// Returns an alert's ID: a hash of the rule's name and of `labels`, which are the alert's [`identity`].
pub(crate) fn id(rule: &CompiledRule, labels: &LabelSet) -> String {
    let identity = labels.iter().flat_map(|(name, value)| [name, value]);
    let hash = stable_hash(std::iter::once(rule.name()).chain(identity));
    format!("{hash:016x}")
}

/// Estimates the memory that tracking one alert of `rule` takes, in bytes. `series` has the labels of the alert's
/// series.
pub(crate) fn memory_bytes(rule: &CompiledRule, series: &LabelSet) -> usize {
    let rule = rule.rule();
    let text = series.memory_bytes();
    let templates = rule.labels.values().chain(rule.annotations.values());
    let expanded = templates.map(|one| LABEL_BYTES + (one.len() + text).min(ANNOTATION_BYTES_MAX));
    // `text` counts four times, because the tracker keeps four copies of the series' labels: in the alert, in its map
    // key, for the operand's series and in the last query result.
    let tracked = ALERT_BYTES + LABEL_BYTES * series.len() + 4 * text + expanded.sum::<usize>();
    // The alert is also copied into an event that waits to be stored, and into each list of alerts. The daemon's
    // margin covers those copies only if the labels are of a usual size.
    let excess = (LABEL_BYTES * series.len() + text).saturating_sub(USUAL_LABELS_BYTES);
    tracked + 2 * excess
}

/// Builds a pending alert for `occurrence`. The caller must set the fields `since` and `producer`.
pub(crate) fn alert(eval: &EvalContext<'_>, occurrence: Occurrence<'_>) -> Alert {
    let EvalContext { snapshot, rule, .. } = eval;
    let Element { value, unit, .. } = *occurrence.element;
    let labels = &series_of(occurrence.labels);
    let instance = labels.get(INSTANCE).unwrap_or_default();
    let expander = Expander::new(eval, labels, occurrence.element);

    let is_local = rule.scope() == Scope::Local && instance == snapshot.name;
    let usage = snapshot.usage.filter(|_| is_local);
    let annotations = expander.values(rule, &rule.rule().annotations, ANNOTATION_BYTES_MAX);
    let advice = match (&*rule.rule().advice, annotations.get("description")) {
        _ if occurrence.is_withheld && rule.has_action() => ACTION_WITHHELD,
        ("", Some(description)) => description,
        (advice, _) => advice,
    };
    let mut own_labels = expander.values(rule, &rule.rule().labels, MESSAGE_BYTES_MAX);
    own_labels.retain(|name, value| {
        name != "severity" || !value.is_empty() || rule.rule().group.is_some()
    });
    let mut alert = Alert {
        id: id(rule, occurrence.labels),
        name: rule.alert_name().into(),
        node: instance.into(),
        severity: severity_of_alert(rule, &own_labels),
        hold: rule.rule().for_duration.get().as_secs_f64(),
        labels: alert_labels(rule, &expander.series, own_labels),
        advice: advice.into(),
        annotations,
        // JSON cannot represent infinity or NaN, so omit such a value here. The alert's message can still show it.
        value: Some(value).filter(|value| value.is_finite()),
        unit: Some(unit),
        evidence: AlertEvidence {
            trend: occurrence.trend,
            processes: usage
                .map(|usage| top_processes(usage, rule))
                .unwrap_or_default(),
            metric: rule.charted_metric(),
        },
        ..Alert::default()
    };

    let text = message(rule, &alert, labels, &expander);
    alert.message = truncate(text.trim(), MESSAGE_BYTES_MAX).replace(char::is_control, " ");
    alert
}

/// Returns the transition that closes `alert` because of `cause`, or `None` if the alert was not firing.
pub(crate) fn close(alert: &Alert, cause: Cause) -> Option<Transition> {
    alert.state.is_firing().then(|| {
        let mut closed = alert.clone();
        mark_closed(&mut closed, cause.reason());
        Transition {
            alert: Arc::new(closed),
            cause: Some(cause),
        }
    })
}

/// Marks `alert` as ended without a recovery: sets its state to resolved, and adds `reason` to its message and
/// annotations. `reason` must complete the phrase "closed because".
pub fn mark_closed(alert: &mut Alert, reason: &str) {
    let reason = truncate(reason, CONDITION_BYTES_MAX).replace(char::is_control, " ");
    alert.state = AlertState::Resolved;
    alert.value = None;
    alert.message += &format!(" (closed because {reason})");
    alert.annotations.insert(CLOSED_BECAUSE.into(), reason);
}

/// Returns the member whose node labels are attached to the series with `labels`, unless the rule ignores daemons.
fn labelling_node<'a>(eval: &'a EvalContext<'_>, labels: &LabelSet) -> Option<&'a NodeEntry> {
    eval.member(labels.get(INSTANCE)?)
        .filter(|_| !eval.rule.ignores_daemons())
}

/// Returns the series' `labels` together with the node labels of the member that the series is about. If both have a
/// label of the same name, the series' value wins.
fn series_labels(eval: &EvalContext<'_>, labels: &LabelSet) -> Labels {
    let mut all = Labels::new();
    if let Some(node) = labelling_node(eval, labels) {
        all = node.record.target_labels().to_map();
        if eval.rule.rule().group.is_none() {
            all.insert("zone".into(), node.record.zone.to_string());
        }
    }
    all.extend(labels.to_map());
    all
}

/// Returns the severity of one alert. If the rule's label `severity` is a template, the expanded value in `own_labels`
/// decides. Otherwise the rule's field `severity` does.
fn severity_of_alert(rule: &CompiledRule, own_labels: &Labels) -> peermon_api::AlertSeverity {
    let template = rule.rule().labels.get("severity");
    match own_labels.get("severity") {
        Some(value) if template != Some(value) => severity(value),
        _ => rule.rule().severity,
    }
}

/// Returns all labels of an alert. `series` has the labels of the alert's series. `own` has the rule's `labels` with
/// their templates expanded, which override those in `series`. Also sets `alertname` and, for a native alert, `node`
/// and `severity`.
fn alert_labels(rule: &CompiledRule, series: &Labels, own: Labels) -> Labels {
    // A rule with a `group` comes from a Prometheus file. Its alerts get no automatic `node` or `severity` label,
    // because the routes written for that file expect exactly the labels that Prometheus would set.
    let is_from_prometheus = rule.rule().group.is_some();
    let mut labels = Labels::new();
    for (name, value) in series {
        let mut name = name.clone();
        if OWN_LABELS.contains(&name.as_str()) && !is_from_prometheus {
            while series.contains_key(&name) {
                name.insert_str(0, "exported_");
            }
        }
        labels.insert(name, value.clone());
    }
    if !is_from_prometheus {
        labels.insert("severity".into(), rule.rule().severity.name().into());
    }
    labels.extend(own);
    labels.insert("alertname".into(), rule.alert_name().into());
    if !is_from_prometheus {
        let instance = series.get(INSTANCE).cloned();
        labels.insert("node".into(), instance.unwrap_or_default());
    }
    labels.retain(|_, value| !value.is_empty());
    labels
}

/// Returns the rule's expanded `message`. If that is missing, blank or fails to expand, returns the annotation
/// `summary`, or else a text that quotes `when`. If the expansion failed, its error is appended to that fallback.
/// `series` has the labels of the alert's series, which the text that quotes `when` lists.
fn message(rule: &CompiledRule, alert: &Alert, series: &LabelSet, expander: &Expander) -> String {
    let expanded = rule
        .rule()
        .message
        .as_ref()
        .map(|text| expander.expand(rule, text, &alert.labels));
    let suffix = match expanded {
        Some(Ok(text)) if !text.trim().is_empty() => return text,
        Some(Err(error)) => format!(" <error expanding template: {error}>"),
        _ => String::new(),
    };
    match alert.annotations.get("summary") {
        Some(summary) if !summary.trim().is_empty() => format!("{summary}{suffix}"),
        _ => default_message(&rule.rule().when, series) + &suffix,
    }
}

/// Expands the templates of one alert.
#[derive(Clone, Debug)]
pub(crate) struct Expander {
    /// The labels of the alert's series, including the node labels of the member that the series is about.
    series: Labels,
    /// The value of `$labels` in templates.
    variables: Labels,
    value: f64,
    context: template::Context,
    pub(crate) texts: Option<Arc<Texts>>,
}

impl Expander {
    pub(crate) fn new(eval: &EvalContext<'_>, labels: &LabelSet, element: &Element) -> Expander {
        let instance = labels.get(INSTANCE).unwrap_or_default();
        let series = series_labels(eval, labels);
        let mut variables = series.clone();
        variables.extend(
            element
                .labels
                .get(NAME_LABEL)
                .map(|name| (NAME_LABEL.into(), name.into())),
        );
        if eval.rule.rule().group.is_none() {
            variables.entry("node".into()).or_insert(instance.into());
        }
        let (problem, next_step) = explain(eval, labels).unwrap_or_default();
        let context = template::Context {
            problem,
            next_step,
            unit: Some(element.unit),
            unreachable: nodeset::fold(eval.isolated_from.iter().copied()).text,
            ..eval.context.clone()
        };
        Expander {
            series,
            variables,
            value: element.value,
            context,
            texts: element.texts.clone(),
        }
    }

    /// Expands the deferred template `text`. Before passing the rule's `message`, the caller must store the results of
    /// the deferred label templates in `self.texts`, because the message can read those labels.
    pub(crate) fn run_deferred(
        &self,
        rule: &CompiledRule,
        text: &str,
        queries: Queries<'_>,
    ) -> Result<String, TemplateError> {
        let labels = match rule.rule().message.as_deref() == Some(text) {
            true => &alert_labels(
                rule,
                &self.series,
                self.values(rule, &rule.rule().labels, MESSAGE_BYTES_MAX),
            ),
            false => &self.variables,
        };
        template::expand_with(text, labels, self.value, &self.context, Some(queries))
    }

    fn expand(
        &self,
        rule: &CompiledRule,
        text: &str,
        labels: &Labels,
    ) -> Result<String, TemplateError> {
        match &self.texts {
            _ if !is_deferred(rule, text) => {
                template::expand_with(text, labels, self.value, &self.context, None)
            }
            Some(texts) => texts
                .get(text)
                .cloned()
                .unwrap_or(Err(TemplateError::Limit)),
            None => Err(TemplateError::Query("it does not run in a replay".into())),
        }
    }

    /// Returns the expanded value of each of `templates` (a rule's labels or annotations), truncated to `bytes_max`
    /// bytes. A template that fails gets the error text as its value, as in Prometheus.
    fn values(&self, rule: &CompiledRule, templates: &Labels, bytes_max: usize) -> Labels {
        let mut expanded = Labels::new();
        for (name, text) in templates {
            let text = self
                .expand(rule, text, &self.variables)
                .unwrap_or_else(|error| format!("<error expanding template: {error}>"));
            expanded.insert(name.clone(), truncate(&text, bytes_max).into());
        }
        expanded
    }
}

fn is_deferred(rule: &CompiledRule, text: &str) -> bool {
    rule.deferred_templates()
        .iter()
        .any(|deferred| **deferred == *text)
}

/// Returns the template variables `$problem` and `$nextStep` for the probe, fault or component that `labels` name.
fn explain(eval: &EvalContext<'_>, labels: &LabelSet) -> Option<(String, String)> {
    let snapshot = eval.snapshot;
    let instance = labels.get(INSTANCE);
    if let Some(probe) = labels.get(PROBE_LABEL) {
        let node = match instance {
            Some(name) => Some(eval.member(name)?),
            None => None,
        };
        return Some((probes::describe(snapshot, node, probe), String::new()));
    }

    let component = labels
        .get("component")
        .filter(|_| instance == Some(snapshot.name))?;
    let fault = snapshot.faults.iter().find(|fault| {
        fault.component == component
            && labels.get("kind") == Some(&*fault.kind)
            && labels.get("device").unwrap_or_default() == fault.device
    });
    Some(match fault {
        Some(fault) => (fault.reason.clone(), fault.next_step.clone()),
        None => (snapshot.problems?.get(component)?.clone(), String::new()),
    })
}

/// Returns the message for an alert whose rule supplies none, such as `errors > 0 on node7, job=web`. `condition` is
/// the text of the rule's `when`, and `labels` are those of the alert's series.
fn default_message(condition: &str, labels: &LabelSet) -> String {
    let mut text = truncate(condition, CONDITION_BYTES_MAX).to_string();
    if text.len() < condition.len() {
        text += "...";
    }
    if let Some(instance) = labels.get(INSTANCE) {
        text += &format!(" on {instance}");
    }
    text.extend(labels.iter().filter_map(|label| match label {
        (INSTANCE, _) | (JOB, NODE_JOB) => None,
        (NAME_LABEL, name) => Some(format!(", {}", short_name(name))),
        (name, value) => Some(format!(", {name}={value}")),
    }));
    text
}

pub(crate) fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

/// Returns one line for each of the top processes: by CPU use if the rule selects CPU metrics, and by memory use if it
/// selects memory metrics.
fn top_processes(usage: &Usage, rule: &CompiledRule) -> Vec<String> {
    let selectors = rule.when().query.selectors().into_iter();
    let names = Vec::from_iter(selectors.filter_map(|selector| selector.name()));
    let is_about = |parts: &[&str]| {
        names
            .iter()
            .any(|name| parts.iter().any(|part| name.starts_with(part)))
    };

    let mut processes = Vec::from_iter(&usage.processes);
    let by_cpu = if is_about(CPU_METRICS) {
        TOP_PROCESSES
    } else {
        0
    };
    let by_memory = if is_about(MEMORY_METRICS) {
        TOP_PROCESSES
    } else {
        0
    };
    if let Some(others) = processes.get_mut(by_cpu..) {
        others.sort_by_key(|process| std::cmp::Reverse(process.memory));
    }

    let lines = processes.iter().take(by_cpu + by_memory).map(|process| {
        format!(
            "{} (PID {}{}{}): {} CPU, {}",
            process
                .command
                .as_deref()
                .unwrap_or("process")
                .replace(char::is_control, " "),
            process.pid,
            process
                .user
                .as_ref()
                .map(|user| format!(", {user}"))
                .unwrap_or_default(),
            process
                .workload
                .as_ref()
                .filter(|workload| workload.kind != WorkloadKind::User)
                .map(|workload| format!(", {workload}"))
                .unwrap_or_default(),
            process.cpu.map_or("unknown".into(), units::percent),
            units::bytes(process.memory as f64),
        )
    });
    lines.collect()
}
