//! Keeps the mail that a server has deferred for one recipient while it accepted others, and sends it again.
//!
//! Such a message counts as delivered, because otherwise one address would hold up the later mail of all. The copy for
//! that address waits in a file on the sending node, as it would in the queue of a mail server.

use crate::configuration::settings;
use crate::notify::{DeferredMail, Delivery, MailRefusal};
use crate::reporting::delivery;
use crate::running::problems::Faults;
use parking_lot::Mutex;
use peermon_model::Timestamp;
use peermon_runtime::{Context, now, write_durably_with};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const FILE: &str = "deferred-mail.json";
/// The first and the longest time between attempts. Greylisting ends after some minutes, and an alert is urgent.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_mins(1);
/// How long mail is kept (RFC 5321, section 4.5.4.1).
const AGE_MAX: Duration = Duration::from_hours(4 * 24);
/// The size of all waiting mail, which is in memory. It holds about a thousand ordinary messages.
const BYTES_MAX: usize = 2 << 20;
/// The failures after which a round leaves an address alone. It is more than one, so that a message which the server
/// keeps deferring for its content does not hold up the next.
const FAILURES_MAX: usize = 2;
/// How long a delivery waits for the file, so that a slow disk does not hold up the next message.
const SAVE_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct MailQueue {
    cx: Context,
    faults: Arc<Mutex<Faults>>,
    /// The oldest comes first.
    waiting: Mutex<Vec<Arc<Waiting>>>,
    added: Notify,
    /// Locked during a write of the file.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Waiting {
    receiver: String,
    since: Timestamp,
    mail: DeferredMail,
}

impl MailQueue {
    pub(crate) fn load(cx: &Context, faults: Arc<Mutex<Faults>>) -> MailQueue {
        let read = std::fs::read(cx.host.state_dir().join(FILE));
        let decoded = read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let waiting: Vec<Waiting> = decoded.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {FILE}; its mail is lost");
            }
            Vec::new()
        });
        MailQueue {
            cx: cx.clone(),
            faults,
            waiting: Mutex::new(waiting.into_iter().map(Arc::new).collect()),
            added: Notify::new(),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the addresses of a receiver that wait for mail.
    pub(crate) fn addresses(&self, receiver: &str) -> BTreeSet<String> {
        let all = self.waiting.lock();
        let own = all.iter().filter(|waiting| waiting.receiver == receiver);
        own.map(|waiting| waiting.mail.to.clone()).collect()
    }

    fn is_empty(&self) -> bool {
        self.waiting.lock().is_empty()
    }

    /// Returns a sentence for each receiver that has waiting mail.
    fn describe(&self) -> BTreeMap<String, String> {
        let mut oldest = BTreeMap::<_, BTreeMap<_, _>>::new();
        let all = self.waiting.lock();
        for Waiting { receiver, mail, .. } in all.iter().map(Arc::as_ref) {
            let addresses = oldest.entry(receiver.clone()).or_default();
            addresses.entry(&mail.to).or_insert(mail.problem.as_str());
        }
        let texts = oldest.into_iter().map(|(receiver, addresses)| {
            let problems = Vec::from_iter(addresses.into_values()).join("; ");
            (receiver, format!("{problems}; peermon keeps trying"))
        });
        texts.collect()
    }
}

/// Moves the deferred mail of a delivery to the queue, and saves that.
pub(crate) async fn keep(queue: &Arc<MailQueue>, receiver: &str, delivery: &mut Delivery) {
    if delivery.deferred.is_empty() {
        return;
    }
    let added = delivery.deferred.drain(..).map(|mail| Waiting {
        receiver: receiver.into(),
        since: now(),
        mail,
    });
    queue.waiting.lock().extend(added.map(Arc::new));
    let excess = take_excess(&mut queue.waiting.lock());
    for waiting in excess {
        report_loss(queue, &waiting, "too much mail is waiting");
    }
    queue.added.notify_one();

    let saved = queue.cx.spawn(save(Arc::clone(queue)));
    timeout(SAVE_WAIT, saved).await.ok();
}

/// Sends the waiting mail again and again. It sleeps while there is none.
pub(crate) async fn run(queue: Arc<MailQueue>) {
    let mut interval = RETRY_MIN;
    loop {
        queue.faults.lock().handle_deferred(queue.describe());
        if queue.is_empty() {
            queue.added.notified().await;
            interval = RETRY_MIN;
            continue;
        }

        // New mail for an address waits behind its older mail, so it brings the next round forward.
        sleep(RETRY_MIN).await;
        timeout(interval.saturating_sub(RETRY_MIN), queue.added.notified())
            .await
            .ok();
        interval = (2 * interval).min(RETRY_MAX);
        send_round(&queue).await;
    }
}

