//! The text that users write: expressions, rules, selectors, node sets and values with units.

use crate::gossip::TABLE;
use crate::{Target, samples, text, texts};
use peermon_alert::{AlertRule, CompiledRule, Seconds, replay};
use peermon_api::history::HistorySeries;
use peermon_expr::series::Evaluator;
use peermon_expr::{Compiled, Expression, NodeSchema, nodeset};
use peermon_model::{Escaping, IpPrefix, NodeId, NodeName, Selector, SeriesKey, ZoneName, units};
use peermon_placement::lsf::Lsf;
use peermon_placement::{Label, Requirements};
use peermon_runtime::NodeSelector;
use std::collections::BTreeSet;

pub(crate) const EXPRESSION: Target = Target {
    name: "expression",
    run: |input| {
        let expression: Expression = describe(text(input)?.parse())?;
        describe(expression.to_string().parse::<Expression>());

        let row = samples::environment(0).node?;
        match describe(expression.compile(&NodeSchema::from_snapshot(&TABLE))) {
            Some(Compiled::Condition(condition)) => _ = condition.evaluate(&row),
            Some(Compiled::Measure(measure)) => _ = measure.value(&row),
            None => {}
        }

        if let Some(mut evaluator) = describe(Evaluator::new(&expression, &|_| None)) {
            for round in 0..samples::ROUNDS {
                for point in samples::points(round) {
                    evaluator.push(&point);
                }
                evaluator.evaluate(samples::environment(round));
            }
        }
        Some(())
    },
    seeds: || {
        texts(&[
            "cpu.busy < 20% && mem.available > 2GiB || !(label.rack == 'r1')",
            "state in (\"down\", \"stale\") && known(load.1)",
            "-max(app.queue{queue!=mail}, default(cpu.busy, 0)) / 1e3",
            "rate(node_network_receive_bytes_total, 2s) + predict_linear(app.queue, 6h, 1d)",
            "absent(app.queue, 25h) || count(cpu.busy > 0.5) < 3",
        ])
    },
};

pub(crate) const ALERT_RULE: Target = Target {
    name: "alert-rule",
    run: |input| {
        let rule: AlertRule = describe(toml::from_str(text(input)?))?;
        let rule = CompiledRule::new("rule", &rule, &|_| None).ok()?;
        let stored = samples::points(1).into_iter().map(|point| HistorySeries {
            node: point.series.key.target.clone(),
            metric: point.series.key.metric.clone(),
            labels: point.series.key.labels.to_map(),
            unit: point.series.unit,
            kind: point.series.kind,
            points: vec![(samples::time(0), 0.0), (point.time, point.value)],
            bands: Vec::new(),
            forecast: None,
        });
        let range = samples::time(0)..samples::time(samples::ROUNDS);
        replay::over_series(rule, &TABLE, "n0", &Vec::from_iter(stored), &range);
        Some(())
    },
    seeds: || {
        texts(&[
            "when = 'app.queue > 1'\nclear = 'app.queue < 1'\nfor = '1s'\nflap_limit = 2\n\
             message = '{{ labels.queue }} on {{ node }}{% if value %}: {{ value }}{% endif %}'",
            "when = 'cpu.busy > 0'\nseverity = 'critical'\nlabels = { team = 'web' }\n\
             action = { drain = true, run = 'restart', attempts = 2, cooldown = '1m' }",
        ])
    },
};

pub(crate) const LSF: Target = Target {
    name: "lsf",
    run: |input| {
        let lsf = describe(Lsf::parse(text(input)?))?;
        lsf.add_to(&mut Requirements::default());
        describe(lsf.order(0.1, &TABLE)).map(drop)
    },
    seeds: || texts(&["select[mem > 512 && ut < 0.5] order[r1m:-mem] span[ptile=2]"]),
};

