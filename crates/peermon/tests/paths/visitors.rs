//! `peermon path URL`, run on host B by a user without privileges or a daemon.
//!
//! Only findings that do not depend on timing are checked, so that these pass on a busy machine.

use super::fixture::{A, B, BINARY, Lab, link};
use anyhow::{Result, ensure};
use peermon_diagnosis::Direction::{self, Forward, Reverse};
use peermon_diagnosis::{Report, export};
use peermon_testbed::stdout;
use std::fs::File;

const SHORT: &str = "path.max_duration = '1s'";

#[test]
#[ignore = "system: needs network namespaces"]
fn visitor_behind_nat_and_a_firewall_gets_every_measurement() -> Result<()> {
    link(20, 0).config(SHORT).run(|lab| {
        hide_visitor(lab)?;
        let report = visit(lab, &[])?;

        let path = &report.measurements;
        let has_legs = [&path.forward, &path.reverse].iter().all(|leg| {
            let route = leg.route.as_ref();
            route.is_some_and(|route| route.mtu == Some(1500) && route.hops.len() == 1)
                && leg.overload.is_some()
                && leg.bidirectional.is_some()
        });
        let has_hosts = [&path.a, &path.b].iter().all(|host| {
            host.facts.mtu == Some(1500) && host.usage["tcp_forward"].count("rx_bytes") > 0.0
        });
        let has_loss = path
            .latency
            .as_ref()
            .is_some_and(|idle| idle.loss_direction_known);
        ensure!(has_legs && has_hosts && has_loss, export::text(&report));
        ensure!(
            directions(&report, "blocked_port").is_empty(),
            export::text(&report)
        );
        check(&report, "nat", &[Some(Reverse)])
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn visitor_finds_a_black_hole_in_each_direction() -> Result<()> {
    link(20, 0).ipv6().config(SHORT).run(|lab| {
        hide_visitor(lab)?;
        lab.drop_from(A, "meta length > 600")?;
        lab.drop_from(B, "meta length > 1400")?;
        check(
            &visit(lab, &["--quick"])?,
            "mtu_black_hole",
            &[Some(Forward), Some(Reverse)],
        )
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn visitor_without_udp_is_told_so_and_still_measures_tcp() -> Result<()> {
    link(20, 0).config(SHORT).run(|lab| {
        lab.drop_from(B, "udp dport 19814")?;
        lab.drop_from(A, "meta length > 1400")?;
        let report = visit(lab, &["--quick"])?;
        check(&report, "blocked_port", &[None])?;
        check(&report, "mtu_black_hole", &[Some(Forward)])
    })
}

/// Puts B behind NAT, and a firewall that admits only replies.
fn hide_visitor(lab: &Lab) -> Result<()> {
    lab.path.masquerade(B)?;
    lab.drop_from(A, "ct state new")
}

fn visit(lab: &Lab, options: &[&str]) -> Result<Report> {
    let url = lab.cli(A, "path ticket")?;
    let mut command = lab.path.hosts[B].command("setpriv");
    // The user may be unable to enter the build directory, but can run a file that is already open.
    command
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .args(["/proc/self/fd/0", "path", url.trim(), "--json"])
        .args(options)
        .stdin(File::open(BINARY)?);
    Ok(serde_json::from_str(&stdout(&mut command)?)?)
}

fn directions(report: &Report, rule: &str) -> Vec<Option<Direction>> {
    let findings = report
        .findings
        .iter()
        .filter(|finding| finding.rule == rule);
    findings.map(|finding| finding.direction).collect()
}

fn check(report: &Report, rule: &str, expected: &[Option<Direction>]) -> Result<()> {
    let found = directions(report, rule);
    let is_same = found.len() == expected.len() && expected.iter().all(|it| found.contains(it));
    ensure!(is_same, export::text(report));
    Ok(())
}
