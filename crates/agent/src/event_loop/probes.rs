//! Connects the self-probes to the node: runs those that it schedules, forwards their results and
//! supplies them with cluster context.

use crate::config::{Config, ValueSource};
use crate::threads::mailbox::Sender;
use crate::threads::message::Message;
use peermon_collector::OMITTED;
use peermon_model::{Instant, LabelValues, Sample, Samples, Snapshot};
use peermon_node::{Node, PeerSampler, ProbeTarget};
use peermon_platform::clock::instant;
use peermon_probes::{KINDS, ProbeContext, Probes, Report};

/// Handle to the self-probe threads.
pub(super) struct SelfProbes {
    probes: Option<Probes>,
    /// The targets last reported, for a node that restarts.
    targets: Vec<ProbeTarget>,
    disabled: Vec<String>,
    /// The part of the context that comes from the configuration.
    context: ProbeContext,
    sampler: PeerSampler,
}

impl SelfProbes {
    /// Starts the probes, unless they are disabled or the node replays a trace.
    pub(super) fn start(config: &Config, sender: Sender<Message>, now: Instant) -> Self {
        let disabled = config.probes.without.clone();
        let context = ProbeContext {
            root: config.root(),
            write_dirs: config.probes.write.clone(),
            state_dir: Some(config.node.state_dir.clone()),
            ..ProbeContext::default()
        };

        let mut probes = None;
        if matches!(config.collect.sample_source, ValueSource::Host)
            && !disabled.iter().any(|name| name == "all")
        {
            match Probes::start(&disabled, context.clone(), move || sender.wake()) {
                Ok(started) => probes = Some(started),
                Err(error) => {
                    tracing::error!(%error, "cannot start self-probes; continuing without them");
                }
            }
        }
        SelfProbes {
            probes,
            targets: Vec::new(),
            disabled,
            context,
            sampler: PeerSampler::new(now),
        }
    }

    /// Restarts the probes with a new configuration and discards their results.
    pub(super) fn restart(
        &mut self,
        config: &Config,
        sender: Sender<Message>,
        now: Instant,
        node: &mut Node,
    ) {
        *self = Self::start(config, sender, now);
        self.attach(now, node);
        let stale = node
            .probes()
            .map(|(name, instance, _)| (name, instance.cloned()));
        for (name, instance) in stale.collect::<Vec<_>>() {
            node.remove_probe(now, name, instance.as_ref());
        }
    }

    /// Gives the current targets to `node`.
    pub(super) fn attach(&self, now: Instant, node: &mut Node) {
        node.handle_probe_targets(now, &self.targets);
    }

    /// Starts the runs that are due.
    pub(super) fn start_runs(&self, node: &mut Node) {
        if let Some(probes) = &self.probes {
            probes.run(&Vec::from_iter(std::iter::from_fn(|| {
                node.poll_self_probe()
            })));
        }
    }

    /// Passes the new reports to `node`, and returns whether there were any.
    pub(super) fn take_reports(&mut self, now: Instant, node: &mut Node) -> bool {
        let reports = self.probes.as_ref().map(Probes::take_reports);
        let reports = reports.unwrap_or_default();
        let has_reports = !reports.is_empty();
        for report in reports {
            match report {
                Report::Targets(targets) => {
                    self.targets = targets;
                    self.attach(now, node);
                }
                Report::Done {
                    id,
                    result,
                    elapsed,
                    ended,
                } => {
                    let age = instant().saturating_duration_since(ended);
                    node.handle_self_probe(now.before(age), id, result, elapsed);
                }
            }
        }
        has_reports
    }

    /// Sends the current membership to the probes, if that is due.
    pub(super) fn tick(&mut self, now: Instant, snapshot: &Snapshot) {
        if let Some(probes) = &self.probes
            && let Some(sample) = self.sampler.poll(now, snapshot)
        {
            probes.set_context(ProbeContext {
                peers: sample.peers,
                members: sample.members,
                ..self.context.clone()
            });
        }
    }

    /// Appends the probe and health metrics, then evaluates the probes that only need `samples`.
    pub(super) fn handle_samples(&self, now: Instant, node: &mut Node, samples: &mut Samples) {
        for (name, instance, state) in node.probes() {
            if !KINDS.iter().any(|kind| kind.name == name) {
                continue;
            }
            let labels = LabelValues::from([name, instance.map_or("", |target| &**target)]);
            let sample = |metric, value| Sample::labelled(metric, &labels, value);
            let failed = state.history.failed() + state.history.late();
            samples
                .list
                .push(sample(&peermon_probes::FAILED, f64::from(failed)));
            let duration = state
                .mean
                .map(|mean| sample(&peermon_probes::DURATION, mean));
            samples.list.extend(duration);
        }
        let omitted = self.probes.as_ref().map_or(0, Probes::omitted);
        if omitted > 0 {
            let sample = Sample::labelled(OMITTED, ["probes"], omitted as f64);
            samples.list.push(sample);
        }
        node.add_health_metrics(now, samples);

        if self.probes.is_some() {
            let full = peermon_collector::full_file_systems(&samples.list);
            let results = [
                peermon_probes::system_cpu(samples),
                full.as_deref().map(peermon_probes::disk_space),
            ];
            for result in results.into_iter().flatten() {
                if !self.disabled.iter().any(|name| name == result.probe) {
                    node.handle_probe(now, &result);
                }
            }
        }
    }
}
