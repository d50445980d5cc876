//! Reads the facts and series with which `peermon_compare` finds the nodes that differ.

use crate::reading::Queries;
use crate::reading::context::scope::{duration, time_range};
use crate::reading::request::promql;
use futures_util::{StreamExt, stream};
use peermon_api::compare::{Compare, Comparison, JobExtent, LocateJob};
use peermon_api::history::UnansweredNode;
use peermon_api::query::{Evaluate, Evaluation};
use peermon_api::{Caller, Error, find_node};
use peermon_compare::{Comparer, Node, Period, Question};
use peermon_model::{NodeEntry, Snapshot, Timestamp};
use peermon_promql::{Query, ValueType};
use peermon_runtime::{NodeSelector, Reservation, blocking, now};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const DEFAULT_SECONDS: f64 = 600.0;
/// Shorter than the limit of the endpoint, so that the caller gets a partial result.
const TIMEOUT_MAX: Duration = Duration::from_secs(50);
/// The nodes of one query. With eight GPUs each, its result takes about 4 MB.
const BATCH_NODES: usize = 128;
const CONCURRENT_BATCHES: usize = 3;
/// The memory of a node's name and its references to facts, and of its part of the result.
const NODE_BYTES: usize = 1024;
const JOB_ID_BYTES_MAX: usize = 256;
const WARNINGS_MAX: usize = 20;

pub(super) async fn serve(
    queries: Queries,
    caller: Caller,
    request: Compare,
) -> Result<Comparison, Error> {
    let limit = request.timeout.map(|seconds| duration("timeout", seconds));
    let deadline = Instant::now() + limit.transpose()?.unwrap_or(TIMEOUT_MAX).min(TIMEOUT_MAX);
    let timed_out = |_| Error::Unavailable("the comparison timed out; try again".into());

    let query = parse_query(request.query.clone()).await?;
    let job = timeout_at(deadline, locate_job(&queries, &request)).await;
    let job = job.map_err(timed_out)??;
    let period = Period::covering(period(&request, job.as_ref())?);
    let slot = timeout_at(deadline, queries.comparisons.acquire(&caller.principal)).await;
    let _slot = slot.map_err(timed_out)?;

    let table = queries.cx.host.table();
    let subject = request.node.as_ref().map(|name| find_node(&table, name));
    let subject = subject.transpose()?;
    let (nodes, strangers) = choose_nodes(&table, &request, job.as_ref(), subject)?;
    let mut memory = queries.cx.memory.for_request(&caller.principal);
    memory.grow(nodes.len() * NODE_BYTES)?;
    let question = Question {
        node: subject.map(|node| node.record.name.to_string()),
        job: request.job,
        query,
    };

    let mut gathered = Gathered {
        comparer: blocking(move || Comparer::new(nodes, question, period)).await?,
        unanswered: strangers,
        warnings: BTreeSet::new(),
        memory,
    };
    let reader = Reader {
        queries,
        caller,
        deadline,
    };
    reader.read(&mut gathered).await?;
    blocking(move || gathered.finish()).await
}

/// Checks the caller's query, and returns it in plain PromQL.
async fn parse_query(text: Option<String>) -> Result<Option<String>, Error> {
    let Some(text) = text else {
        return Ok(None);
    };
    let query = blocking(move || Query::parse(&text)).await?;
    let query = query.map_err(|error| Error::BadRequest(error.to_string()))?;
    if query.value_type() != ValueType::Vector {
        return Err(Error::BadRequest(
            "the query must give a value for each node, as `rate(app_steps_total[1m])` does".into(),
        ));
    }
    Ok(Some(query.expansion()))
}

/// Looks up the request's job, unless it says itself where and when the job ran.
async fn locate_job(queries: &Queries, request: &Compare) -> Result<Option<JobExtent>, Error> {
    let Some(id) = request.job.clone() else {
        return Ok(None);
    };
    if id.is_empty() || id.len() > JOB_ID_BYTES_MAX || id.contains(char::is_whitespace) {
        return Err(Error::BadRequest(
            "give a job ID, such as 4711 or run-3fa9c01d".into(),
        ));
    }
    if request.nodes.is_some() && request.from.is_some() && request.to.is_some() {
        return Ok(None);
    }
    let cx = &queries.cx;
    let extent = cx.peer_call(cx.host.id(), &LocateJob { id }).await?;
    Ok(Some(extent))
}

fn period(request: &Compare, job: Option<&JobExtent>) -> Result<Range<Timestamp>, Error> {
    let to = request.to.or(job.map(|job| job.end));
    let to = to.map(|time| time.min(now()));
    match (request.from, request.last, job) {
        (None, None, Some(job)) => time_range(Some(job.start - Duration::from_secs(1)), to, None),
        (None, None, None) => time_range(None, to, Some(DEFAULT_SECONDS)),
        (from, last, _) => time_range(from, to, last),
    }
}

