//! Copies pages of history from nodes to one destination.

pub(crate) mod merged;

use crate::config::{Export, WRITE_TIMEOUT};
use crate::cursor::{Cursor, Cursors};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use merged::Sender;
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_api::kernel_log;
use peermon_backends::{Error, WriteReport};
use peermon_model::{NodeId, SeriesKey};
use peermon_runtime::{CLOCK_LEAD_MAX, Context, is_live};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Nodes whose pages are read concurrently and held in memory.
pub(crate) const PAGES_MAX: usize = 16;
/// An estimate of the memory of one event.
const EVENT_BYTES: usize = 2048;
/// Longer than the timeouts of reading and writing one batch.
const BATCH_DURATION_MAX: Duration = Duration::from_mins(2);
/// How long `peermon status` shows a rejection or a collision after the last batch that had one.
const NOTICE_DURATION: Duration = Duration::from_mins(10);
/// An export is behind once it has had more to send for this long. A few such rounds are normal.
const BACKLOG_NOTICE: Duration = Duration::from_mins(1);

/// One running export.
pub(crate) struct Exporter {
    pub(crate) cx: Context,
    pub(crate) export: Export,
    cursors: Cursors,
    /// The latest problem of the current round.
    pub(crate) problem: Option<String>,
    /// Changes at the start of each batch, and is false between rounds.
    is_busy: watch::Sender<bool>,
    /// The problems that outlast their round: their components, and when they end.
    notices: BTreeMap<String, Instant>,
}

/// What has been read for the next write to a store.
#[derive(Default)]
struct Insert {
    page: LogPage,
    bytes: usize,
    /// The last piece of each batch that this write completes, without its events.
    completed: Vec<(NodeId, LogPage)>,
}

impl Insert {
    /// Moves the series and events of `piece` here.
    fn append(&mut self, piece: &mut LogPage) {
        self.bytes += piece
            .series
            .iter()
            .map(RawSeries::memory_bytes)
            .sum::<usize>();
        self.bytes += piece.events.len() * EVENT_BYTES;
        self.page.series.append(&mut piece.series);
        self.page.events.append(&mut piece.events);
    }
}

impl Exporter {
    pub(crate) fn new(cx: &Context, export: Export) -> Exporter {
        let directory = cx.host.state_dir().join("export").join(&export.name);
        let cursors = Cursors::new(directory, peermon_runtime::now() - export.options.backfill);
        Exporter {
            cx: cx.clone(),
            export,
            cursors,
            problem: None,
            is_busy: watch::Sender::default(),
            notices: BTreeMap::new(),
        }
    }

    /// Exports until the future is dropped. An export of the whole cluster has a `sender`.
    pub(crate) async fn run(self, sender: Option<Sender>) {
        tracing::info!(
            export = self.export.name,
            interval = ?self.export.options.interval,
            "export started"
        );
        let watchdog = report_hangs(self.cx.clone(), self.component(), self.is_busy.subscribe());
        tokio::join!(watchdog, self.copy(sender));
    }

    async fn copy(mut self, mut sender: Option<Sender>) {
        let mut backlog = Backlog::default();
        loop {
            let result = match &mut sender {
                Some(sender) => Ok(sender.round(&mut self).await),
                None => self.round().await,
            };
            if let Ok(is_behind) = result {
                backlog.update(&self.export.name, is_behind);
            }
            let is_behind = result.unwrap_or_else(|error| {
                self.problem = Some(self.failure(&error));
                false
            });
            self.is_busy.send_replace(false);
            self.cx.set_problem(&self.component(), self.problem.take());
            self.expire_notices(Instant::now());
            if !is_behind {
                tokio::time::sleep(self.export.options.interval).await;
            }
        }
    }

    /// Copies one batch from each node. Returns whether any node has another batch ready.
    async fn round(&mut self) -> Result<bool, Error> {
        match self.export.store.as_ref().map(|store| store.write_bytes()) {
            Some(bytes) => self.stream_batches(bytes).await,
            None => self.write_whole_batches().await,
        }
    }

