//! Compares results with the performance goals and with the reference simulation.

use super::cases::{PEERMON_FAST, PEERMON_SLOW, PUSH, WAVE};
use super::figures::Figures;
use super::report::{Table, Unit};

/// The cluster sizes that have goals, in the order of [`Goal::limits`].
pub(crate) const GOAL_SIZES: [usize; 3] = [500, 2_200, 10_000];

/// A result is flagged if it exceeds the reference by more than this factor.
const WORSE_RATIO: f64 = 1.15;

/// An upper limit on one of wave's results.
struct Goal {
    label: &'static str,
    condition: &'static str,
    quantity: &'static str,
    unit: Unit,
    /// The limit for each of [`GOAL_SIZES`], if any.
    limits: [Option<f64>; 3],
}

const fn goal(
    label: &'static str,
    key: (&'static str, &'static str),
    unit: Unit,
    limits: (f64, f64),
) -> Goal {
    Goal {
        label,
        condition: key.0,
        quantity: key.1,
        unit,
        limits: [Some(limits.0), Some(limits.1), None],
    }
}

const fn with_10_000(mut goal: Goal, limit: f64) -> Goal {
    goal.limits[2] = Some(limit);
    goal
}

/// A derived quantity: the relative increase in traffic over the loss-free case.
const EXTRA: &str = "extra";

/// This condition meets its goal only if it ran for [`SOAK_SECONDS`].
const SOAK_CONDITION: &str = "watch-20";
const SOAK_SECONDS: f64 = 3600.0;

/// The goals that can be checked in simulation.
const GOALS: &[Goal] = &[
    with_10_000(
        goal(
            "sent, realistic rows",
            ("loss-0", "sent"),
            Unit::Kilobytes,
            (6e3, 18e3),
        ),
        70e3,
    ),
    with_10_000(
        goal(
            "age, mean",
            ("loss-0", "age_mean"),
            Unit::Seconds,
            (0.53, 0.54),
        ),
        0.545,
    ),
    with_10_000(
        goal(
            "age, p99",
            ("loss-0", "age_p99"),
            Unit::Seconds,
            (1.05, 1.05),
        ),
        1.055,
    ),
    with_10_000(
        goal("age, max", ("loss-0", "age_max"), Unit::Seconds, (1.3, 1.3)),
        1.305,
    ),
    goal(
        "at PeerMon's bandwidth (T = 0.25 / 0.9 s): age, mean",
        ("budget", "age_mean"),
        Unit::Seconds,
        (0.16, 0.50),
    ),
    goal(
        "at PeerMon's bandwidth: sent",
        ("budget", "sent"),
        Unit::Kilobytes,
        (21.25e3, 18.75e3),
    ),
    goal(
        "sent, full rows (12 B)",
        ("full-rows", "sent"),
        Unit::Kilobytes,
        (9.5e3, 32e3),
    ),
    goal(
        "datagrams sent per second",
        ("loss-0", "datagrams"),
        Unit::Number,
        (40.0, 60.0),
    ),
    goal(
        "rows received per new row",
        ("loss-0", "rows_per_new"),
        Unit::Ratio,
        (1.02, 1.02),
    ),
    goal(
        "5 % loss: age, mean",
        ("loss-5", "age_mean"),
        Unit::Seconds,
        (0.55, 0.56),
    ),
    goal(
        "5 % loss: age, p99",
        ("loss-5", "age_p99"),
        Unit::Seconds,
        (1.05, 1.06),
    ),
    goal(
        "5 % loss: extra traffic",
        ("loss-5", EXTRA),
        Unit::Percent,
        (0.40, 0.25),
    ),
    goal(
        "20 % loss: age, mean",
        ("loss-20", "age_mean"),
        Unit::Seconds,
        (0.60, 0.62),
    ),
    goal(
        "20 % loss: age, p99",
        ("loss-20", "age_p99"),
        Unit::Seconds,
        (1.15, 1.15),
    ),
    goal(
        "10 % crash: suspected by all, mean",
        ("crash", "suspect_mean"),
        Unit::Seconds,
        (0.85, 0.85),
    ),
    goal(
        "10 % crash: suspected by all, worst",
        ("crash", "suspect_worst"),
        Unit::Seconds,
        (1.4, 1.4),
    ),
    goal(
        "10 % crash: detected by all, mean",
        ("crash", "dead_mean"),
        Unit::Seconds,
        (1.85, 1.85),
    ),
    goal(
        "10 % crash: detected by all, worst",
        ("crash", "dead_worst"),
        Unit::Seconds,
        (2.5, 2.5),
    ),
    goal(
        "10 % crash, 20 % loss: detected by all, mean",
        ("crash-20", "dead_mean"),
        Unit::Seconds,
        (1.85, 1.85),
    ),
    goal(
        "10 % crash, 20 % loss: detected by all, worst",
        ("crash-20", "dead_worst"),
        Unit::Seconds,
        (2.5, 2.5),
    ),
    goal(
        "one hour at 20 % loss: nodes wrongly marked down",
        (SOAK_CONDITION, "false_down"),
        Unit::Count,
        (0.0, 0.0),
    ),
    goal(
        "stalls of 0.1 to 0.9 s: nodes marked down",
        ("stalls", "dead"),
        Unit::Count,
        (0.0, 0.0),
    ),
    goal(
        "10 % crash: peak p99 age of live rows",
        ("crash", "age_p99"),
        Unit::Seconds,
        (1.3, 1.3),
    ),
    goal(
        "partition healed: time until all rows are fresh",
        ("partition", "fresh"),
        Unit::Seconds,
        (1.0, 1.0),
    ),
    goal(
        "10 % join: time to converge",
        ("join", "complete"),
        Unit::Seconds,
        (2.0, 2.0),
    ),
    goal(
        "busiest node / mean",
        ("loss-0", "busiest"),
        Unit::Ratio,
        (1.5, 1.6),
    ),
];

