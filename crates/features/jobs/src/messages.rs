//! Tells the owners who have asked for it that their jobs have ended.
//!
//! A job's first two nodes each do that, or its submitting daemon if it never ran. The receiver's sender drops repeats.
//! A message stays in a journal until it is delivered, and is remembered afterwards, because a restarted daemon
//! records the last ends again.

use crate::api::GetJob;
use crate::journal::Journal;
use crate::launch::{key, key_of};
use crate::{Jobs, report, why};
use parking_lot::Mutex;
use peermon_api::job_message::JobMessage;
use peermon_api::{Caller, Error};
use peermon_job_report::{JobEnding, JobReport, JobState, Launch};
use peermon_model::{Backoff, Instant, Timestamp};
use peermon_runtime::{Context, NodeSelector, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// The journal in the state directory.
const FILE: &str = "job-messages.jsonl";
/// The time from a job's end to the start of its diagnosis, and from then to its message. Together they let its last
/// measurement arrive. The message has the diagnosis only if that is ready.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(1);
const DIAGNOSIS_TIME: Duration = Duration::from_secs(2);
/// The diagnoses that run at a time. If a whole sweep ends at once, some of its messages have none.
const DIAGNOSES_MAX: usize = 8;
const PAUSES: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_mins(5));
/// The time after a job's end for which its message is tried, and remembered.
const AGE_MAX: Duration = Duration::from_hours(7 * 24);
/// The messages that wait or are remembered.
const MESSAGES_MAX: usize = 50_000;
/// The nodes of a job that send its message, so that one may fail.
const WRITERS: usize = 2;

/// The messages of this daemon. Clones share them.
#[derive(Clone)]
pub(crate) struct Messages {
    cx: Context,
    journal: Journal,
    /// By [`key`].
    entries: Arc<Mutex<BTreeMap<String, Entry>>>,
    has_news: Arc<Notify>,
    diagnoses: Arc<Semaphore>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    id: String,
    user: String,
    ended: Timestamp,
    is_sent: bool,
    /// The text, once the whole job has ended.
    #[serde(skip)]
    message: Option<Box<JobMessage>>,
    /// Present once the diagnosis has begun.
    #[serde(skip)]
    diagnosis: Option<Arc<OnceLock<String>>>,
    #[serde(skip)]
    due: Instant,
    #[serde(skip, default = "pauses")]
    pauses: Backoff,
}

fn pauses() -> Backoff {
    PAUSES
}

impl Entry {
    fn key(&self) -> String {
        key_of(&self.id, &self.user)
    }
}

impl Messages {
    pub(crate) fn open(cx: &Context) -> Messages {
        let (journal, saved) = Journal::open(cx, FILE, Entry::key);
        let entries = saved
            .into_iter()
            .flatten()
            .map(|entry| (entry.key(), entry));
        Messages {
            cx: cx.clone(),
            journal,
            entries: Arc::new(Mutex::new(entries.collect())),
            has_news: Arc::default(),
            diagnoses: Semaphore::new(DIAGNOSES_MAX).into(),
        }
    }

    /// Takes a record of this daemon, and adds a message if that is due.
    pub(crate) fn handle_launch(&self, launch: &Launch) {
        if !is_writer(launch, &self.cx.host.name()) || now().since(launch.end) > AGE_MAX {
            return;
        }
        let mut entries = self.entries.lock();
        if entries.contains_key(&key(launch)) {
            return;
        }
        if entries.len() >= MESSAGES_MAX {
            return self.cx.count("jobs.dropped.messages", 1);
        }

        let entry = Entry {
            id: launch.id.clone(),
            user: launch.user.clone(),
            ended: launch.end,
            is_sent: false,
            message: None,
            diagnosis: None,
            due: self.cx.host.now() + DIAGNOSIS_DELAY,
            pauses: PAUSES,
        };
        self.journal.set(entry.key(), &entry);
        entries.insert(entry.key(), entry);
        self.has_news.notify_one();
    }

    /// Sends the messages. It sleeps while none waits.
    pub(crate) async fn run(self, jobs: Jobs) {
        loop {
            let Some(mut entry) = self.next() else {
                self.has_news.notified().await;
                continue;
            };
            let pause = entry.due.since(self.cx.host.now());
            if !pause.is_zero() {
                timeout(pause, self.has_news.notified()).await.ok();
                continue;
            }

            let step = match entry.diagnosis {
                None => self.diagnose(&jobs, &mut entry).await,
                Some(_) => self.send(&jobs, &mut entry).await,
            };
            let pause = step.map_or_else(
                |error| {
                    tracing::debug!(job = entry.id, %error, "its message must wait");
                    entry.pauses.next_delay()
                },
                |()| DIAGNOSIS_TIME,
            );
            entry.due = self.cx.host.now() + pause;
            self.entries.lock().insert(entry.key(), entry);
        }
    }

    /// Starts the diagnosis in the background, if the whole job has ended.
    async fn diagnose(&self, jobs: &Jobs, entry: &mut Entry) -> Result<(), Error> {
        let job = ended_job(jobs, entry).await?;
        let text = Arc::clone(entry.diagnosis.insert(Arc::default()));
        let Ok(permit) = Arc::clone(&self.diagnoses).try_acquire_owned() else {
            return Ok(());
        };
        let jobs = jobs.clone();
        self.cx.spawn(async move {
            match why::explain(&jobs, Caller::DAEMON, &job).await {
                Ok(found) if found.causes.is_empty() => {}
                Ok(found) => drop(text.set(found.summary.join("\n"))),
                Err(error) => tracing::debug!(job = job.id, %error, "its message has no diagnosis"),
            }
            drop(permit);
        });
        Ok(())
    }

