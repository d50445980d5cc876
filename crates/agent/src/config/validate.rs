//! Validation of the merged configuration.

use super::error::ConfigError;
use super::options::Config;
use std::collections::BTreeSet;
use std::time::Duration;

/// The protocol encodes periods in units of 1/64 s.
const PERIOD_STEP: Duration = Duration::from_nanos(1_000_000_000 / 64);

pub(super) fn check(config: &Config) -> Result<(), ConfigError> {
    let invalid = |message: String| Err(ConfigError::Invalid(message));
    if config.gossip.listen.is_empty() {
        return invalid(
            "gossip.listen is empty; add an address or omit the option to use the default".into(),
        );
    }

    if !config
        .engine
        .period
        .as_nanos()
        .is_multiple_of(PERIOD_STEP.as_nanos())
    {
        return invalid(format!(
            "period is {:?}; it must be a multiple of 15.625 ms (1/64 s), e.g. 500ms, 1s, 2s",
            config.engine.period
        ));
    }

    if config.engine.hide_after >= config.engine.remove_after {
        return invalid("gossip.hide_after must be shorter than gossip.remove_after".into());
    }

    if config.api.tls_cert_file.is_some() != config.api.tls_key_file.is_some() {
        return invalid("set both api.tls_cert_file and api.tls_key_file, or neither".into());
    }

    if let Some(http) = config.api.http
        && !http.ip().is_loopback()
        && config.api.token_file.is_none()
        && config.api.anonymous_viewers.0.is_empty()
    {
        return invalid(format!(
            "api.http ({http}) is reachable from other hosts; set api.token_file (--token-file) \
             or listen on 127.0.0.1, and use api.https for remote access"
        ));
    }

    if let Some(a) = config
        .gossip
        .advertise
        .iter()
        .find(|a| a.ip().is_unspecified() || a.port() == 0)
    {
        return invalid(format!(
            "gossip.advertise requires a specific address and port, not {a}"
        ));
    }

    if !config.dns.listen.is_empty() && config.dns.zone.is_empty() {
        return invalid("dns.listen requires dns.zone, such as \"cluster.example.org\"".into());
    }

    let mut names = BTreeSet::new();
    for name in config.record.vital.iter().map(|v| &v.published.name) {
        if !names.insert(name) {
            return invalid(format!("vital {name:?} is defined twice"));
        }
    }
    Ok(())
}
