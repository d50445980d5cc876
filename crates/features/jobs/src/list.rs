//! Lists and ranks the jobs of a period.
//!
//! Each node ranks its own summaries, and its copies of those of nodes that are down. A job can be
//! among the first on only some of its nodes, so a second round reads the totals of the first jobs.

use crate::Jobs;
use crate::api::{JobList, ListJobs, ListWaiting, WaitingList};
use crate::record::Record;
use crate::report::{complete, live_nodes, names, node_name};
use futures_util::{StreamExt, stream};
use peermon_api::history::StoredEventsQuery;
use peermon_api::history::{JOB_EVENTS, ScanEvents, UnansweredNode};
use peermon_api::{Call, Caller, Error, Route};
use peermon_job_report::{JobOrder, JobState, JobTotals, Ledger, Ranking};
use peermon_model::NodeEntry;
use peermon_model::Principal;
use peermon_model::{NodeId, Snapshot, Timestamp};
use peermon_runtime::requester;
use peermon_runtime::{CLOCK_LEAD_MAX, NodeSelector, blocking, now};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DEFAULT_LIMIT: u32 = 50;
const LIMIT_MAX: u32 = 5000;
const DEFAULT_PERIOD: Duration = Duration::from_hours(24);
/// Jobs that the first round keeps besides the requested ones, for those whose sum is higher than
/// their rank on each node suggests.
const SPARE_JOBS: usize = 100;
/// The most jobs of a round. A filter by state searches this many, because only the merged records
/// show a job's state.
const CANDIDATES_MAX: usize = 5000;
/// Nodes that are asked at the same time.
const CONCURRENT_CALLS_MAX: usize = 16;
/// Two rounds must fit in the time limit of the query.
const ROUND_TIMEOUT: Duration = Duration::from_secs(25);
/// The memory of a job or a user in a ranking.
const ENTRY_BYTES: usize = 512;

/// Ranks the jobs that a node knows.
#[derive(Clone, Serialize, Deserialize)]
struct RankJobs {
    from: Timestamp,
    /// `None` for the present.
    to: Option<Timestamp>,
    user: Option<String>,
    /// See [`ListJobs::name`]. It is in lower case. An older node ignores it.
    #[serde(default)]
    name: Option<String>,
    /// The only jobs to count, or `None` for all.
    ids: Option<BTreeSet<String>>,
    order: JobOrder,
    limit: usize,
}

impl Call for RankJobs {
    type Response = NodeRankings;
    const ROUTE: Route = Route::peer("jobs/rank").timeout(ROUND_TIMEOUT);
}

#[derive(Default, Serialize, Deserialize)]
struct NodeRankings {
    own: Ranking,
    /// By the name of a node that is down or was removed.
    copies: BTreeMap<String, Replica>,
}

#[derive(Serialize, Deserialize)]
struct Replica {
    /// The number of records, by which the most complete copy is chosen.
    records: usize,
    ranking: Ranking,
}

pub(crate) fn register(jobs: &Jobs) {
    jobs.cx.router.call(jobs, serve);
    jobs.cx.router.peer_call(jobs, rank);
}