pub(crate) const SELECTOR: Target = Target {
    name: "selector",
    run: |input| {
        let selector: Selector = describe(text(input)?.parse())?;
        assert_eq!(selector.to_string().parse().as_ref(), Ok(&selector));
        for point in samples::points(0) {
            selector.matches(&point.series.key);
        }
        Some(())
    },
    seeds: || {
        texts(&[
            "cpu.busy",
            "node_network_*{device!=lo, rack=r*}",
            r#"{"a b", "c.d"=~"e|f\\.g", queue!~'m.+\u00e9'}"#,
        ])
    },
};

/// The names that a producer chose. Each line is a metric, and then its labels after commas.
pub(crate) const SERIES_NAMES: Target = Target {
    name: "series-names",
    run: |input| {
        let keys: BTreeSet<SeriesKey> = text(input)?.lines().filter_map(series_key).collect();
        let keys: Vec<&SeriesKey> = keys.iter().collect();
        for key in &keys {
            // A series with many labels exceeds the limits of a selector.
            if let Ok(selector) = key.to_string().parse::<Selector>() {
                assert!(selector.matches(key), "{key}");
            }
        }
        for escaping in Escaping::ALL {
            assert_eq!(escaping.apply(&keys).keys.len(), keys.len());
        }
        keys.first().map(drop)
    },
    seeds: || texts(&["a.b,c.d,c_d\na_b,job,pushed.by\nU__a_2e_b\n1:é,a:b"]),
};

fn series_key(line: &str) -> Option<SeriesKey> {
    let mut names = line.split(',').filter(|name| !name.is_empty());
    let metric = names.next()?.into();
    let labels = names.map(|name| (name.into(), name.into())).collect();
    Some(SeriesKey::received("n0", "app", metric, labels))
}

pub(crate) const NODE_SET: Target = Target {
    name: "node-set",
    run: |input| {
        let text = text(input)?;
        if let Some(names) = describe(nodeset::unfold(text)) {
            let folded = nodeset::fold(names.iter().map(String::as_str));
            if let Ok(again) = nodeset::unfold(&folded.text) {
                let again = BTreeSet::from_iter(again.into_iter().chain(folded.skipped));
                assert_eq!(again, BTreeSet::from_iter(names), "{}", folded.text);
            }
        }
        text.parse::<NodeSelector>().ok()?.select(&TABLE);
        Some(())
    },
    seeds: || texts(&["n[01-08/2,10],r[1-2]n[3-4]!n03", "@up&n[0-1]^x", "rack=r1"]),
};

/// Quantities, names and addresses.
pub(crate) const VALUES: Target = Target {
    name: "values",
    run: |input| {
        let text = text(input)?;
        let accepted = [
            describe(units::parse_bytes(text))
                .map(units::bytes)
                .is_some(),
            describe(units::parse_duration(text)).is_some(),
            describe(units::parse_percent(text))
                .map(units::percent)
                .is_some(),
            peermon_channel::parse_quantity(text)
                .map(units::number)
                .is_ok(),
            peermon_diagnosis::units::parse_bit_rate(text).is_ok(),
            text.parse::<Seconds>().map(Seconds::get).is_ok(),
            describe(text.parse::<NodeId>()).is_some(),
            describe(text.parse::<NodeName>()).is_some(),
            describe(text.parse::<ZoneName>()).is_some(),
            describe(text.parse::<IpPrefix>()).is_some(),
            describe(text.parse::<Label>()).is_some(),
            peermon_settings::RootSecret::parse(text).is_some(),
        ];
        accepted.contains(&true).then_some(())
    },
    seeds: || {
        let id = "0123456789abcdef".repeat(4);
        texts(&[
            "1.5GiB",
            "1e3ms",
            "80%",
            "10.0.0.0/8",
            "fd00::/64",
            "rack=r1",
            &id,
        ])
    },
};

/// Formats the error, because messages quote parts of the input.
fn describe<T>(result: Result<T, impl ToString>) -> Option<T> {
    result.map_err(|error| error.to_string()).ok()
}
