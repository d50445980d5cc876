//! The kinds of source.

mod apmon;
pub(crate) mod batch;
mod exec;
pub mod fuzzing;
mod ganglia;
mod http;
mod ldap;
mod nagios;
mod otlp;
mod prometheus;
#[cfg(feature = "snmp")]
mod snmp;
mod statsd;
mod tcp;
mod textfile;

use crate::api::SourceDefinition;
use crate::source::{Kind, Source};
use crate::spec::{Origin, Spec};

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

/// Checks a definition, including the options of its kind, and fills in its defaults.
pub(crate) fn validate(definition: SourceDefinition, origin: Origin) -> Result<Spec, String> {
    let kind = find(&definition.kind)?;
    complete(Spec::new(definition, origin, kind.mode, kind.secrets)?)
}

/// Like [`validate`] for a definition in the cluster settings, whose unknown options may be those
/// of a newer version. They are collected in [`Spec::ignored`].
pub(crate) fn validate_stored(definition: SourceDefinition) -> Result<Spec, String> {
    let kind = find(&definition.kind)?;
    let mut spec = Spec::new(definition, Origin::Settings, kind.mode, kind.secrets)?;
    spec.ignored = Some(std::sync::Arc::default());
    complete(spec)
}

fn complete(mut spec: Spec) -> Result<Spec, String> {
    let source = build(&spec)?;
    spec.identify(&*source)?;
    Ok(spec)
}

/// Creates the source that `spec` describes.
pub(crate) fn build(spec: &Spec) -> Result<Box<dyn Source>, String> {
    (find(spec.kind())?.build)(spec)
}

fn find(name: &str) -> Result<&'static Kind, String> {
    KINDS.iter().find(|kind| kind.name == name).ok_or_else(|| {
        let names: Vec<_> = KINDS.iter().map(|kind| kind.name).collect();
        format!(
            "unknown kind \"{name:.40}\"; use one of {}",
            names.join(", ")
        )
    })
}

/// Parses a large response on a worker thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let result = peermon_runtime::blocking(work).await;
    result.map_err(|error| error.to_string())?
}
