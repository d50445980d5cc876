//! Deletes what a node has recorded, at an administrator's request.
//!
//! The request is a cluster setting, so a holder that is off now deletes its copy when it returns.

use crate::api::{DeleteHistory, RecordedHistory, RecordedHistoryQuery};
use crate::reading::types::label_changes;
use crate::recording::recorder::HEARTBEAT;
use crate::replication::ring;
use crate::store::worker::Worker;
use peermon_api::history::{HistorySource, IsOnlyCopy, QUERY_TIMEOUT};
use peermon_api::query::Evaluate;
use peermon_api::statement::{ROSTER, SettingKey};
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::names::{JOB, UP};
use peermon_model::{NodeEntry, NodeId, Selector, Snapshot, Timestamp};
use peermon_runtime::{Authority, Context, Draft, Edit, is_live, now};
use peermon_storage::{Listing, SeriesFilter, Store};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The requests, by the ID of the node whose history they delete.
const DELETIONS: SettingKey<Deletion> = SettingKey::new("deleted-history/");
/// How long a request waits for holders that are off.
const LIFETIME: Duration = Duration::from_hours(90 * 24);
const RETRY_PAUSE: Duration = Duration::from_secs(15);
/// The time after its start within which a node has given its holders a page.
const FIRST_COPY_TIME: Duration = Duration::from_secs(30);
/// The shortest start of an ID that selects a node.
const ID_DIGITS_MIN: usize = 4;
/// The most installations that one request deletes.
const NODES_MAX: usize = 256;

#[derive(Serialize, Deserialize)]
struct Deletion {
    /// What the node records after this time is kept. `None` for a revoked node, which cannot return.
    until: Option<Timestamp>,
}

/// Asks a node what its store has of the nodes with this name or ID.
#[derive(Serialize, Deserialize)]
struct ListRecorded {
    node: String,
}

impl Call for ListRecorded {
    type Response = Vec<RecordedHistory>;
    const ROUTE: Route = Route::peer("history/list-recorded")
        .costly()
        .timeout(QUERY_TIMEOUT);
}

pub(crate) fn start(cx: &Context, worker: &Worker) {
    cx.router.call(cx, describe);
    cx.router.call(cx, delete);
    cx.router.peer_call(worker, list_recorded);
    cx.router.peer_call(cx, is_only_copy);
    if worker.is_enabled() {
        let state = (cx.clone(), worker.clone());
        cx.supervise("history deletion", &state, |(cx, worker)| {
            follow(cx, worker)
        });
    }
}

async fn describe(
    cx: Context,
    _: Caller,
    query: RecordedHistoryQuery,
) -> Result<Vec<RecordedHistory>, Error> {
    let table = cx.host.table();
    let request = ListRecorded { node: query.node };
    let mut by_id = BTreeMap::<NodeId, RecordedHistory>::new();
    for (holder, answer) in cx.fan_out(ring::live_nodes(&table), &request).await {
        // A list that lacks a store could understate what is lost.
        let logs = answer.map_err(|error| {
            let name = table
                .node(&holder)
                .map_or_else(|| holder.short(), |node| node.record.name.to_string());
            Error::Unavailable(format!(
                "cannot ask {name} which history it has: {error}; try again"
            ))
        })?;
        for log in logs {
            let known = by_id.entry(log.id).or_insert_with(|| log.clone());
            known.is_running = table.node(&log.id).is_some_and(is_live);
            known.since = known.since.min(log.since);
            known.until = known.until.max(log.until);
            known.bytes = known.bytes.max(log.bytes);
            known.imports = known.imports.max(log.imports);
            for (job, targets) in log.jobs {
                let most = known.jobs.entry(job).or_default();
                *most = targets.max(*most);
            }
        }
    }
    Ok(by_id.into_values().collect())
}

