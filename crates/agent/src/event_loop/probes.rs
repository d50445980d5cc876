//! Connects the self-probes to the node: forwards their results and supplies them with cluster
//! context.

use super::EventLoop;
use crate::config::{Config, ValueSource};
use crate::mailbox::Sender;
use crate::message::Message;
use peermon_api::{HealthResponse, PeerHealthView, ProbeView, Reachability, ReasonView};
use peermon_collector::probe::{self, KINDS, ProbeContext, Probes, Report};
use peermon_model::{Instant, MemberState, Metric, Notice, Sample, Samples, Unit};
use peermon_node::{PeerStatus, ProbeState, Problem};
use std::net::IpAddr;
use std::time::Duration;

/// Interval between context updates.
const CONTEXT_INTERVAL: Duration = Duration::from_secs(10);
/// Delay before the first update, which allows time to join the cluster.
const CONTEXT_INITIAL_DELAY: Duration = Duration::from_secs(2);
/// Number of peers whose names the resolver probe looks up.
const CONTEXT_PEERS_MAX: usize = 16;

static SCORE: Metric = Metric::gauge(
    "health.score",
    Unit::Ratio,
    "Health score from the self-probes, from 0 (unusable) to 1 (healthy).",
);
static REACHABLE: Metric = Metric::gauge(
    "peers.reachable",
    Unit::Count,
    "Peers that this node can reach reliably.",
);
static KNOWN: Metric = Metric::gauge(
    "peers.known",
    Unit::Count,
    "Peers whose reachability from this node is known.",
);
static REACHABLE_BY: Metric = Metric::gauge(
    "peers.reachable_by",
    Unit::Count,
    "Peers that report this node as reachable.",
);
static KNOWN_BY: Metric = Metric::gauge(
    "peers.known_by",
    Unit::Count,
    "Peers that recently reported whether they can reach this node.",
);

/// Health and reachability metrics.
pub(crate) static METRICS: &[&Metric] = &[&SCORE, &REACHABLE, &KNOWN, &REACHABLE_BY, &KNOWN_BY];

/// Handle to the self-probe threads.
#[derive(Debug)]
pub(crate) struct ProberHandle {
    probes: Option<Probes>,
    /// Start time, which distinguishes this prober's reports from those of its predecessors.
    pub(super) started: Instant,
    next_update: Instant,
    /// Peers included in the last context update.
    peers: Vec<(String, Vec<IpAddr>)>,
}

impl ProberHandle {
    /// Starts the probes, unless they are disabled or the node replays a trace.
    pub(crate) fn start(config: &Config, sender: &Sender<Message>, now: Instant) -> Self {
        let context = ProbeContext {
            root: config.root(),
            write_dirs: config.probes.write.clone(),
            ..ProbeContext::default()
        };
        let sender = sender.clone();
        let start = || {
            Probes::start(&config.probes.without, context, move |report| {
                sender.send(Message::Probe(now, report))
            })
        };
        let probes = match config.collect.sample_source {
            ValueSource::Host if !config.probes.without.iter().any(|w| w == "all") => match start()
            {
                Ok(probes) => Some(probes),
                Err(error) => {
                    tracing::error!(%error, "cannot start self-probes; continuing without them");
                    None
                }
            },
            _ => None,
        };
        ProberHandle {
            probes,
            started: now,
            next_update: now + CONTEXT_INITIAL_DELAY,
            peers: Vec::new(),
        }
    }
}

impl EventLoop {
    /// Restarts the probes with the current configuration and discards their results.
    pub(super) fn restart_probes(&mut self, now: Instant) {
        self.prober = ProberHandle::start(&self.config, &self.shared.sender, now);
        let stale: Vec<_> = self
            .node
            .probes()
            .map(|(probe, instance, _)| (probe, instance.cloned()))
            .collect();
        stale
            .iter()
            .for_each(|(probe, instance)| self.node.remove_probe(now, probe, instance.as_ref()));
    }

    pub(super) fn handle_probe_report(&mut self, now: Instant, report: Report) {
        match report {
            Report::Result(result) => self.node.handle_probe(now, &result),
            Report::Removed(probe, instance) => {
                self.node.remove_probe(now, probe, instance.as_ref());
            }
        }
        self.schedule_snapshot(now);
    }

    /// Evaluates the probes that only need the collected samples.
    pub(super) fn check_samples(&mut self, now: Instant, samples: &Samples) {
        if self.prober.probes.is_none() {
            return;
        }
        for result in [probe::system_cpu(samples), probe::disk_space(samples)]
            .into_iter()
            .flatten()
        {
            if !self
                .config
                .probes
                .without
                .iter()
                .any(|name| name == result.probe)
            {
                self.node.handle_probe(now, &result);
            }
        }
    }

