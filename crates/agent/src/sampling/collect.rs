//! The collector thread. The event loop sends it requests and never blocks on the results.

use crate::config::{Config, ValueSource, VitalConfig};
use crate::process::{clock, realtime};
use crate::sampling::ebpf;
use crate::sampling::round_times::RoundTimes;
use peermon_collector::LocalJobs;
use peermon_collector::limits::TRACE_BYTES_MAX;
use peermon_collector::replay::{self, Replay, TraceError};
use peermon_collector::{CustomMetric, Demand, Runner, Source};
use peermon_faults::Faults;
use peermon_model::{CollectorReport, Facts, Instant, Samples, Selector};
use peermon_platform::thread::block_on;
use peermon_runtime::{Bus, panic};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Queue capacity: one round and one request for facts.
const REQUESTS_MAX: usize = 2;
/// The timeout for a round is three quarters of a period, capped at this value. Individual
/// collectors time out after 500 ms.
const TIMEOUT_MAX: Duration = Duration::from_millis(750);

/// A request to the collector thread.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Request {
    Round(Demand),
    Facts,
}

/// A result from the collector thread.
#[derive(Debug)]
pub(crate) enum Response {
    Samples(Samples),
    Facts(Facts),
}

/// Handle to the collector thread, which exits when the handle is dropped.
#[derive(Debug)]
pub(crate) struct CollectorHandle {
    requests: mpsc::Sender<Request>,
    /// Deadline of the pending round, if there is one.
    deadline: Option<Instant>,
    timeout: Duration,
    /// Number of rounds published without samples.
    pub(crate) late_rounds: u64,
}

impl CollectorHandle {
    /// Spawns the thread. `respond` receives each result and returns `false` to stop the thread.
    ///
    /// If the source panics outside a collector, `rebuild` replaces it. Rounds time out meanwhile.
    pub(crate) fn start(
        mut source: Box<dyn Source>,
        rebuild: impl Fn() -> Option<Box<dyn Source>> + Send + 'static,
        period: Duration,
        realtime: bool,
        bus: &Bus,
        respond: impl Fn(Response) -> bool + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, mut receiver) = mpsc::channel(REQUESTS_MAX);
        let mut demands = bus.demands();
        demands.mark_changed();
        let work = move || {
            if realtime {
                // The event loop makes the same call and logs any failure.
                realtime::raise_thread_priority(true).ok();
            }

            let mut times = RoundTimes::default();
            while let Some(request) = block_on(receiver.recv()) {
                let response = panic::catch(|| match request {
                    Request::Round(demand) => {
                        if demands.has_changed().unwrap_or(false) {
                            let wanted = wanted(&demands.borrow_and_update());
                            source.set_wanted(&wanted);
                        }
                        panic::checkpoint("thread", "collect");
                        source.set_demand(demand);
                        let time = times.next(peermon_runtime::now(), period);
                        let round = source.round(clock::now());
                        Response::Samples(Samples { time, ..round })
                    }
                    Request::Facts => Response::Facts(source.facts()),
                });
                let Ok(response) = response else {
                    if let Ok(Some(new)) = panic::catch(&rebuild) {
                        source = new;
                        demands.mark_changed();
                    }
                    continue;
                };
                if !respond(response) {
                    return;
                }
            }
        };

        peermon_platform::thread::spawn("collect", work)?;
        Ok(CollectorHandle {
            requests,
            deadline: None,
            timeout: (period * 3 / 4).min(TIMEOUT_MAX),
            late_rounds: 0,
        })
    }

    /// Requests a round of samples. A round that is already running satisfies the request.
    pub(crate) fn request_round(&mut self, now: Instant, demand: Demand) {
        self.requests.try_send(Request::Round(demand)).ok();
        self.deadline = Some(now + self.timeout);
    }

    /// Requests a round without a deadline. Used to initialise rates before the first row, and on
    /// listen-only nodes, which publish no rows.
    pub(crate) fn request_unpublished_round(&self, demand: Demand) {
        self.requests.try_send(Request::Round(demand)).ok();
    }

    /// Requests the host's facts. The request is dropped if the queue is full.
    pub(crate) fn request_facts(&self) {
        self.requests.try_send(Request::Facts).ok();
    }

    /// Records the arrival of a round. Returns `true` if it was still pending.
    pub(crate) fn complete_round(&mut self) -> bool {
        self.deadline.take().is_some()
    }

    /// Returns the deadline of the pending round.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Abandons the pending round and returns an empty one that reports the timeout.
    pub(crate) fn abandon_round(&mut self) -> Samples {
        self.deadline = None;
        self.late_rounds += 1;
        let failure = format!(
            "timed out after {} ms; published without samples",
            self.timeout.as_millis()
        );
        Samples {
            time: peermon_runtime::now().whole_millis(),
            reports: vec![CollectorReport {
                collector: "all",
                duration: self.timeout,
                interval: Duration::ZERO,
                failure: Some(failure),
                ..CollectorReport::default()
            }],
            ..Samples::default()
        }
    }
}

