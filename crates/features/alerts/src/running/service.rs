//! The node's [`Alerter`], and the tasks that carry out its outputs.

use crate::configuration::settings;
use crate::evaluation::expansion::expand;
use crate::evaluation::reads::{Reads, Sink};
use crate::evaluation::recording::Recorder;
use crate::reporting::actions::Actions;
use crate::reporting::diagnoses::Diagnoses;
use crate::reporting::events::Fate;
use crate::reporting::{delivery, events};
use crate::running::deferred_mail::{self, MailQueue};
use crate::running::problems::Faults;
use crate::running::store;
use parking_lot::{Mutex, MutexGuard};
use peermon_alert::{
    Alerter, AttemptId, CompiledRule, EvaluateRule, FillWindows, NodeSnapshot, Notification,
    Output, RuleResult, Save, SendOutcome, StartId, Window, WindowsRead,
};
use peermon_api::query::WindowSeries;
use peermon_api::{Error, JournalEvent};
use peermon_model::{Extension, NodeEntry, NodeId};
use peermon_runtime::{Context, now, panic};
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The least time between writes, for alerts that change continuously, and that after a failure.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
const WRITE_RETRY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) cx: Context,
    alerter: Mutex<Alerter>,
    /// When the state may next be written. It is locked during a write.
    next_write: Arc<tokio::sync::Mutex<Instant>>,
    /// Whether a panic may have left the alerter inconsistent.
    is_damaged: AtomicBool,
    /// Whether the daemon is stopping. The end of its series must then change no alert.
    pub(crate) is_stopping: AtomicBool,
    changed: Notify,
    actions: Actions,
    pub(crate) diagnoses: Diagnoses,
    reads: Arc<Reads>,
    pub(crate) recorder: Mutex<Recorder>,
    pub(crate) faults: Arc<Mutex<Faults>>,
    pub(crate) deferred_mail: Arc<MailQueue>,
}

impl Service {
    /// Loads the saved state at once, because peers must never see an empty log instead.
    pub(crate) fn new(cx: &Context) -> Arc<Service> {
        let faults = Arc::default();
        let service = Arc::new(Service {
            cx: cx.clone(),
            alerter: Mutex::new(restore(cx)),
            next_write: Arc::new(Instant::now().into()),
            is_damaged: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            changed: Notify::new(),
            actions: Actions::new(),
            diagnoses: Diagnoses::new(),
            reads: Reads::new(),
            recorder: Mutex::default(),
            deferred_mail: Arc::new(MailQueue::load(cx, Arc::clone(&faults))),
            faults,
        });
        cx.on_shutdown(Arc::clone(&service).save_finally());
        service
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Alerter> {
        self.alerter.lock()
    }

    /// Calls `function` with the alerter and the current time and table.
    pub(crate) fn with<T>(&self, function: impl FnOnce(&mut Alerter, &NodeSnapshot<'_>) -> T) -> T {
        let _guard = self.guard();
        at_present(&self.cx, |moment| function(&mut self.lock(), moment))
    }

    /// Returns a guard that marks the alerter as damaged if a panic drops it.
    pub(crate) fn guard(&self) -> PanicGuard<'_> {
        PanicGuard(self)
    }

    /// Replaces a damaged alerter, as a restart of the daemon would. Returns whether it did.
    pub(crate) fn repair(&self) -> bool {
        let is_damaged = self.is_damaged.swap(false, Ordering::Relaxed);
        if is_damaged {
            *self.lock() = restore(&self.cx);
        }
        is_damaged
    }

    /// Starts to write what has changed, unless a write is in progress. The changes then wait in the
    /// alerter, so a full or slow disk delays no notification.
    pub(crate) fn save(self: &Arc<Self>) {
        let next_write = Arc::clone(&self.next_write).try_lock_owned().ok();
        let Some(mut next_write) = next_write.filter(|time| **time <= Instant::now()) else {
            return;
        };
        let Some(save) = self.lock().poll_save() else {
            return;
        };
        let service = Arc::clone(self);
        self.cx.spawn(async move {
            if service.write(save).await {
                tokio::time::sleep(WRITE_PAUSE).await;
                drop(next_write);
                service.save();
            } else {
                *next_write = Instant::now() + WRITE_RETRY;
            }
        });
    }

    async fn save_finally(self: Arc<Self>) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _writing = self.next_write.lock().await;
        self.lock().handle_stop();
        let save = self.lock().poll_save();
        if let Some(save) = save.filter(|_| !self.is_damaged.load(Ordering::Relaxed)) {
            self.write(save).await;
        }
    }

    /// Returns whether the write succeeded.
    async fn write(&self, save: Save) -> bool {
        let path = store::path(&self.cx);
        let task = peermon_platform::spawn_blocking(move || store::write(&path, &save));
        let result = task.await.unwrap_or_else(|error| Err(error.into()));
        if result.is_err() {
            self.lock().handle_save_failure();
        }
        let problem = result
            .as_ref()
            .err()
            .map(|error| format!("cannot write {}: {error}", store::FILE));
        self.cx.set_storage_problem("alerts.state", problem);
        result.is_ok()
    }

