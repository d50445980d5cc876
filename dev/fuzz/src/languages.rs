//! The text that users write: expressions, rules, selectors, node sets and values with units.

use crate::gossip::TABLE;
use crate::{Target, describe, samples, text, texts};
use peermon_alert::{AlertRule, CompiledRule, Seconds, preview};
use peermon_expr::{Compiled, Expression, NodeRow, NodeSchema, nodeset};
use peermon_model::{Escaping, IpPrefix, NodeId, NodeName, Selector, SeriesKey, ZoneName, units};
use peermon_placement::Label;
use peermon_promql::{Buffer, FixedBudget, Grid, MemoryStorage, Query, Sample};
use peermon_runtime::NodeSelector;
use std::collections::BTreeSet;

pub(crate) const EXPRESSION: Target = Target {
    name: "expression",
    run: |input| {
        let expression: Expression = describe(text(input)?.parse())?;
        describe(expression.to_string().parse::<Expression>());

        let row = NodeRow {
            snapshot: &TABLE,
            node: &TABLE.nodes[0],
            now: TABLE.taken,
        };
        match describe(expression.compile(&NodeSchema::from_snapshot(&TABLE))) {
            Some(Compiled::Condition(condition)) => _ = condition.evaluate(&row),
            Some(Compiled::Measure(measure)) => _ = measure.value(&row),
            None => {}
        }
        Some(())
    },
    seeds: || {
        texts(&[
            "cpu.busy < 20% && mem.available > 2GiB || !(label.rack == 'r1')",
            "state in (\"down\", \"stale\") && known(load.1)",
            "-max(load.1, default(cpu.busy, 0)) / 1e3",
        ])
    },
};

/// A query, evaluated in one place and in parts, at one time and over a range.
pub(crate) const PROMQL: Target = Target {
    name: "promql",
    run: |input| {
        let query = describe(Query::parse_argument(text(input)?))?;
        describe(Query::parse(&query.expansion()));
        describe(query.misspelling(&["app.queue"]).map_or(Ok(()), Err));

        let mut buffer = describe(Buffer::new(&query, 1 << 20))?;
        for point in (0..samples::ROUNDS).flat_map(samples::points) {
            buffer.push(&point);
        }
        let start = samples::time(0).as_millis();
        let end = samples::time(samples::ROUNDS).as_millis();
        for grid in [
            Grid::instant(end).ok()?,
            Grid::range(start, end, 1000).ok()?,
        ] {
            describe(query.evaluate(grid, &buffer, &small_budget()));
            describe(evaluate_in_parts(&query, grid, &buffer));
        }
        Some(())
    },
    seeds: || {
        texts(&[
            "cpu.busy > 90% and on (instance) app.queue{queue!='mail'} offset 1s < 2GiB",
            "sum by (device) (rate(node_network_receive_bytes_total[2s])) / ignoring (a) vector(2)",
            "topk(1, max_over_time(app.queue[1m:1s] @ end())) * on () group_left avg(cpu.busy)",
            "label_replace(app.queue, 'le', '$1', 'queue', '(.*)') or absent_over_time(a[1h])",
            "histogram_quantile(0.9, count_values('le', predict_linear(app.queue[6h], 60)))",
        ])
    },
};

fn small_budget() -> FixedBudget {
    FixedBudget::new(16 << 20, 1 << 20)
}

fn evaluate_in_parts(
    query: &Query,
    grid: Grid,
    buffer: &Buffer,
) -> Result<(), peermon_promql::Error> {
    let budget = small_budget();
    let plan = query.plan(grid)?;
    let mut combiners = Vec::new();
    for part in plan.parts() {
        let mut combiner = part.combiner();
        combiner.add(part.evaluate(buffer, &budget)?)?;
        combiners.push(combiner);
    }
    plan.finish(combiners, buffer, &budget).map(drop)
}

pub(crate) const ALERT_RULE: Target = Target {
    name: "alert-rule",
    run: |input| {
        let rule: AlertRule = describe(toml::from_str(text(input)?))?;
        replay_rule(&rule)
    },
    seeds: || {
        texts(&[
            "when = 'app.queue > 1'\nclear = 'app.queue < 1'\nfor = '1s'\nflap_limit = 2\n\
             message = '{{ $labels.queue }} on {{ $labels.instance }}{{ if $value }}: {{ $valueWithUnit }}{{ end }}'",
            "when = 'cpu.busy > 0'\nseverity = 'critical'\nlabels = { team = '{{ $labels.job }}' }\n\
             action = { drain = true, run = 'restart', attempts = 2, cooldown = '1m' }",
        ])
    },
};

/// Compiles a rule and runs it over some samples.
pub(crate) fn replay_rule(rule: &AlertRule) -> Option<()> {
    let rule = describe(CompiledRule::new("rule", rule))?;
    let mut storage = MemoryStorage::default();
    for point in (0..samples::ROUNDS).flat_map(samples::points) {
        let sample = Sample {
            time: point.time.as_millis(),
            value: point.value,
        };
        storage.add(point.series.key.all_labels().into(), sample);
    }
    let times = (0..=samples::ROUNDS).map(samples::time);
    let budget = small_budget();
    describe(preview::over_storage(
        &rule, &TABLE, &storage, &budget, times,
    ));
    Some(())
}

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
