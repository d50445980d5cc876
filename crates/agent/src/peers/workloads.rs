//! Lists workloads across the cluster, from each node's latest samples. It needs no history.

use super::fan_out::FanOut;
use crate::sampling::workload_rounds::WorkloadRounds;
use crate::threads::shared::Shared;
use peermon_api::workloads::{
    self as metrics, ListWorkloads, WorkloadKind, WorkloadList, WorkloadView,
};
use peermon_api::{Call, Caller, Error, Route};
use peermon_collector::OMITTED;
use peermon_model::{LabelValues, NodeId, Sample, Samples, Timestamp};
use peermon_runtime::Context;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Workloads in one response, divided evenly among the nodes. Each takes about 1 KB while the
/// response is encoded.
const WORKLOADS_MAX: usize = 20_000;
const COLLECTOR: &str = "workloads";

/// Requests up to `limit` of a node's workloads, busiest first.
#[derive(Serialize, Deserialize)]
struct ListLocal {
    kind: Option<WorkloadKind>,
    user: Option<String>,
    limit: usize,
}

impl Call for ListLocal {
    type Response = WorkloadList;
    const ROUTE: Route = Route::peer("workloads").costly();
}

pub(super) fn register(cx: &Context, shared: &Arc<Shared>) {
    cx.router.peer_call(shared, list_local);
    cx.router.call(cx, list);
}

async fn list(cx: Context, _: Caller, request: ListWorkloads) -> Result<WorkloadList, Error> {
    let fan_out = FanOut::new(&cx, request.nodes.as_deref())?;
    let local = ListLocal {
        kind: request.kind,
        user: request.user,
        limit: fan_out.share(WORKLOADS_MAX),
    };

    let mut all = WorkloadList::default();
    let add = |node: String, list: WorkloadList| {
        all.omitted = all.omitted.saturating_add(list.omitted);
        // A node can speak only for itself, and only within its share.
        for workload in list.workloads.into_iter().take(local.limit) {
            let node = node.clone();
            all.workloads.push(WorkloadView { node, ..workload });
        }
    };
    let unanswered = fan_out.call(&local, add).await;
    sort(&mut all.workloads);
    Ok(WorkloadList { unanswered, ..all })
}

async fn list_local(
    shared: Arc<Shared>,
    _: NodeId,
    request: ListLocal,
) -> Result<WorkloadList, Error> {
    let no_data = || Error::Unavailable("nothing has been sampled yet".into());
    let latest = shared.read_samples().ok_or_else(no_data)?;
    let samples = &*latest.0;
    let mut workloads = views(samples, &Rates::new(&shared.workload_rounds));

    let report = samples.reports.iter().find(|r| r.collector == COLLECTOR);
    if let Some(failure) = report.and_then(|report| report.failure.as_ref())
        && workloads.is_empty()
    {
        return Err(Error::Unavailable(format!(
            "cannot read workloads: {failure}"
        )));
    }

    workloads.retain(|workload| {
        request.kind.is_none_or(|kind| kind == workload.kind)
            && (request.user.is_none() || request.user == workload.user)
    });
    sort(&mut workloads);
    let excess = workloads.len().saturating_sub(request.limit);
    workloads.truncate(request.limit);

    let is_omitted = |s: &&Sample| s.metric.is(OMITTED) && s.labels.iter().eq([COLLECTOR]);
    let omitted = samples.list.iter().find(is_omitted);
    Ok(WorkloadList {
        workloads,
        omitted: excess as u64 + omitted.map_or(0, |sample| sample.value as u64),
        unanswered: BTreeMap::new(),
    })
}

fn sort(workloads: &mut [WorkloadView]) {
    // Idle workloads keep their order from one listing to the next.
    let busy = |workload: &WorkloadView| (workload.cpus.unwrap_or(0.0) * 100.0).round();
    workloads.sort_by(|a, b| {
        let by_name = || (a.kind, &a.node, &a.id).cmp(&(b.kind, &b.node, &b.id));
        busy(b).total_cmp(&busy(a)).then_with(by_name)
    });
}

fn views(samples: &Samples, rates: &Rates) -> Vec<WorkloadView> {
    let mut views = BTreeMap::new();
    for sample in workload_samples(samples) {
        let new = || {
            let workload = metrics::from_labels(|name| sample.label(name))?;
            Some(WorkloadView::new(String::new(), workload))
        };
        if let Some(view) = views.entry(&sample.labels).or_insert_with(new) {
            set_field(view, sample, rates.get(sample));
        }
    }
    views.into_values().flatten().collect()
}