    /// Like [`Service::with`], and has the alerter stepped soon afterwards.
    pub(crate) fn update<T>(
        &self,
        function: impl FnOnce(&mut Alerter, &NodeSnapshot<'_>) -> T,
    ) -> T {
        self.changed.notify_one();
        self.with(function)
    }

    /// Sends what can follow from a reply of a peer or a receiver, without waiting for the next step.
    fn continue_sending(self: &Arc<Self>) {
        if !self.is_stopping.load(Ordering::Relaxed) && !self.is_damaged.load(Ordering::Relaxed) {
            self.execute(self.with(Alerter::continue_sending));
        }
    }

    /// Waits for a call to [`Service::update`].
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    async fn deliver(&self, attempt: AttemptId, notification: Notification) {
        let receiver = settings::receivers(&self.cx).remove(&notification.receiver);
        if receiver.is_some_and(|receiver| receiver.record_only) {
            self.update(|alerter, moment| {
                alerter.handle_sent(moment, attempt, SendOutcome::Accepted);
            });
            return events::record_attempt(&self.cx, &notification, Fate::Recorded);
        }

        let waiting = self.deferred_mail.addresses(&notification.receiver);
        let delivery = delivery::send(&self.cx, &notification, waiting, Some(&self.diagnoses));
        let mut result = panic::catch_async(Box::pin(delivery))
            .await
            .unwrap_or_else(|error| Err(crate::notify::Error::Panicked(error)));
        if let Ok(delivery) = &mut result {
            deferred_mail::keep(&self.deferred_mail, &notification.receiver, delivery).await;
        }
        let outcome = result
            .as_ref()
            .map_or_else(crate::notify::Error::outcome, |_| SendOutcome::Accepted);
        self.faults
            .lock()
            .handle_attempt(&notification.receiver, &result);
        self.update(|alerter, moment| alerter.handle_sent(moment, attempt, outcome));
        let fate = result.as_ref().map_or_else(Fate::Failed, |_| Fate::Sent);
        events::record_attempt(&self.cx, &notification, fate);
    }

    pub(crate) fn execute(self: &Arc<Self>, outputs: Vec<Output>) {
        let mut windows = Vec::new();
        let mut evaluations = Vec::new();
        for output in outputs {
            match output {
                Output::FillWindows(request) => windows.push(request),
                Output::Evaluate(request) => evaluations.push(*request),
                other => drop(self.cx.spawn(Arc::clone(self).perform(other))),
            }
        }
        if !windows.is_empty() || !evaluations.is_empty() {
            self.cx.spawn(Arc::clone(self).read(windows, evaluations));
        }
    }

    /// Starts the reads of one step together, so that rules can share them.
    async fn read(self: Arc<Self>, windows: Vec<FillWindows>, evaluations: Vec<EvaluateRule>) {
        // The recorder must have queued what this thread has published, before another thread reads the store.
        tokio::task::yield_now().await;
        let sink: Arc<dyn Sink> = self.clone();
        self.reads.fill_windows(&self.cx, &sink, windows);
        self.reads.evaluate(&self.cx, &sink, evaluations);
    }

    async fn perform(self: Arc<Self>, output: Output) {
        let cx = &self.cx;
        match output {
            Output::Advertise(extension, value) => {
                if extension == Extension::DRAINED {
                    record_drain(cx, value.as_deref());
                }
                cx.host.advertise(extension, value);
            }
            Output::Record(alert) => events::record(cx, alert.state.name(), &alert, &alert.message),
            Output::Note(alert, note) => {
                self.faults.lock().handle_note(&note);
                events::record_note(cx, &alert, &note);
            }
            Output::Sync(peer, request) => {
                let reply = cx.peer_call(peer, &*request).await;
                let reply = reply
                    .inspect_err(|error| tracing::debug!(?peer, %error, "no alert log"))
                    .ok();
                let next = self.update(|alerter, moment| {
                    alerter.handle_sync_reply(moment, peer, reply.as_ref())
                });
                self.execute(Vec::from_iter(next));
            }
            Output::Claim(peer, claim) => {
                let reply = cx.peer_call(peer, &*claim).await;
                let reply = reply
                    .inspect_err(|error| tracing::debug!(?peer, %error, "no answer to a claim"))
                    .ok();
                self.update(|alerter, moment| {
                    alerter.handle_claim_reply(moment, peer, claim.attempt(), reply.as_ref());
                });
                self.continue_sending();
            }
            Output::Send(attempt, notification) => {
                self.deliver(attempt, notification).await;
                self.continue_sending();
            }
            Output::Probe(receiver) => {
                let outcome = panic::catch_async(Box::pin(delivery::probe(cx, &receiver))).await;
                let outcome = outcome.unwrap_or(SendOutcome::Accepted);
                tracing::debug!(receiver, ?outcome, "probed a receiver from a minority");
                if outcome == SendOutcome::Unreachable {
                    self.faults.lock().handle_unreachable(&receiver);
                }
                self.update(|alerter, moment| alerter.handle_probe(moment, &receiver, outcome));
            }
            Output::FillWindows(_) | Output::Evaluate(_) => {
                unreachable!("`execute` starts reads together")
            }
            Output::Expand(expansion) => {
                let rule = Arc::clone(&expansion.rule);
                let expanded = self.reads.in_turn(expand(cx, *expansion)).await;
                self.update(|alerter, _| alerter.handle_expanded(&rule, expanded));
            }
            Output::ListHeld(peer, request) => {
                let result = cx.peer_call(peer, &request).await;
                if let Err(error) = &result {
                    tracing::debug!(?peer, %error, "no list of held series");
                }
                self.update(|alerter, _| alerter.handle_held(peer, request, result));
            }
            Output::Publish(recording) => {
                self.recorder.lock().publish(cx, &recording);
                if recording.is_handover && recording.rule.is_recording() {
                    Box::pin(crate::evaluation::recording::finish_handover(
                        cx,
                        &self.recorder,
                        &recording,
                    ))
                    .await;
                }
            }
            Output::Run(action, alert, attempt) => {
                let producer = alert.producer.clone();
                let command = delivery::run_action(cx, &action, alert, attempt);
                if !self.actions.run(producer, command).await {
                    cx.count("alerts.dropped.actions", 1);
                }
            }
        }
    }
}

impl Sink for Service {
    fn handle_window(&self, rule: &Arc<CompiledRule>, window: &Window, series: &[&WindowSeries]) {
        let _guard = self.guard();
        self.lock().handle_window(rule, window, series);
    }

