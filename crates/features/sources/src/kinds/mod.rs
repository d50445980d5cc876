//! The kinds of source.

mod apmon;
pub(crate) mod batch;
mod exec;
mod ganglia;
mod http;
mod ldap;
mod nagios;
mod otlp;
mod prometheus;
mod snmp;
mod statsd;
mod tcp;
mod textfile;

use crate::source::Kind;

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
    snmp::KIND,
    snmp::trap::KIND,
    statsd::KIND,
    tcp::KIND,
    textfile::KIND,
];

/// Parses a large response on a worker thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|error| error.to_string())?
}
