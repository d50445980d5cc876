//! The targets and rules of both sides, and what differs between them by nature.

use super::sides::{Sides, Values, When, label};
use peermon_api::NodesQuery;
use peermon_api::query::{LabelListing, ListLabels};
use peermon_model::names::{INSTANCE, JOB, NODE_JOB, Quoted};
use peermon_model::{Labels, Matcher, Pattern, Selector, Timestamp};
use peermon_promql::{LOOKBACK, Query, notation};
use peermon_targets::{ListTargets, TargetView};
use peermon_terminal::Failure;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// A process with `prometheus_build_info` is the Prometheus that is compared if their start times
/// are within this many seconds.
const SAME_START_SECONDS: f64 = 5.0;

/// The labels `job` and `instance`.
pub(super) type TargetId = (String, String);

pub(super) fn target_id(labels: &Labels) -> TargetId {
    (label(labels, JOB).into(), label(labels, INSTANCE).into())
}

/// A target of Prometheus.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Target {
    pub(super) labels: Labels,
    pub(super) scrape_url: String,
    /// `up`, `down` or `unknown`.
    pub(super) health: String,
    pub(super) last_error: String,
    #[serde(default)]
    scrape_interval: String,
    /// Only peermon's own API has this.
    poller: Option<String>,
}

impl Target {
    /// Returns the seconds between scrapes. Prometheus has reported them since version 2.30.
    pub(super) fn interval(&self) -> Option<f64> {
        Some(notation::duration(&self.scrape_interval).ok()? as f64 / 1000.0)
    }
}

/// A rule of Prometheus. Durations are in seconds.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Rule {
    #[serde(rename = "type")]
    kind: String,
    pub(super) name: String,
    pub(super) query: String,
    pub(super) duration: f64,
    pub(super) keep_firing_for: f64,
    pub(super) labels: Labels,
    pub(super) annotations: Labels,
    pub(super) last_error: String,
    #[serde(skip)]
    pub(super) group: String,
    #[serde(skip)]
    pub(super) interval: f64,
    /// The limit of its group, or 0.
    #[serde(skip)]
    pub(super) limit: usize,
}

impl Rule {
    pub(super) fn is_recording(&self) -> bool {
        self.kind == "recording"
    }
}

/// What every part of the comparison needs, as of one round.
pub(super) struct Site {
    pub(super) targets: Vec<Target>,
    pub(super) our_targets: Vec<TargetView>,
    pub(super) rules: Vec<Rule>,
    /// The jobs of Prometheus's targets and series.
    pub(super) jobs: BTreeSet<String>,
    /// The longest time between scrapes or evaluations.
    pub(super) interval: Duration,
    /// A recent time that both sides have reached, in Unix seconds.
    pub(super) time: f64,
    /// The targets at which Prometheus scrapes itself.
    pub(super) itself: BTreeSet<TargetId>,
    /// The targets whose series are a daemon's host metrics.
    pub(super) from_daemon: BTreeSet<TargetId>,
    /// The jobs that only peermon has.
    own_jobs: BTreeSet<String>,
    /// The targets whose series cannot be the same: Prometheus itself, members in the job `node`
    /// that it does not scrape, and exporters that are down while a daemon stands in for them.
    own_targets: BTreeSet<TargetId>,
    /// Their instances, unless another target has the same one.
    own_instances: BTreeSet<String>,
}

impl Site {
    pub(super) fn read(sides: &Sides<'_>) -> Result<Site, Failure> {
        let targets = sides
            .get::<Targets>("targets", &[("state", "active")])?
            .active_targets;
        if targets.iter().any(|target| target.poller.is_some()) {
            return Err(Failure::new(
                "this URL is peermon's own API; give that of Prometheus",
            ));
        }
        let groups = sides.get::<Groups>("rules", &[])?.groups;
        if targets.is_empty() && groups.is_empty() {
            return Err(Failure::new(
                "Prometheus has no targets or rules to compare; check the URL, or wait until it \
                 has started",
            ));
        }
        let intervals = targets.iter().filter_map(Target::interval);
        let interval = intervals
            .chain(groups.iter().map(|group| group.interval))
            .fold(0.0, f64::max);

        let ours = sides.call(&ListTargets::default())?;
        let unanswered = ours.unanswered.iter();
        sides.add_gaps(unanswered.map(|(node, error)| format!("{node} did not answer: {error}")));
        let from_daemon = ours.targets.iter().filter(|view| view.is_from_daemon());
        let from_daemon = from_daemon.map(|view| target_id(&view.labels)).collect();

        let time = common_time(sides)?;
        let mut site = Site {
            jobs: their_jobs(sides, &targets, time)?,
            targets,
            our_targets: [ours.targets, ours.pending].concat(),
            rules: groups.into_iter().flat_map(Group::into_rules).collect(),
            interval: Duration::try_from_secs_f64(interval).unwrap_or_default(),
            time,
            itself: find_itself(sides)?,
            from_daemon,
            own_targets: BTreeSet::new(),
            own_jobs: BTreeSet::new(),
            own_instances: BTreeSet::new(),
        };
        site.find_own_series(sides)?;
        Ok(site)
    }

    /// Returns whether a series or alert is about something that differs by nature.
    pub(super) fn is_own(&self, labels: &Labels) -> bool {
        self.own_jobs.contains(label(labels, JOB))
            || match labels.contains_key(JOB) {
                true => self.own_targets.contains(&target_id(labels)),
                false => self.own_instances.contains(label(labels, INSTANCE)),
            }
    }

