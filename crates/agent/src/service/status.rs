use crate::process::clock;
use crate::reporting::daemon_series::DaemonState;
use crate::reporting::daemon_status::DaemonStatus;
use crate::threads::shared::Shared;
use peermon_api::CopiesView;
use peermon_api::{BudgetView, CollectorView, LinkView, PaceView, State, Status};
use peermon_model::Snapshot;
use peermon_model::{Instant, MemberState};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Publishes the daemon's own series, unless the last samples are newer than `age_max`.
pub(crate) fn publish_series(shared: &Shared, age_max: Duration) {
    let mut publisher = shared.daemon_series();
    let now = clock::now();
    let Some(cx) = shared.context().filter(|_| publisher.is_due(now, age_max)) else {
        return;
    };

    let event_loop = shared.status.load_full();
    let samples = shared.samples.load_full();
    let state = DaemonState {
        status: &build(shared, &event_loop, now),
        event_loop: &event_loop,
        registry: &shared.registry,
        reported_elsewhere: &cx.problems_reported_elsewhere(),
        samples_age: samples.map(|latest| now.since(latest.1)),
    };
    let refused = publisher.publish(now, &state);
    if refused > 0 {
        cx.count("bus.dropped.daemon_series", refused);
    }
}

/// Builds the status response from the latest published state. This does not count as reading the
/// snapshot.
pub(crate) fn build(shared: &Shared, status: &DaemonStatus, now: Instant) -> Status {
    let snapshot = shared.snapshot.load_full();
    let visible = || {
        snapshot
            .nodes
            .iter()
            .filter(|n| !n.record.listen_only && !n.hidden)
    };
    let nodes = State::ALL.iter().map(|s| {
        let count = visible()
            .filter(|n| n.state == MemberState::from(*s))
            .count();
        (s.name().to_string(), count)
    });
    let ages: Vec<Duration> = visible()
        .filter(|n| n.state == MemberState::Alive)
        .filter_map(|n| snapshot.age(n, now))
        .collect();

    let mut counters: BTreeMap<_, _> = status
        .counters
        .iter()
        .map(|(k, v)| ((*k).to_string(), *v))
        .collect();
    let cx = shared.context();
    let feature_counters = cx.iter().flat_map(peermon_runtime::Context::counters);
    counters.extend(feature_counters.map(|(name, count)| (name.to_string(), count)));
    // Poisoning is harmless: a panicking callback does not modify the list.
    for source in shared
        .counter_sources
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
        .iter()
    {
        counters.extend((source.0)());
    }
    counters.insert(
        "peermon.requests.refused".to_string(),
        shared.rejected_requests.load(Ordering::Relaxed),
    );
    let history = shared
        .history
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
        .stats();
    for (name, n) in [
        ("rows", history.rows),
        ("bytes", history.bytes as u64),
        ("rows.dropped", history.rows_dropped),
    ] {
        counters.insert(format!("history.{name}"), n);
    }

    let collectors = shared.samples.load_full().map_or_else(Vec::new, |latest| {
        let view = |r: &peermon_model::CollectorReport| CollectorView {
            name: r.collector.to_string(),
            seconds: r.duration.as_secs_f64(),
            interval_seconds: r.interval.as_secs_f64(),
            failure: r.failure.clone(),
        };
        latest.0.reports.iter().map(view).collect()
    });

    let mut problems = BTreeMap::from_iter(cx.iter().flat_map(peermon_runtime::Context::problems));
    problems.extend(collectors.iter().filter_map(collector_problem));

    let copies = Vec::from_iter(cx.iter().flat_map(peermon_runtime::Context::copies));
    Status {
        notes: note(&snapshot, &copies)
            .into_iter()
            .map(String::from)
            .chain(cx.iter().flat_map(|cx| cx.notes().into_values()))
            .collect(),
        name: status.name.clone(),
        id: status.id.to_string(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        incarnation: status.incarnation,
        uptime_seconds: (now - shared.started).as_secs_f64(),
        listen: status.listen.iter().map(ToString::to_string).collect(),
        api: shared.api.load().to_vec(),
        period_seconds: status.pace.period.as_secs_f64(),
        pace: PaceView {
            budget_bytes: status.pace.budget,
            cost_bytes: status.pace.cost,
            age_mean_seconds: status.pace.age_mean.as_secs_f64(),
            age_max_seconds: status.pace.age_max.as_secs_f64(),
        },
        nodes: nodes.collect(),
        links: status
            .links
            .iter()
            .map(|l| LinkView {
                name: l.name.clone(),
                address: l.address.to_string(),
                rtt_seconds: l.rtt.map(|r| r.as_secs_f64()),
                role: l.role.to_string(),
            })
            .collect(),
        age_mean_seconds: (!ages.is_empty())
            .then(|| ages.iter().sum::<Duration>().as_secs_f64() / ages.len() as f64),
        age_max_seconds: ages.iter().max().map(Duration::as_secs_f64),
        cpu_ratio: status.cpu_ratio,
        budget: BudgetView {
            cpu_ratio: status.budget.limit(),
            used_ratio: status.budget.used(),
            slowdown: status.budget.slowdown(),
            reason: status.budget.reason(),
        },
        resident_bytes: crate::reporting::self_metrics::resident_bytes(),
        clock_locked: status.clock_locked,
        clock_error_seconds: status.clock_error_seconds,
        seeds_waiting: status.seeds_waiting.clone(),
        counters,
        collectors,
        omitted: omitted(shared),
        retention: cx
            .iter()
            .flat_map(peermon_runtime::Context::retention)
            .collect(),
        copies,
        memory: shared.bus.memory().into(),
        problems,
    }
}

/// Says whether history or alerts depend on machines that may all be off.
fn note(table: &Snapshot, copies: &[CopiesView]) -> Option<&'static str> {
    let me = table
        .node(&table.me)
        .filter(|me| me.record.is_ephemeral())?;
    let mut servers = table
        .nodes
        .iter()
        .filter(|node| node.state.is_live() && !node.record.is_ephemeral());
    let own = copies
        .iter()
        .filter(|view| view.name == me.record.name.as_str());
    let holders = Vec::from_iter(own.flat_map(|view| view.holders.iter().chain(&view.incomplete)));

    if table.is_away() {
        Some(
            "this ephemeral node reaches no other, so it raises no alerts and polls no shared targets until it does",
        )
    } else if servers.clone().next().is_none() {
        Some(
            "history and alerts depend on ephemeral machines, which may all be off; add a node that stays on",
        )
    } else if !holders.is_empty()
        && !servers.any(|node| holders.contains(&&node.record.name.to_string()))
    {
        Some(
            "its history is only on ephemeral machines, which may all be off; add a node that stays on",
        )
    } else {
        None
    }
}

/// Returns the component and the problem of a collector that fails. No rule can fire on the series
/// that it no longer provides.
fn collector_problem(collector: &CollectorView) -> Option<(String, String)> {
    let CollectorView { name, failure, .. } = collector;
    let problem = format!(
        "{}; to turn it off, add {name} to without_collectors",
        failure.as_ref()?
    );
    Some((format!("collector.{name}"), problem))
}

/// Returns the number of devices or processes that limits leave out, by collector.
fn omitted(shared: &Shared) -> BTreeMap<String, u64> {
    let latest = shared.samples.load_full();
    let samples = latest.iter().flat_map(|latest| &latest.0.list);
    samples
        .filter(|sample| sample.metric.is(peermon_collector::OMITTED))
        .filter_map(|sample| Some((sample.label("collector")?.into(), sample.value as u64)))
        .collect()
}
