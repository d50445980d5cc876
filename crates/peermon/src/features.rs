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
    peermon_jobs::FEATURE,
    #[cfg(feature = "wasm")]
    peermon_modules::FEATURE,
    peermon_paths::FEATURE,
    peermon_alerts::FEATURE,
    peermon_dashboards::FEATURE,
    peermon_services::FEATURE,
    #[cfg(feature = "updates")]
    peermon_updates::FEATURE,
    peermon_sources::FEATURE,
];

#[cfg(test)]
mod tests {
    use peermon_agent::config::{DefaultPaths, sample};
    use peermon_agent::{Config, Features, Overrides};

    #[test]
    fn every_default_and_example_in_the_sample_is_valid() {
        let features = Features(super::FEATURES);
        let uncomment = |line: &str| match line.strip_prefix('#') {
            Some(rest) if !rest.starts_with(' ') => format!("{}\n", rest.trim_start_matches("# ")),
            _ => String::new(),
        };
        let text: String = sample(features).lines().map(uncomment).collect();
        assert!(text.contains("history.replicate = true") && text.contains("[[export]]"));

        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, text).expect("write the file");
        let mut flags = Overrides::default();
        flags.config = Some(file.path().into());
        flags.features = features;
        Config::load_with(&flags, &DefaultPaths::system(), []).expect("the sample is valid");
    }

    #[test]
    fn committed_sample_configuration_is_up_to_date() {
        assert!(
            sample(Features(super::FEATURES)) == include_str!("../../../packaging/peermon.toml"),
            "run `peermon daemon --print-sample-config > packaging/peermon.toml`"
        );
    }
}
