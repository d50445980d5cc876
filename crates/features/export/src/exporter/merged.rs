//! Sends the logs of all nodes as one stream, in order of time.
//!
//! A series continues in another log when its target moves, and Prometheus rejects a sample that is older than
//! the last. One node therefore merges the logs, and reads those of dead nodes from their holders.

use super::{Exporter, PAGES_MAX};
use crate::cursor::Cursor;
use crate::position::{Position, Progress, Replica};
use futures_util::future::join_all;

use peermon_api::Error;
use peermon_api::archive::{LogPage, RawSeries, ReadLog};
use peermon_model::duty::{self, Candidate, Duty};
use peermon_model::{MemberState, NodeEntry, NodeId, Principal, Timestamp};
use peermon_promql::Millis;
use peermon_runtime::{Context, blocking, is_live, now};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The samples that a round keeps in memory.
const ROUND_POINTS_MAX: usize = 200_000;
/// A request ends with the series that reaches this many samples. It is Prometheus's default.
const REQUEST_POINTS: usize = 2_000;
/// A round advances by at least this time, so that no log can hold back the others.
const ADVANCE_MIN: Millis = 1_000;

/// This node's part in an export of the whole cluster.
pub(crate) struct Sender {
    replica: Arc<Replica>,
    /// When the destination was imported. Prometheus has sent the earlier samples.
    imported: Timestamp,
    /// Whether it has taken over, with the positions of all standbys.
    is_active: bool,
    /// The nodes that are not running, and whose copies have been sent.
    finished: BTreeSet<NodeId>,
}

/// One batch of each log, up to a common time.
struct Round {
    batches: Vec<Batch>,
    end: Millis,
}

struct Batch {
    author: NodeId,
    page: LogPage,
    /// Whether some of its samples are left for a later round.
    is_cut: bool,
}

impl Sender {
    pub(crate) fn new(replica: Arc<Replica>, imported: Timestamp) -> Sender {
        Sender {
            replica,
            imported,
            is_active: false,
            finished: BTreeSet::new(),
        }
    }

    /// Sends the next samples, if this node is the sender. Returns whether more are ready.
    pub(crate) async fn round(&mut self, exporter: &mut Exporter) -> bool {
        let table = exporter.cx.host.table();
        let is_chosen = self.replica.nodes().first() == Some(&table.me)
            && !table.nodes.iter().any(|node| node.awaited);
        self.replica.is_sending.store(is_chosen, Ordering::Relaxed);

        let mut position = Position::default();
        let is_active = is_chosen
            && self
                .replica
                .share(&mut position)
                .await
                .unwrap_or_else(|error| {
                    exporter.problem = Some(format!("cannot share the position: {error}"));
                    self.is_active
                });
        if std::mem::replace(&mut self.is_active, is_active) != is_active {
            tracing::info!(
                export = exporter.export.name,
                is_active,
                "the sender has changed"
            );
            self.finished.clear();
        }
        if is_active && table.zones.iter().any(|zone| zone.partial) {
            exporter.problem =
                Some("only listed nodes are exported; raise gossip.members_full".into());
        }

        let is_behind = is_active && self.send(exporter, position).await;
        self.replica.is_sending.store(false, Ordering::Relaxed);
        is_behind
    }