    /// Combines the pieces from all nodes into writes of about `write_bytes`. A store ignores what it gets twice, so a
    /// batch that was written in part is simply read again.
    async fn stream_batches(&mut self, write_bytes: usize) -> Result<bool, Error> {
        let nodes = self.nodes();
        let mut batches = Vec::new();
        for (index, (id, _)) in nodes.iter().enumerate() {
            let cursor = self.cursors.get(*id).await;
            let pieces = cursor.pieces(&self.cx, *id, self.request());
            // A new export keeps the start of its backfill, even if it restarts before its first write succeeds.
            self.save(*id, cursor).await;
            batches.push(stream::repeat(index).zip(pieces));
        }

        let mut is_behind = false;
        let mut insert = Insert::default();
        let mut pieces = stream::iter(batches).flatten_unordered(PAGES_MAX).boxed();
        while let Some((index, piece)) = pieces.next().await {
            self.is_busy.send_replace(true);
            let (id, name) = &nodes[index];
            let is_last = piece.as_ref().is_ok_and(|piece| piece.series.is_empty());
            let Some(mut piece) = self.accept(name, piece) else {
                continue;
            };
            for series in &mut piece.series {
                series.recorder = (*id).into();
            }
            insert.append(&mut piece);
            if is_last {
                is_behind |= piece.more;
                insert.completed.push((*id, piece));
            }
            if insert.bytes >= write_bytes {
                self.insert(std::mem::take(&mut insert)).await?;
            }
        }
        self.insert(insert).await?;
        Ok(is_behind)
    }

    async fn insert(&mut self, insert: Insert) -> Result<(), Error> {
        self.send(&insert.page).await?;
        for (node, last) in insert.completed {
            let cursor = self.cursors.get(node).await;
            self.save(node, cursor.after(&last)).await;
        }
        Ok(())
    }

    /// Writes each batch by itself, so that a receiver that rejects one node's data accepts that of the others.
    async fn write_whole_batches(&mut self) -> Result<bool, Error> {
        let mut is_behind = false;
        for nodes in self.nodes().chunks(PAGES_MAX) {
            self.is_busy.send_replace(true);
            let results = join_all(nodes.iter().map(|(id, _)| self.read(*id))).await;
            for ((id, name), result) in nodes.iter().zip(results) {
                if let Some(page) = self.accept(name, result) {
                    is_behind |= page.more;
                    self.write(*id, page).await?;
                }
            }
        }
        Ok(is_behind)
    }

    /// Returns what should be written of a read from `node`, or reports that it failed.
    fn accept(&mut self, node: &str, read: Result<LogPage, peermon_api::Error>) -> Option<LogPage> {
        match read {
            Ok(page) => Some(self.without_future(node, page)),
            Err(error) => {
                self.problem = Some(format!("cannot read the history of {node}: {error}"));
                None
            }
        }
    }

    fn nodes(&mut self) -> Vec<(NodeId, String)> {
        let table = self.cx.host.table();
        let nodes = match &self.export.options.nodes {
            Some(selector) => selector
                .require(&table)
                .inspect_err(|error| self.problem = Some(error.to_string()))
                .unwrap_or_default(),
            None => return vec![(self.cx.host.id(), self.cx.host.name())],
        };
        let live = nodes.into_iter().filter(|node| is_live(node));
        live.map(|node| (node.record.id, node.record.name.to_string()))
            .collect()
    }

    async fn read(&self, id: NodeId) -> Result<LogPage, peermon_api::Error> {
        let cursor = self.cursors.get(id).await;
        cursor.read(&self.cx, id, self.request()).await
    }

    fn request(&self) -> ReadLog {
        ReadLog {
            selectors: self.export.options.metrics.clone(),
            is_streamed: self.export.store.is_some(),
            ..ReadLog::default()
        }
    }

    /// Leaves out what is far in the future. It would stay in the destination, beyond its retention.
    ///
    /// The destination's readers need not be admins, so this also hides the text of restricted kernel logs.
    pub(crate) fn without_future(&mut self, node: &str, mut page: LogPage) -> LogPage {
        let limit = peermon_runtime::now() + CLOCK_LEAD_MAX;
        let count = |page: &LogPage| {
            page.events.len()
                + page
                    .series
                    .iter()
                    .map(|one| one.points.len())
                    .sum::<usize>()
        };
        let before = count(&page);
        page.events.retain(|event| event.time <= limit);
        for event in &mut page.events {
            kernel_log::hide_in_event(event);
        }
        page.series.retain_mut(|series| {
            series.points.retain(|(time, _)| *time <= limit);
            !series.points.is_empty()
        });
        if let skipped @ 1.. = before - count(&page) {
            self.cx.count("export.dropped.future", skipped as u64);
            let text = format!(
                "skipped {skipped} samples and events of {node}, whose clock is more than a day \
                 ahead; correct it"
            );
            self.notice("clock", text);
        }
        page
    }

    /// Writes a whole batch, and advances the node's cursor unless the write must be retried.
    async fn write(&mut self, node: NodeId, mut page: LogPage) -> Result<(), Error> {
        let mut cursor = self.cursors.get(node).await;
        if !page.numbers.is_empty() {
            cursor.pending = Some(page.numbers.clone());
        }
        self.save(node, cursor.clone()).await;

        if self.export.options.remote_write.is_some() {
            self.relabel(&mut page);
        }
        self.send(&page).await?;
        self.save(node, cursor.after(&page)).await;
        Ok(())
    }

