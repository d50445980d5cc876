//! The kinds of source.

pub(crate) mod apmon;
pub(crate) mod batch;
mod exec;
pub(crate) mod ganglia;
pub(crate) mod http;
pub(crate) mod ldap;
pub(crate) mod nagios;
pub(crate) mod otlp;
mod prometheus;
#[cfg(feature = "snmp")]
pub(crate) mod snmp;
pub(crate) mod statsd;
mod tcp;
mod textfile;

use crate::definition::spec::{KindMetrics, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::source::{Kind, Source};
use std::sync::LazyLock;

/// All kinds, sorted by name.
#[rustfmt::skip]
pub(crate) const KINDS: &[Kind] = &[
    apmon::KIND,
    exec::KIND,
    ganglia::KIND,
    ganglia::gmetric::KIND,
    batch::htcondor::KIND,
    http::KIND,
    ldap::KIND,
    batch::lsf::KIND,
    nagios::KIND,
    otlp::KIND,
    batch::pbs::KIND,
    prometheus::KIND,
    batch::slurm::KIND,
    #[cfg(feature = "snmp")]
    snmp::KIND,
    #[cfg(feature = "snmp")]
    snmp::trap::KIND,
    statsd::KIND,
    tcp::KIND,
    textfile::KIND,
];

/// The metrics that each kind defines.
pub(crate) static METRICS: LazyLock<Vec<KindMetrics>> = LazyLock::new(|| {
    let metrics = |kind: &Kind| KindMetrics {
        kind: kind.name,
        patterns: kind.metrics,
    };
    KINDS.iter().map(metrics).collect()
});

/// Creates the source that `spec` describes.
pub(crate) fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    match &spec.refusal {
        Some(refusal) => Err(refusal.clone().into()),
        None => (find(spec.kind())?.build)(spec),
    }
}

/// Returns whether one poll of this kind reports on many hosts.
pub(crate) fn reports_hosts(kind: &str) -> bool {
    [ganglia::KIND.name, ldap::KIND.name].contains(&kind) || batch::is_scheduler(kind)
}

pub(crate) fn find(name: &str) -> Result<&'static Kind, DefinitionError> {
    KINDS.iter().find(|kind| kind.name == name).ok_or_else(|| {
        let names: Vec<_> = KINDS.iter().map(|kind| kind.name).collect();
        Invalid(format!(
            "unknown kind \"{name:.40}\"; use one of {}",
            names.join(", ")
        ))
    })
}

/// Parses a large response on a worker thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RunError> + Send + 'static,
) -> Result<T, RunError> {
    let result = peermon_runtime::blocking(work).await;
    result.map_err(RunError::other)?
}
