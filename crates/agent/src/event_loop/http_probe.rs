//! Runs the HTTP probes that the node schedules. A probe can take seconds, so it runs on its own
//! thread.

use crate::mailbox::Sender;
use crate::message::Message;
use peermon_node::HttpProbe;
use peermon_probes::probe_http;
use std::sync::mpsc::{SyncSender, sync_channel};

/// The C library's resolver keeps large buffers on the stack.
const STACK_BYTES: usize = 1 << 20;

/// Handle to the HTTP probe thread, which is spawned on first use.
#[derive(Default)]
pub(super) struct HttpProber {
    tasks: Option<SyncSender<HttpProbe>>,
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

fn start(sender: Sender<Message>) -> Option<SyncSender<HttpProbe>> {
    let (tasks, receiver) = sync_channel::<HttpProbe>(1);
    let work = move || {
        for task in receiver {
            // A panic says nothing about the peer.
            let result = peermon_runtime::panic::catch(|| probe_http(&task.name, &task.addresses));
            if let Ok(result) = result
                && !sender.send(Message::HttpProbed(task.id, result.err()))
            {
                return;
            }
        }
    };

    match std::thread::Builder::new()
        .name("fetch".into())
        .stack_size(STACK_BYTES)
        .spawn(work)
    {
        Ok(_) => Some(tasks),
        Err(error) => {
            tracing::warn!(%error, "cannot start the HTTP probe thread; using UDP probes only");
            None
        }
    }
}
