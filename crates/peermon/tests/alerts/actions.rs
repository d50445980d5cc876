//! Commands, escalation and drains.

use super::fixture::{BINARY, Lab};
use anyhow::{Context, Result, ensure};
use peermon_testbed::{contains, eventually, free_address};

#[test]
fn command_runs_twice_before_the_node_notifies_and_drains() -> Result<()> {
    let mut lab = Lab::start(0)?;
    let runs = lab.directory().join("runs");
    let script = format!("(echo \"$ALERT_SEQUENCE $ALERT_LABEL_SITE\"; cat) >> {runs:?}");
    lab.add(
        BINARY.as_ref(),
        &format!("alerts.commands.restart = ['sh', '-c', '{script}']"),
    )?;
    lab.add_webhook("--group-wait 0")?;
    lab.shell(0, "alert rule add other --when 'web.up == 0' --run reboot")?;
    let action = "--run restart --attempts 2 --cooldown 2s --escalate --drain";
    lab.shell(
        0,
        &format!("alert rule add web --when 'web.up == 0' {action}"),
    )?;
    lab.shell(0, "push web.up 0 --label 'site=$(id); x'")?;

    lab.expect_messages("web", &[("FIRING", "n0")])?;
    let log = std::fs::read_to_string(&runs)?;
    ensure!(
        log.lines().step_by(2).eq(["1 $(id); x", "2 $(id); x"]),
        "{log}"
    );
    contains(&log, "\"alertname\":\"web\"")?;
    lab.expect(0, "alert history other", "n0 does not allow reboot")?;
    // Only a rule about a resource lists the processes that use it.
    ensure!(!lab.messages("web")[0].to_string().contains("(PID "));
    lab.shell(0, "alert rule add memory --when 'mem.available > 0'")?;
    lab.expect_messages("memory", &[("FIRING", "n0")])?;
    contains(&lab.messages("memory")[0].to_string(), "(PID ")?;

    lab.expect(0, "nodes --json", "alert web")?;
    lab.expect_messages("other", &[("FIRING", "n0")])?;
    lab.shell(0, "drain remove n0")?;
    eventually("the drain to end", || {
        lab.list(0, "nodes")?[0]["drained"]
            .as_null()
            .context("still drained")
    })
}

#[test]
fn listener_cannot_start_an_action_through_a_recording_rule() -> Result<()> {
    let mut lab = Lab::start(0)?;
    let runs = lab.directory().join("runs");
    let statsd = free_address()?;
    let config = format!(
        "alerts.commands.restart = ['touch', {runs:?}]\n\
         source = [{{ kind = 'statsd', target = '{statsd}', interval = '1s' }}]"
    );
    lab.add(BINARY.as_ref(), &config)?;
    lab.write(
        "rules.toml",
        r#"
        [rules.total]
        when = 'sum by (instance) ({__name__=~"errors_.+"})'
        record = 'node:errors:sum'
        interval = '1s'
        [rules.many]
        when = 'node:errors:sum > 10'
        action = { run = 'restart' }
        "#,
    )?;
    lab.shell(0, "import rules.toml")?;
    lab.shell(0, "push errors_web 7")?;
    lab.expect(0, "query 'node:errors:sum * 111'", "777")?;

    let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    eventually("the refused action", || {
        socket.send_to(b"errors_forged:50|g", statsd)?;
        contains(&lab.shell(0, "alert list --json")?, "action was not taken")
    })?;
    ensure!(!runs.exists());
    Ok(())
}
