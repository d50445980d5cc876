//! Selects the best nodes with hysteresis, for lists that are expensive to change, such as a DNS
//! record or a hostfile.

use crate::BestNode;
use std::collections::BTreeSet;

/// A published node stays while its score is within this fraction of the n-th best score.
const RELATIVE_TOLERANCE: f64 = 0.25;
/// Minimum tolerance, for scores near zero such as the load of idle nodes.
const ABSOLUTE_TOLERANCE: f64 = 0.25;

/// Returns up to `n` node IDs: those in `current` that are still within tolerance, then the best of
/// the rest.
///
/// `ranking` must contain all eligible nodes, best first.
pub fn choose_stably(current: &[String], ranking: &[BestNode], n: usize) -> Vec<String> {
    let Some(last) = ranking.get(..n.min(ranking.len())).and_then(<[_]>::last) else {
        return Vec::new();
    };

    // The relative tolerance dominates for memory scores, and the absolute one for load scores.
    let threshold = last.score - (last.score.abs() * RELATIVE_TOLERANCE).max(ABSOLUTE_TOLERANCE);
    let acceptable: BTreeSet<&str> = ranking
        .iter()
        .filter(|node| node.score >= threshold && (!node.busy || last.busy))
        .map(|node| &*node.id)
        .collect();

    let mut chosen: Vec<String> = current
        .iter()
        .filter(|m| acceptable.contains(&***m))
        .take(n)
        .cloned()
        .collect();
    for node in ranking {
        if chosen.len() >= n {
            break;
        }
        if !chosen.contains(&node.id) {
            chosen.push(node.id.clone());
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(current: &[&str], ranking: &[(&str, f64)], n: usize, expected: &[&str]) {
        let best = |(id, score): &(&str, f64)| BestNode {
            name: (*id).into(),
            id: (*id).into(),
            address: String::new(),
            score: *score,
            busy: *id == "busy",
            reasons: Vec::new(),
            age_seconds: 0.0,
        };
        let ranking: Vec<_> = ranking.iter().map(best).collect();
        let current: Vec<String> = current.iter().map(ToString::to_string).collect();
        assert_eq!(
            choose_stably(&current, &ranking, n),
            expected,
            "{current:?}"
        );
    }

    #[test]
    fn current_nodes_stay_while_within_tolerance() {
        let idle = &[("a", 9e9), ("b", 9e9), ("c", 8e9), ("d", 2e9)];
        check(&[], idle, 2, &["a", "b"]);
        check(&["c", "a"], idle, 2, &["c", "a"]);
        check(&["d", "c"], idle, 2, &["c", "a"]);
        check(&["gone", "b"], idle, 2, &["b", "a"]);
        check(&["a", "b", "c"], idle, 1, &["a"]);
        check(&["d"], idle, 9, &["d", "a", "b", "c"]);
        check(&["a"], &[], 2, &[]);
        check(&["a"], idle, 0, &[]);

        // A busy node is replaced even if its score is high.
        check(&["busy"], &[("a", 2e9), ("busy", 9e9)], 1, &["a"]);

        // Negated load per core, as with `--by cpu`.
        let loads = &[("a", 0.0), ("b", -0.1), ("c", -0.2), ("d", -3.0)];
        check(&["c"], loads, 1, &["c"]);
        check(&["d"], loads, 1, &["a"]);
    }
}
