//! Checks rules and receivers before they are stored.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::configuration::settings::SECRET;
use crate::evaluation::metrics;
use crate::notify::ReceiverError;
use peermon_alert::prometheus::severity_mistake;
use peermon_alert::{
    AlertRule, CompiledRule, MEMBER_METRICS, Routing, RuleError, RuleMistake, check_name,
    default_rules,
};
use peermon_model::input::LabelNames;
use peermon_model::names::{self, INSTANCE, JOB, PUSHED_BY, Quoted};
use peermon_model::{LabelSet, Labels, Point, Registry, Selector};
use peermon_promql::Query;
use peermon_runtime::{Context, NodeSelector};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

/// Every alert carries a copy of its rule's advice and labels.
const LABEL_BYTES_MAX: usize = 1_024;
/// It also carries the annotations.
const ANNOTATION_BYTES_MAX: usize = 4_096;
/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const KEEPALIVE: Duration = Duration::from_mins(1);
/// An alert gets these labels after those of its rule.
const ALERT_LABELS: LabelNames = LabelNames {
    reserved: &["alertname", "node"],
    ..LabelNames::ANY
};

/// Compiles a rule, and warns about misspelt names and ignored series.
pub(crate) fn rule(
    cx: &Context,
    name: &str,
    rule: &AlertRule,
    warnings: &mut Vec<String>,
) -> Result<CompiledRule, RuleError> {
    let builtin = cx.bus.builtin();
    let compiled = check_rule(name, rule, builtin)?;

    let mut found = BTreeSet::new();
    for (_, query) in queries(rule) {
        let selectors = query.selectors().into_iter();
        found.extend(selectors.filter_map(|selector| describe_ignored(cx, name, selector)));
        found.extend(misspelt_label(cx, &query).map(|cause| format!("rule {name}: {cause}")));
    }
    let exists = |selector: &Selector| !cx.bus.select(std::slice::from_ref(selector)).is_empty();
    if let Some(error) = find_misspelling(name, rule, builtin, &exists) {
        // Prometheus accepts any name, so its rule files must not fail here.
        if rule.group.is_none() {
            return Err(error);
        }
        found.insert(error.to_string());
    }
    found.extend(severity_mistake(rule).map(|cause| format!("rule {name}: {cause}")));
    warnings.extend(found);
    Ok(compiled)
}

/// Finds the first mistake that leaves a rule valid: a metric that is one keystroke away from one of
/// `builtin` unless its selector `exists`, a threshold that does not suit its metric, or a malformed or
/// reserved label name. The daemon refuses such a rule if it is not from a Prometheus rule file.
pub fn find_misspelling(
    name: &str,
    rule: &AlertRule,
    builtin: &Registry,
    exists: &dyn Fn(&Selector) -> bool,
) -> Option<RuleError> {
    let mistake = |field, cause| RuleError::new(name, Some(field), cause);
    for (field, query) in queries(rule) {
        for selector in query.selectors() {
            if let Some(metric) = selector.name().filter(|name| !is_declared(builtin, name))
                && let Some(error) = misspelling(builtin, &query, metric)
                && !exists(selector)
            {
                return Some(mistake(field, error.into()));
            }
        }
        if let Some(cause) = query
            .constant_outcome(builtin)
            .filter(|_| rule.record.is_none() && rule.enabled)
        {
            return Some(mistake(field, RuleMistake::Invalid(cause)));
        }
        if let Some(error) = query.out_of_range(builtin) {
            return Some(mistake(field, error.into()));
        }
    }

    let allowed = if rule.record.is_some() {
        LabelNames::ANY
    } else if rule.group.is_some() {
        // A Prometheus rule keeps its own `node`.
        LabelNames {
            reserved: &["alertname"],
            ..LabelNames::ANY
        }
    } else {
        ALERT_LABELS
    };
    let error = rule
        .labels
        .keys()
        .find_map(|label| allowed.check(label).err())?;
    Some(mistake("labels", error.into()))
}

/// Describes a label in a query that its series lack on this node, and that is close to one they have.
fn misspelt_label(cx: &Context, query: &Query) -> Option<String> {
    let used = query.label_names();
    if used.is_empty() {
        return None;
    }
    let names = Vec::from_iter(query.selectors().into_iter().filter_map(Selector::name));
    let points = cx.bus.select(&Vec::from_iter(
        names.iter().map(|name| Selector::named(name)),
    ));
    let table = cx.host.table();
    let of_nodes = Vec::from_iter(table.nodes.iter().map(|node| node.record.target_labels()));

    let mut known = BTreeSet::from([INSTANCE, JOB, PUSHED_BY, "zone"]);
    known.extend(
        points
            .iter()
            .flat_map(|point| point.series.key.labels.keys()),
    );
    known.extend(of_nodes.iter().flat_map(LabelSet::keys));
    for metric in names.iter().filter_map(|name| cx.bus.builtin().find(name)) {
        known.extend(metric.labels.iter().map(|label| &**label));
    }
    used.into_iter().find_map(|label| {
        let intended = peermon_expr::mistyped(label, known.iter().copied())?;
        Some(format!(
            "found no series with the label {label}; did you mean {intended}?"
        ))
    })
}