    async fn send(&mut self, exporter: &mut Exporter, mut position: Position) -> bool {
        let started = now();
        let start = *position.time.get_or_insert(
            self.imported
                .max(started - exporter.export.options.backfill)
                .as_millis(),
        );
        let Round { mut batches, end } = self.read(exporter, &mut position, start).await;
        // They stay in memory for as long as the destination is down.
        let mut memory = exporter
            .cx
            .memory
            .for_request(&Principal::Source(exporter.export.name.as_str().into()));
        memory.set(
            batches
                .iter()
                .flat_map(|batch| &batch.page.series)
                .map(RawSeries::memory_bytes)
                .sum(),
        );

        for batch in &batches {
            let progress = position.logs.entry(batch.author).or_default();
            progress.cursor.pending = Some(batch.page.numbers.clone());
            progress.attempted = Some(end);
            progress.version += 1;
        }
        // Without a standby, samples could be repeated. Waiting for it would delay them all.
        if self.replica.share(&mut position.clone()).await == Ok(false) {
            return false;
        }

        let latest = batches.iter().flat_map(|batch| times(&batch.page)).max();
        let reached = Some(end).filter(|end| *end < Millis::MAX).or(latest);
        let logs = batches
            .iter_mut()
            .map(|batch| std::mem::take(&mut batch.page.series))
            .collect();
        let Ok(requests) = blocking(move || requests(logs, start)).await else {
            return false;
        };
        for series in requests {
            exporter
                .deliver(LogPage {
                    series,
                    ..LogPage::default()
                })
                .await;
        }

        for batch in &batches {
            let progress = position.logs.entry(batch.author).or_default();
            if !batch.is_cut {
                progress.cursor = progress.cursor.clone().after(&batch.page);
            }
            progress.sent = progress.sent.max(Some(end)).filter(|_| batch.is_cut);
            progress.attempted = None;
            progress.version += 1;
        }
        position.time = reached.map(|time| time.min(started.as_millis()));
        self.replica.share(&mut position).await.ok();
        batches.iter().any(|batch| batch.page.more || batch.is_cut)
    }

    /// Reads what the last sender has attempted, or else the next batch of every log.
    async fn read(
        &mut self,
        exporter: &mut Exporter,
        position: &mut Position,
        start: Millis,
    ) -> Round {
        let table = exporter.cx.host.table();
        self.finished.retain(|id| {
            table
                .node(id)
                .is_some_and(|node| node.state != MemberState::Alive)
        });
        let attempted = position
            .logs
            .values()
            .filter_map(|progress| progress.attempted)
            .min();
        let mut logs = Vec::new();
        for node in table.nodes.iter().filter(|node| !node.record.listen_only) {
            let progress = position
                .logs
                .entry(node.record.id)
                .or_insert_with(|| Progress::since(start));
            if progress.attempted == attempted
                && (attempted.is_some() || !self.finished.contains(&node.record.id))
            {
                progress.version += u64::from(progress.attempted.take().is_some());
                logs.push((node, progress.clone()));
            }
        }

        let request = ReadLog {
            selectors: exporter.export.options.metrics.clone(),
            omits_built_in: true,
            ..ReadLog::default()
        };
        let mut round = Round {
            batches: Vec::new(),
            end: attempted.unwrap_or(Millis::MAX),
        };
        for logs in logs.chunks(PAGES_MAX) {
            let reads = logs
                .iter()
                .map(|(node, progress)| read_log(&exporter.cx, node, &progress.cursor, &request));
            let results = join_all(reads).await;
            for ((node, progress), result) in logs.iter().zip(results) {
                let (author, name) = (node.record.id, node.record.name.as_str());
                match result {
                    Ok(page) if page.numbers.is_empty() => {
                        self.finished.extend((!is_live(node)).then_some(author));
                    }
                    Ok(page) => {
                        round.add(author, exporter.without_future(name, page), progress.sent);
                    }
                    Err(error) => {
                        exporter.problem =
                            Some(format!("cannot read the history of {name}: {error}"));
                    }
                }
            }
            if attempted.is_none() {
                round.shorten(start + ADVANCE_MIN);
            }
            round.cut();
        }
        round
    }
}

impl Round {
    /// Adds a batch, without its samples up to the time `sent`.
    fn add(&mut self, author: NodeId, mut page: LogPage, sent: Option<Millis>) {
        retain(&mut page.series, |time| Some(time) > sent);
        self.batches.push(Batch {
            author,
            page,
            is_cut: false,
        });
    }

    /// Moves the end to where the first log has unread samples, or the memory is used up.
    fn shorten(&mut self, earliest: Millis) {
        let unread = self
            .batches
            .iter()
            .filter(|batch| batch.page.more && !batch.is_cut);
        let ends = unread.map(|batch| times(&batch.page).max().unwrap_or(earliest));
        let mut all = Vec::from_iter(self.batches.iter().flat_map(|batch| times(&batch.page)));
        let full =
            (all.len() > ROUND_POINTS_MAX).then(|| *all.select_nth_unstable(ROUND_POINTS_MAX).1);
        self.end = ends.chain(full).fold(self.end, Millis::min).max(earliest);
    }

