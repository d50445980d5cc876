//! A daemon and services with rules of their own. The crate `peermon-alerts` tests the rules for single messages.

use super::fixture::Lab;
use anyhow::{Context, Result, ensure};
use peermon_testbed::{contains, eventually};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Returns the summaries of all pages so far, and those of the open incidents. A trigger pages only if its key has no open
/// incident (PagerDuty's "Send an Alert Event", under "Alert De-Duplication").
fn incidents(lab: &Lab) -> Result<(Vec<String>, Vec<String>)> {
    let mut pages = Vec::new();
    let mut open = BTreeMap::new();
    for request in lab
        .webhook
        .requests()
        .iter()
        .filter(|request| request.accepted)
    {
        let event: Value = serde_json::from_str(&request.body)?;
        let key = event["dedup_key"].to_string();
        let summary = event["payload"]["summary"].as_str().context("no summary")?;
        if event["event_action"] == "resolve" {
            open.remove(&key);
        } else if open.insert(key, summary.to_string()).is_none() {
            pages.push(summary.to_string());
        }
    }
    Ok((pages, open.into_values().collect()))
}

/// Waits until there are so many pages, and the open incidents name exactly these queues.
fn expect_incidents(lab: &Lab, page_count: usize, queues: &[&str]) -> Result<()> {
    eventually("the incidents", || {
        let (pages, open) = incidents(lab)?;
        let is_open = |queue: &&str| open.iter().any(|summary| summary.contains(queue));
        ensure!(
            pages.len() == page_count && open.len() == queues.len() && queues.iter().all(is_open),
            "pages {pages:?}, open {open:?}"
        );
        Ok(())
    })
}

fn add_pager(lab: &Lab, options: &str) -> Result<String> {
    let url = lab.webhook.url("enqueue");
    let route = "--match alertname=queue --group-wait 0";
    lab.shell(
        0,
        &format!("alert receiver add pager --pagerduty KEY --option url={url} {route} {options}"),
    )
}

#[test]
fn each_failure_has_an_incident_of_its_own_in_pagerduty() -> Result<()> {
    let lab = Lab::start(1)?;
    add_pager(&lab, "")?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "push app.queue 9 --label name=printer")?;
    expect_incidents(&lab, 1, &["printer"])?;
    lab.shell(0, "push app.queue 9 --label name=database")?;
    expect_incidents(&lab, 2, &["printer", "database"])?;
    lab.shell(0, "push app.queue 0 --label name=printer")?;
    expect_incidents(&lab, 2, &["database"])?;

    // An episode that begins and ends while PagerDuty is down pages too.
    lab.webhook.set_failing(true);
    for (value, action) in [(9, "trigger"), (0, "Resolved: ")] {
        let earlier = lab.webhook.requests().len();
        lab.shell(0, &format!("push app.queue {value} --label name=printer"))?;
        eventually("an attempt", || {
            contains(&format!("{:?}", &lab.webhook.requests()[earlier..]), action)
        })?;
    }
    lab.webhook.set_failing(false);
    expect_incidents(&lab, 3, &["database"])?;

    let event: Value = serde_json::from_str(&lab.webhook.requests()[0].body)?;
    let address = lab.daemons[0].spec().http.context("no address")?;
    ensure!(
        event["client_url"] == format!("http://{address}/#/alerts"),
        "{event}"
    );
    Ok(())
}

#[test]
fn replaced_receiver_keeps_its_grouping_and_resolves_its_incident() -> Result<()> {
    let lab = Lab::start(1)?;
    add_pager(&lab, "--group-by alertname")?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    lab.shell(0, "push app.queue 9 --label name=printer")?;
    expect_incidents(&lab, 1, &["printer"])?;

    add_pager(&lab, "--replace --repeat 5h")?;
    lab.shell(0, "push app.queue 9 --label name=database")?;
    expect_incidents(&lab, 2, &["database"])?;
    lab.shell(0, "push app.queue 0 --label name=printer")?;
    lab.shell(0, "push app.queue 0 --label name=database")?;
    expect_incidents(&lab, 2, &[])
}

