//! What a daemon does if some input has killed it after all.

use super::sources::{exporter, serve};
use crate::alerts::fixture::Lab;
use anyhow::{Context, Result, ensure};
use peermon_testbed::eventually;

#[test]
#[ignore = "system: restarts a daemon six times"]
fn repeated_deaths_lead_to_a_start_that_alerts_can_be_repaired_and_deletes_nothing() -> Result<()> {
    let mut lab = Lab::start(1)?;
    lab.add_webhook("--group-wait 0")?;
    lab.shell(
        0,
        "alert rule add safe --when 'peermon_problem{component=\"safe-mode\"}'",
    )?;
    for name in ["kept", "fatal"] {
        let address = exporter(1, |_| format!("{name} 4711\n"))?;
        lab.shell(
            0,
            &format!("source add prometheus http://{address}/ --name {name} --interval 1s"),
        )?;
        lab.expect(0, &format!("query {name} --json"), "4711")?;
    }
    let targets = serde_json::json!([{"targets": [exporter(1, |_| "found 1\n".into())?]}]);
    let discovery = serve(
        format!("HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{targets}").into(),
    )?;
    let job = format!(
        "scrape_configs: [{{job_name: found, scrape_interval: 1s, http_sd_configs: [{{url: 'http://{discovery}/'}}]}}]"
    );
    lab.shell(0, &format!("import {}", lab.write("job.yml", &job)?))?;
    lab.shell(0, "alert rule add found --when 'found > 0'")?;
    eventually("the alert", || {
        lab.messages("found").pop().context("no message")
    })?;
    lab.daemons[0].stop()?;
    for deaths in 0..=5 {
        lab.daemons[0].restart()?;
        lab.daemons[0].wait_until_ready()?;
        ensure!(
            lab.shell(0, "status")?.contains("safe-mode") == (deaths == 5),
            "after {deaths} deaths"
        );
        if deaths < 5 {
            lab.daemons[0].kill()?;
        }
    }

    lab.expect_messages("safe", &[("FIRING", "n0")])?;
    lab.expect(0, "query node_load1", "n0")?;
    let heartbeat = peermon_testbed::Webhook::start()?;
    let url = heartbeat.url("");
    lab.shell(0, &format!("alert receiver add beat --heartbeat {url}"))?;
    let address = lab.daemons[0].spec().http.context("no HTTP address")?;
    let readiness = peermon_testbed::http_body(address, "/readyz");
    ensure!(!readiness.is_ok_and(|body| body == "ok\n"), "it is ready");
    lab.expect(0, "query 'max_over_time(kept[1h])' 2>&1 | cat", "safe mode")?;
    ensure!(
        !lab.shell(0, "metrics --json")?.contains("\"fatal\""),
        "a source runs"
    );
    lab.shell(0, "source remove fatal")?;
    // This rule fires only once the daemon has evaluated rules for seven intervals of 5 s. The discovered
    // target's alert must stay open through all of them.
    lab.shell(
        0,
        "alert rule add still-safe --when 'peermon_problem{component=\"safe-mode\"}' --for 35s",
    )?;
    lab.expect_messages("still-safe", &[("FIRING", "n0")])?;
    ensure!(
        lab.messages("found").len() == 1,
        "{:?}",
        lab.messages("found")
    );
    ensure!(heartbeat.requests().is_empty(), "the heartbeat goes on");

    lab.daemons[0].stop()?;
    lab.daemons[0].restart()?;
    lab.expect(0, "query 'max_over_time(fatal[1h])' --json", "4711")?;
    lab.expect(0, "metrics kept --json", "4711")?;
    lab.expect_messages("safe", &[("FIRING", "n0"), ("RESOLVED", "n0")])
}
