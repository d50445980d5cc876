//! Runs the HTTP probes that the node schedules. A probe can take seconds, so it runs on its own
//! thread.

use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use peermon_node::HttpProbe;
use peermon_platform::thread::block_on;
use peermon_probes::probe_http;
use tokio::sync::mpsc;

/// Handle to the HTTP probe thread, which is spawned on first use.
#[derive(Default)]
pub(super) struct HttpProber {
    tasks: Option<mpsc::Sender<HttpProbe>>,
}

impl HttpProber {
    /// Queues a probe. Returns `false` if the previous one is still queued.
    pub(super) fn submit(&mut self, probe: HttpProbe, results: &Sender<Message>) -> bool {
        if self.tasks.is_none() {
            self.tasks = start(results.clone());
        }
        self.tasks
            .as_ref()
            .is_some_and(|tasks| tasks.try_send(probe).is_ok())
    }
}

fn start(sender: Sender<Message>) -> Option<mpsc::Sender<HttpProbe>> {
    let (tasks, mut receiver) = mpsc::channel::<HttpProbe>(1);
    let work = move || {
        while let Some(task) = block_on(receiver.recv()) {
            // A panic says nothing about the peer.
            let result = peermon_runtime::panic::catch(|| probe_http(&task.name, &task.addresses));
            if let Ok(result) = result
                && !sender.send(Message::HttpProbed(task.id, result.err()))
            {
                return;
            }
        }
    };

    match peermon_platform::thread::spawn("fetch", work) {
        Ok(_) => Some(tasks),
        Err(error) => {
            tracing::warn!(%error, "cannot start the HTTP probe thread; using UDP probes only");
            None
        }
    }
}
