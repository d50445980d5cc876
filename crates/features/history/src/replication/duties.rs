//! Decides what this node does with each log that it has, and reports the copies.

use super::state::{Outgoing, Replication, State, Transfer, name};
use super::{ring, sender};
use crate::recording::holdings::Held;
use crate::store::worker::{Arrivals, Worker};
use peermon_api::{CopiesView, Error, ShortCopy};
use peermon_model::{Incarnation, NodeId, Snapshot, Timestamp};
use peermon_page_log::{Duty, Level, Member, Ring};
use peermon_runtime::{Context, is_live, now};
use peermon_storage::{LogSummary, Store};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

/// The least and the longest time between two reviews.
const REVIEW_PAUSE: Duration = Duration::from_millis(500);
const REVIEW_INTERVAL: Duration = Duration::from_secs(15);
/// The time after which a review that has failed is repeated.
const REVIEW_RETRY: Duration = Duration::from_secs(5);
/// How long after its start a node expects holders to appear, and to finish returning its pages.
const HOLDERS_WAIT: Duration = Duration::from_secs(25);
const RESTORE_WAIT: Duration = Duration::from_mins(10);
/// A copy that is no longer this node's duty stays for this long, in case it becomes so again.
const RELEASE_DELAY: Duration = Duration::from_mins(10);
/// A transfer that has failed for this long is a problem.
const FAILURE_NOTICE: Duration = Duration::from_mins(5);
/// A node that starts under another name may be a clone. It has its own ID within this time, and
/// must not add to the log of the original until then.
const CLONE_DELAY: Duration = Duration::from_secs(15);
/// The time that a stopping node gives its last pages to reach the holders.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const STOP_POLL: Duration = Duration::from_millis(10);

/// Starts to send and to receive pages if replication `is_enabled`. Queries find the copies that the
/// store already has in any case.
pub(crate) fn start(cx: &Context, worker: &Worker, held: &Held, is_enabled: bool) {
    let shared = Replication::new(cx, worker, held, is_enabled);
    cx.supervise("history replication", &shared, |shared| {
        Duties::new(shared).run()
    });
    cx.on_shutdown(async move {
        timeout(STOP_TIMEOUT, send_last_pages(&shared)).await.ok();
    });
}

async fn send_last_pages(shared: &Replication) {
    let me = shared.cx.host.id();
    shared.worker.save().await.ok();
    let last = shared.worker.arrivals().borrow().get(&me).copied();
    let is_waiting = |state: &State| {
        let mut own = state
            .outgoing
            .iter()
            .filter(|((author, _), _)| *author == me);
        own.any(|(_, sent)| sent.is_caught_up && Some(sent.delivered) < last)
    };
    while is_waiting(&shared.state.borrow()) {
        sleep(STOP_POLL).await;
    }
}

struct Duties {
    shared: Replication,
    senders: BTreeMap<(Transfer, Target), AbortOnDropHandle<()>>,
    /// Since when each copy has not been this node's duty.
    unneeded: BTreeMap<NodeId, Instant>,
    /// From when the own log may be sent, once that is known.
    sends_from: Option<Instant>,
    started: Instant,
    /// Whether the last review could not write the pages of another node.
    is_write_failing: bool,
}

/// The receiver of a transfer. If this changes, it is offered all pages again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    incarnation: Incarnation,
    is_stand_in: bool,
}

/// What the store says in a review.
struct Inventory {
    logs: Vec<LogSummary>,
    /// Whether the node was renamed while it was stopped.
    is_renamed: bool,
    /// Why the last pages of another node could not be written.
    write_error: Option<peermon_storage::Error>,
}

/// One log at the time of a review.
struct Entry {
    log: LogSummary,
    is_running: bool,
    /// Whether this is a copy that reaches further back than its running author has room for.
    outlasts_author: bool,
    duty: Duty,
}

