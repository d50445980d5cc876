//! Quantises samples into a row of vitals.

use peermon_gossip::Deadbands;
use peermon_model::vitals::{Slot, VITALS, Vitals};
use peermon_model::{CustomVital, Record, Samples};

/// Vitals that matter for placement, with the change (in steps of 0.5%) that triggers an immediate
/// update.
const TRIGGER_THRESHOLDS: &[(&str, u8)] = &[
    ("cpu.busy", 80),
    ("mem.available", 40),
    ("gpu.busy", 80),
    ("gpu.mem.used", 40),
    ("pressure.memory", 60),
    ("health", 20),
];

/// Returns the change thresholds for each slot. Custom vitals are coarse enough to need none.
pub(crate) fn deadbands() -> Deadbands {
    let mut bands = Deadbands::default();
    for vital in VITALS {
        bands.publish[vital.slot.index()] = vital.dead_band;
        let trigger = TRIGGER_THRESHOLDS
            .iter()
            .find(|(name, _)| *name == vital.name);
        bands.trigger[vital.slot.index()] = trigger.map_or(0, |(_, steps)| *steps);
    }
    bands
}

/// Builds a row from a round of samples. The `health` vital is the lower of `score` and the
/// fraction of collectors that succeeded.
pub(crate) fn quantise(
    record: &Record,
    custom: &[CustomVital],
    samples: &Samples,
    score: f64,
) -> Vitals {
    let mut row = Vitals::default();
    for vital in VITALS {
        let is_health = vital.name == "health";
        let value = if is_health {
            Some(collector_success_ratio(samples).min(score))
        } else {
            find_value(samples, &vital.metric.name)
        };
        if let Some(value) = value {
            row.put(
                vital.slot,
                vital
                    .quantiser
                    .encode(value, record.scale(&vital.quantiser)),
            );
        }
    }

    for (i, c) in custom.iter().enumerate() {
        if let (Some(slot), Some(value)) = (Slot::custom(i), find_value(samples, &c.name)) {
            row.put(slot, c.quantiser.encode(value, None));
        }
    }
    row
}

/// Returns the value of the metric without labels that has this name.
fn find_value(samples: &Samples, name: &str) -> Option<f64> {
    let mut plain = samples.list.iter().filter(|s| s.metric.labels.is_empty());
    plain.find(|s| s.metric.name == name).map(|s| s.value)
}

fn collector_success_ratio(samples: &Samples) -> f64 {
    let total = samples.reports.len();
    if total == 0 {
        return 0.0;
    }
    samples
        .reports
        .iter()
        .filter(|r| r.failure.is_none())
        .count() as f64
        / total as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{CollectorReport, Facts, Metric, Quantiser, Sample, Unit, Value, vitals};
    use std::time::Duration;

    static CUSTOM: Metric = Metric::gauge("pool.used", Unit::Ratio, "Used.");

    #[test]
    fn samples_map_to_slots() {
        let mut config = crate::Config::named("n".parse().expect("valid name"));
        let mut facts = Facts::default();
        facts.put("mem.total", None, Value::Number(8e9));
        config.facts = facts;
        config.custom = vec![CustomVital {
            name: "pool.used".into(),
            unit: Unit::Ratio,
            quantiser: Quantiser::Ratio,
        }];
        let custom = config.custom.clone();
        let identity = crate::Identity {
            key: peermon_trust::NodeKey::from_seed(&[1; 32]),
            incarnation: peermon_model::Incarnation(1),
        };
        let keys = peermon_trust::Keyring::new(1, peermon_trust::ClusterKey::new([2; 32]));
        let node = crate::Node::new(
            config,
            identity,
            keys,
            [3; 32],
            peermon_model::Instant::ZERO,
        );

        let sample = |name: &str, value| {
            Sample::new(&vitals::find(name).expect("built-in vital").metric, value)
        };
        let samples = Samples {
            list: vec![
                sample("cpu.busy", 0.25),
                sample("mem.available", 2e9),
                Sample::new(&CUSTOM, 0.5),
            ],
            reports: vec![
                CollectorReport {
                    collector: "cpu",
                    duration: Duration::ZERO,
                    interval: Duration::ZERO,
                    failure: None,
                    ..CollectorReport::default()
                },
                CollectorReport {
                    collector: "net",
                    duration: Duration::ZERO,
                    interval: Duration::ZERO,
                    failure: Some("no".into()),
                    ..CollectorReport::default()
                },
            ],
            ..Samples::default()
        };

        let row = quantise(node.record(), &custom, &samples, 1.0);
        let decoded: Vec<_> = node
            .record()
            .vitals(&row)
            .map(|(n, _, vital)| (n.to_string(), vital))
            .collect();
        assert_eq!(
            decoded,
            [
                ("cpu.busy".into(), 0.25),
                ("mem.available".into(), 2e9),
                ("health".into(), 0.5),
                ("pool.used".into(), 0.5)
            ]
        );

        let empty = quantise(node.record(), &custom, &Samples::default(), 1.0);
        assert_eq!(
            node.record().vitals(&empty).collect::<Vec<_>>(),
            [("health", Unit::Ratio, 0.0)]
        );
    }
}