    fn cut(&mut self) {
        for batch in &mut self.batches {
            batch.is_cut |= times(&batch.page).any(|time| time > self.end);
            retain(&mut batch.page.series, |time| time <= self.end);
        }
    }
}

/// Reads from the author or, once its targets may have moved, from the best copy.
async fn read_log(
    cx: &Context,
    author: &NodeEntry,
    cursor: &Cursor,
    request: &ReadLog,
) -> Result<LogPage, Error> {
    let id = author.record.id;
    let is_alive = || {
        cx.host
            .table()
            .node(&id)
            .is_some_and(|node| node.state == MemberState::Alive)
    };
    if is_alive() {
        let result = cursor.read(cx, id, request.clone()).await;
        if result.is_ok() || is_alive() {
            return result;
        }
    }

    let request = ReadLog {
        author: Some(id),
        ..request.clone()
    };
    let reads = possible_holders(cx, author)
        .into_iter()
        .map(|node| cursor.read(cx, node, request.clone()));
    let best = join_all(reads).await.into_iter().max_by_key(|result| {
        let page = result.as_ref().ok().filter(|page| !page.numbers.is_empty());
        (
            page.map(|page| (Reverse(page.numbers.start), times(page).count())),
            result.is_err(),
        )
    });
    best.unwrap_or_else(|| Ok(LogPage::default()))
}

fn possible_holders(cx: &Context, author: &NodeEntry) -> BTreeSet<NodeId> {
    let table = cx.host.table();
    let author = author.record.name.as_str();
    let nearest = [true, false].map(|has_room| {
        let alive = table
            .nodes
            .iter()
            .filter(|node| node.state == MemberState::Alive);
        duty::assign(
            Duty::Hold { author, has_room },
            peermon_page_log::CANDIDATES,
            alive,
            |node| Candidate::of(node),
        )
    });
    nearest
        .iter()
        .flatten()
        .map(|node| node.record.id)
        .collect()
}

/// Merges the series of several logs, and divides them into requests.
///
/// Samples up to `start` go first and by themselves, so that their rejection takes no others with it.
fn requests(logs: Vec<Vec<RawSeries>>, start: Millis) -> Vec<Vec<RawSeries>> {
    let mut all = Vec::from_iter(logs.into_iter().flatten());
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all.dedup_by(|next, kept| {
        let is_same = next.key == kept.key;
        if is_same {
            kept.points.append(&mut next.points);
            kept.points.sort_by_key(|(time, _)| *time);
            kept.points.dedup_by_key(|(time, _)| *time);
        }
        is_same
    });
    let is_late = |series: &&RawSeries| {
        series
            .points
            .iter()
            .any(|(time, _)| time.as_millis() <= start)
    };
    let mut late = Vec::from_iter(all.iter().filter(is_late).cloned());
    retain(&mut late, |time| time <= start);
    retain(&mut all, |time| time > start);

    let mut requests = Vec::<Vec<_>>::new();
    for part in [late, all] {
        let mut points = REQUEST_POINTS;
        for series in part {
            if points >= REQUEST_POINTS {
                requests.push(Vec::new());
                points = 0;
            }
            points += series.points.len();
            requests.last_mut().expect("one was added").push(series);
        }
    }
    requests
}

fn times(page: &LogPage) -> impl Iterator<Item = Millis> {
    page.series
        .iter()
        .flat_map(|series| &series.points)
        .map(|(time, _)| time.as_millis())
}

fn retain(series: &mut Vec<RawSeries>, keep: impl Fn(Millis) -> bool) {
    series.retain_mut(|series| {
        series.points.retain(|(time, _)| keep(time.as_millis()));
        series.points.shrink_to_fit();
        !series.points.is_empty()
    });
}