impl Duties {
    fn new(shared: Replication) -> Duties {
        Duties {
            shared,
            senders: BTreeMap::new(),
            unneeded: BTreeMap::new(),
            sends_from: None,
            started: Instant::now(),
            is_write_failing: false,
        }
    }

    async fn run(mut self) {
        let mut table = self.shared.cx.host.table_changes();
        let mut state = self.shared.state.subscribe();
        let mut arrivals = self.shared.worker.arrivals();
        loop {
            table.mark_unchanged();
            state.mark_unchanged();
            let before = arrivals.borrow().clone();
            let (exposed, retry) = match self.review().await {
                Ok(exposed) => (exposed, None),
                Err(error) => {
                    tracing::debug!(%error, "cannot review the copies of history");
                    (BTreeSet::new(), Some(Instant::now() + REVIEW_RETRY))
                }
            };
            let due = self.sends_from.filter(|from| *from > Instant::now());
            let due = due.or(retry);
            let earliest = Instant::now() + REVIEW_PAUSE;

            // The first page of a log is news, and so is each page of one that queries read here.
            let is_news = |now: &Arrivals| {
                !now.keys().eq(before.keys())
                    || exposed.iter().any(|id| now.get(id) != before.get(id))
            };
            tokio::select! {
                result = table.changed() => if result.is_err() { return },
                _ = state.changed() => {}
                _ = arrivals.wait_for(is_news) => {}
                () = sleep_until(due.unwrap_or(earliest)), if due.is_some() => {}
                () = self.shared.worker.pause(REVIEW_INTERVAL) => {}
            }
            sleep_until(earliest).await;
        }
    }

    /// Returns the logs that queries must read here.
    async fn review(&mut self) -> Result<BTreeSet<NodeId>, Error> {
        let table = self.shared.cx.host.table();
        let ring = match self.shared.is_enabled {
            true => ring::of(&table),
            false => Ring::new([]),
        };
        let known = table.clone();
        let inventory = self
            .shared
            .worker
            .run(move |store| Ok(update_authors(store, &known)))
            .await?;
        self.log_write(inventory.write_error);
        let delay = if inventory.is_renamed {
            CLONE_DELAY
        } else {
            Duration::ZERO
        };
        self.sends_from.get_or_insert(Instant::now() + delay);

        let logs = inventory.logs.into_iter();
        let entry = |log| Entry::new(log, &table, &ring, &self.shared.state.borrow());
        let entries = Vec::from_iter(logs.map(entry));
        self.start_senders(&table, &entries).await;
        self.release(&entries).await?;

        let state = self.shared.state.borrow();
        if self.is_restored(&table, &entries, &state) {
            self.shared.worker.set_restored();
        }
        let exposed = entries
            .iter()
            .filter(|entry| entry.is_exposed(table.me, &state));
        let exposed = BTreeSet::from_iter(exposed.map(|entry| entry.log.author));
        let kept = entries
            .iter()
            .filter(|entry| entry.is_kept(table.me, &state));
        let kept = kept.map(|entry| entry.log.author).collect();
        let views = entries.iter().map(|entry| entry.view(&table, &state));
        self.shared.cx.set_copies(views.collect());
        self.shared
            .cx
            .set_problem("history.copies", problem(&table, &entries, &state));
        drop(state);

        self.shared.state.send_if_modified(|state| {
            let starts = entries
                .iter()
                .map(|entry| Some((entry.log.author, entry.log.whole_since?)));
            state.whole_since = starts.flatten().collect();
            state.kept = kept;
            false
        });
        self.shared.held.expose(exposed.clone());
        Ok(exposed)
    }

    /// Logs when writing the pages of other nodes starts to fail, and when it recovers.
    fn log_write(&mut self, error: Option<peermon_storage::Error>) {
        let was_failing = std::mem::replace(&mut self.is_write_failing, error.is_some());
        match error {
            Some(error) if !was_failing => {
                tracing::warn!(%error, "cannot write the last pages of another node");
            }
            None if was_failing => tracing::info!("the pages of other nodes are written again"),
            _ => {}
        }
    }