async fn serve(jobs: Jobs, caller: Caller, query: ListJobs) -> Result<JobList, Error> {
    let limit = query.limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        let message = format!("`limit` must be from 1 to {LIMIT_MAX}");
        return Err(Error::BadRequest(message));
    }
    let states = parse_states(query.state.as_deref())?;
    let name = query.name.as_deref().map(str::to_lowercase);
    let mut request = RankJobs {
        from: period_start(&query)?,
        to: query.to,
        user: query.user,
        name: name.clone(),
        ids: query
            .ids
            .map(|ids| ids.split(',').map(String::from).collect()),
        order: query.order,
        limit: match (&query.state, &name) {
            (None, None) => limit as usize + SPARE_JOBS,
            _ => CANDIDATES_MAX,
        },
    };
    let table = jobs.cx.host.table();
    let selector = match &query.nodes {
        Some(nodes) => nodes.parse()?,
        None => NodeSelector::all(),
    };
    let selected = selector.require(&table)?.into_iter();
    let cluster = Cluster {
        jobs: &jobs,
        owner: caller.principal.clone(),
        table: &table,
        is_whole: query.nodes.is_none(),
        selected: selected.map(|node| node.record.name.to_string()).collect(),
    };

    let _slot = jobs.queries.acquire(&caller.principal).await;
    let (mut ranking, mut unanswered) = cluster.rank(&request).await?;
    // Not every record of a job has its name.
    if ranking.truncated || name.is_some() {
        request.name = None;
        request.ids = Some(ranking.jobs.iter().map(|job| job.id.clone()).collect());
        let (exact, failed) = cluster.rank(&request).await?;
        ranking.jobs = exact.jobs;
        unanswered.extend(failed);
    }
    let waiting = jobs.cx.call_as(caller.clone(), &ListWaiting {}).await?;
    add_places(&mut ranking.jobs, &waiting);
    ranking
        .jobs
        .retain(|job| states.contains(&job.state) && is_named(name.as_deref(), &job.id, &job.name));
    if table.nodes.iter().any(NodeEntry::is_off) {
        // Jobs are stored as events, and history knows whether the copies of a node that is off have all of those.
        let events = StoredEventsQuery {
            nodes: query.nodes,
            from: Some(request.from),
            to: request.to,
            kind: "member.off".into(),
            limit: Some(1),
            ..StoredEventsQuery::default()
        };
        let partial = jobs.cx.call_as(caller, &events).await?.unanswered;
        for name in table
            .nodes
            .iter()
            .filter(|node| node.is_off() && !node.hidden)
            .map(|node| node.record.name.as_str())
        {
            unanswered.remove(name);
            unanswered.extend(
                partial
                    .iter()
                    .find(|one| one.node == name)
                    .map(|one| (name.into(), one.clone())),
            );
        }
    }
    ranking.cut(query.order, limit as usize);
    Ok(JobList {
        jobs: ranking.jobs,
        truncated: ranking.truncated,
        users: ranking.users,
        shares: waiting.users,
        unanswered: unanswered.into_values().collect(),
    })
}

fn parse_states(list: Option<&str>) -> Result<Vec<JobState>, Error> {
    let parse = |name: &str| {
        let mut states = JobState::ALL.into_iter();
        states.find(|state| state.name() == name).ok_or_else(|| {
            let known = JobState::ALL.map(JobState::name).join(", ");
            Error::BadRequest(format!("unknown state {name:?}; expected one of {known}"))
        })
    };
    match list {
        Some(list) => list.split(',').map(parse).collect(),
        None => Ok(JobState::ALL.into()),
    }
}

/// Returns whether a job's ID or name contains `wanted`, which is in lower case.
fn is_named(wanted: Option<&str>, id: &str, name: &str) -> bool {
    let contains = |text: &str, wanted| text.to_lowercase().contains(wanted);
    wanted.is_none_or(|wanted| contains(id, wanted) || contains(name, wanted))
}

/// Says where each waiting job stands in the order of the cluster.
fn add_places(jobs: &mut [JobTotals], waiting: &WaitingList) {
    let places = BTreeMap::from_iter(waiting.jobs.iter().map(|job| ((&job.id, &job.user), job)));
    for job in jobs.iter_mut().filter(|job| job.state == JobState::Waiting) {
        if let Some(found) = places.get(&(&job.id.clone(), &job.user.clone())).copied() {
            job.place = Some(found.place);
            job.detail.clone_from(&found.detail);
        }
    }
}