/// Returns the nodes to compare, and the requested names that are not members.
fn choose_nodes(
    table: &Snapshot,
    request: &Compare,
    job: Option<&JobExtent>,
    subject: Option<&NodeEntry>,
) -> Result<(Vec<Node>, Vec<UnansweredNode>), Error> {
    let selector = request
        .nodes
        .as_deref()
        .map_or(Ok(NodeSelector::all()), str::parse)?;
    let mut names = selector.names(table);
    if let Some(job) = job {
        let of_job: BTreeSet<_> = job.nodes.iter().cloned().collect();
        names = match request.nodes {
            Some(_) => names.intersection(&of_job).cloned().collect(),
            None => of_job,
        };
    }

    let mut entries = BTreeMap::new();
    let selected = selector.require(table)?.into_iter();
    let selected = selected.filter(|node| names.contains(node.record.name.as_str()));
    for node in selected.chain(subject) {
        entries.insert(node.record.name.as_str(), node);
    }

    names.retain(|name| !entries.contains_key(name.as_str()));
    let strangers = names.into_iter().take(WARNINGS_MAX);
    let strangers = strangers
        .map(|name| crate::reading::context::scope::unanswered(&name, "not a member".into()));
    let nodes = entries.into_iter().map(|(name, entry)| Node {
        name: name.into(),
        facts: entry.record.facts.clone(),
    });
    Ok((nodes.collect(), strangers.collect()))
}

/// Runs the queries of one comparison.
struct Reader {
    queries: Queries,
    caller: Caller,
    deadline: Instant,
}

impl Reader {
    async fn read(&self, gathered: &mut Gathered) -> Result<(), Error> {
        let names = gathered.comparer.nodes_to_read();
        let batches: Vec<_> = names
            .chunks(BATCH_NODES)
            .map(|names| names.join(","))
            .collect();
        let mut batches = batches.into_iter();
        let Some(first) = batches.next() else {
            return Ok(());
        };

        // The first nodes show how much of the period has data.
        let mut result = self
            .evaluate(request(&gathered.comparer), first.clone())
            .await;
        while result
            .as_ref()
            .is_ok_and(|found| gathered.comparer.fit_period(&found.series))
        {
            result = self
                .evaluate(request(&gathered.comparer), first.clone())
                .await;
        }
        gathered.add(result)?;

        let request = request(&gathered.comparer);
        let mut results = stream::iter(batches)
            .map(|nodes| self.evaluate(request.clone(), nodes))
            .buffer_unordered(CONCURRENT_BATCHES);
        while let Some(result) = results.next().await {
            gathered.add(result)?;
        }
        Ok(())
    }

    async fn evaluate(&self, mut request: Evaluate, nodes: String) -> Result<Evaluation, Error> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(Error::Unavailable("the time limit was reached".into()));
        }
        request.nodes = Some(nodes);
        request.timeout = Some(remaining.as_secs_f64());
        promql::evaluate(self.queries.clone(), self.caller.clone(), request).await
    }
}

fn request(comparer: &Comparer) -> Evaluate {
    let period = comparer.period();
    Evaluate {
        query: comparer.query(),
        from: Some(period.first()),
        to: Some(period.end()),
        step: Some(period.step().as_secs_f64()),
        ..Evaluate::default()
    }
}

struct Gathered {
    comparer: Comparer,
    unanswered: Vec<UnansweredNode>,
    warnings: BTreeSet<String>,
    memory: Reservation,
}

impl Gathered {
    /// Adds the result of a query. It fails only if the request is at fault, or memory is short.
    fn add(&mut self, result: Result<Evaluation, Error>) -> Result<(), Error> {
        match result {
            Ok(found) => {
                self.memory.grow(self.comparer.add(&found.series))?;
                // The first warnings repeat `unanswered`.
                let warnings = found.warnings.into_iter().skip(found.unanswered.len());
                self.warnings.extend(warnings);
                self.unanswered.extend(found.unanswered);
            }
            Err(error @ (Error::BadRequest(_) | Error::Conflict(_))) => return Err(error),
            Err(error) => {
                self.warnings
                    .insert(format!("cannot read the series of some nodes: {error}"));
            }
        }
        Ok(())
    }

    fn finish(mut self) -> Comparison {
        let mut comparison = self.comparer.finish();
        comparison.warnings.extend(self.warnings);
        comparison.warnings.truncate(WARNINGS_MAX);
        self.unanswered.sort_by(|a, b| a.node.cmp(&b.node));
        self.unanswered.dedup_by(|a, b| a.node == b.node);
        comparison.unanswered = self.unanswered;
        comparison
    }
}
