//! Checks rules and receivers before they are stored.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::settings::SECRET;
use peermon_alert::{AlertRule, CompiledRule, Routing};
use peermon_expr::series::instance_of;
use peermon_model::{Selector, Unit};
use peermon_notify::Envelope;
use peermon_runtime::{Context, NodeSelector};
use std::time::Duration;

const NAME_BYTES_MAX: usize = 64;
/// Every alert carries a copy of its rule's advice and labels.
const ANNOTATION_BYTES_MAX: usize = 1_024;
/// Alertmanager resolves an alert that is not repeated, by default after five minutes.
const KEEPALIVE: Duration = Duration::from_mins(1);
/// Metrics of the default rules that are absent from the bus at times.
const INTERMITTENT: [&str; 5] = [
    "source.up",
    "cluster.isolated",
    "health.problem",
    "clock.skew",
    "alerts.firing",
];

/// Compiles a rule with the units that this node knows, and warns about unknown metrics.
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
        let metric = selector.name();
        if unit(cx, &selector).is_some() || INTERMITTENT.contains(&metric) {
            continue;
        }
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

fn unit(cx: &Context, selector: &Selector) -> Option<Unit> {
    let builtin = cx
        .bus
        .builtin()
        .resolve(selector.name())
        .map(|(metric, _)| metric.unit);
    builtin.or_else(|| {
        let points = cx.bus.latest(std::slice::from_ref(selector));
        let point = points
            .iter()
            .find(|point| instance_of(selector, &point.series.key).is_some())?;
        Some(point.series.unit)
    })
}

/// Returns the built-in metric of the same family that is one keystroke away. Any other unknown
/// name may be an application's metric that does not exist yet.
fn misspelling_of(cx: &Context, name: &str) -> Option<String> {
    let builtin = cx.bus.builtin();
    let mut names = builtin.iter().map(|metric| metric.name.replace("{}", "*"));
    names.find(|known| {
        known.split('.').next() == name.split('.').next()
            && known.matches('*').count() == name.matches('*').count()
            && strsim::osa_distance(known, name) == 1
    })
}
