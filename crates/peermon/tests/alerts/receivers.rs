//! Each kind of receiver.

use super::fixture::{BINARY, Lab};
use anyhow::{Result, ensure};
use peermon_testbed::{
    Listen, Process, ReferenceServer, contains, eventually, free_address, http_get,
    require_program, skip,
};
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
#[ignore = "system: needs aiosmtpd and OpenSSL"]
fn mail_server_accepts_messages_over_tls_with_a_password() -> Result<()> {
    let python = || Command::new("/usr/bin/python3");
    let has_server = python()
        .args(["-c", "import aiosmtpd"])
        .status()
        .is_ok_and(|status| status.success());
    let Some(openssl) = require_program("openssl", "openssl").filter(|_| has_server) else {
        skip("install python3-aiosmtpd and openssl");
        return Ok(());
    };
    let mut lab = Lab::start(0)?;
    let request = "req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=test \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    ensure!(
        Command::new(openssl)
            .args(request.split(' '))
            .current_dir(lab.directory())
            .output()?
            .status
            .success()
    );
    let starttls = free_address()?;
    let tls = free_address()?;
    let ports = [starttls, tls].map(|address| address.port().to_string());
    let _server = Process::spawn(
        python()
            .current_dir(lab.directory())
            .stderr(Stdio::null())
            .args(["-c", include_str!("smtp_server.py")])
            .args(ports),
    )?;

    let secret = lab.write("mail.url", &format!("smtp://ops:hunter2@{starttls}\n"))?;
    let wrapper = format!("SSL_CERT_FILE={:?} exec \"$@\"", lab.path("cert.pem"));
    lab.add_wrapped(
        &wrapper,
        &format!("log.level = 'debug'\nalerts.secrets.mail = {secret:?}"),
    )?;
    for (name, url) in [
        ("file", "secret:mail --nodes n0 --to gone@x.test".into()),
        ("tls", format!("smtps://ops:hunter2@{tls}")),
        ("wrong", format!("smtp://ops:hunter3@{starttls}")),
        (
            "untrusted",
            format!("smtps://ops:hunter2@localhost:{}", tls.port()),
        ),
    ] {
        lab.shell(
            0,
            &format!("alert receiver add {name} --smtp {url} --to {name}@x.test --group-wait 0"),
        )?;
    }
    lab.expect(0, "alert receiver test tls", "accepted")?;
    lab.expect_error("alert receiver test wrong", "535")?;
    lab.expect_error("alert receiver test untrusted", "certificate")?;

    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "push app.queue 9")?;
    for text in [
        "file@x.test [FIRING] queue: n0",
        "Trend",
        "#/explorer?metric=app.queue&nodes=n0",
    ] {
        eventually("the mail", || {
            contains(&std::fs::read_to_string(lab.path("mail.txt"))?, text)
        })?;
    }

    lab.expect(0, "alert receiver list", "mail to gone@x.test was refused")?;

    for command in [
        "alert receiver list",
        "status",
        "events --audit",
        "events --since 1h",
    ] {
        ensure!(
            !lab.shell(0, &format!("{command} --json"))?
                .contains("hunter"),
            "{command}"
        );
    }
    ensure!(!lab.daemons[0].log().contains("hunter"));
    Ok(())
}

#[test]
#[ignore = "system: needs Alertmanager"]
fn alertmanager_accepts_alerts_and_sends_the_same_webhook_fields() -> Result<()> {
    if require_program("prometheus-alertmanager", "prometheus-alertmanager").is_none() {
        return Ok(());
    }
    let lab = Lab::start(1)?;
    let config = serde_json::json!({
        "route": { "receiver": "theirs", "group_wait": "0s", "group_by": ["alertname"] },
        "receivers": [{ "name": "theirs", "webhook_configs": [{ "url": lab.webhook.url("") }] }],
    });
    let server =
        ReferenceServer::alertmanager(Listen::Loopback, lab.directory(), &config.to_string())?;
    let address = server.address;

    lab.add_webhook("--group-wait 0")?;
    lab.shell(
        0,
        &format!("alert receiver add am --alertmanager http://{address} --group-wait 0"),
    )?;
    lab.shell(
        0,
        "alert rule add queue --when 'app.queue > 5' --label on-call=ann",
    )?;
    lab.shell(0, "push app.queue 9")?;
    eventually("both messages", || {
        ensure!(lab.messages("queue").len() == 2);
        contains(&http_get(address, "/api/v2/alerts")?, "\"on_call\":\"ann\"")
    })?;

    let mut payloads = lab.messages("queue");
    payloads.sort_by_key(|payload| payload["receiver"] == "theirs");
    let ours = &payloads[0];
    let theirs = &payloads[1];
    for (ours, theirs) in [(ours, theirs), (&ours["alerts"][0], &theirs["alerts"][0])] {
        for (field, value) in theirs.as_object().into_iter().flatten() {
            let may_differ = ["alerts", "receiver", "fingerprint"].contains(&field.as_str())
                || field.ends_with("URL");
            ensure!(
                ours.get(field)
                    .is_some_and(|own| may_differ || own == value),
                "{field}: {ours} {theirs}"
            );
        }
    }

    lab.shell(0, "push app.queue 0")?;
    eventually("the alert to resolve", || {
        ensure!(!http_get(address, "/api/v2/alerts")?.contains("on_call"));
        Ok(())
    })
}

#[test]
fn receiver_gets_no_request_until_its_retry_after_has_passed() -> Result<()> {
    const DELAY: Duration = Duration::from_secs(2);
    let lab = Lab::start(1)?;
    lab.webhook.set_failing(true);
    lab.webhook.set_retry_after(DELAY);
    lab.add_webhook("--group-wait 0")?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "push app.queue 9")?;

    lab.expect(0, "alert receiver list", "waiting 2 s")?;
    lab.webhook.set_failing(false);
    lab.expect_messages("queue", &[("FIRING", "n0")])?;
    let requests = lab.webhook.requests();
    ensure!(requests[1].time - requests[0].time >= DELAY);
    Ok(())
}

#[test]
fn alerts_are_routed_to_chat_push_and_command_receivers() -> Result<()> {
    let mut lab = Lab::start(0)?;
    let piped = lab.path("piped");
    lab.add(
        BINARY.as_ref(),
        &format!("alerts.commands.save = ['tee', '-a', {piped:?}]"),
    )?;
    for (kind, target, options) in [
        (
            "slack",
            lab.webhook.url("slack"),
            "--match team=web --group-wait 0",
        ),
        (
            "ntfy",
            lab.webhook.url("topic"),
            "--severity warning --group-wait 0",
        ),
        (
            "webhook",
            lab.webhook.url("unused"),
            "--severity critical --group-wait 0",
        ),
        ("heartbeat", lab.webhook.url("alive"), ""),
        ("command", "save".into(), "--nodes @all --group-wait 0"),
    ] {
        lab.shell(
            0,
            &format!("alert receiver add {kind} --{kind} {target} {options}"),
        )?;
    }
    lab.shell(
        0,
        "alert rule add queue --when 'app.queue > 5' --label team=web --message '<!here>'",
    )?;
    lab.shell(0, "push app.queue 9")?;

    for text in [
        "*[FIRING] queue: n0*",
        "&lt;!here&gt;",
        "/topic?title=%5BFIRING%5D+queue",
        "GET /alive",
    ] {
        eventually("the request", || {
            contains(&format!("{:?}", lab.webhook.requests()), text)
        })?;
    }
    eventually("the command's input", || {
        contains(&std::fs::read_to_string(&piped)?, "<!here>")
    })?;
    ensure!(lab.messages("queue").is_empty());
    Ok(())
}
