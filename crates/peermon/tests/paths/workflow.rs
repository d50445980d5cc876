//! Safety, stored results, the mesh and `status --doctor`.

use super::fixture::{A, B, Lab, assert_fails, link};
use anyhow::{Context, Result, ensure};
use peermon_api::doctor::DoctorReport;
use peermon_api::{ConnectionExt, Event, Next, State, Subscription, WatchEvents};
use peermon_diagnosis::{Report, Verdict, export};
use peermon_paths::api::*;
use peermon_testbed::{Signal, until, wait_for};
use serde_json::Value;
use std::time::Duration;

#[test]
#[ignore = "system: needs network namespaces"]
fn saturating_test_keeps_nodes_up_and_is_stored() -> Result<()> {
    link(10, 0).config("path.max_duration = '1s'").run(|lab| {
        let report = saturate(lab, "a b --quick --streams 16 --udp-rate 20M")?;

        let leg = &report.measurements.forward;
        let route = leg.route.as_ref().context("no route")?;
        assert_eq!(route.mtu, Some(1500));
        assert_eq!(
            route.hops[0]
                .as_ref()
                .context("no router")?
                .address
                .to_string(),
            "10.77.0.254"
        );
        assert_eq!(
            leg.parallel.as_ref().context("no parallel test")?.streams,
            16
        );
        assert!(report.measurements.b.usage["tcp_forward"].count("rx_bytes") > 1e5);
        check_stored(lab, &report)
    })
}

#[test]
#[ignore = "release/network: slow"]
fn flooding_a_deep_queue_keeps_nodes_up() -> Result<()> {
    link(10, 10).run(|lab| {
        for side in [A, B] {
            lab.path.shape(side, 10, 6000)?;
            lab.sysctl(side, "tcp_congestion_control=reno")?;
        }
        let report = saturate(lab, "a b --duration 8s --streams 16 --udp-rate 300M")?;
        assert_eq!(report.findings[0].rule, "bufferbloat");
        Ok(())
    })
}

/// Runs a test and checks that neither node marked the other as down.
fn saturate(lab: &Lab, arguments: &str) -> Result<Report> {
    let streams = [
        lab.daemons[A].client().subscribe(&WatchEvents {})?,
        lab.daemons[B].client().subscribe(&WatchEvents {})?,
    ];
    let report = lab.test(arguments)?;
    for mut events in streams {
        while let Next::Item(event) = events.next_timeout(Duration::from_millis(100))? {
            assert!(!is_down(&event), "{event:?}");
        }
    }
    Ok(report)
}

fn is_down(event: &Event) -> bool {
    matches!(
        event,
        Event::Member {
            state: State::Down,
            ..
        }
    )
}

/// Reads a report through the node that did not coordinate the test.
fn check_stored(lab: &Lab, report: &Report) -> Result<()> {
    let id = &report.id;
    until("the test to be listed", || {
        Ok(lab.cli(B, "path list b a")?.contains(id))
    })?;
    assert_eq!(lab.json::<Report>(B, &format!("path show {id}"))?, *report);
    assert_fails(lab.cli(B, "path show 0"), "no path test");

    let rate = report
        .measurements
        .forward
        .throughput()
        .context("no throughput")?;
    let estimate: TransferEstimate = lab.json(B, "path estimate a b --size 500G")?;
    assert_eq!(estimate.min_seconds, 500.0 * 8.0 * 1024f64.powi(3) / rate);
    let results: Value = lab.json(B, &format!("path show {id} --perfsonar"))?;
    assert_eq!(
        results[0]["result"]["summary"]["summary"]["throughput-bits"],
        rate
    );

    let file = lab.daemons[A]
        .state_dir()
        .join("report")
        .display()
        .to_string();
    std::fs::write(
        &file,
        serde_json::to_vec(&Report {
            findings: Vec::new(),
            ..report.clone()
        })?,
    )?;
    assert_eq!(
        lab.json::<Report>(B, &format!("path analyze {file}"))?,
        *report
    );
    lab.cli(
        B,
        &format!("path analyze {file} --anonymize --html {file}.html"),
    )?;
    let page = std::fs::read_to_string(format!("{file}.html"))?;
    assert!(page.contains("host-a to host-b") && !page.contains("10.77."));
    Ok(())
}

#[test]
#[ignore = "system: needs network namespaces"]
fn cancelling_frees_both_ends_and_a_dead_peer_gives_a_partial_report() -> Result<()> {
    link(10, 0).run(|lab| {
        let running = start_transfer(lab, 30.0)?;
        assert_fails(lab.cli(B, "path b a"), "busy with another path test");
        drop(running);
        // Well before the transfer would have ended by itself.
        wait_for("the ports to close", Duration::from_secs(15), || {
            ports_closed(lab).map_err(|error| error.to_string())
        })?;

        interrupt(lab, Signal::KILL)
    })
}

#[test]
#[ignore = "release/network: slow"]
fn frozen_peer_gives_a_partial_report() -> Result<()> {
    link(10, 0).run(|lab| interrupt(lab, Signal::STOP))
}