fn period_start(query: &ListJobs) -> Result<Timestamp, Error> {
    let invalid = |message: &str| Error::BadRequest(message.into());
    let to = query.to.unwrap_or_else(now);
    let from = match (query.from, query.last) {
        (Some(_), Some(_)) => return Err(invalid("give `from` or `last`, not both")),
        (Some(from), None) => from,
        (None, None) => to - DEFAULT_PERIOD,
        (None, Some(last)) => {
            let length = Duration::try_from_secs_f64(last);
            to - length.map_err(|_| invalid("`last` must be a positive number of seconds"))?
        }
    };
    if from >= to {
        return Err(invalid("the time range is empty; start it before its end"));
    }
    Ok(from)
}

/// The nodes that a query covers.
struct Cluster<'a> {
    jobs: &'a Jobs,
    owner: Principal,
    table: &'a Snapshot,
    selected: BTreeSet<String>,
    /// Whether no nodes were named. Only then are jobs without nodes listed.
    is_whole: bool,
}

impl Cluster<'_> {
    /// Returns the merged ranking, and the nodes that did not answer by name.
    async fn rank(
        &self,
        request: &RankJobs,
    ) -> Result<(Ranking, BTreeMap<String, UnansweredNode>), Error> {
        let cx = &self.jobs.cx;
        let live = names(self.table, true);
        let down = &names(self.table, false) - &live;
        let mut silent = down.clone();
        // Any node can hold the copy of one that is down, or know the end of a job that ran elsewhere.
        let peers = live_nodes(self.table);
        let mut answers = stream::iter(peers)
            .map(|id| async move { (id, cx.peer_call(id, request).await) })
            .buffer_unordered(CONCURRENT_CALLS_MAX);

        let mut total = Ranking::default();
        let mut unanswered = BTreeMap::new();
        let mut copies = BTreeMap::<String, (String, Replica)>::new();
        let mut memory = cx.memory.for_request(&self.owner);
        while let Some((id, answer)) = answers.next().await {
            let holder = node_name(self.table, id);
            let is_selected = self.selected.contains(&holder);
            let answer = answer.unwrap_or_else(|error| {
                silent.insert(holder.clone());
                if is_selected {
                    let entry = unanswered_node(&holder, error.to_string(), None);
                    unanswered.insert(holder.clone(), entry);
                }
                NodeRankings::default()
            });
            total.merge(
                self.restrict(&holder, answer.own),
                request.order,
                CANDIDATES_MAX,
            );
            for (name, copy) in answer.copies {
                let known = copies.get(&name).map(|(_, known)| known.records);
                if !live.contains(&name) && Some(copy.records) > known {
                    let entries = copy.ranking.jobs.len()
                        + copy.ranking.launches.len()
                        + copy.ranking.users.len();
                    memory.grow(entries * ENTRY_BYTES)?;
                    copies.insert(name, (holder.clone(), copy));
                }
            }
        }

        for name in down.intersection(&self.selected) {
            let holder = copies.get(name).map(|(holder, _)| holder.clone());
            unanswered.insert(name.clone(), unanswered_node(name, "down".into(), holder));
        }
        for (name, (_, copy)) in copies {
            let mut ranking = self.restrict(&name, copy.ranking);
            if down.contains(&name) {
                ranking
                    .launches
                    .iter_mut()
                    .for_each(|launch| launch.mark_silent(&name));
            }
            total.merge(ranking, request.order, CANDIDATES_MAX);
        }
        for launch in &mut total.launches {
            complete(launch, &silent);
        }
        total.join();
        total.cut(request.order, request.limit);
        Ok((total, unanswered))
    }

    /// Returns the part of the ranking of `node` that is about the selected nodes.
    fn restrict(&self, node: &str, mut ranking: Ranking) -> Ranking {
        if !self.selected.contains(node) {
            ranking.jobs.clear();
            ranking.users.clear();
        }
        ranking.launches.retain(|launch| {
            let names = || launch.nodes.parse::<NodeSelector>().ok()?.literal_names();
            self.is_whole || names().is_some_and(|names| !names.is_disjoint(&self.selected))
        });
        ranking
    }
}

