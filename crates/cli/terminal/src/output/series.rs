//! The names of series in text for people.

use peermon_model::{Labels, SeriesKey, names};

/// Formats a series as a selector, with the short name of a vital or fact.
pub fn series_name(metric: &str, labels: &Labels) -> String {
    let key = SeriesKey {
        target: String::new(),
        metric: names::short_name(metric).into(),
        labels: labels.into(),
    };
    key.to_string()
}

/// Like [`series_name`], but identifies a file system by its mount point alone.
pub fn brief_series_name(metric: &str, labels: &Labels) -> String {
    let mut labels = labels.clone();
    if labels.contains_key("mountpoint") && labels.remove("fstype").is_some() {
        labels.remove("device");
    }
    series_name(metric, &labels)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn web_ui_has_the_same_thresholds() {
        use peermon_api::thresholds::{CAPACITY, HEALTH_LOSS, MEMORY_PRESSURE, TEMPERATURE};

        let file = include_str!("../../../../../web/src/thresholds.json");
        let web: serde_json::Value = serde_json::from_str(file).expect("valid JSON");
        for (name, own) in [
            ("capacity", CAPACITY),
            ("memoryPressure", MEMORY_PRESSURE),
            ("temperature", TEMPERATURE),
            ("healthLoss", HEALTH_LOSS),
        ] {
            let pair = ["warning", "critical"].map(|level| web[name][level].as_f64());
            assert_eq!(pair, [Some(own.warning), Some(own.critical)], "{name}");
        }
    }

    #[test]
    fn names_are_short_and_safe_for_a_terminal() {
        let root = [("device", "sda1"), ("fstype", "xfs"), ("mountpoint", "/")];
        for (metric, labels, expected) in [
            ("peermon_cpu_busy_ratio", &[][..], "cpu.busy"),
            ("size", &root, r#"size{mountpoint="/"}"#),
            ("a\u{1b}", &[("b", "\n")], r#"{"a\u001b",b="\n"}"#),
        ] {
            let labels = labels.iter().map(|&(k, v)| (k.into(), v.into()));
            assert_eq!(brief_series_name(metric, &labels.collect()), expected);
        }
    }

    #[test]
    fn the_web_ui_has_the_same_short_names() {
        let file = include_str!("../../../../../web/src/short-names.json");
        let found: BTreeMap<&str, &str> = serde_json::from_str(file).expect("valid JSON");
        let expected = names::aliases().map(|(alias, metric)| (&*metric.name, alias));
        assert_eq!(found, expected.collect());
    }
}