fn measured(figures: &Figures, nodes: usize, goal: &Goal) -> Option<f64> {
    if goal.quantity == EXTRA {
        let sent = |condition| figures.get(nodes, WAVE.key, condition, "sent");
        return Some(sent(goal.condition)? / sent("loss-0")? - 1.0);
    }
    figures.get(nodes, WAVE.key, goal.condition, goal.quantity)
}

fn verdict(value: f64, limit: f64) -> String {
    match value {
        v if v <= limit => "met".into(),
        v if limit == 0.0 || v.is_infinite() => "**missed**".into(),
        v if v < 1.01 * limit => format!("**missed by {:.2} %**", 100.0 * (v / limit - 1.0)),
        v => format!("**missed by {:.1} %**", 100.0 * (v / limit - 1.0)),
    }
}

/// Returns a table of each goal's limit, result and verdict by cluster size.
pub(crate) fn goal_table(figures: &Figures) -> Table {
    let mut table = Table::new("Goals", &["goal"]);
    // The largest size is measured only on request.
    let shown = |nodes: &usize| *nodes < GOAL_SIZES[2] || figures.sizes().contains(nodes);
    for nodes in GOAL_SIZES.into_iter().filter(shown) {
        table.headers.extend([
            format!("{} nodes: limit", super::report::thousands(nodes)),
            "measured".into(),
            "verdict".into(),
        ]);
    }

    for goal in GOALS {
        let mut row = vec![goal.label.to_string()];
        for (nodes, limit) in GOAL_SIZES
            .into_iter()
            .zip(goal.limits)
            .filter(|(nodes, _)| shown(nodes))
        {
            let value = measured(figures, nodes, goal);
            row.extend(match (limit, value) {
                (None, _) => [String::new(), String::new(), String::new()],
                (Some(limit), None) => [
                    goal.unit.format(limit),
                    "not measured".into(),
                    String::new(),
                ],
                (Some(limit), Some(value)) => {
                    let soak_seconds = figures
                        .get(nodes, WAVE.key, SOAK_CONDITION, "watched")
                        .filter(|s| *s < SOAK_SECONDS);
                    let verdict = match soak_seconds
                        .filter(|_| goal.condition == SOAK_CONDITION && value <= limit)
                    {
                        Some(seconds) => format!("ran for only {seconds:.0} s"),
                        None => verdict(value, limit),
                    };
                    [goal.unit.format(limit), goal.unit.format(value), verdict]
                }
            });
        }
        table.rows.push(row);
    }
    table
}

/// Returns the number of missed goals.
#[cfg(test)]
fn failing(figures: &Figures, nodes: usize) -> usize {
    let limits = GOALS.iter().filter_map(|g| {
        let index = GOAL_SIZES.iter().position(|n| *n == nodes)?;
        Some((measured(figures, nodes, g)?, g.limits[index]?))
    });
    limits.filter(|(value, limit)| value > limit).count()
}

/// A result of the reference simulation.
struct Reference {
    nodes: usize,
    protocol: &'static str,
    condition: &'static str,
    quantity: &'static str,
    value: f64,
}

