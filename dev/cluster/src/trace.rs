//! What happens in a simulation: the daemons' logs and panics, and a digest of all their traffic.

use crate::elapsed;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::time::Duration;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

/// The trace of a simulation.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Trace {
    /// The lines that the daemons have logged.
    pub log: Vec<Event>,
    /// Their panics.
    pub panics: Vec<Event>,
    /// A hash of every datagram and HTTP request, and of the size of every TCP segment, with its time.
    pub digest: u64,
}

/// Something that happened on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The time since the start of the simulation.
    pub time: Duration,
    /// The node.
    pub node: usize,
    /// One line.
    pub text: String,
}

thread_local! {
    static TRACE: RefCell<Trace> = RefCell::default();
    /// The node whose task is being polled.
    static NODE: Cell<usize> = const { Cell::new(0) };
}

/// Starts to collect. `$SIMULATE_LOG` is a filter such as `info,peermon_alerts=debug`.
pub(crate) fn install() {
    let filter = std::env::var("SIMULATE_LOG").unwrap_or("info".into());
    let filter: Targets = filter.parse().expect("SIMULATE_LOG is a filter");
    let format = tracing_subscriber::fmt::layer()
        .without_time()
        .with_ansi(false)
        .with_writer(|| LogWriter);
    let subscriber = tracing_subscriber::registry().with(filter).with(format);
    tracing::subscriber::set_global_default(subscriber).expect("a process runs one simulation");

    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| match peermon_platform::simulated() {
        Some(_) => TRACE.with_borrow_mut(|trace| trace.panics.push(event(&panic.to_string()))),
        None => previous(panic),
    }));
}

pub(crate) fn set_node(node: usize) {
    NODE.set(node);
}

/// Adds to the digest.
pub(crate) fn note(what: impl Hash) {
    TRACE.with_borrow_mut(|trace| {
        let mut hasher = DefaultHasher::new();
        (trace.digest, elapsed(), what).hash(&mut hasher);
        trace.digest = hasher.finish();
    });
}

pub(crate) fn take() -> Trace {
    TRACE.take()
}

fn event(text: &str) -> Event {
    Event {
        time: elapsed(),
        node: NODE.get(),
        text: text.trim().replace('\n', " "),
    }
}

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let add = |trace: &mut Trace| trace.log.push(event(&String::from_utf8_lossy(line)));
        crate::usage::uncharged(|| TRACE.with_borrow_mut(add));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
