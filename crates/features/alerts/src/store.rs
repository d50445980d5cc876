//! Keeps alert states and notification logs in the state directory.

use peermon_alert::SavedState;
use peermon_runtime::{Context, write_durably};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, watch};

const FILE: &str = "alerts.json";
/// The least time between writes, for alerts that change continuously.
const WRITE_PAUSE: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(10);

/// Reads the saved state. A damaged file is renamed, and alerting starts afresh.
pub(crate) fn load(cx: &Context) -> SavedState {
    let path = cx.host.state_dir().join(FILE);
    let state = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    state.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "cannot read {FILE}; current alerts may be sent again");
            std::fs::rename(&path, path.with_extension("corrupt")).ok();
        }
        SavedState::default()
    })
}

/// Starts a task that stores the latest value sent. A full or slow disk delays no notification.
pub(crate) fn spawn_writer(cx: &Context) -> watch::Sender<Option<SavedState>> {
    let (sender, mut changes) = watch::channel(None);
    let writer = Arc::new(Writer {
        cx: cx.clone(),
        latest: Mutex::new(changes.clone()),
    });

    let on_shutdown = Arc::clone(&writer);
    cx.on_shutdown(async move {
        on_shutdown.flush().await;
    });
    // A panic while writing stays on the worker thread, and is retried like any other failure.
    cx.spawn(async move {
        while changes.changed().await.is_ok() {
            while !writer.flush().await {
                tokio::time::sleep(RETRY).await;
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    });
    sender
}

struct Writer {
    cx: Context,
    /// Locked while the file is written.
    latest: Mutex<watch::Receiver<Option<SavedState>>>,
}

impl Writer {
    /// Writes the latest state, and returns whether that succeeded.
    async fn flush(&self) -> bool {
        let latest = self.latest.lock().await;
        let Some(state) = latest.borrow().clone() else {
            return true;
        };
        let path = self.cx.host.state_dir().join(FILE);
        let task =
            tokio::task::spawn_blocking(move || write_durably(&path, &serde_json::to_vec(&state)?));
        let result = task.await.unwrap_or_else(|error| Err(error.into()));

        let problem = result
            .as_ref()
            .err()
            .map(|error| format!("cannot write {FILE}: {error}"));
        self.cx.set_problem("alerts.state", problem);
        result.is_ok()
    }
}