fn unanswered_node(node: &str, error: String, holder: Option<String>) -> UnansweredNode {
    UnansweredNode {
        node: node.into(),
        error,
        covered_by: holder.into_iter().collect(),
        unknown: Vec::new(),
    }
}

/// The totals that a node is adding up, by the name of the node on which the jobs ran.
struct Ledgers {
    request: RankJobs,
    /// The other live nodes, which answer for themselves.
    skipped: BTreeSet<String>,
    nodes: BTreeMap<String, (Ledger, usize)>,
}

impl Ledgers {
    fn add(&mut self, node: &str, record: &Record) {
        if self.skipped.contains(node) {
            return;
        }
        let (ledger, count) = self.nodes.entry(node.into()).or_default();
        *count += 1;
        match record {
            _ if !self.request.includes(record) => {}
            Record::Summary(summary) => ledger.add(summary),
            Record::Launch(launch) => ledger.add_launch(node, launch),
        }
    }

    fn memory_bytes(&self) -> usize {
        let ledgers = self.nodes.values();
        ledgers.map(|(ledger, _)| ledger.memory_bytes()).sum()
    }

    fn rank(self, own_name: &str) -> NodeRankings {
        let limit = self.request.limit.min(CANDIDATES_MAX);
        let mut rankings = NodeRankings::default();
        for (name, (ledger, records)) in self.nodes {
            let ranking = ledger.rank(self.request.order, limit);
            if name == own_name {
                rankings.own = ranking;
            } else if records > 0 {
                rankings.copies.insert(name, Replica { records, ranking });
            }
        }
        rankings
    }
}

impl RankJobs {
    fn includes(&self, record: &Record) -> bool {
        let period = record.period();
        period.end >= self.from
            && self.to.is_none_or(|to| period.start < to)
            && self.user.as_ref().is_none_or(|user| user == record.user())
            && is_named(self.name.as_deref(), record.id(), record.name())
            && self
                .ids
                .as_ref()
                .is_none_or(|ids| ids.contains(record.id()))
    }
}

async fn rank(jobs: Jobs, peer: NodeId, request: RankJobs) -> Result<NodeRankings, Error> {
    let identity = requester(peer);
    let _slot = jobs.scans.acquire(&identity).await;
    let cx = &jobs.cx;
    let mut memory = cx.memory.for_request(&identity);
    let name = cx.host.name();
    let from = request.from;
    let mut skipped = names(&cx.host.table(), true);
    skipped.remove(&name);
    let mut ledgers = Ledgers {
        request,
        skipped,
        nodes: BTreeMap::new(),
    };
    // A ledger takes the newest summary of a job first.
    for record in jobs.current(|record| matches!(record, Record::Summary(_))) {
        ledgers.add(&name, &record);
    }

    // A job that was running at the end of the period has its final summary after it.
    let mut next = Some(now() + CLOCK_LEAD_MAX);
    while let Some(to) = next {
        let kind = JOB_EVENTS.into();
        let page = match cx
            .peer_call(cx.host.id(), &ScanEvents { kind, from, to })
            .await
        {
            // History is off.
            Err(Error::NotFound(_)) => break,
            page => page?,
        };
        next = page.next;
        ledgers = blocking(move || {
            for event in &page.events {
                if let Some(record) = Record::from_event(event) {
                    ledgers.add(&event.node, &record);
                }
            }
            ledgers
        })
        .await?;
        memory.resize(ledgers.memory_bytes())?;
    }
    // Read last, so that a job which has started meanwhile is not mistaken for one that was lost.
    let launches = jobs.current(|record| matches!(record, Record::Launch(_)));
    let expects_clients = jobs.queue.expects_clients();
    blocking(move || {
        for record in &launches {
            ledgers.add(&name, record);
        }
        let mut rankings = ledgers.rank(&name);
        for launch in &mut rankings.own.launches {
            if expects_clients && launch.nodes.is_empty() {
                launch.mark_silent("its client");
            }
        }
        rankings
    })
    .await
}
