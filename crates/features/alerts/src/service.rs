//! The node's [`Alerter`], and the tasks that carry out its outputs.

use crate::actions::Actions;
use crate::recording::Recorder;
use crate::{delivery, evaluate, settings, store};
use parking_lot::{Mutex, MutexGuard};
use peermon_alert::{Alerter, FetchReport, Moment, Notification, Output, SavedState};
use peermon_api::{Error, JournalEvent};
use peermon_model::{Extension, NodeId};
use peermon_runtime::{Context, now, panic};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

/// The rules that read stores at once, so that they leave room for the queries of people.
const READS_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) cx: Context,
    alerter: Mutex<Alerter>,
    /// The latest state to store, or `None` if it has not changed since the start.
    saved: watch::Sender<Option<SavedState>>,
    /// Whether a panic may have left the alerter inconsistent.
    is_damaged: AtomicBool,
    changed: Notify,
    actions: Actions,
    reads: Semaphore,
    pub(crate) recorder: Mutex<Recorder>,
    /// Until when each receiver has asked, with `Retry-After`, not to be sent anything.
    pauses: Mutex<HashMap<String, Instant>>,
}

impl Service {
    /// Loads the saved state at once, because peers must never see an empty report or log instead.
    pub(crate) fn new(cx: &Context) -> Arc<Service> {
        Arc::new(Service {
            cx: cx.clone(),
            alerter: Mutex::new(restore(cx, store::load(cx))),
            saved: store::spawn_writer(cx),
            is_damaged: AtomicBool::new(false),
            changed: Notify::new(),
            actions: Actions::new(),
            reads: Semaphore::new(READS_MAX),
            recorder: Mutex::default(),
            pauses: Mutex::default(),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Alerter> {
        self.alerter.lock()
    }

    /// Calls `function` with the alerter and the current time and table.
    pub(crate) fn with<T>(&self, function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T) -> T {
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
            let saved = self.saved.borrow().clone();
            *self.lock() = restore(&self.cx, saved.unwrap_or_else(|| store::load(&self.cx)));
        }
        is_damaged
    }

    /// Passes the state to the task that stores it, if it has changed.
    pub(crate) fn save(&self) {
        if let Some(state) = self.lock().poll_save() {
            self.saved.send_replace(Some(state));
        }
    }

    /// Like [`Service::with`], and has the alerter stepped soon afterwards.
    pub(crate) fn update<T>(&self, function: impl FnOnce(&mut Alerter, &Moment<'_>) -> T) -> T {
        self.changed.notify_one();
        self.with(function)
    }

    /// Waits for a call to [`Service::update`].
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Forgets a receiver's `Retry-After`, because its settings have changed.
    pub(crate) fn end_pause(&self, receiver: &str) {
        self.pauses.lock().remove(receiver);
    }

    /// Returns whether the notification was delivered. During a pause it fails without a request,
    /// so the alerter keeps it and tries again.
    async fn deliver(&self, notification: Notification) -> bool {
        let receiver = notification.receiver.clone();
        if self.pauses.lock().get(&receiver) > Some(&Instant::now()) {
            return false;
        }

        let result = delivery::send(&self.cx, notification).await;
        if let Some(delay) = result.as_ref().err().and_then(|error| error.retry_after) {
            self.pauses.lock().insert(receiver, Instant::now() + delay);
        }
        result.is_ok()
    }

    pub(crate) fn execute(self: &Arc<Self>, outputs: Vec<Output>) {
        for output in outputs {
            self.cx.spawn(Arc::clone(self).perform(output));
        }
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
            Output::Record(alert) => {
                delivery::record(cx, alert.state.name(), &alert, &alert.message);
            }
            Output::Fetch(peer) => {
                let report = cx.peer_call(peer, &FetchReport {}).await;
                let report = report
                    .inspect_err(|error| tracing::debug!(%error, "no alert report"))
                    .ok();
                self.update(|alerter, moment| alerter.handle_report(moment, peer, report));
            }
            Output::Sync(peer, request) => {
                let reply = cx.peer_call(peer, &request).await;
                let reply = reply
                    .inspect_err(|error| tracing::debug!(%error, "no alert log"))
                    .ok();
                self.update(|alerter, moment| {
                    alerter.handle_sync_reply(moment, peer, &request, reply.as_ref());
                });
            }
            Output::Send(notification) => {
                let receiver = notification.receiver.clone();
                let result = panic::catch_async(Box::pin(self.deliver(notification))).await;
                if let Err(error) = result {
                    let component = format!("{}{receiver}", delivery::PROBLEM_PREFIX);
                    cx.set_problem(&component, Some(format!("the delivery {error}")));
                }
                let delivered = matches!(result, Ok(true));
                self.update(|alerter, moment| alerter.handle_sent(moment, &receiver, delivered));
            }
            Output::FillWindows(request) => {
                let _permit = self.reads.acquire().await;
                let filled = panic::catch_async(Box::pin(evaluate::fill_windows(&self, &request)));
                if let Err(error) = filled.await {
                    tracing::warn!(%error, "cannot fill the windows of a rule");
                }
                self.update(|alerter, _| alerter.handle_windows_filled(&request));
            }
            Output::Evaluate(request) => {
                let _permit = self.reads.acquire().await;
                let result = panic::catch_async(Box::pin(evaluate::observe(cx, &request))).await;
                let result = result.unwrap_or_else(|error| {
                    Err(Error::Unavailable(format!("the evaluation {error}")))
                });
                self.update(|alerter, moment| alerter.handle_evaluation(moment, &request, result));
            }
            Output::Publish(recording) => self.recorder.lock().publish(cx, &recording),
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

/// See [`Service::guard`].
pub(crate) struct PanicGuard<'a>(&'a Service);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_damaged.store(true, Ordering::Relaxed);
        }
    }
}

fn restore(cx: &Context, saved: SavedState) -> Alerter {
    let mut alerter = at_present(cx, |moment| {
        Alerter::new(moment, settings::policy(cx), saved, cx.memory.clone())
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

fn at_present<T>(cx: &Context, function: impl FnOnce(&Moment<'_>) -> T) -> T {
    let samples = cx.host.samples();
    // Members that may still be booting are not a reason for an alert yet.
    let mut table = cx.host.table();
    if table.nodes.iter().any(|node| node.awaited) {
        Arc::make_mut(&mut table).nodes.retain(|node| !node.awaited);
    }
    function(&Moment {
        table: &table,
        now: cx.host.now(),
        wall: now(),
        name: &cx.host.name(),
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