    /// Writes a page as Prometheus would, and repeats that until the destination has answered.
    pub(crate) async fn deliver(&mut self, mut page: LogPage) {
        self.relabel(&mut page);
        while let Err(error) = self.send(&page).await {
            self.cx
                .set_problem(&self.component(), Some(self.failure(&error)));
            tokio::time::sleep(self.export.options.interval).await;
        }
    }

    async fn send(&mut self, page: &LogPage) -> Result<(), Error> {
        let samples = page
            .series
            .iter()
            .map(|series| series.points.len() as u64)
            .sum();
        if samples > 0 || !page.events.is_empty() {
            let write = tokio::time::timeout(WRITE_TIMEOUT, self.export.writer.write(page));
            let timed_out = |_| Error::Unavailable("timed out".into());
            let report = write.await.map_err(timed_out)??;
            self.record(samples, report);
        }
        Ok(())
    }

    /// Counts a failed write, and describes it.
    fn failure(&self, error: &Error) -> String {
        self.cx.count("export.failed_writes", 1);
        format!("cannot write, will retry: {error}")
    }

    /// Gives the series the labels with which Prometheus would write them, and omits the dropped ones.
    fn relabel(&self, page: &mut LogPage) {
        let options = &self.export.options;
        let site = crate::site_labels(&self.cx);
        let host_targets = self.cx.targets.of_hosts();
        page.series.retain(|series| {
            let mut selecting = options
                .metrics
                .iter()
                .filter(|one| one.matches(&series.key))
                .peekable();
            selecting.peek().is_none() || selecting.any(|one| !host_targets.hides(one, &series.key))
        });
        if site.external_labels.is_empty() && options.write_relabel_configs.is_empty() {
            return;
        }
        page.series.retain_mut(|series| {
            let mut labels = series.key.all_labels();
            site.add_external(&mut labels);
            let is_kept =
                peermon_relabel::apply(&options.write_relabel_configs, &mut labels).is_ok();
            series.key = SeriesKey::from_labels(labels);
            is_kept && !series.key.metric.is_empty()
        });
    }

    /// Counts a batch of `samples`, and reports what did not arrive unchanged.
    fn record(&mut self, samples: u64, report: WriteReport) {
        let mut rejected = 0;
        if let Some(rejection) = report.rejection {
            rejected = rejection.samples.min(samples);
            self.cx.count("export.dropped.rejected", rejected);
            let reason = rejection.reason;
            let text = format!("skipped {rejected} of {samples} samples: {reason}");
            self.notice("rejected", text);
        }
        self.cx.count("export.samples", samples - rejected);

        if let Some(first) = report.collisions.first() {
            let count = report.collisions.len();
            self.cx.count("export.name_collisions", count as u64);
            let text = format!(
                "{first} (collisions: {count}); rename one, or set escaping to \"values\" or \
                 \"allow-utf-8\""
            );
            self.notice("names", text);
        }
    }

    fn notice(&mut self, topic: &str, text: String) {
        let component = format!("{}.{topic}", self.component());
        self.cx.set_problem(&component, Some(text));
        self.notices
            .insert(component, Instant::now() + NOTICE_DURATION);
    }

    fn expire_notices(&mut self, now: Instant) {
        for (component, _) in self.notices.extract_if(.., |_, end| *end <= now) {
            self.cx.set_problem(&component, None);
        }
    }

    async fn save(&mut self, node: NodeId, cursor: Cursor) {
        let failure = self.cursors.set(node, cursor).await.err();
        let problem =
            failure.map(|error| format!("cannot save the position of an export: {error}"));
        self.cx.set_storage_problem("export position", problem);
    }

    fn component(&self) -> String {
        format!("export.{}", self.export.name)
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.cx.set_problem(&self.component(), None);
        self.expire_notices(Instant::now() + NOTICE_DURATION);
    }
}

/// Logs when an export falls behind, and when it has caught up.
#[derive(Default)]
struct Backlog {
    since: Option<Instant>,
    is_logged: bool,
}

impl Backlog {
    /// Takes the result of a round that was written.
    fn update(&mut self, export: &str, is_behind: bool) {
        let seconds = self.since.map_or(0, |since| since.elapsed().as_secs());
        if !is_behind {
            if self.is_logged {
                tracing::info!(export, seconds, "export has caught up");
            }
            *self = Backlog::default();
            return;
        }

        self.since.get_or_insert_with(Instant::now);
        if !self.is_logged && seconds >= BACKLOG_NOTICE.as_secs() {
            self.is_logged = true;
            tracing::info!(export, seconds, "export is behind; sending without pauses");
        }
    }
}