    /// Returns whether no holder can still have pages that this node lost before its start.
    fn is_restored(&self, table: &Snapshot, entries: &[Entry], state: &State) -> bool {
        let own = entries.iter().filter(|entry| entry.log.author == table.me);
        let mut holders = own.flat_map(|entry| &entry.duty.targets);
        let has_reported = |holder: &NodeId| state.incoming.contains_key(&(table.me, *holder));
        let is_awaiting = self.shared.is_enabled && table.nodes.iter().any(|node| node.awaited);
        let knows_holders = !is_awaiting && holders.all(has_reported);
        let mut incoming = state.incoming.iter();
        let is_receiving = incoming.any(|((log, _), from)| *log == table.me && !from.is_complete);

        let uptime = self.started.elapsed();
        uptime >= RESTORE_WAIT || (!is_receiving && (knows_holders || uptime >= HOLDERS_WAIT))
    }

    /// Keeps one sender running for each log and target. A target that restarts gets a new one.
    async fn start_senders(&mut self, table: &Snapshot, entries: &[Entry]) {
        let may_send_own = self.sends_from.is_some_and(|from| Instant::now() >= from);
        let mut wanted = BTreeSet::new();
        for entry in entries
            .iter()
            .filter(|entry| may_send_own || entry.log.author != table.me)
        {
            let targets = entry.duty.targets.iter().filter_map(|id| table.node(id));
            for node in targets {
                let target = Target {
                    incarnation: node.record.incarnation,
                    is_stand_in: entry.duty.stand_ins.contains(&node.record.id),
                };
                wanted.insert(((entry.log.author, node.record.id), target));
            }
        }

        self.log_changes(table, &wanted);
        let ended = Vec::from_iter(self.senders.extract_if(.., |key, _| !wanted.contains(key)));
        self.shared.state.send_if_modified(|state| {
            for ((transfer, _), _) in &ended {
                state.outgoing.remove(transfer);
            }
            let exists = |author| entries.iter().any(|entry| entry.log.author == author);
            state.incoming.retain(|(author, sender), _| {
                exists(*author) && table.node(sender).is_some_and(is_live)
            });
            false
        });
        drop(ended);

        let own = |(transfer, _): &&(Transfer, Target)| transfer.0 == table.me;
        self.shared
            .worker
            .set_has_holders(wanted.iter().any(|key| own(&key)));
        wanted.retain(|key| !self.senders.contains_key(key));
        if wanted.iter().any(|key| own(&key)) {
            // A new holder then has everything at once.
            self.shared.worker.save().await.ok();
        }
        for key @ (transfer, target) in wanted {
            let run = move |shared| sender::run(shared, transfer, target.is_stand_in);
            let task = self
                .shared
                .cx
                .supervise("history sender", &self.shared, run);
            self.senders.insert(key, AbortOnDropHandle::new(task));
        }
    }

    /// Logs the holders that `wanted` adds and drops. One that has only restarted is no change.
    fn log_changes(&self, table: &Snapshot, wanted: &BTreeSet<(Transfer, Target)>) {
        let before = to_holders(self.senders.keys());
        let after = to_holders(wanted.iter());
        for &(author, holder) in after.difference(&before) {
            tracing::info!(
                author = name(table, author),
                holder = name(table, holder),
                "copying history to a holder"
            );
        }
        for &(author, holder) in before.difference(&after) {
            tracing::info!(
                author = name(table, author),
                holder = name(table, holder),
                "no longer copying history to a holder"
            );
        }
    }

