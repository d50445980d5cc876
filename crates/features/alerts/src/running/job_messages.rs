//! Sends the messages about the ends of jobs to the receivers that are open to them.
//!
//! The node that has a message passes it to one of each receiver's senders, and tries again until all have taken it.

use crate::api::{AlertReceiver, ListJobReceivers};
use crate::configuration::settings;
use crate::notify::job_message::{STATES, passes};
use crate::reporting::delivery;
use crate::running::deferred_mail;
use crate::running::service::Service;
use parking_lot::Mutex;
use peermon_alert::{SEND_TIMEOUT, SendOutcome};
use peermon_api::job_message::JobMessage;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{Instant, NodeId, TokenBucket};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The messages that one user's jobs can send at once, and then in each second. The others wait, so that a sweep does not
/// use up what a service allows for alerts.
const BURST: f64 = 60.0;
const PER_SECOND: f64 = 0.1;
/// The delivered messages that a sender remembers.
const SENT_MAX: usize = 4096;

/// Asks one of a receiver's senders to deliver a message, unless it has done so.
#[derive(Serialize, Deserialize)]
struct Deliver {
    receiver: String,
    job: JobMessage,
}

impl Call for Deliver {
    type Response = ();
    const ROUTE: Route = Route::peer("alerts/peer/job-delivery")
        .timeout(SEND_TIMEOUT.saturating_add(Duration::from_secs(10)));
}

/// The receiver, the job's ID and its owner.
type Key = [String; 3];

/// What this node has sent.
#[derive(Default)]
struct Outbox {
    /// Oldest first.
    sent: VecDeque<Key>,
    /// The attempts in progress, and when each must have ended.
    sending: BTreeMap<Key, Instant>,
    /// By user.
    quotas: BTreeMap<String, TokenBucket>,
}

impl Outbox {
    /// Begins an attempt. Returns `false` if the message has been delivered.
    fn begin(&mut self, now: Instant, key: &Key, user: &str) -> Result<bool, Error> {
        self.sending.retain(|_, until| *until > now);
        self.quotas.retain(|_, quota| {
            quota.refill(now);
            quota.tokens() < BURST
        });
        if self.sent.contains(key) {
            return Ok(false);
        }
        if self.sending.contains_key(key) {
            return Err(Error::Conflict("the message is being sent".into()));
        }
        let full = || TokenBucket::new(PER_SECOND, BURST, now);
        let quota = self.quotas.entry(user.into()).or_insert_with(full);
        if !quota.try_take(1.0, now) {
            return Err(Error::TooMany(format!("{user} has had many messages")));
        }
        self.sending
            .insert(key.clone(), now + Deliver::ROUTE.timeout);
        Ok(true)
    }

    fn end(&mut self, key: Key, is_settled: bool) {
        self.sending.remove(&key);
        self.sent.extend(is_settled.then_some(key));
        self.sent.drain(..self.sent.len().saturating_sub(SENT_MAX));
    }
}

pub(crate) fn register(service: &Arc<Service>) {
    let router = &service.cx.router;
    router.call(&service.cx, list);
    router.peer_call(service, distribute);
    router.peer_call(&(Arc::clone(service), Arc::default()), deliver);
}

async fn list(cx: Context, caller: Caller, _: ListJobReceivers) -> Result<Vec<String>, Error> {
    let user = caller.job_owner();
    let mut receivers = settings::receivers(&cx);
    receivers.retain(|_, receiver| STATES.iter().any(|state| takes(receiver, &user, state)));
    Ok(receivers.into_keys().collect())
}

fn takes(receiver: &AlertReceiver, user: &str, state: &str) -> bool {
    receiver.jobs && !receiver.record_only && passes(&receiver.routing, user, state)
}

async fn distribute(service: Arc<Service>, from: NodeId, job: JobMessage) -> Result<(), Error> {
    if from != service.cx.host.id() {
        return Err(Error::BadRequest("only a node itself may ask this".into()));
    }
    let mut receivers = settings::receivers(&service.cx);
    receivers.retain(|_, receiver| takes(receiver, &job.user, &job.state));
    let attempts = receivers.into_keys().map(|receiver| {
        let job = job.clone();
        pass_on(&service, Deliver { receiver, job })
    });
    let results = futures_util::future::join_all(attempts).await;
    results.into_iter().collect()
}

/// Tries the receiver's senders in their order.
async fn pass_on(service: &Service, request: Deliver) -> Result<(), Error> {
    let senders = service.lock().notifiers(&request.receiver);
    let mut result = Err(Error::Unavailable("no sender is up".into()));
    for sender in senders {
        result = service.cx.peer_call(sender, &request).await;
        if matches!(result, Ok(()) | Err(Error::Conflict(_) | Error::TooMany(_))) {
            break;
        }
    }
    result
}

async fn deliver(
    (service, outbox): (Arc<Service>, Arc<Mutex<Outbox>>),
    _: NodeId,
    Deliver { receiver, job }: Deliver,
) -> Result<(), Error> {
    let cx = &service.cx;
    let found = settings::receivers(cx).remove(&receiver);
    if !found.is_some_and(|found| takes(&found, &job.user, &job.state)) {
        return Err(Error::NotFound("the receiver does not take it".into()));
    }
    let key = [receiver.clone(), job.id.clone(), job.user.clone()];
    if !outbox.lock().begin(cx.host.now(), &key, &job.user)? {
        return Ok(());
    }

    let mut attempt = Box::pin(delivery::send_job(cx, &receiver, &job)).await;
    if let Some(problem) = delivery::problem(&attempt) {
        tracing::warn!(
            receiver,
            job = job.id,
            problem,
            "cannot send a job's message"
        );
    }
    let result = match &mut attempt {
        Ok(delivery) => {
            deferred_mail::keep(&service.deferred_mail, &receiver, delivery).await;
            Ok(())
        }
        Err(error) => match error.outcome() {
            // Another attempt would fail in the same way, as it does for a user without a mailbox.
            SendOutcome::Refused | SendOutcome::TooLarge => {
                cx.count("alerts.dropped.recipients", 1);
                Ok(())
            }
            // A standby may have a route to the receiver.
            SendOutcome::Unreachable => Err(Error::Unavailable(error.to_string())),
            _ => Err(Error::Conflict(error.to_string())),
        },
    };
    outbox.lock().end(key, result.is_ok());
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_sent_once_and_one_user_s_sweep_delays_no_other() {
        let mut outbox = Outbox::default();
        let key = |number: usize| [String::new(), number.to_string(), String::new()];
        let now = Instant::ZERO;

        assert_eq!(outbox.begin(now, &key(0), "ada"), Ok(true));
        assert!(outbox.begin(now, &key(0), "ada").is_err());
        outbox.end(key(0), false);
        assert_eq!(outbox.begin(now, &key(0), "ada"), Ok(true));
        outbox.end(key(0), true);
        assert_eq!(outbox.begin(now, &key(0), "ada"), Ok(false));

        let accepted = (1..100).filter(|number| outbox.begin(now, &key(*number), "ada").is_ok());
        assert_eq!(accepted.count(), BURST as usize - 2);
        assert_eq!(outbox.begin(now, &key(100), "bob"), Ok(true));
    }
}