    fn handle_windows_filled(&self, request: &FillWindows, outcome: WindowsRead) -> bool {
        let lacks_past =
            self.with(|alerter, moment| alerter.handle_windows_filled(moment, request, outcome));
        self.changed.notify_one();
        lacks_past
    }

    fn handle_evaluation(
        self: Arc<Self>,
        request: EvaluateRule,
        mut result: Result<RuleResult, Error>,
    ) {
        self.cx.clone().spawn(async move {
            if let Ok(result) = &mut result
                && let Some(expansion) =
                    self.with(|alerter, moment| alerter.expansion(moment, &request, result))
            {
                result.expanded = self.reads.in_turn(expand(&self.cx, expansion)).await;
            }
            self.update(|alerter, moment| alerter.handle_evaluation(moment, &request, result));
        });
    }
}

/// See [`Service::guard`].
pub(crate) struct PanicGuard<'a>(&'a Service);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_damaged.store(true, Ordering::Relaxed);
        }
    }
}

fn restore(cx: &Context) -> Alerter {
    let saved = store::load(&store::path(cx));
    // The keys of a hash map come from the system's random numbers.
    let run = StartId(RandomState::new().hash_one(now()));
    let mut alerter = at_present(cx, |moment| {
        let moment = &NodeSnapshot {
            wall: peermon_runtime::system_time(),
            ..*moment
        };
        let mut alerter = Alerter::new(moment, run, settings::policy(cx), saved, &cx.memory);
        // The first samples already need the right time.
        peermon_platform::clock::set_agreed_boot_time(alerter.update_clock(moment));
        alerter
    });
    alerter.handle_revoked(revoked_nodes(cx));
    alerter
}

/// Returns the revoked nodes, which can include this one.
pub(crate) fn revoked_nodes(cx: &Context) -> BTreeSet<NodeId> {
    let mut revoked = cx.host.revoked().borrow().clone();
    revoked.extend(cx.is_revoked().then(|| cx.host.id()));
    revoked
}

fn at_present<T>(cx: &Context, function: impl FnOnce(&NodeSnapshot<'_>) -> T) -> T {
    let samples = cx.host.samples();
    let mut table = cx.host.table();
    let is_replaced = |node: &NodeEntry| node.hidden && !node.state.is_live();
    if table.nodes.iter().any(is_replaced) {
        Arc::make_mut(&mut table)
            .nodes
            .retain(|node| !is_replaced(node));
    }
    function(&NodeSnapshot {
        table: &table,
        now: cx.host.now(),
        wall: now(),
        name: &cx.host.name(),
        faults: &cx.host.hardware_faults(),
        problems: Some(&cx.problems()),
        usage: samples
            .as_ref()
            .and_then(|samples| samples.usage.as_deref()),
    })
}

fn record_drain(cx: &Context, reason: Option<&[u8]>) {
    let message = match reason {
        Some(reason) => format!("drained by {}", String::from_utf8_lossy(reason)),
        None => "the automatic drain ended".into(),
    };
    tracing::info!("{message}");
    cx.emit(JournalEvent {
        time: now(),
        kind: "alert.action".into(),
        node: cx.host.name(),
        message,
        data: serde_json::Value::Null,
    });
}