/// Steady-state reference results: nodes, protocol, [mean, p99 and maximum age in seconds, kB/s
/// sent] at 0, 1, 5 and 20% loss, then datagrams/s and busiest-to-mean ratio without loss.
///
/// Rows are 6 bytes for wave and 12 for push.
type Steady = (usize, &'static str, [[f64; 4]; 4], f64, f64);

const STEADY: &[Steady] = &[
    (
        500,
        WAVE.key,
        [
            [0.52, 1.00, 1.07, 5.2],
            [0.52, 1.00, 1.1, 5.7],
            [0.52, 1.01, 1.2, 7.1],
            [0.55, 1.05, 1.2, 12.5],
        ],
        33.0,
        1.25,
    ),
    (
        2_200,
        WAVE.key,
        [
            [0.52, 1.01, 1.08, 16.2],
            [0.52, 1.01, 1.1, 17.1],
            [0.53, 1.02, 1.2, 19.7],
            [0.56, 1.07, 1.2, 29.5],
        ],
        45.0,
        1.38,
    ),
    (
        500,
        PEERMON_SLOW.key,
        [
            [22.49, 39.07, 62.44, 4.4],
            [22.74, 40.53, 67.1, 4.4],
            [23.67, 42.13, 76.4, 4.4],
            [27.81, 49.53, 85.8, 4.4],
        ],
        8.0,
        1.0,
    ),
    (
        500,
        PEERMON_FAST.key,
        [
            [2.25, 3.96, 6.76, 44.4],
            [2.26, 3.96, 6.5, 44.4],
            [2.35, 4.12, 7.2, 44.4],
            [2.77, 4.88, 8.7, 44.4],
        ],
        84.0,
        1.0,
    ),
    (
        2_200,
        PEERMON_SLOW.key,
        [
            [27.40, 44.54, 79.70, 19.5],
            [27.61, 44.52, 86.7, 19.5],
            [28.70, 46.30, 86.7, 19.5],
            [33.86, 54.91, 110.7, 19.5],
        ],
        37.0,
        1.0,
    ),
    (
        2_200,
        PEERMON_FAST.key,
        [
            [2.75, 4.45, 7.58, 195.1],
            [2.77, 4.49, 7.5, 195.1],
            [2.88, 4.67, 8.2, 195.1],
            [3.40, 5.52, 10.8, 195.1],
        ],
        369.0,
        1.0,
    ),
    (
        500,
        PUSH.key,
        [
            [0.80, 1.47, 4.31, 28.4],
            [0.80, 1.49, 4.5, 28.4],
            [0.82, 1.63, 4.4, 28.4],
            [0.90, 2.09, 5.4, 28.4],
        ],
        20.0,
        1.0,
    ),
    (
        2_200,
        PUSH.key,
        [
            [1.39, 4.96, 17.14, 28.4],
            [1.40, 5.02, 17.4, 28.4],
            [1.46, 5.22, 18.2, 28.4],
            [1.74, 6.33, 23.4, 28.4],
        ],
        20.0,
        1.0,
    ),
];

/// The other reference results for wave. Traffic during events assumes 12-byte rows.
const EVENTS: &[(usize, &str, &str, f64)] = &[
    (500, "full-rows", "sent", 8.3e3),
    (500, "crash", "suspect_mean", 0.82),
    (500, "crash", "suspect_worst", 1.32),
    (500, "crash", "dead_mean", 1.82),
    (500, "crash", "dead_worst", 2.32),
    (500, "crash", "age_p99", 1.14),
    (500, "crash", "age_max", 2.3),
    (500, "crash", "sent_first_second", 22e3),
    (500, "partition", "down_mean", 3.5),
    (500, "partition", "down_worst", 5.0),
    (500, "partition", "sent_peak", 31e3),
    (500, "partition", "sent_per_heal_second", 85e3),
    (500, "partition", "fresh", 0.08),
    (500, "join", "complete", 0.3),
    (500, "join", "sent_per_second", 20e3),
    (500, "budget", "age_mean", 0.14),
    (500, "budget", "sent", 21e3),
    (2_200, "full-rows", "sent", 30e3),
    (2_200, "crash", "suspect_mean", 0.83),
    (2_200, "crash", "suspect_worst", 1.33),
    (2_200, "crash", "dead_mean", 1.83),
    (2_200, "crash", "dead_worst", 2.33),
    (2_200, "crash", "age_p99", 1.14),
    (2_200, "crash", "age_max", 2.1),
    (2_200, "crash", "sent_first_second", 78e3),
    (2_200, "partition", "down_mean", 5.0),
    (2_200, "partition", "down_worst", 5.3),
    (2_200, "partition", "sent_peak", 112e3),
    (2_200, "partition", "sent_per_heal_second", 349e3),
    (2_200, "partition", "fresh", 0.08),
    (2_200, "join", "complete", 1.1),
    (2_200, "join", "sent_per_second", 56e3),
    (2_200, "budget", "age_mean", 0.47),
    (2_200, "budget", "sent", 18e3),
    (10_000, "loss-0", "age_mean", 0.525),
    (10_000, "loss-0", "sent", 65.8e3),
    (10_000, "full-rows", "sent", 128.7e3),
    (10_000, "loss-0", "busiest", 1.4),
];

fn references() -> Vec<Reference> {
    let mut all = Vec::new();
    for (nodes, protocol, losses, datagrams, busiest) in STEADY {
        let mut add = |condition, quantity, value| {
            all.push(Reference {
                nodes: *nodes,
                protocol,
                condition,
                quantity,
                value,
            });
        };
        for ((condition, _), [mean, p99, max, sent]) in super::cases::LOSSES.into_iter().zip(losses)
        {
            add(condition, "age_mean", *mean);
            add(condition, "age_p99", *p99);
            add(condition, "age_max", *max);
            add(condition, "sent", sent * 1e3);
        }
        add("loss-0", "datagrams", *datagrams);
        add("loss-0", "busiest", *busiest);
    }

    let event = |(nodes, condition, quantity, value): &(usize, &'static str, &'static str, f64)| {
        Reference {
            nodes: *nodes,
            protocol: WAVE.key,
            condition,
            quantity,
            value: *value,
        }
    };
    all.extend(EVENTS.iter().map(event));
    all
}

/// Returns a table of the results, their reference values and the ratios.
pub(crate) fn comparison(figures: &Figures) -> Table {
    let heads = [
        "protocol",
        "nodes",
        "condition",
        "quantity",
        "reference",
        "measured",
        "ratio",
        "",
    ];
    let mut table = Table::new("Comparison with the reference simulation", &heads);
    let name = |key| {
        super::cases::PROTOCOLS
            .iter()
            .find(|p| p.key == key)
            .map_or(key, |p| p.name)
    };
    for r in references() {
        let Some(value) = figures.get(r.nodes, r.protocol, r.condition, r.quantity) else {
            continue;
        };
        let (unit, ratio) = (Unit::for_quantity(r.quantity), value / r.value);
        table.rows.push(vec![
            name(r.protocol).into(),
            super::report::thousands(r.nodes),
            super::report::condition_label(r.condition).into(),
            super::report::quantity_label(r.quantity).into(),
            unit.format(r.value),
            unit.format(value),
            format!("{ratio:.2}"),
            if ratio > WORSE_RATIO {
                "**worse**".into()
            } else {
                String::new()
            },
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::figures::Figure;
    use super::*;

    fn figures(sent: f64, sent_5: f64) -> Figures {
        let mut figures = Figures::default();
        let figure = |condition, value| Figure {
            condition,
            quantity: "sent",
            value,
        };
        figures.put(
            500,
            "wave",
            vec![figure("loss-0", sent), figure("loss-5", sent_5)],
        );
        figures
    }

    #[test]
    fn verdict_reports_margin_over_limit() {
        let table = goal_table(&figures(6_600.0, 9_240.0));
        let row =
            |label: &str| table.rows.iter().find(|r| r[0] == label).unwrap()[1..4].join(" | ");
        assert_eq!(
            row("sent, realistic rows"),
            "6.00 kB | 6.60 kB | **missed by 10.0 %**"
        );
        assert_eq!(row("5 % loss: extra traffic"), "40.0 % | 40.0 % | met");
        assert_eq!(row("age, max"), "1.300 s | not measured | ");
        assert_eq!(failing(&figures(6_600.0, 9_240.0), 500), 1);
        assert_eq!(failing(&figures(6_000.0, 9_240.0), 500), 1);
        assert_eq!(
            (verdict(0.0, 0.0), verdict(1.0, 0.0)),
            ("met".into(), "**missed**".into())
        );
        assert_eq!(verdict(0.530_12, 0.53), "**missed by 0.02 %**");
        assert_eq!(verdict(f64::INFINITY, 2.0), "**missed**");
    }

    #[test]
    fn comparison_flags_worse_results() {
        let table = comparison(&figures(6_500.0, 7_100.0));
        let cells: Vec<_> = table.rows.iter().map(|r| r[4..].join(" ")).collect();
        assert_eq!(
            cells,
            ["5.20 kB 6.50 kB 1.25 **worse**", "7.10 kB 7.10 kB 1.00 "]
        );
    }
}