/// Returns the valid queries of a rule as they were written, with the names of their fields.
fn queries(rule: &AlertRule) -> impl Iterator<Item = (&'static str, Query)> {
    let fields = [("when", Some(&rule.when)), ("clear", rule.clear.as_ref())];
    fields
        .into_iter()
        .filter_map(|(field, text)| Some((field, Query::parse(text?).ok()?)))
}

/// Compiles a rule after the checks that need no daemon. The client and the daemon both use it, so
/// they accept the same rules. A default rule that is only being disabled needs no query.
///
/// # Errors
///
/// Fails if the rule or its name is invalid, if its texts are too long, or if it records one of
/// the metrics in `builtin`.
pub fn check_rule(
    name: &str,
    rule: &AlertRule,
    builtin: &Registry,
) -> Result<CompiledRule, RuleError> {
    let error = |cause| RuleError::new(name, None, cause);
    check_name(name).map_err(|cause| error(cause.into()))?;
    let rule = &*completed(name, rule);
    if rule.when.is_empty() && !rule.enabled {
        return Err(error(RuleMistake::Invalid(
            "no default rule has this name; check it with `peermon alert rule list`, or add `when`",
        )));
    }

    let bytes = |texts: &Labels| texts.iter().map(|(k, v)| k.len() + v.len()).sum::<usize>();
    if bytes(&rule.labels) + rule.advice.len() > LABEL_BYTES_MAX {
        return Err(error(RuleMistake::LabelsTooLarge(LABEL_BYTES_MAX)));
    }
    if bytes(&rule.annotations) > ANNOTATION_BYTES_MAX {
        return Err(error(RuleMistake::AnnotationsTooLarge(
            ANNOTATION_BYTES_MAX,
        )));
    }
    if let Some(metric) = rule
        .record
        .as_ref()
        .filter(|name| builtin.is_reserved(name))
    {
        return Err(error(RuleMistake::ReservedMetric(metric.clone())));
    }
    CompiledRule::new(name, rule)
}

/// Gives a default rule that is disabled by name alone its definition.
pub(crate) fn completed<'a>(name: &str, rule: &'a AlertRule) -> Cow<'a, AlertRule> {
    if !rule.enabled
        && rule.when.is_empty()
        && let Some(default) = default_rules().remove(name)
    {
        return Cow::Owned(AlertRule {
            enabled: false,
            ..default
        });
    }
    Cow::Borrowed(rule)
}

/// Explains how to select pushed series, if the selector matches only such series and ignores them.
pub(crate) fn describe_ignored(cx: &Context, rule: &str, selector: &Selector) -> Option<String> {
    let points = cx.bus.select(std::slice::from_ref(selector));
    if points.iter().any(|point| is_read(selector, point)) {
        return None;
    }
    let user = points.first()?.series.key.label(PUSHED_BY);
    Some(format!(
        "rule {rule} ignores the series of {selector}, because {user} pushed them and is not an \
         administrator; to use them, write {}",
        with_pushed_by(selector, user)
    ))
}

/// Returns the text of a selector that also requires this value of `pushed_by`.
pub(crate) fn with_pushed_by(selector: &Selector, value: &str) -> String {
    let text = selector.to_string();
    let matcher = format!("{PUSHED_BY}={}", Quoted(value));
    match text.split_once('{') {
        Some((name, rest)) => format!("{name}{{{matcher}, {rest}"),
        None => format!("{text}{{{matcher}}}"),
    }
}

/// Checks a receiver, and that its nodes exist.
pub(crate) fn receiver(
    cx: &Context,
    name: &str,
    receiver: &AlertReceiver,
    templates: &peermon_alert::template::Templates,
) -> Result<(), ReceiverError> {
    check_receiver(name, receiver)?;
    receiver.integration().check(Some(templates))?;
    if let Some(Ok(nodes)) = receiver.nodes.as_deref().map(str::parse::<NodeSelector>) {
        nodes
            .require(&cx.host.table())
            .map_err(ReceiverError::Nodes)?;
    }
    match &receiver.home {
        Some(home)
            if crate::configuration::senders::allowed(receiver, &cx.host.table()).is_empty() =>
        {
            Err(ReceiverError::ExcludedHome(home.clone()))
        }
        _ => Ok(()),
    }
}

