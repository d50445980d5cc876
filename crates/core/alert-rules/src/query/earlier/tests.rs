//! Compares a replay that begins with earlier results with one that gives every step to the tracker.

use super::EarlierResults;
use crate::definition::compiled::CompiledRule;
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::ranges::{PastResults, RangeSeries, Ranges};
use crate::query::checkpoint::Checkpoint;
use crate::query::{RuleResult, Steps};
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use crate::tracking::tracker::Tracker;
use peermon_alert_template::Context;
use peermon_api::AlertState;
use peermon_model::{Timestamp, Unit};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::ops::Range;
use std::time::Duration;

const STEPS: Steps = Steps {
    start: Timestamp(1_799_990_000_000_000),
    step: Duration::from_secs(10),
    count: 90,
};

/// The value of `x` for each instance at each step: 2 matches `when`, 1 nothing, and 0 `clear`.
type Values = Vec<Vec<Option<u32>>>;

fn random_values(random: &mut Xoshiro256PlusPlus) -> Values {
    let mut course = || {
        let mut values = Vec::new();
        while values.len() < STEPS.count as usize {
            let value = [None, Some(0), Some(1), Some(2), Some(2)][random.next_u32() as usize % 5];
            let length = [1, 1, 2, 6, 15][random.next_u32() as usize % 5];
            values.extend(std::iter::repeat_n(value, length));
        }
        values
    };
    vec![course(), course(), course()]
}

/// Returns the results of `rule` at some steps, and `ALERTS` series that have each alert firing at `firing`.
fn results(
    rule: &CompiledRule,
    values: &Values,
    firing: &Range<u32>,
    indices: Range<u32>,
) -> (PastResults, Vec<RangeSeries>) {
    let series = |extra: &[(&str, &str)], is_result: &dyn Fn(u32, u32) -> bool| {
        let all = values.iter().zip(["a", "b", "c"]).map(|(values, name)| {
            let points = indices.clone().filter_map(|index| {
                let value = values[index as usize].filter(|value| is_result(index, *value))?;
                Some((STEPS.time(index), f64::from(value)))
            });
            let node = extra.first().map(|_| ("node", name));
            let labels = [("instance", name), ("job", "web")].into_iter();
            RangeSeries {
                labels: labels.chain(node).chain(extra.iter().copied()).collect(),
                unit: Unit::None,
                points: points.collect(),
            }
        });
        all.collect::<Vec<_>>()
    };
    let mut results = PastResults {
        when: Ranges {
            matches: series(&[], &|_, value| value == 2),
            operand: None,
        },
        clear: Ranges::default(),
    };
    if rule.clear().is_some() {
        results.when.operand = Some(series(&[], &|_, _| true));
        results.clear.matches = series(&[], &|_, value| value == 0);
    }
    let labels = [
        ("alertname", "test"),
        ("alertstate", "firing"),
        ("severity", "warning"),
    ];
    (
        results,
        series(&labels, &|index, _| firing.contains(&index)),
    )
}

/// Replays the rule, with the first `split` steps as earlier results. Returns the alerts after each step from `from` on.
fn replay(
    eval: &EvalContext<'_>,
    read: impl Fn(Range<u32>) -> (PastResults, Vec<RangeSeries>),
    changed: Timestamp,
    split: u32,
    from: u32,
) -> Vec<Vec<(String, AlertState, Timestamp)>> {
    let mut result = RuleResult::default();
    result.present.time = ago(0);
    (result.past, result.past_alerts) = read(split..STEPS.count);
    result.earlier = (split > 0).then(|| {
        let mut earlier = EarlierResults::new(STEPS.part(0..split));
        for part in [0..split / 2, split / 2..split] {
            let (results, alerts) = read(part);
            earlier.add(results, alerts);
        }
        earlier
    });

    let mut checkpoint = Checkpoint::new(eval, &result, STEPS.step, changed);
    let mut tracker = Tracker::default();
    checkpoint.resume(eval, &mut tracker, |_| {});
    let mut states = Vec::new();
    for mut observation in result.past_at(eval.rule, STEPS.part(split..STEPS.count).times()) {
        checkpoint.apply(eval, &mut observation);
        tracker.apply(eval, &observation);
        tracker.retain(|labels| checkpoint.allows(labels, observation.time));
        let alerts = tracker.alerts();
        let alerts = alerts.map(|alert| (alert.node.to_string(), alert.state, alert.since));
        states.push(alerts.collect());
    }
    states.split_off((from - split) as usize)
}

#[test]
fn earlier_results_give_the_same_alerts_as_single_steps() {
    const SPLIT: u32 = 65;
    let rules = [
        "for = 95",
        "keep_firing_for = 75",
        "for = 35\nkeep_firing_for = 120",
        "for = 20\nkeep_firing_for = 30\nlimit = 1",
        "for = 35\nclear = 'x < 1'",
        "keep_firing_for = 60\nclear = 'x < 1'",
    ];
    let table = two_nodes();
    let snapshot = snapshot_at(&table, ago(0));
    let (members, context) = (MemberIndex::default(), Context::default());
    for (seed, timers) in (0..90).zip(rules.iter().cycle()) {
        let rule = compile(&format!("when = 'x > 1'\nflap_limit = 0\n{timers}"));
        let eval = EvalContext {
            is_past: true,
            ..EvalContext::new(&snapshot, &rule, &members, &context)
        };
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let values = random_values(&mut random);
        // `ALERTS` that contradict `clear` would begin a new alert at each step.
        let longest = if rule.clear().is_some() { 1 } else { 60 };
        let firing = 0..[0, 1, longest][random.next_u32() as usize % 3];
        let changed = STEPS.time([0, 55][random.next_u32() as usize % 2]);

        let read = |indices| results(&rule, &values, &firing, indices);
        assert_eq!(
            replay(&eval, read, changed, SPLIT, SPLIT),
            replay(&eval, read, changed, 0, SPLIT),
            "seed {seed}: {timers}"
        );
    }
}

#[test]
fn replay_has_every_tick_once_up_to_a_limit() {
    let rule = compile("when = 'x > 1'\ninterval = 5");
    for (seconds, recent, counts) in [
        (600, 0, [0, 119]),
        (1300, 0, [20, 239]),
        (86_400, 1500, [16_980, 299]),
    ] {
        let (earlier, past) = Steps::of_replay(&rule, ago(seconds), ago(recent)..ago(0));
        assert_eq!(
            [earlier, past].map(|steps| steps.map_or(0, |steps| steps.count)),
            counts
        );
        let times = earlier.into_iter().chain(past).flat_map(Steps::times);
        assert!(times.eq((1..seconds / 5).rev().map(|ticks| ago(5 * ticks))));
    }

    let (earlier, _) = Steps::of_replay(&rule, ago(365 * 86_400), ago(0)..ago(0));
    assert!(earlier.is_some_and(|steps| steps.count <= 200_000));
}
