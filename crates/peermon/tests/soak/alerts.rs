//! Raises numbered alerts, and checks that each receiver hears of them, and of no false failure.

use super::{TICK, append_line, node_count};
use anyhow::Result;
use peermon_alerts::api::ListAlertReceivers;
use peermon_api::ConnectionExt;
use peermon_api::channels::{Push, PushSample};
use peermon_reference::soak::Episodes;
use peermon_testbed::{Daemon, Webhook, report};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// Only the stable daemons send to the first receiver, and only the others to the second.
const RECEIVERS: [&str; 2] = ["stable", "killed"];
const RAISE_INTERVAL: Duration = Duration::from_secs(2);
/// A notification that takes longer is lost. This covers two consecutive network faults.
const DEADLINE: Duration = Duration::from_secs(150);
/// How long a condition stays true after its notifications have arrived.
const HOLD: Duration = Duration::from_secs(10);
/// How long every second condition is true, whether or not a notification has arrived. It is long
/// enough to be owed, and shorter than most faults.
const BRIEF: Duration = Duration::from_secs(12);
/// The start in a `node-down` is within this time of when its node was dead or cut off.
const DETECTION: Duration = Duration::from_secs(10);
/// The lifetime in seconds of a series that is no longer pushed.
const TTL: f64 = 30.0;

pub(super) struct Alerts<'a> {
    inbox: Inbox<'a>,
    open: Vec<Alert>,
    raised: usize,
    next_raise: Instant,
    /// The time that each alert took to reach both receivers.
    delays: Vec<Duration>,
    /// The alerts that ended before both receivers had them.
    ended_early: usize,
    interrupted: usize,
    resolved: usize,
    reported_down: usize,
    lost: Vec<String>,
}

struct Alert {
    number: usize,
    node: usize,
    phase: Phase,
    /// The start of the phase, or the last time that the node was down.
    since: Instant,
    was_killed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Raised,
    Delivered,
    Cleared,
}

