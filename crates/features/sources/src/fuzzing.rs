//! Passes input to the parsers without another program, for the targets in `dev/fuzz`.

use crate::api::{SourceDefinition, SourceTest};
use crate::definition::scrape_job::validate;
use crate::definition::spec::Origin;
use crate::kinds::{apmon, batch, ganglia, http, ldap, nagios, otlp, statsd};
use crate::polling::buffer::Jobs;
use crate::polling::env::Env;
use crate::polling::exposition;
use std::sync::Arc;

/// Separates the datagrams, requests or outputs of commands, for kinds that read several.
pub const SEPARATOR: u8 = 0x1e;

/// Returns what a source reports if `input` is what it receives.
///
/// # Panics
///
/// Panics if the definition is invalid, or if its kind has no parser of its own.
pub async fn read(definition: SourceDefinition, input: &[u8]) -> SourceTest {
    let spec = validate(definition.clone(), Origin::File).expect("a valid definition");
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
        "prometheus" => parts
            .iter()
            .try_for_each(|text| exposition::push_all(env, text)),
        #[cfg(feature = "snmp")]
        "snmp" => crate::kinds::snmp::fuzzing::poll(env, definition, validate, &parts).await,
        #[cfg(feature = "snmp")]
        "snmptrap" => crate::kinds::snmp::trap::fuzz(env, input).await,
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
    crate::placement::discovery::fuzz(input)
}

/// Returns a definition for each credential that any kind has, with `text` as its value.
///
/// It finds the fields and their types in the errors for wrong values, so it needs no list.
pub fn with_each_credential(text: &str) -> Vec<serde_json::Value> {
    use serde_json::{Value, json};

    let mut found = Vec::new();
    for kind in crate::kinds::KINDS {
        let target = match kind.name {
            "http" | "prometheus" => "http://127.0.0.1:9/",
            "ldap" => "ldap://127.0.0.1:9/",
            _ if kind.mode == crate::definition::spec::Mode::Poll => "127.0.0.1:9",
            _ => "",
        };
        let define = |path: &[String], value: Value| {
            let mut all = path
                .iter()
                .rfold(value, |mut value, field| match field.as_str() {
                    "http_sd_configs" if value.is_array() => {
                        value[0]["url"] = target.into();
                        json!({ field: value })
                    }
                    "0" => json!([value]),
                    _ => json!({ field: value }),
                });
            if kind.name == "ldap" && all["base"].is_null() {
                all["base"] = "dc=org".into();
            }
            all["kind"] = kind.name.into();
            all["name"] = kind.name.into();
            all["target"] = target.into();
            all
        };

        let mut paths = vec![Vec::new()];
        while let Some(path) = paths.pop() {
            let definition = serde_json::from_value(define(&path, json!({"?": 0}))).ok();
            let error = definition.and_then(|one| {
                crate::definition::scrape_job::Job::new(one, crate::definition::spec::Origin::File)
                    .err()
            });
            let error = error.map(|error| error.to_string()).unwrap_or_default();
            if error.contains("expected a credential")
                && path.last().is_some_and(|last| last != "0")
            {
                found.push(define(&path, text.into()));
            } else if let Some((_, fields)) = error.split_once("unknown field `?`") {
                for field in fields.split('`').skip(1).step_by(2) {
                    let inner = [&path[..], &[field.into()]].concat();
                    paths.push([&inner[..], &["0".into()]].concat());
                    paths.push(inner);
                }
            }
        }
    }
    found
}