    async fn send(&self, jobs: &Jobs, entry: &mut Entry) -> Result<(), Error> {
        let mut message = match entry.message.take() {
            Some(message) => message,
            None => compose(&ended_job(jobs, entry).await?).into(),
        };
        let diagnosis = entry.diagnosis.as_ref().and_then(|text| text.get());
        message.cause = diagnosis.cloned().unwrap_or_default();
        let message = entry.message.insert(message);
        jobs.cx.peer_call(jobs.cx.host.id(), &**message).await?;

        entry.is_sent = true;
        entry.message = None;
        entry.diagnosis = None;
        self.journal.set(entry.key(), entry);
        Ok(())
    }

    /// Forgets the old messages, and returns the one that is due first.
    fn next(&self) -> Option<Entry> {
        let now = now();
        let mut entries = self.entries.lock();
        for (key, old) in entries.extract_if(.., |_, entry| now.since(entry.ended) > AGE_MAX) {
            self.journal.forget(&key);
            if !old.is_sent {
                tracing::warn!(job = old.id, "the message about a job's end was given up");
                self.cx.count("jobs.dropped.messages", 1);
            }
        }
        let waiting = entries.values().filter(|entry| !entry.is_sent);
        waiting.min_by_key(|entry| entry.due).cloned()
    }
}

/// Returns whether the daemon on `node`, which has written `launch`, sends the job's message.
fn is_writer(launch: &Launch, node: &str) -> bool {
    let outcome = launch.outcome.as_ref();
    let Some(outcome) = outcome.filter(|_| launch.terms.notify && !launch.has_moved()) else {
        return false;
    };
    if launch.reported == 0 {
        return launch.nodes.is_empty() || outcome.kind == JobEnding::NotStarted;
    }
    let nodes = launch.nodes.parse::<NodeSelector>().ok();
    let names = nodes.and_then(|nodes| nodes.literal_names());
    names
        .unwrap_or_default()
        .iter()
        .skip(WRITERS)
        .all(|name| name != node)
}

async fn ended_job(jobs: &Jobs, entry: &Entry) -> Result<JobReport, Error> {
    let request = GetJob {
        id: entry.id.clone(),
        user: Some(entry.user.clone()),
        before: None,
    };
    let job = report::gather(jobs.clone(), Caller::DAEMON, request)
        .await?
        .job;
    match job.state.is_active() {
        true => Err(Error::Conflict("other parts may still run".into())),
        false => Ok(job),
    }
}

fn compose(job: &JobReport) -> JobMessage {
    let launch = job.launch.clone().unwrap_or_default();
    let usage = job.usage_entries().into_iter();
    let usage = Vec::from_iter(usage.map(|(label, text)| format!("{label}: {text}")));
    let mut outcome = launch.outcome.clone().unwrap_or_default().text;
    let cause = launch
        .parts
        .iter()
        .find(|part| part.outcome == launch.outcome);
    if let Some(part) = cause.filter(|_| launch.node_count > 1 && job.state != JobState::Finished) {
        outcome += &format!(" on {}", part.node);
    }
    let mut advice = job.advice.clone();
    if launch.parts.iter().any(|part| !part.output.is_empty()) {
        advice += &format!(" `peermon job logs {}` shows its output.", job.id);
    }
    JobMessage {
        id: job.id.clone(),
        user: job.user.clone(),
        state: job.state.name().into(),
        nodes: launch.nodes,
        start: job.start,
        title: job.title(),
        outcome,
        usage: usage.join("\n"),
        advice,
        cause: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_job_report::{JobOutcome, JobTerms};

    #[test]
    fn journal_of_1_1_is_read() {
        let frozen = "/../../peermon/tests/frozen/job-terms-1.1/";
        let text = std::fs::read_to_string([env!("CARGO_MANIFEST_DIR"), frozen, FILE].concat());
        let entry: Entry = serde_json::from_str(&text.expect("the sample")).expect("one entry");
        assert!(entry.id.starts_with("run-") && !entry.is_sent);
    }

    #[test]
    fn first_nodes_write_unless_the_job_never_ran() {
        let writers = |nodes: &str, outcome: Option<JobOutcome>, notify| {
            let is_writer = |node: &&str| {
                let launch = Launch {
                    nodes: nodes.into(),
                    reported: u32::from(*node != "login"),
                    outcome: outcome.clone(),
                    terms: JobTerms {
                        notify,
                        ..JobTerms::default()
                    },
                    ..Launch::default()
                };
                is_writer(&launch, node)
            };
            let daemons = ["login", "n1", "n2", "n3"].into_iter();
            let daemons = daemons.take(if nodes.is_empty() { 1 } else { 4 });
            Vec::from_iter(daemons.filter(is_writer)).join(" ")
        };

        let exit = || Some(JobOutcome::exited(3));
        assert_eq!(writers("n[1-3]", exit(), true), "n1 n2");
        assert_eq!(writers("n[1-3]", exit(), false), "");
        assert_eq!(writers("n[1-3]", None, true), "");
        assert_eq!(writers("n[1-3]", Some(JobOutcome::moved()), true), "");
        assert_eq!(writers("", Some(JobOutcome::cancelled()), true), "login");
    }
}