impl<'a> Alerts<'a> {
    pub(super) fn new(webhook: &'a Webhook, directory: &Path) -> Self {
        Alerts {
            inbox: Inbox {
                news: Default::default(),
                webhook,
                record: directory.join("notifications"),
                absences: BTreeMap::new(),
                false_pages: Vec::new(),
                is_firing: BTreeMap::new(),
                duplicates: 0,
                episodes: Episodes::default(),
            },
            open: Vec::new(),
            raised: 0,
            next_raise: Instant::now(),
            delays: Vec::new(),
            ended_early: 0,
            interrupted: 0,
            resolved: 0,
            reported_down: 0,
            lost: Vec::new(),
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.open.is_empty()
    }

    /// Notes that a `node-down` about this node would be true now.
    pub(super) fn note_absence(&mut self, node: &str) {
        self.inbox
            .absences
            .entry(node.into())
            .or_default()
            .push(SystemTime::now());
    }

    /// Raises an alert on each running daemon in turn.
    pub(super) fn raise_if_due(&mut self, daemons: &[Daemon]) {
        let now = Instant::now();
        let mut nodes = (self.raised..self.raised + node_count()).map(|node| node % node_count());
        if now >= self.next_raise
            && let Some(node) = nodes.find(|node| daemons[*node].pid().is_some())
        {
            self.next_raise += RAISE_INTERVAL;
            self.raised += 1;
            self.open.push(Alert {
                number: self.raised,
                node,
                phase: Phase::Raised,
                since: now,
                was_killed: false,
            });
        }
    }

    /// Reads new notifications, and pushes the condition of every open alert.
    pub(super) fn advance(&mut self, daemons: &[Daemon]) -> Result<()> {
        self.inbox.read()?;
        for mut alert in std::mem::take(&mut self.open) {
            let daemon = &daemons[alert.node];
            if daemon.pid().is_none() {
                alert.since = Instant::now();
                alert.was_killed = true;
            }

            let subject = format!("alert {}", alert.number);
            let elapsed = alert.since.elapsed();
            match alert.phase {
                Phase::Raised if self.inbox.all_have(&subject, true) => {
                    self.delays.push(elapsed);
                    alert.phase = Phase::Delivered;
                    alert.since = Instant::now();
                }
                Phase::Raised if alert.number % 2 == 0 && elapsed >= BRIEF => {
                    self.ended_early += 1;
                    alert.phase = Phase::Cleared;
                    alert.since = Instant::now();
                }
                Phase::Delivered if elapsed >= HOLD => {
                    alert.phase = Phase::Cleared;
                    alert.since = Instant::now();
                }
                Phase::Cleared if self.inbox.all_have(&subject, false) => {
                    self.resolved += 1;
                    self.interrupted += usize::from(alert.was_killed);
                    continue;
                }
                phase if elapsed >= DEADLINE => {
                    let node = daemon.name();
                    let states = self.inbox.states(&subject);
                    self.lost.push(format!(
                        "{subject} on {node}: {phase:?}, but firing at {RECEIVERS:?} is {states:?}"
                    ));
                    continue;
                }
                _ => {}
            }
            alert.push(daemon);
            self.open.push(alert);
        }
        Ok(())
    }

    /// Returns whether the `node-down` alert of a killed node has arrived, or is now lost.
    pub(super) fn check_node_down(&mut self, node: &str, elapsed: Duration) -> bool {
        let subject = format!("node-down {node}");
        if self.inbox.all_have(&subject, true) {
            self.reported_down += 1;
        } else if elapsed >= DEADLINE {
            let states = self.inbox.states(&subject);
            self.lost.push(format!(
                "{node} is down, but firing at {RECEIVERS:?} is {states:?}"
            ));
        } else {
            return false;
        }
        true
    }

    /// Prints the number of Alertmanager's episodes, and returns how the cluster's messages differ.
    pub(super) fn compare_with_alertmanager(&self) -> Vec<String> {
        let now = unix_seconds(jiff::Timestamp::now());
        let episodes = &self.inbox.episodes;
        let (count, problems) = episodes.judge(RECEIVERS[0], DEADLINE.as_secs_f64(), now);
        report(&format!(
            "alerts beside Alertmanager: {count} episodes, {} lost, late or false",
            problems.len()
        ));
        problems
    }

    /// Waits until nothing is firing, prints the results and returns the lost and false notifications.
    pub(super) fn finish(mut self) -> Result<Vec<String>> {
        let start = Instant::now();
        self.inbox.read()?;
        while self.inbox.firing().next().is_some() && start.elapsed() < DEADLINE {
            std::thread::sleep(TICK);
            self.inbox.read()?;
        }
        let unresolved = self.inbox.firing();
        self.lost.extend(
            unresolved.map(|(receiver, subject)| format!("{subject} is unresolved at {receiver}")),
        );

        self.delays.sort_unstable();
        let delay = |index: usize| self.delays.get(index).map_or(0.0, Duration::as_secs_f64);
        report(&format!(
            "alerts: {} raised, {} delivered (median {:.0} s, maximum {:.0} s), {} ended first, {} resolved \
             ({} across a kill of their node)\n        \
             {} dead nodes reported, {} duplicate notifications, {} false, {} lost",
            self.raised,
            self.delays.len(),
            delay(self.delays.len() / 2),
            delay(self.delays.len().saturating_sub(1)),
            self.ended_early,
            self.resolved,
            self.interrupted,
            self.reported_down,
            self.inbox.duplicates,
            self.inbox.false_pages.len(),
            self.lost.len(),
        ));
        Ok([self.lost, self.inbox.false_pages].concat())
    }
}

impl Alert {
    fn push(&self, daemon: &Daemon) {
        let sample = PushSample {
            metric: "soak.alarm".into(),
            value: f64::from(self.phase != Phase::Cleared),
            labels: [("number".into(), self.number.to_string())].into(),
            ..PushSample::default()
        };
        // The daemon may be down or starting. The next tick pushes again.
        drop(daemon.client().call(&Push {
            samples: vec![sample],
            ttl: Some(TTL),
        }));
    }
}

/// Returns the index of the daemon that sends to the receiver `killed`, as the first daemon sees it.
pub(super) fn sender(daemons: &[Daemon]) -> Option<usize> {
    let receivers = daemons[0].client().call(&ListAlertReceivers {}).ok()?;
    let receiver = receivers.iter().find(|r| r.name == RECEIVERS[1])?;
    daemons
        .iter()
        .position(|daemon| Some(daemon.name()) == receiver.owner.as_deref())
}

/// The last state of each numbered alert, and of `node-down`, at each receiver.
struct Inbox<'a> {
    webhook: &'a Webhook,
    /// The file that lists what arrived, for the diagnosis of a failed run.
    record: PathBuf,
    /// When each node was seen to be dead or cut off.
    absences: BTreeMap<String, Vec<SystemTime>>,
    false_pages: Vec<String>,
    /// The state by receiver and subject.
    is_firing: BTreeMap<(String, String), bool>,
    news: peermon_testbed::News,
    duplicates: usize,
    /// The messages about the rule that Prometheus has too.
    episodes: Episodes,
}

