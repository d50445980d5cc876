//! Generates rules, each with a metric of its own whose incidents suit its durations.

use super::{Scale, some_of};
use crate::Function::{self, Appears, Errors, Healthy, Level, Progress, Vanishes};
use crate::random::Random;
use crate::{
    AlertingRule, HOST_METRIC, Incident, Inhibition, NODE_JOB, RecordingRule, Scenario, Series,
};

const RULES: usize = 10;

/// A kind of rule. In its expressions, `$m` is its metric, `$w` a window of `$seconds`, `$r` the recorded metric and `$n`
/// the number of targets.
#[derive(Clone, Copy)]
struct Shape {
    name: &'static str,
    function: Function,
    expr: &'static str,
    record: Option<&'static str>,
}

const SHAPES: &[Shape] = &[
    shape("Level", Level, "$m > 0"),
    shape("Level", Level, "$m > 0"),
    Shape {
        record: Some("$m + 0"),
        ..shape("LevelRecorded", Level, "$r > 0")
    },
    shape("Exists", Appears, "$m == 1"),
    shape("Rate", Errors, "rate($m[$w]) > 0.01"),
    shape("Irate", Errors, "irate($m[$w]) > 0.01"),
    shape("Peak", Level, "max_over_time($m[$w]) > 0"),
    shape("Sum", Level, "sum by (job) ($m) > 0"),
    shape("SumOfRates", Errors, "sum(rate($m[$w])) > 0.01"),
    shape("Count", Level, "count($m > 0) > 0"),
    shape("And", Level, "$m > 0 and on (instance) temperature_celsius"),
    shape(
        "Join",
        Level,
        "$m * on (instance) group_left (version) build_info > 0",
    ),
    shape("Absent", Vanishes, r#"absent($m{instance="server-1"})"#),
    Shape {
        record: Some("rate($m[$w])"),
        ..shape("RecordedRate", Errors, "$r > 0.01")
    },
    Shape {
        record: Some("sum by (job) ($m)"),
        ..shape("RecordedSum", Level, "$r > 0")
    },
    // Missing data would make these fire.
    shape("Few", Healthy, "sum($m) < $n"),
    Shape {
        record: Some("sum by (job) ($m)"),
        ..shape("RecordedFew", Healthy, "$r < $n")
    },
    shape("Slow", Progress, "rate($m[$w]) < 5 and $m > 10 * $seconds"),
    shape("Host", Level, "$m > 0"),
    shape("Pushed", Level, "$m > 0"),
];

const fn shape(name: &'static str, function: Function, expr: &'static str) -> Shape {
    Shape {
        name,
        function,
        expr,
        record: None,
    }
}

pub(super) fn add(scenario: &mut Scenario, scale: &Scale, random: &mut Random) {
    for shape in random.sample(SHAPES, RULES) {
        add_rule(scenario, shape, scale, random);
    }

    let mut levels = scenario
        .alerts
        .iter()
        .filter(|rule| rule.name.starts_with("Level"));
    if let (Some(source), Some(target)) = (levels.next(), levels.next())
        && random.chance(0.5)
    {
        scenario.inhibitions.push(Inhibition {
            source: source.name.clone(),
            target: target.name.clone(),
            equal: crate::scenario::same_instance(),
        });
    }
}

/// Lets a rule that spans instances mute all alerts of another rule, if the scenario has one.
pub(super) fn add_spanning_inhibition(scenario: &mut Scenario, random: &mut Random) {
    let (spanning, others): (Vec<_>, Vec<_>) = scenario.alerts.iter().partition(|rule| {
        ["Sum", "Count", "Few"]
            .iter()
            .any(|shape| rule.name.contains(shape))
    });
    if !spanning.is_empty() {
        scenario.inhibitions.push(Inhibition {
            source: random.pick(&spanning).name.clone(),
            target: random.pick(&others).name.clone(),
            equal: Vec::new(),
        });
    }
}

/// Adds a rule of each shape that real daemons can run.
pub(super) fn add_all(scenario: &mut Scenario, scale: &Scale, random: &mut Random) {
    for shape in SHAPES.iter().filter(|shape| shape.name != "Host") {
        add_rule(scenario, *shape, scale, random);
    }
}

fn add_rule(scenario: &mut Scenario, shape: Shape, scale: &Scale, random: &mut Random) {
    let number = scenario.alerts.len() + 1;
    let (job, metric) = match (shape.name, shape.function) {
        ("Host", _) => (NODE_JOB, HOST_METRIC.into()),
        ("Pushed", _) => (NODE_JOB, format!("pushed{number}")),
        (_, Errors) => ("app", format!("errors{number}_total")),
        (_, Progress) => ("app", format!("work{number}_total")),
        _ => ("app", format!("signal{number}")),
    };
    let index = scenario
        .jobs
        .iter()
        .position(|other| other.name == job)
        .expect("every site has these jobs");
    let targets = scenario.jobs[index].targets;
    let window = match shape.function {
        // An incident must halve the rate, so it cannot be much shorter than the window.
        Progress => 6 * scenario.interval + 12,
        _ => (*random.pick(scale.windows)).max(4 * scenario.interval),
    };
    let recorded = format!("recorded:rule{number}");
    let fill = |expr: &str| {
        expr.replace("$m", &metric)
            .replace("$w", &format!("{window}s"))
            .replace("$r", &recorded)
            .replace("$seconds", &window.to_string())
            .replace("$n", &targets.to_string())
    };

    let rule = AlertingRule {
        name: format!("{}{number}", shape.name),
        expr: fill(shape.expr),
        hold: *random.pick(scale.holds),
        keep_firing_for: *random.pick(scale.keeps),
        is_critical: random.chance(0.5),
    };
    scenario
        .records
        .extend(shape.record.map(|expr| RecordingRule {
            name: recorded.clone(),
            expr: fill(expr),
        }));

    let has_window = shape.record.unwrap_or(shape.expr).contains("$w");
    let tail = if has_window && !["Irate", "Slow"].contains(&shape.name) {
        window
    } else {
        0
    };
    let incidents = incidents(scenario, scale, &rule, tail, targets, random);
    scenario.jobs[index].series.push(Series {
        metric,
        function: shape.function,
        incidents,
    });
    scenario.alerts.push(rule);
}

/// Returns incidents that are clearly shorter or longer than `for`, with pauses that are clearly
/// shorter or longer than `keep_firing_for`. In between, the phase of the scrapes would decide.
///
/// The rule's condition outlasts each incident by `tail` seconds.
fn incidents(
    scenario: &Scenario,
    scale: &Scale,
    rule: &AlertingRule,
    tail: u32,
    targets: usize,
    random: &mut Random,
) -> Vec<Incident> {
    let interval = scenario.interval;
    let margin = 5 * interval + scenario.route.group_wait + 15;
    let spread = scale.duration / 12;
    let last_start = scenario
        .duration
        .saturating_sub(rule.hold + 2 * margin + scenario.route.group_interval);

    let mut incidents = Vec::new();
    let mut at = 6 * interval + random.integer(0..=spread);
    while at < last_start {
        let spike = 2 * interval..=rule.hold.saturating_sub(tail + 3 * interval);
        let seconds = if !spike.is_empty() && random.chance(0.4) {
            random.integer(spike)
        } else {
            let extra = *random.pick(&[interval, spread / 2, 2 * spread]);
            rule.hold.saturating_sub(tail) + margin + random.integer(0..=extra)
        };
        let count = *random.pick(&[targets, targets, targets.div_ceil(2)]);
        incidents.push(Incident {
            at,
            seconds,
            targets: some_of(targets, count, random),
        });

        let flap = 2 * interval..=rule.keep_firing_for.saturating_sub(3 * interval);
        let pause = if !flap.is_empty() && random.chance(0.4) {
            random.integer(flap)
        } else {
            let extra = *random.pick(&[interval, spread]);
            rule.keep_firing_for + 5 * interval + random.integer(0..=extra)
        };
        at += seconds + tail + pause;
    }
    incidents
}
