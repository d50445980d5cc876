//! Checks rules and receivers before they are stored.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::metrics;
use crate::settings::SECRET;
use peermon_alert::{AlertRule, CompiledRule, Routing};
use peermon_model::names::{self, NAME_LABEL, PUSHED_BY, Quoted};
use peermon_model::{Point, Selector, Unit};
use peermon_notify::Envelope;
use peermon_runtime::{Context, NodeSelector};
use std::time::Duration;

const NAME_BYTES_MAX: usize = 64;
/// Every alert carries a copy of its rule's advice and labels.
const ANNOTATION_BYTES_MAX: usize = 1_024;
/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const KEEPALIVE: Duration = Duration::from_mins(1);

/// Compiles a rule with the units that this node knows, and warns about selectors that match
/// nothing.
pub(crate) fn rule(
    cx: &Context,
    name: &str,
    rule: &AlertRule,
    warnings: &mut Vec<String>,
) -> Result<CompiledRule, String> {
    check_name(name)?;
    let label_bytes: usize = rule
        .labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    if label_bytes + rule.advice.len() > ANNOTATION_BYTES_MAX {
        return Err(format!(
            "rule {name}: the advice and labels exceed {ANNOTATION_BYTES_MAX} bytes"
        ));
    }

    let compiled = CompiledRule::new(name, rule, &|selector| unit(cx, selector))?;
    for selector in compiled.selectors() {
        // A default rule reads these, even on a node without sources.
        let is_status = matches!(selector.name(), Some(names::UP | "source.up"));
        if is_status || unit(cx, &selector).is_some() {
            continue;
        }
        if let Some(warning) = describe_ignored(cx, name, &selector) {
            warnings.push(warning);
            continue;
        }
        let metric = selector.name().unwrap_or_default();
        if let Some((intended, start)) = misspelling_of(cx, metric).zip(rule.when.find(metric)) {
            let error = peermon_expr::Error::new(
                &rule.when,
                start..start + metric.len(),
                format!("unknown metric {metric}"),
            );
            let error = error.with_hint(format!("did you mean {intended}?"));
            return Err(format!("rule {name}, `when`, {error}"));
        }
        warnings.push(format!(
            "this node has no series {selector}; rule {name} applies wherever one appears"
        ));
    }
    Ok(compiled)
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

/// Checks a receiver, and fills in the defaults that depend on its kind.
pub(crate) fn receiver(
    cx: &Context,
    name: &str,
    receiver: &mut AlertReceiver,
) -> Result<(), String> {
    check_name(name)?;
    let local_name = match receiver.kind {
        ReceiverKind::Command => Some(receiver.target.as_str()),
        _ => receiver.target.strip_prefix(SECRET),
    };
    match local_name {
        Some(local_name) if check_name(local_name).is_err() => {
            return Err("expected a name from [alerts.commands] or [alerts.secrets]".into());
        }
        Some(local_name) if receiver.nodes.is_none() => {
            return Err(format!(
                "say which nodes have {local_name} with --nodes SET or --nodes @all"
            ));
        }
        Some(_) => {}
        None => drop(receiver.kind.parse_url(&receiver.target)?),
    }

    if receiver.kind == ReceiverKind::Smtp {
        Envelope {
            from: receiver.from.clone(),
            to: receiver.to.clone(),
        }
        .check()?;
    }
    if let Some(link) = &receiver.link {
        ReceiverKind::Webhook
            .parse_url(link)
            .map_err(|error| format!("`link`: {error}"))?;
    }
    if let Some(nodes) = &receiver.nodes {
        let nodes = nodes
            .parse::<NodeSelector>()
            .map_err(|error| error.to_string())?;
        nodes
            .require(&cx.host.table())
            .map_err(|error| error.to_string())?;
    }

    let repeat = &mut receiver.routing.repeat;
    if !(Duration::from_secs(1)..=Duration::from_hours(7 * 24)).contains(&repeat.get()) {
        return Err("the repeat interval must be from 1s to 7d".into());
    }
    if matches!(
        receiver.kind,
        ReceiverKind::Alertmanager | ReceiverKind::Heartbeat
    ) && *repeat == Routing::default().repeat
    {
        *repeat = KEEPALIVE.into();
    }
    Ok(())
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "invalid name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` or `.`"
    ))
}

/// Returns whether a rule reads a series that matches its selector.
fn is_read(selector: &Selector, point: &Point) -> bool {
    selector.mentions(PUSHED_BY) || !point.series.key.labels.contains_key(PUSHED_BY)
}

fn unit(cx: &Context, selector: &Selector) -> Option<Unit> {
    let declared = |name: &String| {
        let own = metrics::ALL.into_iter().find(|metric| metric.name == *name);
        Some(own.or_else(|| cx.bus.builtin().find(name))?.unit)
    };
    let names = selector.possible_values(NAME_LABEL).unwrap_or_default();
    names.iter().find_map(declared).or_else(|| {
        let points = cx.bus.select(std::slice::from_ref(selector));
        let point = points.iter().find(|point| is_read(selector, point))?;
        Some(point.series.unit)
    })
}

/// Returns the built-in metric of the same family that is one keystroke away. Any other unknown
/// name may be an application's metric that does not exist yet.
fn misspelling_of(cx: &Context, name: &str) -> Option<&'static str> {
    let family = |name| str::split(name, ['.', '_']).next();
    let long = cx.bus.builtin().iter().map(|metric| &*metric.name);
    let short = names::aliases().map(|(alias, _)| alias);
    long.chain(short)
        .find(|known| family(*known) == family(name) && strsim::osa_distance(known, name) == 1)
}