impl Inbox<'_> {
    fn read(&mut self) -> Result<()> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let requests = self.webhook.take_requests();
        // A sender that is killed after it has connected leaves an empty request.
        for request in requests.iter().filter(|r| r.accepted && !r.body.is_empty()) {
            let payload: Value = serde_json::from_str(&request.body)?;
            for alert in self.news.of(&payload) {
                let labels = &alert["labels"];
                let subject = match labels["alertname"].as_str() {
                    Some("soak") => format!("alert {}", text(&labels["number"])),
                    Some("node-down") => {
                        self.check_absence(&text(&labels["node"]), &text(&alert["startsAt"]))?;
                        format!("node-down {}", text(&labels["node"]))
                    }
                    Some(Episodes::ALERT) => {
                        self.note_episode(&text(&payload["receiver"]), alert)?;
                        continue;
                    }
                    _ => continue,
                };
                let key = (text(&payload["receiver"]), subject);
                let line = format!("{}: {} {}", key.0, key.1, text(&alert["status"]));
                append_line(&self.record, &line)?;
                let is_firing = alert["status"] == "firing";
                let previous = self.is_firing.insert(key, is_firing);
                self.duplicates += usize::from(previous == Some(is_firing));
            }
        }
        Ok(())
    }

    fn note_episode(&mut self, receiver: &str, alert: &Value) -> Result<()> {
        let time = |field: &str| {
            let text = alert[field].as_str().unwrap_or_default();
            text.parse::<jiff::Timestamp>().map(unix_seconds)
        };
        let start = time("startsAt")?;
        let end = (alert["status"] == "resolved").then(|| time("endsAt"));
        let end = end.transpose()?;
        let instance = alert["labels"]["instance"].as_str().unwrap_or_default();
        let now = unix_seconds(jiff::Timestamp::now());
        self.episodes.note(receiver, instance, now, (start, end));
        let line = format!("{receiver}: wave {instance} from {start} to {end:?}");
        append_line(&self.record, &line)
    }

    fn check_absence(&mut self, node: &str, start: &str) -> Result<()> {
        let time = SystemTime::try_from(start.parse::<jiff::Timestamp>()?)?;
        let mut absences = self.absences.get(node).into_iter().flatten();
        if !absences.any(|seen| (time - DETECTION..time + DETECTION).contains(seen)) {
            self.false_pages.push(format!(
                "{node} was reported down since {start}, but was not"
            ));
        }
        Ok(())
    }

    fn states(&self, subject: &str) -> [Option<bool>; 2] {
        RECEIVERS.map(|name| self.is_firing.get(&(name.into(), subject.into())).copied())
    }

    fn all_have(&self, subject: &str, is_firing: bool) -> bool {
        self.states(subject) == [Some(is_firing); 2]
    }

    fn firing(&self) -> impl Iterator<Item = &(String, String)> {
        self.is_firing
            .iter()
            .filter_map(|(key, is_firing)| is_firing.then_some(key))
    }
}

fn unix_seconds(time: jiff::Timestamp) -> f64 {
    time.as_second() as f64
}