fn set_field(view: &mut WorkloadView, sample: &Sample, rate: Option<f64>) {
    let value = sample.value;
    let fraction = rate.map(|rate| rate.min(1.0));
    match &sample.metric {
        m if m.is(&metrics::CPU) => view.cpus = rate,
        m if m.is(&metrics::CPU_LIMIT) => view.cpu_limit = Some(value),
        m if m.is(&metrics::THROTTLED) => view.throttled = rate,
        m if m.is(&metrics::MEMORY) => view.memory = Some(value as u64),
        m if m.is(&metrics::MEMORY_PEAK) => view.memory_peak = Some(value as u64),
        m if m.is(&metrics::MEMORY_LIMIT) => view.memory_limit = Some(value as u64),
        m if m.is(&metrics::OOM_KILLS) => view.oom_kills = Some(value as u64),
        m if m.is(&metrics::READ) => view.read = rate,
        m if m.is(&metrics::WRITTEN) => view.written = rate,
        m if m.is(&metrics::CPU_PRESSURE) => view.cpu_pressure = fraction,
        m if m.is(&metrics::MEMORY_PRESSURE) => view.memory_pressure = fraction,
        m if m.is(&metrics::IO_PRESSURE) => view.io_pressure = fraction,
        m if m.is(&metrics::GPUS) => view.gpus = Some(value as u32),
        m if m.is(&metrics::GPU_ERRORS) => view.gpu_errors = Some(value as u64),
        m if m.is(&metrics::START_TIME) => view.started = Some(Timestamp::from_seconds(value)),
        m if m.is(&metrics::HEALTHY) => view.healthy = Some(value > 0.0),
        _ => {}
    }
}

fn workload_samples(samples: &Samples) -> impl Iterator<Item = &Sample> {
    let all = samples.list.iter();
    all.filter(|sample| sample.metric.name.starts_with(metrics::PREFIX))
}

/// The increase per second of each series that has not been reset, by metric name and labels.
#[derive(Default)]
struct Rates(HashMap<(String, LabelValues), f64>);

impl Rates {
    fn new(rounds: &WorkloadRounds) -> Rates {
        let [Some(earlier), Some(later)] = rounds.latest() else {
            return Rates::default();
        };
        let seconds = later.time.since(earlier.time).as_secs_f64();
        let before: HashMap<_, _> = workload_samples(&earlier)
            .map(|sample| (key(sample), sample.value))
            .collect();

        let rates = workload_samples(&later).filter_map(|sample| {
            let key = key(sample);
            let increase = sample.value - before.get(&key)?;
            (increase >= 0.0 && seconds > 0.0).then(|| (key, increase / seconds))
        });
        Rates(rates.collect())
    }

    fn get(&self, sample: &Sample) -> Option<f64> {
        self.0.get(&key(sample)).copied()
    }
}

fn key(sample: &Sample) -> (String, LabelValues) {
    (sample.metric.name.to_string(), sample.labels.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a round with the CPU time of jobs, by ID.
    fn round(second: f64, is_reused: bool, jobs: &[(&str, f64)]) -> Arc<Samples> {
        let sample =
            |(id, cpu): &(&str, f64)| Sample::labelled(&metrics::CPU, ["job", id, "", "ada"], *cpu);
        Arc::new(Samples {
            time: Timestamp::from_seconds(second),
            list: jobs.iter().map(sample).collect(),
            reused: 0..if is_reused { jobs.len() } else { 0 },
            ..Samples::default()
        })
    }

    #[test]
    fn rates_need_two_measurements_without_a_reset() {
        let rounds = WorkloadRounds::default();
        let later = [("1", 25.0), ("2", 1.0), ("3", 9.0)];
        rounds.record(&round(100.0, false, &[("1", 5.0), ("2", 50.0)]));
        rounds.record(&round(110.0, false, &later));
        let latest = round(111.0, true, &later);
        rounds.record(&latest);

        let views = views(&latest, &Rates::new(&rounds));
        let cpus: Vec<_> = views.iter().map(|view| view.cpus).collect();
        assert_eq!(cpus, [Some(2.0), None, None]);
        assert_eq!(views[0].user.as_deref(), Some("ada"));
        assert_eq!(views[0].name, None);
    }
}
