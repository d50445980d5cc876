//! Orders rules after the recording rules whose output they read.

use super::compiled::CompiledRule;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time allowed after a tick for every node to publish its results of a recording rule. A node checks for due rules
/// about once a second, and may then have to run a query.
const RECORDING_TIME: Duration = Duration::from_secs(2);

/// How a rule depends on the recording rules that it reads, directly or indirectly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dependence {
    /// The longest window of the rule and of the recording rules that it depends on.
    pub reach: Duration,
    /// Whether the rule or one of those [accumulates](peermon_promql::Query::accumulates) over its window.
    pub accumulates: bool,
    /// The number of recording rules in the longest chain that feeds this rule, ignoring cycles. For example, it is 2
    /// if this rule reads the output of rule `b`, and `b` reads the output of rule `c`.
    depth: u32,
}

impl Dependence {
    /// Returns the dependence of a rule that reads no recording rule.
    pub(crate) fn none(rule: &CompiledRule) -> Dependence {
        Dependence {
            reach: rule.window(),
            accumulates: rule.when().query.accumulates(),
            depth: 0,
        }
    }

    /// Returns whether the rule selects the output of a recording rule.
    pub fn reads_records(self) -> bool {
        self.depth > 0
    }

    /// Returns how long after a tick the rule is evaluated. The delay is less than `interval`. It lets the recording
    /// rules that this rule reads run first, as in a Prometheus rule group, even if they run on other nodes.
    pub(crate) fn delay(self, interval: Duration) -> Duration {
        RECORDING_TIME.min(interval / (self.depth + 1)) * self.depth
    }
}

/// Returns the [`Dependence`] of each rule, by rule name. A recording rule is visited before the rules that read its
/// output (Kahn's algorithm for topological order).
pub(crate) fn of_rules(rules: &[&CompiledRule]) -> BTreeMap<String, Dependence> {
    let readers = Vec::from_iter(rules.iter().map(|rule| readers_of(rule, rules)));
    let mut unvisited_inputs = BTreeMap::from_iter((0..rules.len()).map(|index| (index, 0)));
    for reader in readers.iter().flatten() {
        *unvisited_inputs.entry(*reader).or_default() += 1;
    }

    let mut all = Vec::from_iter(rules.iter().map(|rule| Dependence::none(rule)));
    // The inputs of a rule are the recording rules that it reads. Visit the rule with the fewest unvisited inputs,
    // which is a rule with none unless the rules form a cycle.
    while let Some((&next, _)) = unvisited_inputs.iter().min_by_key(|(_, count)| **count) {
        unvisited_inputs.remove(&next);
        let input = all[next];
        for &reader in &readers[next] {
            all[reader].reach = all[reader].reach.max(input.reach);
            all[reader].accumulates |= input.accumulates;
            if let Some(count) = unvisited_inputs.get_mut(&reader) {
                *count -= 1;
                all[reader].depth = all[reader].depth.max(input.depth + 1);
            }
        }
    }
    rules
        .iter()
        .map(|rule| rule.name().into())
        .zip(all)
        .collect()
}

/// Returns the indices in `rules` of the rules that select the metric recorded by `input`, except `input` itself.
fn readers_of(input: &CompiledRule, rules: &[&CompiledRule]) -> Vec<usize> {
    let Some(metric) = &input.rule().record else {
        return Vec::new();
    };
    let reads = |rule: &CompiledRule| {
        rule.name() != input.name() && rule.selectors().any(|one| one.matches_name(metric))
    };
    (0..rules.len())
        .filter(|index| reads(rules[*index]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::config::AlertRule;

    /// Each rule has its name, its query, and the expected depth and reach in seconds.
    fn check(rules: &[(&str, &str, u32, u64)]) {
        let compiled = Vec::from_iter(rules.iter().map(|&(name, when, ..)| {
            let rule = AlertRule {
                when: when.into(),
                record: Some(name.into()),
                ..AlertRule::default()
            };
            CompiledRule::new(name, &rule).expect("it is valid")
        }));
        let found = of_rules(&Vec::from_iter(&compiled));
        for &(name, _, depth, reach) in rules {
            assert_eq!(
                (found[name].depth, found[name].reach.as_secs()),
                (depth, reach),
                "{name}"
            );
        }
    }

    #[test]
    fn rule_comes_after_its_longest_chain() {
        check(&[
            ("a", "b + c", 2, 60),
            ("b", "sum(c)", 1, 60),
            ("c", "rate(x[1m])", 0, 60),
            ("d", "x", 0, 0),
        ]);
    }

    #[test]
    fn cycle_is_cut() {
        check(&[("a", "b", 0, 0), ("b", "a", 1, 0), ("c", "c or x", 0, 0)]);
    }
}
