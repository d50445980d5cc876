//! Builds the configured source of samples.

use crate::config::{Config, ValueSource, VitalConfig};
use crate::process::clock;
use crate::sampling::ebpf;
use peermon_collector::LocalJobs;
use peermon_collector::limits::TRACE_BYTES_MAX;
use peermon_collector::replay::{self, Replay, TraceError};
use peermon_collector::{CustomMetric, Runner, Source};
use peermon_faults::Faults;
use peermon_runtime::panic;
use std::io;
use std::path::Path;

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

fn read_trace(path: &str) -> io::Result<String> {
    peermon_model::text::read(std::fs::File::open(path)?, TRACE_BYTES_MAX as u64)
}
