//! Passes input to the parsers without another program, for the targets in `dev/fuzz`.

use super::{apmon, batch, ganglia, http, ldap, nagios, otlp, statsd};
use crate::api::{SourceDefinition, SourceTest};
use crate::buffer::Jobs;
use crate::env::Env;
use crate::exposition;
use crate::spec::Origin;
use std::sync::Arc;

/// Separates the datagrams, requests or outputs of commands, for kinds that read several.
pub const SEPARATOR: u8 = 0x1e;

/// Returns what a source reports if `input` is what it receives.
///
/// # Panics
///
/// Panics if the definition is invalid, or if its kind has no parser of its own.
pub async fn read(definition: SourceDefinition, input: &[u8]) -> SourceTest {
    let spec = crate::job::validate(definition.clone(), Origin::File).expect("a valid definition");
    let env = &Env::new(Arc::new(spec), "here", None, Jobs::default());
    let text = String::from_utf8_lossy(input);
    let parts = Vec::from_iter(input.split(|byte| *byte == SEPARATOR));

    let result = match env.spec().kind() {
        "apmon" => apmon::fuzz(env, input),
        "ganglia" => ganglia::parse(input, env),
        "gmetric" => {
            ganglia::gmetric::fuzz(env, &parts);
            Ok(())
        }
        "htcondor" | "lsf" | "pbs" | "slurm" => batch::fuzz(env, &parts).await,
        "http" => http::fuzz(env, input),
        "ldap" => ldap::parse(&text, env),
        "nagios" => nagios::fuzz(env, &text),
        "otlp" => otlp::fuzz(env, &parts),
        // A later poll recognises the lines of earlier ones.
        "prometheus" => (parts.iter()).try_for_each(|text| exposition::push_all(env, text)),
        #[cfg(feature = "snmp")]
        "snmp" => super::snmp::fuzzing::poll(env, definition, &parts).await,
        #[cfg(feature = "snmp")]
        "snmptrap" => super::snmp::trap::fuzz(env, input).await,
        "statsd" => {
            statsd::fuzz(env, input);
            Ok(())
        }
        kind => panic!("{kind} has no parser to fuzz"),
    };
    env.report(result)
}

/// Returns whether `input` is a list of targets, as a file or HTTP discovery has it.
pub fn is_target_list(input: &[u8]) -> bool {
    crate::discovery::fuzz(input)
}