/// An error opening the configured source of samples.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The host root does not contain the host's `/proc`.
    #[error("{} has no proc/stat; mount the host's / there recursively", .0.display())]
    HostRoot(std::path::PathBuf),
    /// The collector configuration is invalid.
    #[error(
        "cannot set up the collectors: {0}; check `without_collectors`, `collector_periods` and \
         `vital` in the configuration"
    )]
    Host(#[from] peermon_collector::ConfigError),
    /// The trace is neither built in nor a readable file.
    #[error("cannot read trace {trace:?}: {source}; {}", builtin_trace_names())]
    TraceFile {
        /// Name or path of the trace.
        trace: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The trace is malformed.
    #[error("cannot replay trace: {0}")]
    Trace(#[from] TraceError),
}

fn builtin_trace_names() -> String {
    let names: Vec<_> = replay::BUILTIN.iter().map(|(name, _)| *name).collect();
    format!("built-in traces: {}", names.join(", "))
}

/// Creates the configured source: the host's collectors or a replayed trace.
pub(crate) fn build_source(
    config: &Config,
    faults: &Faults,
    jobs: &LocalJobs,
) -> Result<Box<dyn Source>, SourceError> {
    match &config.collect.sample_source {
        ValueSource::Host => {
            if config.collect.host_root.parent().is_some()
                && !config.root().path("proc/stat").exists()
            {
                return Err(SourceError::HostRoot(config.collect.host_root.clone()));
            }

            let options = peermon_collector::Config {
                faults: faults.clone(),
                jobs: jobs.clone(),
                ..collector_config(config)?
            };
            let host = Box::new(Runner::new(&config.root(), options)?);
            Ok(if config.collect.ebpf {
                ebpf::wrap_source(host)
            } else {
                host
            })
        }
        ValueSource::Replay {
            trace,
            offset: from,
        } => {
            let replay = match Replay::builtin(trace) {
                Some(replay) => replay,
                None => {
                    let text = read_trace(trace).map_err(|source| SourceError::TraceFile {
                        trace: trace.clone(),
                        source,
                    })?;
                    let name = Path::new(trace)
                        .file_stem()
                        .map_or_else(|| trace.clone(), |s| s.to_string_lossy().into_owned());
                    Replay::parse(&name, &text)?
                }
            };
            replay.raise_faults(clock::now(), faults);
            Ok(Box::new(replay.starting_at(*from)))
        }
    }
}

/// Returns the options of the host's collectors.
pub(crate) fn collector_config(config: &Config) -> Result<peermon_collector::Config, SourceError> {
    let custom = |v: &VitalConfig| {
        let help = "Custom value defined in this node's configuration.";
        Some(CustomMetric::new(
            &v.published.name,
            v.published.unit,
            help,
            v.file.as_ref()?,
            v.factor,
        ))
    };
    let custom = config
        .record
        .vital
        .iter()
        .filter_map(custom)
        .collect::<Result<_, _>>()?;
    let mut without = config.collect.without_collectors.clone();
    if !reads_kernel_log(config) {
        without.push("kernel_log".into());
    }
    let published = config
        .record
        .vital
        .iter()
        .map(VitalConfig::selector)
        .collect();
    let round = Some(config.engine.period);
    let periods = config.collect.collector_periods.clone();
    let system_window = Some(config.probes.cpu_window);
    let processes = config.collect.processes;
    Ok(peermon_collector::Config {
        custom,
        disabled: without,
        round,
        intervals: periods,
        published,
        system_window,
        hardware_counters: config.collect.hardware_counters,
        jobs: LocalJobs::default(),
        faults: Faults::default(),
        processes,
        before_run: Some(|name| panic::checkpoint("collector", name)),
    })
}

/// Returns whether the `kmsg` probe is on. Turning it off stops all use of the kernel log.
pub(crate) fn reads_kernel_log(config: &Config) -> bool {
    let without = &config.probes.without;
    !without.iter().any(|name| name == "kmsg" || name == "all")
}

/// Lists each selector that a consumer of the bus wants, with its interval.
fn wanted(demands: &[Arc<peermon_runtime::Demand>]) -> Vec<(Selector, Duration)> {
    demands
        .iter()
        .flat_map(|demand| {
            demand
                .selectors
                .iter()
                .map(|selector| (selector.clone(), demand.interval))
        })
        .collect()
}

fn read_trace(path: &str) -> io::Result<String> {
    peermon_model::text::read(std::fs::File::open(path)?, TRACE_BYTES_MAX as u64)
}
