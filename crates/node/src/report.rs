//! Presents the health state as metrics and as an API response.

use crate::health::Health;
use peermon_api::{HealthResponse, PeerHealthView, ProbeView, Reachability, ReasonView};
use peermon_gossip::Engine;
use peermon_health::{PeerStatus, PeerView, Problem};
use peermon_model::{Instant, Metric, Record, Sample, Samples, Snapshot, Unit};

static SCORE: Metric = Metric::gauge(
    "peermon_health_score_ratio",
    Unit::Ratio,
    "Health score from the self-probes, from 0 (unusable) to 1 (healthy).",
);
static REACHABLE: Metric = Metric::gauge(
    "peermon_peers_reachable",
    Unit::Count,
    "Peers that this node can reach reliably.",
);
static KNOWN: Metric = Metric::gauge(
    "peermon_peers_known",
    Unit::Count,
    "Peers whose reachability from this node is known.",
);
static REACHABLE_BY: Metric = Metric::gauge(
    "peermon_peers_reachable_by",
    Unit::Count,
    "Peers that report this node as reachable.",
);
static KNOWN_BY: Metric = Metric::gauge(
    "peermon_peers_known_by",
    Unit::Count,
    "Peers that recently reported whether they can reach this node.",
);

/// Health and reachability metrics.
pub static HEALTH_METRICS: &[&Metric] = &[&SCORE, &REACHABLE, &KNOWN, &REACHABLE_BY, &KNOWN_BY];

pub(crate) fn add_metrics(health: &Health, now: Instant, samples: &mut Samples) {
    let outbound = health.peers().outbound();
    let inbound = health.peers().inbound(now);
    let values = [
        (&SCORE, health.local().score(now)),
        (&REACHABLE, outbound.0 as f64),
        (&KNOWN, outbound.1 as f64),
        (&REACHABLE_BY, inbound.0 as f64),
        (&KNOWN_BY, inbound.1 as f64),
    ];
    samples
        .list
        .extend(values.map(|(metric, value)| Sample::new(metric, value)));
}

pub(crate) fn build(
    health: &Health,
    engine: &Engine,
    snapshot: &Snapshot,
    now: Instant,
) -> HealthResponse {
    let reason = |problem: &Problem| ReasonView {
        probe: problem.probe.to_string(),
        text: problem.message.to_string(),
        severity: problem.severity.name().to_string(),
        seconds: (now - problem.since).as_secs_f64(),
    };
    let local = health.local();
    let probes = local.probes().map(|(name, instance, state)| ProbeView {
        probe: name.to_string(),
        instance: instance.map(ToString::to_string),
        history: state.history.to_string(),
        attempts: state.attempts,
        seconds: state.duration.as_secs_f64(),
        mean_seconds: state.mean,
        reason: state.problem.as_ref().map(reason),
    });

    let records = snapshot.nodes.iter().map(|node| &node.record);
    let mut peers: Vec<_> = records
        .filter(|record| record.id != engine.record().id)
        .filter_map(|record| {
            let view = health.peers().view(now, &record.id);
            let view = view.or_else(|| engine.up_since(&record.id).map(PeerView::unknown))?;
            Some(PeerHealthView {
                mtu_black_hole: health.black_holes().peers().any(|id| *id == record.id),
                ..peer(record, &view, now)
            })
        })
        .collect();
    peers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));

    let reachability = |(reachable, total)| Reachability { reachable, total };
    HealthResponse {
        name: engine.record().name.to_string(),
        score: local.score(now),
        reasons: local.problems().into_iter().map(reason).collect(),
        probes: probes.collect(),
        outbound: reachability(health.peers().outbound()),
        inbound: reachability(health.peers().inbound(now)),
        peers,
    }
}

fn peer(record: &Record, view: &PeerView, now: Instant) -> PeerHealthView {
    let (reachable, reason) = match view.reachability {
        PeerStatus::Unknown => (None, None),
        PeerStatus::Reachable => (Some(true), None),
        PeerStatus::Avoided(fault) => (Some(false), Some(fault.to_string())),
    };
    PeerHealthView {
        name: record.name.to_string(),
        id: record.id.to_string(),
        reachable,
        reason,
        seconds: (now - view.since).as_secs_f64(),
        history: view.history.to_string(),
        rtt_seconds: view.rtt.map(|rtt| rtt.as_secs_f64()),
        http: view.http_fault.map(|fault| fault.to_string()),
        mtu_black_hole: false,
        reachable_ratio: view.reachable_ratio,
        reaches_local: view.reaches_local,
    }
}