/// Makes the checks of a receiver that need no daemon.
///
/// # Errors
///
/// Returns the first mistake, and the next step.
pub fn check_receiver(name: &str, receiver: &AlertReceiver) -> Result<(), ReceiverError> {
    check_name(name)?;
    let local_name = match receiver.kind {
        ReceiverKind::Command => Some(receiver.target.expose()),
        _ => receiver.target.expose().strip_prefix(SECRET),
    };
    match local_name {
        Some(local_name) if check_name(local_name).is_err() => {
            return Err(ReceiverError::Invalid(
                "expected a name from [alerts.commands] or [alerts.secrets]",
            ));
        }
        Some(local_name) if receiver.nodes.is_none() => {
            return Err(ReceiverError::MissingNodes(local_name.into()));
        }
        Some(_) => {}
        None if receiver.target.expose() == crate::notify::HIDDEN => {
            return Err(ReceiverError::Invalid(
                "give the key again; it is never shown",
            ));
        }
        None => drop(receiver.integration().url()?),
    }
    receiver.integration().check(None)?;
    if let Some(link) = &receiver.link {
        ReceiverKind::Webhook
            .parse_url(link)
            .map_err(|error| ReceiverError::Link(Box::new(error)))?;
    }
    if let Some(nodes) = &receiver.nodes {
        nodes
            .parse::<NodeSelector>()
            .map_err(ReceiverError::Nodes)?;
    }

    check_routing(&receiver.routing)?;
    let mut stored = receiver.clone();
    keep_alive(&mut stored);
    crate::editing::mistakes::conflict(&stored)
        .map_or(Ok(()), |conflict| Err(ReceiverError::Invalid(conflict)))
}

fn check_routing(routing: &Routing) -> Result<(), ReceiverError> {
    let allowed = Duration::from_secs(1)..=Duration::from_hours(7 * 24);
    let mut intervals = routing.group_interval.into_iter().chain([routing.repeat]);
    if !intervals.all(|interval| allowed.contains(&interval.get())) {
        return Err(ReceiverError::Invalid(
            "the group interval and the repeat interval must be from 1s to 7d",
        ));
    }
    if routing.group_wait.get() > *allowed.end() {
        return Err(ReceiverError::Invalid("the group wait can be at most 7d"));
    }
    if let Some(label) = routing.matchers.contradiction() {
        return Err(ReceiverError::Contradiction(label.into()));
    }
    let without_route = Routing {
        routed_as: routing.routed_as.clone(),
        send_resolved: routing.send_resolved,
        ..Routing::default()
    };
    if routing.routed_as.is_some() && *routing != without_route {
        return Err(ReceiverError::Invalid(
            "the route tree decides what it gets; leave out matchers, severity and timing",
        ));
    }
    Ok(peermon_alert::routing::check_group_by(&routing.group_by)?)
}

/// Replaces the default repeat interval of a receiver that expects to hear regularly.
pub(crate) fn keep_alive(receiver: &mut AlertReceiver) {
    let is_regular = matches!(
        receiver.kind,
        ReceiverKind::Alertmanager | ReceiverKind::Heartbeat
    );
    if is_regular
        && receiver.routing.routed_as.is_none()
        && receiver.routing.repeat == Routing::default().repeat
    {
        receiver.routing.repeat = KEEPALIVE.into();
    }
}

/// Returns whether a rule reads a series that matches its selector.
fn is_read(selector: &Selector, point: &Point) -> bool {
    selector.mentions(PUSHED_BY) || !point.series.key.labels.contains_key(PUSHED_BY)
}

/// Returns whether peermon itself has a metric with this name.
fn is_declared(builtin: &Registry, name: &str) -> bool {
    let mut own = metrics::ALL.into_iter().chain(MEMBER_METRICS);
    // Default rules read the state of these, even on a node without sources.
    matches!(name, names::UP | "source.up")
        || own.any(|metric| metric.name == name)
        || builtin.find(name).is_some()
}

/// Returns an error if a built-in metric of the same family is one keystroke away from `name`. Any
/// other unknown name may be an application's metric that does not exist yet.
fn misspelling(builtin: &Registry, query: &Query, name: &str) -> Option<peermon_promql::Error> {
    let family = |name| str::split(name, ['.', '_']).next();
    let long = builtin.iter().chain(MEMBER_METRICS);
    let short = names::aliases().map(|(alias, _)| alias);
    let intended = long
        .map(|metric| &*metric.name)
        .chain(short)
        .find(|known| family(*known) == family(name) && strsim::osa_distance(known, name) == 1)?;

    let text = query.to_string();
    let start = text.find(name)?;
    let message = format!("unknown metric {name}");
    let error = peermon_expr::Error::new(&text, start..start + name.len(), message);
    let hint = format!("did you mean {intended}?");
    Some(peermon_promql::Error::Syntax(error.with_hint(hint)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_prometheus_rule_can_set_the_label_node() {
        for group in [None, Some("g".into())] {
            let rule = AlertRule {
                labels: [("node".into(), "n1".into())].into(),
                group,
                ..AlertRule::default()
            };
            let mistake = find_misspelling("a", &rule, &Registry::default(), &|_| true);
            assert_eq!(mistake.is_none(), rule.group.is_some());
        }
    }
}
