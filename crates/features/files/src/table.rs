//! Copies the cluster table to shared memory.

use peermon_model::Snapshot;
use peermon_options::options;
use peermon_options::syntax::{Boolean, Syntax};
use peermon_runtime::Context;
use peermon_shm::{Row, Writer, table_path};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Each update is also the heartbeat by which readers detect a dead daemon.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Time for the gossip thread to finish the table of a new period.
const TABLE_DELAY: Duration = Duration::from_millis(20);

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

async fn run(cx: Context, socket: PathBuf) {
    let mut writer = None;
    loop {
        let task_cx = cx.clone();
        let socket = socket.clone();
        let update = tokio::task::spawn_blocking(move || {
            let problem = publish(&task_cx, &socket, &mut writer).err();
            let describe = |error| format!("cannot write {:?}: {error}", table_path(&socket));
            task_cx.set_problem(KEY, problem.map(describe));
            writer
        });
        writer = update.await.unwrap_or_default();

        let delay = time_to_next_table(&cx.host.table(), cx.host.now());
        tokio::time::sleep(delay).await;
    }
}

fn publish(cx: &Context, socket: &Path, writer: &mut Option<Writer>) -> io::Result<()> {
    let table = cx.host.table();
    let now = cx.host.now();
    let listed = table
        .nodes
        .iter()
        .filter(|node| !node.hidden && !node.record.listen_only);
    let rows = listed
        .map(|node| Row::new(node, table.age(node, now)))
        .collect();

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
    let remaining = period.checked_sub(now - table.taken).unwrap_or(period);
    remaining.min(INTERVAL_MAX) + TABLE_DELAY
}