#[test]
#[ignore = "release/network: slow"]
fn full_test_respects_the_configured_caps() -> Result<()> {
    link(100, 0)
        .config("path.max_rate = '8M'\npath.max_duration = '2s'")
        .run(|lab| {
            assert_fails(lab.test("a b --duration 5s"), "path.max_duration");
            let path = lab.test("a b --rate 1G --udp-rate 1G --disk")?.measurements;
            for leg in [path.forward, path.reverse] {
                for transfer in [leg.tcp, leg.loaded, leg.parallel, leg.bidirectional] {
                    assert!(transfer.context("a sub-test is missing")?.bits_per_second < 9e6);
                }
                assert!(leg.udp.context("no UDP test")?.bits_per_second < 9e6);
            }
            assert!(path.b.disk_read_bits_per_second > Some(0.0));
            Ok(())
        })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn mesh_publishes_latency_and_loss() -> Result<()> {
    link(0, 20).run(|lab| {
        lab.cli(A, "path mesh add pair --interval 1s")?;
        let links = || anyhow::Ok(lab.json::<MeshView>(B, "path mesh")?.links);
        until("both links", || {
            Ok(links()?
                .iter()
                .filter(|link| link.rtt_seconds > Some(0.019))
                .count()
                == 2)
        })?;

        lab.drop_from(A, "udp dport 19813")?;
        until("loss from A only", || {
            Ok(links()?.iter().map(|link| link.loss).eq([1.0, 0.0]))
        })?;
        until("the metric", || {
            Ok(lab
                .cli(
                    B,
                    "history peermon_path_loss_ratio --nodes a --last 1m --raw --json",
                )?
                .contains("\"peer\""))
        })?;

        lab.cli(A, "path mesh remove pair")?;
        until("the ports to close", || ports_closed(lab).map(|()| true))
    })
}

#[test]
#[ignore = "release/network: slow"]
fn zone_mesh_probes_between_zones() -> Result<()> {
    link(0, 0).run(|lab| {
        let b = &mut lab.daemons[B];
        b.stop()?;
        b.configure(&format!("{}zone = 'far'", b.spec().config))?;
        b.restart()?;

        lab.cli(A, "path mesh add sites --zones --interval 1s")?;
        until("a link from each zone", || {
            Ok(lab.json::<MeshView>(A, "path mesh")?.links.len() == 2)
        })
    })
}

#[test]
#[ignore = "system: needs network namespaces"]
fn doctor_prints_fixes_that_work() -> Result<()> {
    link(0, 0).run(|lab| {
        lab.sysctl(B, "tcp_sack=0")?;
        lab.sysctl(B, "tcp_rmem=4096 65536 65536")?;
        lab.shell(
            B,
            &format!(
                "chmod 644 {}/cluster.keys",
                lab.daemons[B].state_dir().display()
            ),
        )?;

        let fix = |name: &str| {
            let report: DoctorReport = lab.json(A, "status b --doctor --rtt 10ms")?;
            anyhow::Ok(
                report
                    .checks
                    .into_iter()
                    .find(|check| check.name == name)
                    .context("no such check")?
                    .fix,
            )
        };
        for name in ["selective ACKs", "receive buffer", "key files"] {
            lab.shell(B, &fix(name)?.context(name)?)?;
            assert_eq!(fix(name)?, None);
        }
        assert_eq!(fix("peer a")?, None);

        let warnings = || {
            let report: DoctorReport = lab.json(B, "status --doctor")?;
            let failed = report.checks.into_iter().filter(|check| !check.ok);
            anyhow::Ok(failed.map(|check| check.name).collect::<Vec<_>>())
        };
        let ports = ["peer port", "path test TCP", "path test UDP"].map(String::from);
        until("open ports", || {
            Ok(!warnings()?.iter().any(|name| ports.contains(name)))
        })?;
        lab.drop_from(A, "meta l4proto tcp tcp flags == syn")?;
        lab.drop_from(A, "udp dport 19813")?;
        until("blocked ports", || Ok(warnings()?.starts_with(&ports)))?;
        lab.drop_from(A, "meta l4proto udp")?;
        until("isolation", || {
            Ok(warnings()?.contains(&"other nodes".into()))
        })
    })
}

fn interrupt(lab: &mut Lab, signal: Signal) -> Result<()> {
    let running = start_transfer(lab, 5.0)?;
    lab.daemons[B].signal(signal)?;
    let Some(Ok(PathEvent::Report(report))) = running.last() else {
        anyhow::bail!("no report")
    };
    ensure!(
        report.partial
            && report.verdict == Verdict::Inconclusive
            && report.measurements.latency.is_some(),
        export::text(&report)
    );
    Ok(())
}

/// Starts a test and waits for its first transfer.
fn start_transfer(lab: &Lab, seconds: f64) -> Result<Subscription<RunPathTest>> {
    let request = RunPathTest {
        a: "a".into(),
        b: "b".into(),
        quick: true,
        duration_seconds: Some(seconds),
        ..RunPathTest::default()
    };
    let mut events = lab.daemons[A].client().subscribe(&request)?;
    events
        .find(|event| match event {
            Ok(PathEvent::Progress { step, .. }) => step.starts_with("TCP"),
            _ => false,
        })
        .context("no transfer")??;
    Ok(events)
}

fn ports_closed(lab: &Lab) -> Result<()> {
    for host in &lab.path.hosts {
        let sockets = host.run(&["ss", "-tuan", "exclude", "time-wait"])?;
        ensure!(!sockets.contains(":19813"), sockets);
    }
    Ok(())
}
