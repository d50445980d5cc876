//! One notification, whichever machines fail.

use super::fixture::Lab;
use anyhow::{Context, Result, bail, ensure};
use peermon_model::{NodeId, rendezvous};
use peermon_testbed::{contains, eventually, report};
use std::collections::BTreeMap;
use std::time::Instant;

#[test]
fn killed_node_gives_one_message_and_a_quick_restart_none() -> Result<()> {
    let mut lab = Lab::start(5)?;
    let victim = lab.add_webhook("")?;
    let [.., observer, restarted] = alerting_order(&lab)?[..] else {
        bail!("too few nodes");
    };
    let name = format!("n{victim}");

    let killed = Instant::now();
    lab.daemons[victim].kill()?;
    lab.daemons[restarted].kill()?;
    lab.expect(observer, "alert list", &format!("n{restarted} is down"))?;
    lab.daemons[restarted].restart()?;
    lab.expect_messages("node-down", &[("FIRING", &name)])?;
    report(&format!(
        "node-down arrived {:.1?} after kill -9",
        killed.elapsed()
    ));
    lab.expect(
        observer,
        "alert rule test node-down",
        &format!("{name} is down"),
    )?;

    lab.daemons[victim].restart()?;
    lab.expect_messages("node-down", &[("FIRING", &name), ("RESOLVED", &name)])?;
    eventually("the alert's history", || {
        let events = lab.list(observer, "alert history node-down")?;
        let kinds: Vec<_> = events.iter().map(|event| &event["kind"]).collect();
        ensure!(kinds == ["alert.firing", "alert.resolved"], "{events:?}");
        Ok(())
    })
}

/// Returns the indexes of the daemons in the order in which they take on alerting work.
fn alerting_order(lab: &Lab) -> Result<Vec<usize>> {
    let mut indexes = BTreeMap::<NodeId, usize>::new();
    for node in lab.list(0, "nodes")? {
        let index = lab.daemons.iter().position(|d| node["name"] == d.name());
        let id = serde_json::from_value(node["id"].clone())?;
        indexes.insert(id, index.context("an unknown node")?);
    }
    let ranked = rendezvous::rank("alerts", indexes.keys().copied());
    Ok(ranked.iter().map(|id| indexes[id]).collect())
}

#[test]
fn message_outlasts_its_owner_and_a_receiver_outage() -> Result<()> {
    let mut lab = Lab::start(3)?;
    let owner = lab.add_webhook("--group-wait 0 --match alertname=queue")?;
    let source = (owner + 1) % 3;
    lab.webhook.set_failing(true);
    lab.shell(source, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(source, "push app.queue 9")?;
    lab.expect(source, "alert receiver list", "503")?;

    lab.daemons[owner].kill()?;
    let attempts = lab.webhook.requests().len();
    eventually("the takeover", || {
        lab.webhook
            .requests()
            .get(attempts)
            .map(drop)
            .context("no takeover")
    })?;
    lab.webhook.set_failing(false);
    lab.expect_messages("queue", &[("FIRING", &format!("n{source}"))])?;

    let payload = &lab.messages("queue")[0];
    let id = payload["id"].as_str().context("no ID")?;
    // The owner may have been killed between connecting and sending.
    lab.webhook
        .requests()
        .iter()
        .filter(|request| !request.head.is_empty())
        .try_for_each(|request| contains(&request.head, id))?;
    ensure!(
        payload["alerts"][0]["annotations"]["value"] == "9",
        "{payload}"
    );
    Ok(())
}

#[test]
fn state_and_silences_survive_restarting_all_nodes() -> Result<()> {
    let mut lab = Lab::start(3)?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "alert silence queue --nodes n2")?;
    lab.add_webhook("--group-wait 0 --group-by alertname,node")?;
    lab.shell(1, "push app.queue 9")?;
    lab.shell(2, "push app.queue 9")?;
    lab.expect_messages("queue", &[("FIRING", "n1")])?;
    lab.expect(0, "alert list", "silenced by")?;
    let delivered = (0..3).map(|node| (node, r#""sequence":1"#));
    for (node, text) in delivered.chain([(1, "app.queue"), (2, "app.queue")]) {
        let file = lab.daemons[node].state_dir().join("alerts.jsonl");
        eventually("the file", || {
            contains(&std::fs::read_to_string(&file)?, text)
        })?;
    }

    let queue_alerts = |lab: &Lab| -> Result<Vec<_>> {
        Ok(lab
            .list(0, "alert list")?
            .into_iter()
            .filter(|alert| alert["name"] == "queue")
            .collect())
    };
    let before = queue_alerts(&lab)?;
    lab.daemons
        .iter_mut()
        .try_for_each(peermon_testbed::Daemon::kill)?;
    lab.daemons
        .iter_mut()
        .try_for_each(peermon_testbed::Daemon::restart)?;
    lab.converge()?;
    eventually("the same alerts", || {
        (queue_alerts(&lab)? == before)
            .then_some(())
            .context("the alerts changed")
    })?;

    // Had the log been lost, there would be another message about n1.
    let silences = lab.list(1, "alert silence list")?;
    lab.shell(1, &format!("alert silence remove {}", silences[0]["id"]))?;
    lab.expect_messages("queue", &[("FIRING", "n1"), ("FIRING", "n2")])?;
    lab.shell(1, "push app.queue 0")?;
    lab.expect_messages(
        "queue",
        &[("FIRING", "n1"), ("FIRING", "n2"), ("RESOLVED", "n1")],
    )
}

#[test]
fn episode_that_ends_in_an_outage_arrives_with_its_times_and_has_a_story() -> Result<()> {
    let mut lab = Lab::start(2)?;
    lab.add_webhook("--group-wait 0 --match alertname=queue")?;
    lab.webhook.set_failing(true);
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(1, "push app.queue 9")?;
    lab.expect(
        0,
        "alert why queue",
        "could not send a firing alert about n1",
    )?;
    lab.shell(1, "push app.queue 0")?;
    lab.expect(
        0,
        "alert why queue",
        "could not send a resolved alert about n1",
    )?;

    lab.daemons
        .iter_mut()
        .try_for_each(peermon_testbed::Daemon::stop)?;
    let stopped = jiff::Timestamp::now();
    lab.webhook.set_failing(false);
    lab.daemons
        .iter_mut()
        .try_for_each(peermon_testbed::Daemon::restart)?;
    lab.expect_messages("queue", &[("RESOLVED", "n1")])?;
    let end = lab.messages("queue")[0]["alerts"][0]["endsAt"].take();
    ensure!(
        end.as_str().context("no end")?.parse::<jiff::Timestamp>()? <= stopped,
        "{end}"
    );

    lab.expect(
        1,
        "alert why queue --nodes n1",
        "sent a resolved alert about n1",
    )?;
    lab.expect(
        1,
        "alert why queue --nodes n0",
        "No alert is pending or firing",
    )?;
    lab.expect(0, "alert why queue", "fires at once on `app.queue > 5`")?;
    lab.expect(0, "events", "alert.firing")?;
    lab.expect_error("alert why qeueu", "there is no rule")
}