    /// Sends the current membership to the probes when it changes or an update is due.
    pub(super) fn update_probe_context(&mut self, now: Instant) {
        let snapshot = self.shared.snapshot.load();
        let up = snapshot
            .nodes
            .iter()
            .filter(|n| n.state == MemberState::Alive);
        let peers = up
            .clone()
            .filter(|n| n.record.id != self.id)
            .take(CONTEXT_PEERS_MAX);
        let peers = peers.map(|n| {
            (
                n.record.name.to_string(),
                n.record
                    .addresses
                    .iter()
                    .map(|a| a.ip().to_canonical())
                    .collect(),
            )
        });
        let peers: Vec<_> = peers.collect();

        // Send changes immediately, because DNS may already reflect them.
        let is_due = self.prober.next_update <= now || peers != self.prober.peers;
        let Some(probes) = self.prober.probes.as_ref().filter(|_| is_due) else {
            return;
        };
        self.prober.next_update = now + CONTEXT_INTERVAL;
        self.prober.peers.clone_from(&peers);
        probes.set_context(ProbeContext {
            peers,
            members: up.count(),
            root: self.config.root(),
            write_dirs: self.config.probes.write.clone(),
        });
    }

    /// Appends the probe and health metrics to `samples`.
    pub(super) fn add_probe_metrics(&self, now: Instant, samples: &mut Samples) {
        let mut push = |metric, instance: Option<&std::sync::Arc<str>>, value| {
            samples.list.push(Sample {
                metric: peermon_model::MetricRef::Static(metric),
                instance: instance.cloned(),
                labels: None,
                value,
            });
        };

        for (name, instance, state) in self.node.probes() {
            let Some(kind) = KINDS.iter().find(|k| k.name == name) else {
                continue;
            };
            push(
                kind.failed,
                instance,
                f64::from(state.history.failed() + state.history.late()),
            );
            if let Some(mean) = state.mean {
                push(kind.time, instance, mean);
            }
        }

        let (outbound, inbound) = (self.node.outbound(), self.node.inbound(now));
        push(&SCORE, None, self.node.health_score(now));
        for (metric, n) in [
            (&REACHABLE, outbound.0),
            (&KNOWN, outbound.1),
            (&REACHABLE_BY, inbound.0),
            (&KNOWN_BY, inbound.1),
        ] {
            push(metric, None, n as f64);
        }
    }

    /// Builds the health report for the local node and its peers.
    pub(super) fn health(&self, now: Instant) -> HealthResponse {
        let reason = |r: &Problem| ReasonView {
            probe: r.probe.to_string(),
            text: r.message.to_string(),
            severity: r.severity.name().to_string(),
            seconds: (now - r.since).as_secs_f64(),
        };
        let probe =
            |(name, instance, state): (&'static str, Option<&std::sync::Arc<str>>, &ProbeState)| {
                ProbeView {
                    probe: name.to_string(),
                    instance: instance.map(ToString::to_string),
                    history: state.history.to_string(),
                    attempts: state.attempts,
                    seconds: state.duration.as_secs_f64(),
                    mean_seconds: state.mean,
                    reason: state.problem.as_ref().map(reason),
                }
            };
        let visibility = |(reachable, total)| Reachability { reachable, total };

        let snapshot = self.shared.snapshot.load();
        let peer = |n: &peermon_model::NodeEntry| {
            let view = self.node.peer(now, &n.record.id)?;
            let (reachable, fault) = match view.reachability {
                PeerStatus::Unknown => (None, None),
                PeerStatus::Reachable => (Some(true), None),
                PeerStatus::Avoided(fault) => (Some(false), Some(fault.to_string())),
            };
            Some(PeerHealthView {
                name: n.record.name.to_string(),
                id: n.record.id.to_string(),
                reachable,
                reason: fault,
                seconds: (now - view.since).as_secs_f64(),
                history: view.history.to_string(),
                rtt_seconds: view.rtt.map(|r| r.as_secs_f64()),
                http: view.http_fault.map(|fault| fault.to_string()),
                reachable_ratio: view.reachable_ratio,
                reaches_local: view.reaches_local,
            })
        };
        let mut peers: Vec<PeerHealthView> = snapshot.nodes.iter().filter_map(peer).collect();
        peers.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));

        HealthResponse {
            name: self.node.record().name.to_string(),
            score: self.node.health_score(now),
            reasons: self.node.problems().into_iter().map(reason).collect(),
            probes: self.node.probes().map(probe).collect(),
            outbound: visibility(self.node.outbound()),
            inbound: visibility(self.node.inbound(now)),
            peers,
        }
    }
}

/// Returns whether a notice topic is reserved for self-probes.
pub(crate) fn is_reserved_topic(topic: &str) -> bool {
    topic.starts_with(Notice::HEALTH)
}

/// Returns the descriptors of the health and probe metrics.
pub(super) fn metric_lists() -> [&'static [&'static Metric]; 2] {
    [METRICS, probe::metrics()]
}