    /// Returns whether a series is of an instance whose host metrics come from a daemon.
    pub(super) fn is_about_host(&self, labels: &Labels) -> bool {
        match labels.contains_key(JOB) {
            true => self.from_daemon.contains(&target_id(labels)),
            false => self
                .from_daemon
                .iter()
                .any(|(_, one)| one == label(labels, INSTANCE)),
        }
    }

    /// Returns whether a rule of Prometheus records a metric.
    pub(super) fn is_recorded(&self, metric: &str) -> bool {
        self.rules
            .iter()
            .any(|rule| rule.is_recording() && rule.name == metric)
    }

    /// Returns a query that leaves out the series which differ by nature.
    pub(super) fn without_own_series(&self, query: &Query) -> Query {
        let exclusions = [(JOB, &self.own_jobs), (INSTANCE, &self.own_instances)];
        let exclusions = exclusions.iter().filter(|(_, values)| !values.is_empty());
        let exclusions = Vec::from_iter(exclusions.map(|(name, values)| none_of(name, values)));
        query.map_selectors(|selector| {
            let mut matchers = Vec::from_iter(selector.matchers().iter().map(Matcher::to_string));
            matchers.extend_from_slice(&exclusions);
            selector_of(&matchers).unwrap_or_else(|| selector.clone())
        })
    }

    fn find_own_series(&mut self, sides: &Sides<'_>) -> Result<(), Failure> {
        let jobs = sides.call(&ListLabels {
            list: LabelListing::Values,
            label: JOB.into(),
            from: Some(Timestamp::from_seconds(lookback_start(self.time))),
            ..ListLabels::default()
        })?;
        sides.add_gaps(jobs.warnings);
        self.own_jobs = &BTreeSet::from_iter(jobs.values) - &self.jobs;

        let theirs = BTreeSet::from_iter(self.targets.iter().map(|one| target_id(&one.labels)));
        let ours = BTreeSet::from_iter(self.our_targets.iter().map(|one| target_id(&one.labels)));
        let members = sides.call(&NodesQuery::default())?.into_iter();
        let members = members.map(|node| (NODE_JOB.to_string(), node.name));
        let members = members.filter(|id| !theirs.contains(id) && !ours.contains(id));
        let down = self.targets.iter().filter(|target| target.health == "down");
        let replaced = down.map(|target| target_id(&target.labels));
        let replaced = replaced.filter(|id| self.from_daemon.contains(id));
        self.own_targets = members.chain(replaced).chain(self.itself.clone()).collect();

        let instances = |ids: &BTreeSet<TargetId>| {
            BTreeSet::from_iter(ids.iter().map(|(_, instance)| instance.clone()))
        };
        self.own_instances =
            &instances(&self.own_targets) - &instances(&(&theirs - &self.own_targets));
        Ok(())
    }
}

/// Parses a list of matchers.
pub(super) fn selector_of(matchers: &[String]) -> Option<Selector> {
    format!("{{{}}}", matchers.join(",")).parse().ok()
}

fn none_of(name: &str, values: &BTreeSet<String>) -> String {
    let escaped = Vec::from_iter(values.iter().map(|value| Pattern::escape(value)));
    format!("{name}!~{}", Quoted(&escaped.join("|")))
}

fn lookback_start(time: f64) -> f64 {
    time - LOOKBACK as f64 / 1000.0
}

/// Returns a time that is not a whole second, at which Prometheus 2 could include the start of a
/// subquery.
fn common_time(sides: &Sides<'_>) -> Result<f64, Failure> {
    let clocks = [
        sides.theirs("time()", When::Now)?,
        sides.ours("time()", When::Now)?,
    ];
    let times = clocks.into_iter().flat_map(Values::into_values).flatten();
    Ok(times.fold(f64::INFINITY, f64::min).floor() - 0.5)
}

fn their_jobs(
    sides: &Sides<'_>,
    targets: &[Target],
    time: f64,
) -> Result<BTreeSet<String>, Failure> {
    let start = lookback_start(time).to_string();
    let mut jobs: BTreeSet<String> = sides.get("label/job/values", &[("start", &start)])?;
    jobs.extend(
        targets
            .iter()
            .map(|target| label(&target.labels, JOB).into()),
    );
    Ok(jobs)
}

/// Finds Prometheus among its own targets, which can include other Prometheus servers.
fn find_itself(sides: &Sides<'_>) -> Result<BTreeSet<TargetId>, Failure> {
    // Other programs with this API, and proxies, may not serve this endpoint.
    let info = sides.get::<RuntimeInfo>("status/runtimeinfo", &[]).ok();
    let Some(start) = info.and_then(|info| Timestamp::parse_rfc3339(&info.start_time)) else {
        return Ok(BTreeSet::new());
    };
    let query = format!(
        "abs(process_start_time_seconds - {}) < {SAME_START_SECONDS} \
         and on (job, instance) prometheus_build_info",
        start.as_seconds().floor()
    );
    Ok(sides
        .theirs(&query, When::Now)?
        .keys()
        .map(target_id)
        .collect())
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Targets {
    active_targets: Vec<Target>,
}

#[derive(Deserialize)]
struct Groups {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    name: String,
    interval: f64,
    #[serde(default)]
    limit: usize,
    rules: Vec<Rule>,
}

impl Group {
    fn into_rules(self) -> impl Iterator<Item = Rule> {
        let group = self.name;
        self.rules.into_iter().map(move |rule| Rule {
            group: group.clone(),
            interval: self.interval,
            limit: self.limit,
            ..rule
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuntimeInfo {
    start_time: String,
}