/// Removes and returns the oldest mail, until the rest is within [`BYTES_MAX`] or is one message.
fn take_excess(all: &mut Vec<Arc<Waiting>>) -> Vec<Arc<Waiting>> {
    let mut bytes = 0;
    let last_excess = all.iter().rposition(|waiting| {
        bytes += waiting.mail.content.len();
        bytes > BYTES_MAX
    });
    let count = last_excess.map_or(0, |index| (index + 1).min(all.len() - 1));
    all.drain(..count).collect()
}

async fn send_round(queue: &Arc<MailQueue>) {
    let all = queue.waiting.lock().clone();
    let mut failures = BTreeMap::<_, usize>::new();
    let mut has_changed = false;
    for waiting in &all {
        let failures = failures
            .entry((&waiting.receiver, &waiting.mail.to))
            .or_default();
        if *failures >= FAILURES_MAX {
            continue;
        }
        if settle(queue, waiting).await {
            queue
                .waiting
                .lock()
                .retain(|other| !Arc::ptr_eq(other, waiting));
            has_changed = true;
        } else {
            *failures += 1;
        }
    }
    if has_changed {
        save(Arc::clone(queue)).await;
    }
}

/// Makes one attempt, and returns whether the mail needs no other.
async fn settle(queue: &MailQueue, waiting: &Waiting) -> bool {
    let Waiting { receiver, mail, .. } = waiting;
    let settings = settings::receivers(&queue.cx).remove(receiver);
    if !settings.is_some_and(|settings| settings.integration().may_write_to(&mail.to)) {
        return true;
    }
    match delivery::send_deferred(&queue.cx, receiver, mail).await {
        Ok(()) => tracing::info!(receiver, to = mail.to, "deferred mail was delivered"),
        Err(MailRefusal::Permanent(cause)) => report_loss(queue, waiting, &cause),
        Err(MailRefusal::Temporary(_)) if now().since(waiting.since) < AGE_MAX => return false,
        Err(MailRefusal::Temporary(cause)) => report_loss(queue, waiting, &cause),
    }
    true
}

fn report_loss(queue: &MailQueue, Waiting { receiver, mail, .. }: &Waiting, cause: &str) {
    tracing::warn!(receiver, to = mail.to, cause, "deferred mail was given up");
    queue.cx.count("alerts.dropped.recipients", 1);
    let delivery = Delivery {
        refusals: vec![format!("mail to {} was given up: {cause}", mail.to)],
        ..Delivery::default()
    };
    queue.faults.lock().handle_attempt(receiver, &Ok(delivery));
}

async fn save(queue: Arc<MailQueue>) {
    let _writing = queue.writing.lock().await;
    let all = queue.waiting.lock().clone();
    let path = queue.cx.host.state_dir().join(FILE);
    let task = peermon_platform::spawn_blocking(move || {
        let bytes = serde_json::to_vec(&Vec::from_iter(all.iter().map(Arc::as_ref)))?;
        write_durably_with(&path, &bytes, 0o600, |_| Ok(()))
    });

    let result = task.await.unwrap_or_else(|error| Err(error.into()));
    let error = result.err().filter(|_| !queue.is_empty());
    let problem = error.map(|error| format!("cannot write {FILE}: {error}"));
    queue.cx.set_storage_problem("alerts.mail", problem);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_file_is_read_whole() -> serde_json::Result<()> {
        let text = include_str!("../../../../peermon/tests/frozen/deferred-mail-1.1.json");
        let waiting: Vec<Waiting> = serde_json::from_str(text)?;
        assert_eq!(waiting[0].mail.to, "late@example.org");
        assert_eq!(
            serde_json::to_value(&waiting)?,
            serde_json::from_str::<serde_json::Value>(text)?
        );
        Ok(())
    }

    #[test]
    fn full_queue_gives_up_its_oldest_mail_but_never_the_newest() {
        let half = BYTES_MAX / 2;
        for (sizes, given_up) in [
            (&[half, half][..], &[][..]),
            (&[1, 2, half, half], &[1, 2]),
            (&[1, BYTES_MAX + 1], &[1]),
        ] {
            let waiting = sizes.iter().map(|size| Waiting {
                receiver: "mail".into(),
                since: Timestamp(0),
                mail: DeferredMail {
                    from: String::new(),
                    to: String::new(),
                    content: "x".repeat(*size),
                    problem: String::new(),
                },
            });
            let excess = take_excess(&mut waiting.map(Arc::new).collect());
            let sizes = excess.iter().map(|waiting| waiting.mail.content.len());
            assert_eq!(Vec::from_iter(sizes), given_up);
        }
    }
}