/// Reports a batch that does not end. The end of its round clears or replaces the problem.
async fn report_hangs(cx: Context, component: String, mut is_busy: watch::Receiver<bool>) {
    while is_busy.wait_for(|is_busy| *is_busy).await.is_ok() {
        let progress = tokio::time::timeout(BATCH_DURATION_MAX, is_busy.changed());
        if progress.await.is_err() {
            let problem =
                "a batch hangs; check the destination, and the disk of the state directory";
            cx.set_problem(&component, Some(problem.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_backends::Rejection;
    use peermon_model::escaping::Collision;
    use peermon_runtime::now;
    use peermon_runtime::testing::Cluster;

    fn exporter(cx: &Context) -> Exporter {
        let options = serde_json::from_str(r#"{"command": ["true"]}"#).expect("valid options");
        Exporter::new(cx, Export::new(options).expect("a valid export"))
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_batch_that_hangs_is_a_problem() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let (sender, receiver) = watch::channel(false);
        cx.spawn(report_hangs(cx.clone(), "export.a".into(), receiver));

        for (is_busy, seconds, hangs) in [
            (true, 100, false),
            (true, 100, false),
            (false, 1000, false),
            (true, 130, true),
        ] {
            sender.send_replace(is_busy);
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            assert_eq!(cx.problems().contains_key("export.a"), hangs, "{seconds}");
        }
    }

    #[tokio::test]
    async fn rejections_and_collisions_are_counted_and_outlast_their_batch() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let mut exporter = exporter(&cx);
        let collision = Collision {
            name: "a.b".into(),
            usual: "a_b".into(),
            used: "U__a_2e_b".into(),
        };
        let report = WriteReport {
            rejection: Some(Rejection {
                samples: 3,
                reason: "too old".into(),
            }),
            collisions: [collision].into(),
        };

        exporter.record(10, report);
        exporter.record(10, WriteReport::default());
        exporter.expire_notices(Instant::now());
        assert_eq!(cx.counters()["export.samples"], 17);
        assert_eq!(cx.counters()["export.dropped.rejected"], 3);
        assert_eq!(cx.counters()["export.name_collisions"], 1);
        assert!(cx.problems()["export.command.rejected"].contains("too old"));
        assert!(cx.problems()["export.command.names"].contains("U__a_2e_b"));

        exporter.expire_notices(Instant::now() + NOTICE_DURATION);
        assert_eq!(cx.problems(), BTreeMap::new());
    }

    #[tokio::test]
    async fn position_is_saved_and_needs_no_time_after_the_backfill() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let start = u128::MAX / 2;
        cx.router
            .peer_subscribe(&start, |start, _, _: ReadLog| async move {
                let batch = LogPage {
                    numbers: start..start + 9,
                    ..LogPage::default()
                };
                Ok(futures_util::StreamExt::boxed(futures_util::stream::iter(
                    [Ok(batch)],
                )))
            });
        let mut first = exporter(&cx);
        assert!(first.cursors.get(cx.host.id()).await.since.is_some());
        first.round().await?;

        let saved = exporter(&cx).cursors.get(cx.host.id()).await;
        assert_eq!((saved.done, saved.since), ((0..start + 9).into(), None));
        Ok(())
    }

    #[tokio::test]
    async fn text_of_a_restricted_kernel_log_is_not_exported() {
        let cluster = Cluster::new(1, &[]);
        let line = |is_public| peermon_api::JournalEvent {
            time: now(),
            kind: peermon_api::hardware::KERNEL_WARNING.into(),
            node: "n0".into(),
            message: "a line".into(),
            data: serde_json::json!({ kernel_log::PUBLIC: is_public }),
        };
        let page = LogPage {
            events: vec![line(true), line(false)],
            ..LogPage::default()
        };
        let page = exporter(&cluster.node(0)).without_future("n0", page);
        let messages = Vec::from_iter(page.events.iter().map(|event| &*event.message));
        assert_eq!(messages, ["a line", kernel_log::HIDDEN]);
    }

    #[tokio::test]
    async fn events_far_in_the_future_are_skipped_and_reported() {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let event = |time| peermon_api::JournalEvent {
            time,
            kind: "test".into(),
            node: "n1".into(),
            message: String::new(),
            data: serde_json::Value::Null,
        };
        let page = LogPage {
            events: vec![event(now()), event(now() + CLOCK_LEAD_MAX * 2)],
            ..LogPage::default()
        };
        let mut exporter = exporter(&cx);
        assert_eq!(exporter.without_future("n1", page).events.len(), 1);
        assert!(cx.problems()["export.command.clock"].contains("ahead"));
    }
}
