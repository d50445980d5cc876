//! Copies the cluster table to shared memory.

use peermon_model::Snapshot;
use peermon_options::options;
use peermon_options::syntax::{Boolean, Syntax};
use peermon_runtime::Context;
use peermon_shm::{Rows, Writer, table_path};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;
use tokio::sync::oneshot;

/// Each update is also the heartbeat by which readers detect a dead daemon.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Time for the gossip thread to finish the table of a new period.
const TABLE_DELAY: Duration = Duration::from_millis(20);
/// How long a table can be delayed by a wave whose rows are slow.
const TABLE_LATENESS_MAX: Duration = Duration::from_millis(100);

const KEY: &str = "shared_memory";

options! {
    "shared_memory." => pub(crate) struct Config {
        /// Publish the cluster table in a memory-mapped file next to the API socket.
        #[serde(with = "Boolean")]
        enabled: bool = true, Restart;
    }
}

/// Publishes the table next to the API socket until the daemon stops, unless it is disabled.
///
/// Call this within the runtime, once the socket is bound: owning the socket is what makes this
/// daemon the only writer.
pub fn share_table(cx: &Context, socket: PathBuf) {
    if cx.config::<Config>(KEY).enabled {
        cx.supervise("shared table", cx, move |cx| run(cx, socket.clone()));
    }
}

/// Holds the file while the daemon runs.
type SharedWriter = Arc<Mutex<Option<Writer>>>;

/// Closes the file and ends the thread when the task is dropped.
struct Running {
    writer: SharedWriter,
    stop: Option<mpsc::Sender<()>>,
}

/// Writes on a thread that keeps its own time, which needs one wake-up for each table.
async fn run(cx: Context, socket: PathBuf) {
    let (stop, stopped) = mpsc::channel();
    let running = Running {
        writer: Arc::default(),
        stop: Some(stop),
    };
    let (writer, context) = (Arc::clone(&running.writer), cx.clone());
    let work = move || write_tables(&context, &socket, &writer, &stopped);
    let (ended, has_ended) = oneshot::channel();
    let thread = std::thread::Builder::new().name("table".into());
    match thread.spawn(|| ended.send(catch_unwind(AssertUnwindSafe(work)))) {
        // The supervisor reports a panic, and starts again.
        Ok(_) => has_ended
            .await
            .unwrap_or(Ok(()))
            .unwrap_or_else(|panic| resume_unwind(panic)),
        Err(error) => cx.set_problem(KEY, Some(format!("cannot start a thread: {error}"))),
    }
}

fn write_tables(cx: &Context, socket: &Path, writer: &SharedWriter, stopped: &mpsc::Receiver<()>) {
    let mut delay = Duration::ZERO;
    let mut rows = Rows::default();
    while stopped.recv_timeout(delay) == Err(mpsc::RecvTimeoutError::Timeout) {
        let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
        rows.update(&cx.host.table(), cx.host.now());
        let problem = publish(&rows, socket, &mut writer).err();
        let describe = |error| format!("cannot write {:?}: {error}", table_path(socket));
        cx.set_problem(KEY, problem.map(describe));
        delay = time_to_next_table(&cx.host.table(), cx.host.now());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop = None;
        // A write may hang. The thread then closes the file, unless the process ends first.
        if let Ok(mut writer) = self.writer.try_lock() {
            *writer = None;
        }
    }
}

fn publish(rows: &Rows, socket: &Path, writer: &mut Option<Writer>) -> io::Result<()> {
    let metadata = socket.metadata()?;
    if let Some(writer) = writer {
        writer.copy_permissions(&metadata)?;
        return writer.publish(rows);
    }
    *writer = Some(Writer::create(&table_path(socket), &metadata, rows)?);
    Ok(())
}

/// Follows the gossip period, so that the copy adds little to the age of the values.
fn time_to_next_table(table: &Snapshot, now: peermon_model::Instant) -> Duration {
    let period = table
        .node(&table.me)
        .map_or(INTERVAL_MAX, |node| node.period);
    let mut expected = [period, period + TABLE_LATENESS_MAX].into_iter();
    let remaining = expected.find_map(|age| age.checked_sub(now - table.taken));
    let remaining = remaining.unwrap_or(period);
    remaining.min(INTERVAL_MAX) + TABLE_DELAY
}
