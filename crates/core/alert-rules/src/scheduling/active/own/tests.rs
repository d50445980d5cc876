use super::Due;
use crate::cluster::snapshot::NodeSnapshot;
use crate::evaluation::context::MemberIndex;
use crate::evaluation::observation::{Element, Observation};
use crate::scheduling::active::{ActiveRule, Duty, Effects, Round, Schedule};
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use peermon_model::memory::Ledger;
use peermon_model::names::INSTANCE;
use peermon_model::{Instant, LabelSet, MemberState, Snapshot, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const WITH_INTERVAL: &str = "when = 'x > 5'\ninterval = '1m'";
const RECORDING: &str = "when = 'x'\nrecord = 'y'\ninterval = '1m'";

/// The time of the step. Like all times in these tests, it is an argument for [`ago`].
const NOW: u64 = 50;
/// The latest tick of a rule with an interval of one minute.
const TICK: u64 = 60;
const PREVIOUS_TICK: u64 = 120;

struct Case {
    rule: &'static str,
    is_expanding: bool,
    has_new_data: bool,
    is_paused: bool,
    is_due: bool,
    are_timers_due: bool,
    /// The time of the last evaluation.
    last: Option<u64>,
    /// The tick that was due at the last evaluation.
    tick: Option<u64>,
    /// The number of new samples, of the two that trigger an evaluation.
    samples: usize,
    has_alert: bool,
    has_error: bool,
}

const BASE: Case = Case {
    rule: "when = 'x > 5'",
    is_expanding: false,
    has_new_data: false,
    is_paused: false,
    is_due: false,
    are_timers_due: false,
    last: Some(PREVIOUS_TICK),
    tick: Some(PREVIOUS_TICK),
    samples: 0,
    has_alert: false,
    has_error: false,
};
const SCHEDULED: Case = Case {
    rule: WITH_INTERVAL,
    is_due: true,
    ..BASE
};
const TIMERS: Case = Case {
    are_timers_due: true,
    has_alert: true,
    ..BASE
};

fn check(name: &str, case: &Case, expected: Option<Due>) {
    let table = two_nodes();
    let snapshot = snapshot_at(&table, ago(NOW));
    let round = round(&snapshot);

    let rule = compile(case.rule);
    let mut active = ActiveRule::new(rule.clone(), false, &Ledger::default());
    if case.has_alert {
        let mut observation = Observation {
            time: ago(PREVIOUS_TICK),
            ..Observation::default()
        };
        let labels = LabelSet::from([(INSTANCE, "n1")]);
        observation
            .when
            .matches
            .push(Element::new(labels, Unit::None, 9.0));
        active.apply(&round.eval_context(&rule), &observation);
    }
    active.error = case.has_error.then(|| "failed".to_string());
    active.schedule = Schedule {
        due: deadline(case.is_due),
        earliest: deadline(!case.is_paused),
        timers_due: deadline(case.are_timers_due),
        has_new_data: case.has_new_data,
        samples: case.samples,
        samples_awaited: 2,
        last: case.last.map(ago),
        tick: case.tick.map(ago),
        is_expanding: case.is_expanding,
        ..Schedule::default()
    };

    assert_eq!(active.due(&round), expected, "{name}");
}

fn round<'a>(snapshot: &'a NodeSnapshot<'a>) -> Round<'a> {
    Round {
        snapshot,
        members: MemberIndex::default(),
        site: Arc::default(),
        placement: Arc::default(),
        uptime: Duration::from_hours(1),
        isolated_from: BTreeSet::new(),
        duty: Duty::Owner,
        may_take_over: true,
        trusts_past: false,
        incomplete_records: Vec::new(),
    }
}

fn deadline(is_reached: bool) -> Instant {
    if is_reached {
        Instant::ZERO
    } else {
        Instant::ZERO + Duration::from_secs(1)
    }
}

#[test]
fn new_data_or_idle_time_causes_an_evaluation() {
    check("nothing has happened", &BASE, None);
    check(
        "new data",
        &Case {
            has_new_data: true,
            ..BASE
        },
        Some(Due::Evaluation(ago(NOW))),
    );
    check(
        "new data during a pause",
        &Case {
            has_new_data: true,
            is_paused: true,
            ..BASE
        },
        None,
    );
    check(
        "new data for a recording rule",
        &Case {
            has_new_data: true,
            rule: RECORDING,
            ..BASE
        },
        None,
    );
    check(
        "waiting for templates",
        &Case {
            has_new_data: true,
            is_expanding: true,
            ..BASE
        },
        None,
    );
    check(
        "idle interval has passed",
        &Case {
            is_due: true,
            ..BASE
        },
        Some(Due::Evaluation(ago(NOW))),
    );
}

#[test]
fn rule_with_an_interval_is_evaluated_once_per_tick() {
    check("new tick", &SCHEDULED, Some(Due::Evaluation(ago(TICK))));
    check(
        "recording rule",
        &Case {
            rule: RECORDING,
            ..SCHEDULED
        },
        Some(Due::Evaluation(ago(TICK))),
    );
    check(
        "new tick during a pause",
        &Case {
            is_due: false,
            ..SCHEDULED
        },
        None,
    );
    check(
        "tick was evaluated",
        &Case {
            last: Some(TICK),
            tick: Some(TICK),
            ..SCHEDULED
        },
        None,
    );
    check(
        "first evaluation",
        &Case {
            last: None,
            tick: None,
            ..SCHEDULED
        },
        Some(Due::Evaluation(ago(NOW))),
    );
    check(
        "last evaluation is after the tick",
        &Case {
            last: Some(TICK - 1),
            ..SCHEDULED
        },
        Some(Due::Evaluation(ago(NOW))),
    );
}

#[test]
fn timers_advance_only_while_the_last_result_is_valid() {
    check("timers are due", &TIMERS, Some(Due::Timers));
    check(
        "timers are not due",
        &Case {
            are_timers_due: false,
            ..TIMERS
        },
        None,
    );
    check(
        "no alert",
        &Case {
            has_alert: false,
            ..TIMERS
        },
        None,
    );
    check(
        "last evaluation failed",
        &Case {
            has_error: true,
            ..TIMERS
        },
        None,
    );
    check(
        "between two ticks",
        &Case {
            rule: WITH_INTERVAL,
            last: Some(TICK),
            tick: Some(TICK),
            ..TIMERS
        },
        None,
    );
    check(
        "sample awaits evaluation",
        &Case {
            samples: 1,
            ..TIMERS
        },
        None,
    );
}

/// Evaluates a rule over the cluster table, and returns whether it is evaluated again a minute after `change`.
fn is_evaluated_after(when: &str, change: fn(&mut Snapshot)) -> bool {
    let rule = compile(&format!("when = '{when}'"));
    let rule = rule.table_part().unwrap_or(rule);
    let mut active = ActiveRule::new(rule.clone(), false, &Ledger::default());
    let mut table = Snapshot {
        generation: 1,
        ..two_nodes()
    };
    for seconds in [0, 60] {
        let snapshot = NodeSnapshot {
            now: Instant::ZERO + Duration::from_secs(seconds),
            ..snapshot_at(&table, ago(60 - seconds))
        };
        let round = round(&snapshot);
        active.evaluate_if_due(&round, &round.eval_context(&rule), &mut Effects::default());
        assert_eq!(active.error, None, "{when}");
        change(&mut table);
    }
    active.schedule.last == Some(ago(0))
}

const DOWN: &str = r#"peermon_member_state{state="down"} == 1"#;

#[test]
fn quiet_rule_about_members_waits_for_a_change() {
    assert!(!is_evaluated_after(DOWN, |_| {}));
    assert!(!is_evaluated_after(
        "peermon_probe_failing_nodes > 0",
        |_| {}
    ));
    let absent = r#"peermon_member_state_age_seconds{ephemeral="true"} > 7d"#;
    assert!(!is_evaluated_after(absent, |_| {}));

    assert!(is_evaluated_after(DOWN, |table| table.generation += 1));
    assert!(is_evaluated_after(DOWN, |table| table.nodes[1].awaited = true));
    assert!(is_evaluated_after(DOWN, |table| table.nodes[1].state = MemberState::Down));
}

#[test]
fn rule_about_members_is_repeated_if_it_matches_or_follows_time() {
    for when in [
        r#"peermon_member_state{state="alive"} == 1"#,
        "peermon_member_state_age_seconds > 7d",
        "peermon_member_age_seconds > 10",
        "peermon_member_state and on () hour() == 25",
        "peermon_member_state > time()",
        r#"avg_over_time(up{job="node"}[5m]) < 0.5"#,
    ] {
        assert!(is_evaluated_after(when, |_| {}), "{when}");
    }
}