#[test]
fn each_trial_pages_and_is_resolved() -> Result<()> {
    let lab = Lab::start(1)?;
    add_pager(&lab, "")?;
    for count in [1, 2] {
        lab.shell(0, "alert receiver test pager")?;
        expect_incidents(&lab, count, &[])?;
    }
    let requests = lab.webhook.requests();
    let key = |index: usize| {
        Some(serde_json::from_str::<Value>(&requests[index].body).ok()?["dedup_key"].take())
    };
    ensure!(key(0) != key(2));
    Ok(())
}

/// A mail server that defers `on-call` with a temporary reply (RFC 5321, section 4.2.1), until it is told otherwise.
#[derive(Default)]
struct MailServer {
    accepts_all: AtomicBool,
    /// Each recipient with the subject of its mail.
    delivered: Mutex<Vec<(String, String)>>,
}

impl MailServer {
    fn start() -> Result<(Arc<MailServer>, SocketAddr)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let server = Arc::<MailServer>::default();
        let shared = Arc::clone(&server);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                shared.serve(&stream).ok();
            }
        });
        Ok((server, address))
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        let mut recipients = Vec::new();
        stream.write_all(b"220 ready\r\n")?;
        while let Some(line) = lines.next() {
            let name = line
                .strip_prefix("RCPT TO:<")
                .and_then(|to| to.split('@').next());
            if name == Some("on-call") && !self.accepts_all.load(Ordering::Relaxed) {
                stream.write_all(b"450 greylisted\r\n")?;
                continue;
            }
            recipients.extend(name.map(String::from));
            if line == "DATA" {
                stream.write_all(b"354 continue\r\n")?;
                let text = Vec::from_iter(lines.by_ref().take_while(|line| line != "."));
                let subject = text.iter().find_map(|line| line.strip_prefix("Subject: "));
                let mail = recipients
                    .drain(..)
                    .map(|to| (to, subject.unwrap_or_default().into()));
                self.delivered.lock().expect("no panic").extend(mail);
            }
            stream.write_all(b"250 OK\r\n")?;
        }
        Ok(())
    }

    fn expect(&self, name: &str, expected: &[&str]) -> Result<()> {
        eventually("the mail", || {
            let delivered = self.delivered.lock().expect("no panic");
            let subjects = delivered
                .iter()
                .filter(|(to, _)| to == name)
                .map(|(_, subject)| subject);
            ensure!(Vec::from_iter(subjects) == expected, "{delivered:?}");
            Ok(())
        })
    }
}

#[test]
fn deferred_mail_holds_up_nobody_and_arrives_in_order_after_a_restart() -> Result<()> {
    let (server, address) = MailServer::start()?;
    let mut lab = Lab::start(1)?;
    let options = "--to archive@x.test --to on-call@x.test --match alertname=queue --group-wait 0";
    lab.shell(
        0,
        &format!("alert receiver add mail --smtp smtp://{address} {options}"),
    )?;
    lab.shell(0, "alert rule add queue --when 'app.queue > 5'")?;
    let subjects = ["[FIRING] queue: n0", "[RESOLVED] queue: n0"];
    lab.shell(0, "push app.queue 9")?;
    server.expect("archive", &subjects[..1])?;
    lab.shell(0, "push app.queue 0")?;
    server.expect("archive", &subjects)?;
    lab.expect(
        0,
        "alert receiver list",
        "mail to on-call@x.test was deferred",
    )?;
    lab.expect(0, "alert why queue", "sent a resolved alert")?;

    lab.daemons[0].stop()?;
    server.accepts_all.store(true, Ordering::Relaxed);
    lab.daemons[0].restart()?;
    server.expect("on-call", &subjects)?;
    server.expect("archive", &subjects)?;
    eventually("the problem to end", || {
        ensure!(!lab.shell(0, "alert receiver list")?.contains("deferred"));
        Ok(())
    })
}