async fn is_only_copy(cx: Context, _: NodeId, IsOnlyCopy(id): IsOnlyCopy) -> Result<bool, Error> {
    let table = cx.host.table();
    let makes_copies = |node: &&NodeEntry| ring::makes_copies(&node.record);
    // Nobody expects a copy if this node or all the others have turned copies off.
    let mut others = table.nodes.iter().filter(|node| node.record.id != id);
    let author = table.node(&id).filter(makes_copies);
    let Some(author) = author.filter(|_| others.any(|node| makes_copies(&node))) else {
        return Ok(false);
    };
    if author.hidden || was_too_brief(&cx, &table, author) {
        return Ok(false);
    }

    let request = ListRecorded {
        node: id.to_string(),
    };
    let likely = ring::holders(&table, &[author.record.name.to_string()]);
    for nodes in [likely, ring::live_nodes(&table)] {
        let answers = cx.fan_out(nodes, &request).await.into_iter();
        let logs = answers.flat_map(|(_, logs)| logs).flatten();
        if let Some(copied_until) = logs.map(|log| log.until).max() {
            // A pushed sample can have a time in the future.
            let copied_until = copied_until.min(now() - author.in_state);
            return lacks_part(&cx, &table, author, copied_until).await;
        }
    }
    Ok(true)
}

/// Returns whether the copies on running nodes, which end at `copied_until`, lack a period of a node's history that it or
/// a former holder may have. It looks as far back as this node's own samples reach.
async fn lacks_part(
    cx: &Context,
    table: &Snapshot,
    author: &NodeEntry,
    copied_until: Timestamp,
) -> Result<bool, Error> {
    let tiers = cx.retention();
    let seconds = tiers.first().map_or(0.0, |raw| raw.achieved_seconds);
    let span = Duration::from_secs(seconds.max(1.0).ceil() as u64);
    let end = now().whole_millis();
    let name = author.record.name.as_str();
    let request = Evaluate {
        query: format!(
            "max_over_time({}{{instance={name:?}}}[{}s])",
            HEARTBEAT.name,
            span.as_secs()
        ),
        to: Some(end),
        source: HistorySource::Embedded,
        ..Evaluate::default()
    };
    let unanswered = cx.call(&request).await?.unanswered.into_iter();
    let mut unknown = unanswered
        .filter(|one| one.node == name)
        .flat_map(|one| one.unknown);

    // While all holders run, the time before the copies has been deleted for lack of space, and the time after them
    // is unknown only because no node ran then. A period within them was recorded, and is missing.
    let may_lack_holder = may_lack_holder(cx, table, author, copied_until);
    let start = end - span + Duration::from_secs(1);
    Ok(unknown.any(|[from, until]| may_lack_holder || (start < from && until <= copied_until)))
}

/// Returns whether another member than `author` has stopped, or has been removed or reinstalled after `since`. The order
/// in which stopped nodes are removed therefore makes no difference.
fn may_lack_holder(cx: &Context, table: &Snapshot, author: &NodeEntry, since: Timestamp) -> bool {
    let name = author.record.name.as_str();
    let is_other = |node: &&NodeEntry| !node.hidden && node.record.name.as_str() != name;
    let has_stopped = !table.nodes.iter().filter(is_other).all(is_live);

    let mut was_removed = false;
    label_changes::visit(cx, table, since, |change, node| {
        was_removed |= change.name != name && node.is_none_or(|node| node.hidden);
    });

    let watch = cx.settings.watch();
    let settings = watch.borrow();
    let was_reinstalled = settings.list(ROSTER).iter().any(|(id, entry)| {
        let setting = settings.0.get(&format!("{ROSTER}{id}"));
        entry.name != name
            && entry.replaced_by.is_some()
            && setting.is_some_and(|setting| setting.time > since)
    });
    has_stopped || was_removed || was_reinstalled
}

/// Returns whether a node has stopped before it could make copies, rather than lost its holders.
fn was_too_brief(cx: &Context, table: &Snapshot, author: &NodeEntry) -> bool {
    // An incarnation is the time of a start.
    let started = crate::timestamp(author.record.incarnation.0.into());
    let stopped = now() - author.in_state;
    stopped.since(started) < FIRST_COPY_TIME && !may_lack_holder(cx, table, author, stopped)
}