    /// Deletes the copies that others have taken over.
    async fn release(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let mut previous = std::mem::take(&mut self.unneeded);
        for entry in entries.iter().filter(|entry| !entry.duty.keeps) {
            let author = entry.log.author;
            let since = previous.remove(&author).unwrap_or_else(Instant::now);
            self.unneeded.insert(author, since);

            let last = self.shared.worker.arrivals().borrow().get(&author).copied();
            let has_taken_over = |(target, sent): (NodeId, Outgoing)| {
                let is_as_long = sent.whole_since <= entry.log.whole_since;
                let is_excused =
                    target == author && entry.outlasts_author && entry.duty.targets.len() > 1;
                sent.is_caught_up
                    && sent.keeps
                    && Some(sent.delivered) == last
                    && (is_as_long || is_excused)
            };
            let is_safe = entry
                .transfers(&self.shared.state.borrow())
                .all(has_taken_over);
            if is_safe && since.elapsed() >= RELEASE_DELAY {
                tracing::info!(
                    node = entry.log.name,
                    "deleting a copy of history that other nodes now keep"
                );
                self.shared
                    .worker
                    .run(move |store| {
                        store.delete_copy(author);
                        Ok(())
                    })
                    .await?;
            }
        }
        Ok(())
    }
}

/// Returns the transfers of these senders, except those that return pages to their author.
fn to_holders<'a>(senders: impl Iterator<Item = &'a (Transfer, Target)>) -> BTreeSet<Transfer> {
    let transfers = senders.map(|(transfer, _)| *transfer);
    transfers
        .filter(|(author, target)| author != target)
        .collect()
}

/// Tells the store which authors are running.
fn update_authors(store: &mut Store, table: &Snapshot) -> Inventory {
    let mut write_error = None;
    for author in Vec::from_iter(store.arrivals().map(|(author, _)| author)) {
        let node = table.node(&author);
        let name = node.map(|node| node.record.name.as_str());
        // The pages of a node that may have failed are written at once.
        let is_alive = node.is_some_and(|node| node.state == peermon_model::MemberState::Alive);
        if let Err(error) = store.set_author_state(author, name, is_alive) {
            write_error = Some(error);
        }
    }
    let name = table.node(&table.me).map(|me| me.record.name.as_str());
    let is_renamed = store
        .previous_name()
        .zip(name)
        .is_some_and(|(old, new)| old != new);
    Inventory {
        logs: store.summaries(),
        is_renamed,
        write_error,
    }
}

impl Entry {
    fn new(log: LogSummary, table: &Snapshot, ring: &Ring, state: &State) -> Entry {
        let node = table.node(&log.author);
        let unlisted = || Member {
            id: log.author,
            name: log.name.clone(),
            zone: String::new(),
            stays_on: false,
            is_running: false,
            is_full: false,
        };
        let mut duty = ring.duty(table.me, &node.map_or_else(unlisted, ring::member));
        let returned = state.outgoing.get(&(log.author, log.author));
        let outlasts_author =
            duty.targets == [log.author] && returned.is_some_and(|sent| is_shorter(sent, &log));
        if outlasts_author {
            // The author cannot give its other holders the older part.
            duty.targets
                .extend(duty.holders.iter().filter(|id| **id != table.me));
        }
        Entry {
            is_running: node.is_some_and(is_live) || log.author == table.me,
            outlasts_author,
            duty,
            log,
        }
    }

    fn transfers(&self, state: &State) -> impl Iterator<Item = (NodeId, Outgoing)> {
        let sent = |target| state.outgoing.get(&(self.log.author, target)).cloned();
        self.duty
            .targets
            .iter()
            .map(move |target| (*target, sent(*target).unwrap_or_default()))
    }

    /// Returns whether this is a copy with pages that the author cannot serve.
    fn is_exposed(&self, me: NodeId, state: &State) -> bool {
        let author = self.log.author;
        let sent = state.outgoing.get(&(author, author));
        let lacks = |sent: &Outgoing| sent.is_behind || sent.failure.is_some();
        author != me
            && (self.duty.targets != [author] || self.outlasts_author || sent.is_some_and(lacks))
    }

