//! The features that are built into the daemon.

use peermon_runtime::Feature;

/// All features, in the order in which they start.
pub(crate) const FEATURES: &[Feature] = &[
    // First, so that it records the events that the others emit while starting.
    peermon_history::FEATURE,
    peermon_access::FEATURE,
    peermon_channels::FEATURE,
    peermon_compat::FEATURE,
    peermon_export::FEATURE,
    peermon_files::FEATURE,
    peermon_modules::FEATURE,
    peermon_paths::FEATURE,
    peermon_alerts::FEATURE,
    peermon_services::FEATURE,
    peermon_updates::FEATURE,
    peermon_sources::FEATURE,
];

#[cfg(test)]
mod tests {
    use peermon_agent::{Features, config::sample};

    #[test]
    fn committed_sample_configuration_is_up_to_date() {
        assert!(
            sample(Features(super::FEATURES)) == include_str!("../../../packaging/peermon.toml"),
            "run `peermon daemon --print-sample-config > packaging/peermon.toml`"
        );
    }
}