async fn list_recorded(
    worker: Worker,
    _: NodeId,
    request: ListRecorded,
) -> Result<Vec<RecordedHistory>, Error> {
    if !worker.is_enabled() {
        return Ok(Vec::new());
    }
    let text = request.node;
    let mut logs = worker.run(|store| Ok(store.summaries())).await?;
    logs.retain(|log| {
        log.name == text
            || (text.len() >= ID_DIGITS_MIN && log.author.to_string().starts_with(&text))
    });

    let mut found = Vec::new();
    for log in logs {
        let Some((since, until)) = log.since.zip(log.until) else {
            continue;
        };
        found.push(RecordedHistory {
            jobs: polled_jobs(&worker, log.author, &log.name).await?,
            id: log.author,
            name: log.name,
            is_running: false,
            since: Timestamp::from_millis(since),
            until: Timestamp::from_millis(until),
            bytes: log.bytes,
            imports: log.imports as u32,
        });
    }
    Ok(found)
}

/// Counts the targets of each job of which a log has polls.
async fn polled_jobs(
    worker: &Worker,
    author: NodeId,
    name: &str,
) -> Result<BTreeMap<String, u32>, Error> {
    let filter = SeriesFilter {
        selectors: vec![Selector::named(UP)],
        ..SeriesFilter::default()
    };
    let mut listing = Listing::new(filter).of_log(author);
    let mut targets = BTreeMap::<String, BTreeSet<String>>::new();
    while !listing.is_done() {
        let page;
        (page, listing) = worker.resume(listing, Store::list_series).await?;
        for (series, _) in page {
            let job = series.key.label(JOB);
            if !job.is_empty() && series.key.target != name {
                targets
                    .entry(job.into())
                    .or_default()
                    .insert(series.key.target.clone());
            }
        }
    }
    Ok(targets
        .into_iter()
        .map(|(job, names)| (job, names.len() as u32))
        .collect())
}

async fn delete(cx: Context, caller: Caller, request: DeleteHistory) -> Result<(), Error> {
    if !(1..=NODES_MAX).contains(&request.nodes.len()) {
        return Err(Error::BadRequest(format!(
            "`nodes` must have 1 to {NODES_MAX} node IDs"
        )));
    }
    let table = cx.host.table();
    let revoked = cx.host.revoked().borrow().clone();
    let mut members = request
        .nodes
        .iter()
        .filter(|id| !revoked.contains(id))
        .filter_map(|id| table.node(id));
    if let Some(node) = members.find(|node| is_live(node)) {
        let name = &node.record.name;
        return Err(Error::Conflict(format!(
            "{name} is running and has its own history; stop it or revoke it first"
        )));
    }
    cx.edit(&caller, &request, &()).await
}

impl Edit for DeleteHistory {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        draft.require(Authority::Delegate, "delete history")?;
        for id in &self.nodes {
            let is_revoked = draft.trust().revoked().contains_key(id);
            let deletion = Deletion {
                until: (!is_revoked).then(|| draft.time()),
            };
            draft.set_until(
                format!("{DELETIONS}{id}"),
                &deletion,
                Some(draft.time() + LIFETIME),
            )?;
        }
        let members = draft.replica().members();
        let describe = |id: &NodeId| {
            let revoked = draft.trust().revoked().get(id).map(String::as_str);
            let name = revoked.or(members.name(*id)).unwrap_or("a removed node");
            format!("{name} ({})", id.short())
        };
        let nodes = Vec::from_iter(self.nodes.iter().map(describe)).join(", ");
        draft.describe("history.delete", nodes);
        Ok(())
    }
}

/// Applies the requests to the store, now and whenever they change.
async fn follow(cx: Context, worker: Worker) {
    let mut settings = cx.settings.watch();
    let mut applied = BTreeMap::new();
    loop {
        let requests = settings.borrow_and_update().list(DELETIONS);
        let wanted = BTreeMap::from_iter(requests.into_iter().filter_map(|(id, deletion)| {
            Some((
                id.parse::<NodeId>().ok()?,
                deletion.until.map_or(i64::MAX, Timestamp::as_millis),
            ))
        }));
        if wanted != applied {
            let request = wanted.clone();
            if let Err(error) = worker
                .run(move |store| store.erase(request, crate::seconds(now())))
                .await
            {
                tracing::warn!(%error, "cannot delete the history that an administrator asked to; retrying");
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            applied = wanted;
        }
        if settings.changed().await.is_err() {
            return;
        }
    }
}
