//! Repeats work on a thread.

use anyhow::Result;
use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A thread that repeats some work until it is dropped.
pub(super) struct Background {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Background {
    pub(super) fn repeat(
        interval: Duration,
        mut work: impl FnMut() -> Result<()> + Send + 'static,
    ) -> Background {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let mut due = Instant::now();
            loop {
                due += interval;
                let pause = due.saturating_duration_since(Instant::now());
                if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                if let Err(error) = work() {
                    println!("a generator failed, so the results are not valid: {error:#}");
                    return;
                }
            }
        });
        Background {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop.send(()).ok();
        self.thread.take().map(JoinHandle::join);
    }
}