    fn is_kept(&self, me: NodeId, state: &State) -> bool {
        match self.log.author == me {
            true => self.transfers(state).all(|(_, sent)| sent.is_caught_up),
            false => self.duty.holders.contains(&me),
        }
    }

    /// Lists the holders that are up to date, but keep less of the log's past than this node does.
    fn shorter_copies(&self, table: &Snapshot, state: &State) -> Vec<ShortCopy> {
        let is_holder = |id: &NodeId| *id != self.log.author && !self.duty.stand_ins.contains(id);
        let complete = self
            .transfers(state)
            .filter(|(id, sent)| is_holder(id) && sent.is_caught_up);
        let shorter = complete.filter_map(|(holder, sent)| {
            let since = sent.whole_since.filter(|_| is_shorter(&sent, &self.log))?;
            Some(ShortCopy {
                holder: name(table, holder),
                since: Timestamp::from_millis(since),
            })
        });
        shorter.collect()
    }

    fn view(&self, table: &Snapshot, state: &State) -> CopiesView {
        let author = self.log.author;
        let mut holders = BTreeMap::new();
        if author != table.me {
            let mut incoming = state.incoming.iter().filter(|((log, _), _)| *log == author);
            let is_complete = incoming.all(|(_, incoming)| incoming.is_complete);
            // Nobody completes the copy of a former holder.
            if is_complete || self.duty.keeps {
                holders.insert(table.me, is_complete);
            }
        }
        let others = self
            .transfers(state)
            .filter(|(target, _)| *target != author);
        holders.extend(others.map(|(target, sent)| (target, sent.is_caught_up)));

        // The hour that a stand-in gets is all of a new log.
        let age = now().since(self.log.since.map_or(now(), Timestamp::from_millis));
        let is_new = age.as_secs() < Level::Block.span().unsigned_abs();
        let mut stand_ins = Vec::new();
        for id in self.duty.stand_ins.iter().filter(|_| !is_new) {
            holders.insert(*id, false);
            stand_ins.push(name(table, *id));
        }
        let names = |is_complete: bool| {
            let ids = holders
                .iter()
                .filter(|(_, has_all)| **has_all == is_complete);
            let mut names = Vec::from_iter(ids.map(|(id, _)| name(table, *id)));
            names.sort();
            names
        };
        CopiesView {
            whole_since: self.log.whole_since.map(Timestamp::from_millis),
            shorter: self.shorter_copies(table, state),
            id: author.to_string(),
            name: self.log.name.clone(),
            is_running: self.is_running,
            since: self.log.since.map(Timestamp::from_millis),
            bytes: self.log.bytes,
            holders: names(true),
            incomplete: names(false),
            stand_ins,
        }
    }
}

/// Returns whether a receiver keeps clearly less of the past of `log` than this node does.
fn is_shorter(sent: &Outgoing, log: &LogSummary) -> bool {
    let Some((theirs, own)) = sent.whole_since.zip(log.whole_since.or(log.since)) else {
        return false;
    };
    // Stores delete whole pages, so even equal ones differ by one page, or a fraction of a short history.
    let tolerance = ((now().as_millis() - own) / 4).min(Level::Hours.span() * 1000 * 5 / 4);
    theirs > own + tolerance
}

/// Describes the first transfer that has been failing for a while.
fn problem(table: &Snapshot, entries: &[Entry], state: &State) -> Option<String> {
    entries.iter().find_map(|entry| {
        let (target, error) = entry.transfers(state).find_map(|(target, sent)| {
            let (_, error) = sent
                .failure
                .filter(|(since, _)| since.elapsed() >= FAILURE_NOTICE)
                .filter(|_| !sent.is_reported_by_receiver)?;
            Some((name(table, target), error))
        })?;
        let log = &entry.log.name;
        Some(format!(
            "the history of {log} cannot be copied to {target}: {error}"
        ))
    })
}
