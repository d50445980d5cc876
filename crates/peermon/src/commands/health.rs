//! `peermon status --health`.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise, seconds};
use owo_colors::Style;
use peermon_api::{Connection, HealthResponse};

/// Prints the probes of `node`, or of this node, and which peers it can reach.
pub(super) fn run(
    node: Option<&str>,
    json: bool,
    service: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let health: HealthResponse = peermon_api::report(service, node)?;
    if json {
        return output.json(&health);
    }

    print_summary(&health, output)?;
    // Gossip problems explain why peers are avoided.
    let status: peermon_api::Status = peermon_api::report(service, node)?;
    for (component, problem) in &status.problems {
        if component.starts_with("gossip.") {
            output.entry("network", problem)?;
        }
    }
    print_probes(&health, output)?;
    print_peers(&health, output)
}

fn print_summary(health: &HealthResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    let screen = output.screen;
    let (status, style) = match health.score {
        score if score <= 0.0 => ("is unhealthy", Style::new().red()),
        score if score < 1.0 && health.reasons.is_empty() => {
            ("is recovering", Style::new().yellow())
        }
        score if score < 1.0 => ("is degraded", Style::new().yellow()),
        _ => ("is healthy", Style::new().green()),
    };
    let name = screen.paint(&sanitise(&health.name), Style::new().bold());
    output.line(&format!(
        "{name} {} (health score {:.0}%)",
        screen.paint(status, style),
        health.score * 100.0
    ))?;

    for reason in &health.reasons {
        output.entry(
            &reason.severity,
            &format!("{}, for {}", reason.text, seconds(reason.seconds)),
        )?;
    }
    if health
        .reasons
        .iter()
        .any(|reason| reason.probe == "hardware")
    {
        let command = format!("see `peermon fault list --nodes {}`", health.name);
        output.entry("next step", &command)?;
    }
    output.entry(
        "outbound",
        &format!(
            "{} of {} peers reachable",
            health.outbound.reachable, health.outbound.total
        ),
    )?;
    output.entry(
        "inbound",
        &format!(
            "reachable from {} of {} peers",
            health.inbound.reachable, health.inbound.total
        ),
    )
}

fn print_probes(health: &HealthResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    if health.probes.is_empty() {
        output.line("")?;
        return output.hint("No self-probes are running.");
    }

    let mut table = Table::new(&[
        Column::text("  PROBE", 255),
        Column::text("TARGET", 230).shrinks_to(12),
        Column::text("LAST 32", 240),
        Column::number("LATENCY", 220),
        Column::text("PROBLEM", 250).wraps_to(20),
    ]);
    for probe in &health.probes {
        let style = if probe.reason.is_some() {
            Style::new().red()
        } else {
            Style::new()
        };
        table.row(vec![
            Cell::new(format!("  {}", probe.probe)),
            Cell::new(probe.instance.as_deref().unwrap_or_default()),
            Cell::new(&probe.history).styled(style),
            Cell::optional(probe.mean_seconds, seconds),
            Cell::new(probe.reason.as_ref().map_or("", |r| &r.text)).styled(style),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

fn print_peers(health: &HealthResponse, output: &mut Output<'_>) -> Result<(), Failure> {
    if health.peers.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&[
        Column::text("  PEER", 255).shrinks_to(12),
        Column::text("LAST 32", 240),
        Column::number("RTT", 235),
        Column::number("REACHABLE", 220),
        Column::text("INBOUND", 225),
        Column::text("PROBLEM", 250).wraps_to(20),
    ]);
    for peer in &health.peers {
        let unreachable = peer.reachable == Some(false);
        let style = if unreachable || peer.mtu_black_hole {
            Style::new().red()
        } else {
            Style::new()
        };
        let problem = match &peer.reason {
            Some(reason) => format!("avoided for {}: {reason}", seconds(peer.seconds)),
            None if peer.mtu_black_hole => {
                "an MTU black hole drops large packets; `peermon path` finds their size".into()
            }
            None => String::new(),
        };
        let inbound = |reachable: bool| if reachable { "ok" } else { "failing" };
        table.row(vec![
            Cell::new(format!("  {}", sanitise(&peer.name))),
            Cell::new(&peer.history).styled(style),
            Cell::optional(peer.rtt_seconds, seconds),
            Cell::new(format!("{:.0}%", peer.reachable_ratio * 100.0)),
            Cell::optional(peer.reaches_local.map(inbound), ToString::to_string),
            Cell::new(problem).styled(style),
        ]);
    }

    output.line("")?;
    table.print(output.out, output.screen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::{FakeService, check_text, terminal};

    fn health(json: bool, screen: Screen) -> String {
        let (out, _, result) = capture(screen, |o| run(None, json, &FakeService::five_nodes(), o));
        result.expect("command succeeds");
        out
    }

    #[test]
    fn output_matches_snapshots() {
        check_text("health_pipe", &health(false, Screen::PIPE));
        check_text("health_80", &health(false, terminal(80)));
    }

    #[test]
    fn json_is_one_object() {
        let v: serde_json::Value = serde_json::from_str(&health(true, Screen::PIPE)).expect("JSON");
        assert_eq!(v["reasons"][0]["severity"], "avoid");
    }
}
