//! Adds eBPF metrics to the samples from the collectors.

use peermon_model::Metric;

/// All eBPF metrics. Empty without the `ebpf` feature.
pub static METRICS: &[&Metric] = list();

#[cfg(feature = "ebpf")]
pub(crate) use enabled::wrap_source;

#[cfg(feature = "ebpf")]
const fn list() -> &'static [&'static Metric] {
    peermon_ebpf::METRICS
}

#[cfg(not(feature = "ebpf"))]
const fn list() -> &'static [&'static Metric] {
    &[]
}

/// Logs that eBPF support is not compiled in and returns `source` unchanged.
#[cfg(not(feature = "ebpf"))]
pub(crate) fn wrap_source(
    source: Box<dyn peermon_collector::Source>,
) -> Box<dyn peermon_collector::Source> {
    tracing::warn!("eBPF unavailable: peermon was built without the `ebpf` feature");
    source
}

#[cfg(feature = "ebpf")]
mod enabled {
    use peermon_collector::{Demand, Source, Work};
    use peermon_ebpf::{LoadResult, Probe, Reader};
    use peermon_model::{Facts, Instant, Samples};

    /// Wraps `source` to add eBPF metrics. The programs load in the background; a failure is logged
    /// and does not affect `source`.
    pub(crate) fn wrap_source(source: Box<dyn Source>) -> Box<dyn Source> {
        match Reader::start(log_load_result) {
            Ok(reader) => Box::new(EbpfSource {
                source,
                reader,
                has_begun: false,
            }),
            Err(error) => {
                tracing::warn!(%error, "eBPF unavailable");
                source
            }
        }
    }

    fn log_load_result(result: LoadResult<'_>) {
        let names = |programs: &[Probe]| {
            programs
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        };
        match result {
            Ok((programs, [])) => {
                tracing::info!(programs = names(programs), "eBPF programs loaded");
            }
            Ok((programs, failed)) => {
                let reason = failed
                    .iter()
                    .map(|(program, reason)| format!("{program}: {reason}"))
                    .collect::<Vec<_>>()
                    .join("; ");
                tracing::warn!(
                    programs = names(programs),
                    failed = reason,
                    "eBPF programs partially loaded"
                );
            }
            Err(error) => tracing::warn!(%error, "eBPF unavailable"),
        }
    }

    struct EbpfSource {
        source: Box<dyn Source>,
        reader: Reader,
        has_begun: bool,
    }

    impl Source for EbpfSource {
        fn begin_round(&mut self, now: Instant) -> Option<Work> {
            self.has_begun = true;
            self.reader.request(now);
            self.source.begin_round(now)
        }

        fn round(&mut self, now: Instant) -> Samples {
            if !std::mem::take(&mut self.has_begun) {
                self.reader.request(now);
            }
            let mut round = self.source.round(now);
            self.reader.receive(&mut round);
            round
        }

        fn set_demand(&mut self, demand: Demand) {
            self.source.set_demand(demand);
        }

        fn set_wanted(&mut self, wanted: &[(peermon_model::Selector, std::time::Duration)]) {
            self.source.set_wanted(wanted);
        }

        fn facts(&mut self) -> Facts {
            self.source.facts()
        }
    }
}
