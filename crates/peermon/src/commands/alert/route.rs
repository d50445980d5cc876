//! `peermon alert route`.

use crate::Failure;
use crate::output::{Output, format_labels, sanitise};
use owo_colors::Style;
use peermon_alerts::api::{AlertRouteView, AlertRoutes, ListAlertRoutes, Seconds};
use peermon_api::{AlertSeverity, Connection, ConnectionExt};

/// Show the routes, or those that an alert with some labels takes
///
/// The route tree and the inhibition rules come from `peermon import alertmanager.yml`. A receiver
/// from `peermon alert receiver add` has a route of its own.
#[derive(clap::Args, Debug)]
#[command(
    alias = "routes",
    after_help = "\
Examples:
  peermon alert route
  peermon alert route alertname=HostDown severity=critical team=ops"
)]
pub(super) struct Args {
    /// The labels of an alert
    #[arg(value_name = "LABEL=VALUE")]
    labels: Vec<String>,
    /// Print JSON: routes, each with is_taken, and inhibit_rules
    #[arg(long)]
    json: bool,
}

pub(super) fn run(
    args: &Args,
    client: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let labels = (!args.labels.is_empty()).then(|| args.labels.join(","));
    let all = client.call(&ListAlertRoutes { labels })?;
    match &all.labels {
        _ if args.json => output.json(&all),
        _ if all.routes.is_empty() => output.hint(
            "No routes. See `peermon alert receiver add --help` and `peermon import --help`.",
        ),
        _ if all.is_dropped => output.line("alert_relabel_configs drops this alert."),
        Some(labels) => {
            output.line(&sanitise(&format!(
                "An alert with {} goes to:",
                format_labels(labels)
            )))?;
            print_taken(&all, output)
        }
        None => print_all(&all, output),
    }
}

fn print_all(all: &AlertRoutes, output: &mut Output<'_>) -> Result<(), Failure> {
    for (index, route) in all.routes.iter().enumerate() {
        let indent = "  ".repeat(route.depth.unwrap_or_default());
        let receiver = output
            .screen
            .paint(&sanitise(&describe_receiver(route)), Style::new().bold());
        let continues = if route.continues && route.depth.is_some() {
            ", and continue"
        } else {
            ""
        };
        output.line(&format!(
            "{indent}{} -> {receiver}{continues}",
            sanitise(&describe_match(route))
        ))?;

        // A route repeats only what it does not inherit.
        let inherited = parents(&all.routes, index)
            .first()
            .map(|parent| settings(parent));
        let mut own = settings(route);
        own.retain(|text| inherited.as_ref().is_none_or(|all| !all.contains(text)));
        own.extend(times(route));
        if !own.is_empty() {
            let text = output
                .screen
                .paint(&sanitise(&own.join(", ")), Style::new().dimmed());
            output.line(&format!("{indent}    {text}"))?;
        }
    }
    for (index, rule) in all.inhibit_rules.iter().enumerate() {
        let mut text = format!(
            "  {{{}}} mutes {{{}}}",
            rule.source_matchers, rule.target_matchers
        );
        if !rule.equal.is_empty() {
            text += &format!(" with the same {}", rule.equal.join(", "));
        }
        if index == 0 {
            output.line("\nInhibition:")?;
        }
        output.line(&sanitise(&text))?;
    }
    Ok(())
}

fn print_taken(all: &AlertRoutes, output: &mut Output<'_>) -> Result<(), Failure> {
    if all.routes.iter().all(|route| !route.is_taken) {
        return output.line("  no receiver");
    }
    for (index, route) in all
        .routes
        .iter()
        .enumerate()
        .filter(|(_, route)| route.is_taken)
    {
        let parents = parents(&all.routes, index).into_iter().rev().skip(1);
        let path = Vec::from_iter(parents.chain([route]).map(describe_match));
        output.line("")?;
        output.line(
            &output
                .screen
                .paint(&sanitise(&describe_receiver(route)), Style::new().bold()),
        )?;
        for (name, text) in [
            ("Route", path.join(" > ")),
            ("Receivers", route.receivers.join(", ")),
            ("Messages", settings(route).join(", ")),
            ("Times", times(route).join(", ")),
        ] {
            if !text.is_empty() {
                output.line(&sanitise(&format!("  {name:11}{text}")))?;
            }
        }
    }
    Ok(())
}

/// Returns the ancestors of a route, its parent first.
fn parents(routes: &[AlertRouteView], index: usize) -> Vec<&AlertRouteView> {
    let mut depth = routes[index].depth;
    let earlier = routes[..index].iter().rev();
    let is_parent = |route: &&AlertRouteView| {
        let is_higher = route.depth < depth;
        depth = depth.min(route.depth);
        is_higher
    };
    earlier.filter(is_parent).collect()
}

fn describe_match(route: &AlertRouteView) -> String {
    let mut parts = route.matchers.clone();
    if route.severity > AlertSeverity::Info {
        parts.push(format!("{} or worse", route.severity.name()));
    }
    match route.depth {
        Some(0) => "all alerts".into(),
        None if parts.is_empty() => "all alerts".into(),
        _ if parts.is_empty() => "any".into(),
        _ => parts.join(", "),
    }
}

fn describe_receiver(route: &AlertRouteView) -> String {
    let remark = match route.depth {
        None => " (its own route)",
        _ if route.receivers.is_empty() => " (discards)",
        _ => "",
    };
    format!("{}{remark}", route.receiver)
}

fn settings(route: &AlertRouteView) -> Vec<String> {
    let time = |name, seconds: Seconds| {
        let whole = seconds.get().as_secs();
        let units = [(86_400, "d"), (3_600, "h"), (60, "m")];
        let unit = units
            .into_iter()
            .find(|(size, _)| whole > 0 && whole.is_multiple_of(*size));
        let (size, unit) = unit.unwrap_or((1, "s"));
        format!("{name} {}{unit}", seconds.get().as_secs_f64() / size as f64)
    };
    vec![
        format!("group_by [{}]", route.group_by.join(", ")),
        time("wait", route.group_wait),
        time("interval", route.group_interval),
        time("repeat", route.repeat_interval),
    ]
}

fn times(route: &AlertRouteView) -> Vec<String> {
    let lists = [
        ("not during", &route.mute_time_intervals),
        ("only during", &route.active_time_intervals),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let texts = lists.map(|(start, names)| format!("{start} {}", names.join(" or ")));
    texts
        .chain(route.muted.as_ref().map(|_| "muted now".into()))
        .collect()
}
