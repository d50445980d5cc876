//! Selects the best nodes with hysteresis, for lists that are expensive to change, such as a DNS
//! record or a hostfile.

use crate::BestNode;
use std::collections::BTreeMap;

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
    let acceptable: BTreeMap<&str, &BestNode> = ranking
        .iter()
        .filter(|node| node.score >= threshold && (!node.busy || last.busy))
        .map(|node| (&*node.id, node))
        .collect();

    // A node with a drawback stays only in the place of one among the best that has the same.
    let mut places = Vec::from_iter(
        ranking
            .iter()
            .take(n)
            .filter_map(|node| node.drawback.as_ref()),
    );
    let mut has_place = |node: &BestNode| {
        node.drawback.as_ref().is_none_or(|drawback| {
            let place = places.iter().position(|other| *other == drawback);
            place.map(|index| places.swap_remove(index)).is_some()
        })
    };

    let mut chosen: Vec<String> = current
        .iter()
        .filter(|id| {
            acceptable
                .get(id.as_str())
                .is_some_and(|node| has_place(node))
        })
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
            drawback: id.starts_with("used").then(|| "console in use".into()),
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

        let lab = &[("a", 2e9), ("used1", 9e9), ("used2", 9e9)];
        check(&["used1"], lab, 1, &["a"]);
        check(&["used2", "used1"], lab, 2, &["used2", "a"]);

        // Negated load per core, as with `--by cpu`.
        let loads = &[("a", 0.0), ("b", -0.1), ("c", -0.2), ("d", -3.0)];
        check(&["c"], loads, 1, &["c"]);
        check(&["d"], loads, 1, &["a"]);
    }
}
