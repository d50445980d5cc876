use crate::definition::compiled::CompiledRule;
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::gap::{Gap, GapCause};
use crate::evaluation::observation::{Element, Observation, Outcome};
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use crate::tracking::describe::{HELD_BECAUSE, Transition};
use crate::tracking::tracker::Tracker;
use peermon_alert_template::Context;
use peermon_model::names::INSTANCE;
use peermon_model::{Extension, LabelSet, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const PLAIN: &str = "when = 'x > 5'";
const WITH_FOR: &str = "when = 'x > 5'\nfor = '1h'";
const WITH_CLEAR: &str = "when = 'x > 5'\nclear = 'x < 2'";
const IMPORTED: &str = "when = 'x > 5'\ngroup = 'g'";
const LOW_SUM: &str = "when = 'sum(x) < 10'";
const ABSENT: &str = "when = 'absent(x)'";
const KEPT_ABSENT: &str = "when = 'absent(x)'\nkeep_firing_for = '1m'";
const MEMBER: &str = "when = 'peermon_member_age_seconds > 5'";
const ALL_MEMBERS: &str = "when = 'max(peermon_member_age_seconds) > 5'";

/// Applies one evaluation every ten minutes, and compares the alert's state after the last evaluation.
///
/// A step starts with the result for a series of `n2`: `match`, `no-match`, `clear`, `nan` or `missing`. An optional
/// second word names a [`gap`] or the state of the evaluating node.
fn check(name: &str, rule: &str, steps: &[&str], expected: &str) {
    let rule = compile(rule);
    let members = MemberIndex::default();
    let context = Context::default();
    let mut tracker = Tracker::default();
    let mut changes = Vec::new();
    for (&step, index) in steps.iter().zip(0..) {
        let (result, fault) = step.split_once(' ').unwrap_or((step, ""));
        let time = ago(0) + Duration::from_mins(10 * index);
        let mut table = two_nodes();
        if fault == "safe-mode" {
            Arc::make_mut(&mut table.nodes[0].record)
                .extensions
                .insert(Extension::SAFE_MODE, Vec::new());
        }
        let snapshot = snapshot_at(&table, time);
        let isolated_from = BTreeSet::from_iter((fault == "isolated").then_some("n2"));
        let eval = EvalContext {
            isolated_from: &isolated_from,
            is_incomplete: fault == "overflow",
            was_incomplete: fault == "after-overflow",
            ..EvalContext::new(&snapshot, &rule, &members, &context)
        };
        let observation = Observation {
            time,
            gaps: Vec::from_iter(gap(fault)),
            ..observe(&rule, result)
        };
        changes = tracker.apply(&eval, &observation);
    }
    assert_eq!(state(&tracker, &changes), expected, "{name}");
}

fn observe(rule: &CompiledRule, result: &str) -> Observation {
    let value = match result {
        "match" => 9.0,
        "no-match" | "missing" => 3.0,
        "clear" => 1.0,
        "nan" => f64::NAN,
        _ => panic!("unknown result {result}"),
    };
    let element = Element::new(LabelSet::from([(INSTANCE, "n2")]), Unit::None, value);
    let series_if = |is_present: bool| Vec::from_iter(is_present.then(|| element.clone()));
    let operand = rule
        .when()
        .operand
        .is_some()
        .then(|| series_if(result != "missing"));
    Observation {
        when: Outcome {
            matches: series_if(result == "match"),
            operand: operand.clone(),
        },
        clear: Outcome {
            matches: series_if(result == "clear"),
            operand,
        },
        ..Observation::default()
    }
}

fn gap(fault: &str) -> Option<Gap> {
    let mut gap = Gap::new("n2", "n2", "", GapCause::Unanswered);
    match fault {
        "unanswered" => {}
        "down" => gap.cause = GapCause::Down,
        "unpolled" => gap.cause = GapCause::Unpolled,
        "last-values" => gap.has_last_values = true,
        "stale" => gap.has_only_stale_samples = true,
        "elsewhere" => gap.labels = LabelSet::from([(INSTANCE, "n3")]),
        "" | "safe-mode" | "isolated" | "overflow" | "after-overflow" => return None,
        _ => panic!("unknown fault {fault}"),
    }
    Some(gap)
}

/// Returns the alert's state, or how the alert has just ended, or `none`.
fn state(tracker: &Tracker, changes: &[Transition]) -> String {
    if let Some(alert) = tracker.alerts().next() {
        let is_held = alert.annotations.contains_key(HELD_BECAUSE);
        return format!("{:?}{}", alert.state, if is_held { " held" } else { "" });
    }
    match changes.last().map(|change| change.cause) {
        Some(Some(cause)) => format!("{cause:?}"),
        Some(None) => "Resolved".into(),
        None => "none".into(),
    }
}

#[test]
fn match_fires_unless_missing_data_could_explain_it() {
    check("complete data", PLAIN, &["match"], "Firing");
    check("harmless gap", PLAIN, &["match unanswered"], "Firing");
    check("stale samples", PLAIN, &["match stale"], "none");
    check("gap lowers a sum", LOW_SUM, &["match unanswered"], "none");
    check("dead host lowers a sum", LOW_SUM, &["match down"], "Firing");
    check(
        "already firing",
        LOW_SUM,
        &["match", "match unanswered"],
        "Firing",
    );
    check("safe mode", ABSENT, &["match safe-mode"], "none");
    check("member is lost", MEMBER, &["match"], "Firing");
    check("evaluator is isolated", MEMBER, &["match isolated"], "none");
    check(
        "isolated, with an aggregate",
        ALL_MEMBERS,
        &["match isolated"],
        "none",
    );
}

#[test]
fn alert_ends_with_a_recovery_or_with_its_series() {
    check("recovery", PLAIN, &["match", "no-match"], "Resolved");
    check("series ends", PLAIN, &["match", "missing"], "MissingData");
    check("failed measurement", PLAIN, &["match", "nan"], "Firing");
    check(
        "NaN as in Prometheus",
        IMPORTED,
        &["match", "nan"],
        "Resolved",
    );
    check("before clear", WITH_CLEAR, &["match", "no-match"], "Firing");
    check("clear matches", WITH_CLEAR, &["match", "clear"], "Resolved");
    check(
        "buffer is full",
        PLAIN,
        &["match", "missing overflow"],
        "Firing",
    );
    check(
        "buffer was full",
        PLAIN,
        &["match", "missing after-overflow"],
        "Limit",
    );
    check(
        "safe mode",
        PLAIN,
        &["match", "missing safe-mode"],
        "Firing",
    );
}

#[test]
fn gap_holds_a_firing_alert() {
    check("new gap", PLAIN, &["match", "missing down"], "Firing held");
    check(
        "stale match",
        PLAIN,
        &["match", "match stale"],
        "Firing held",
    );
    check(
        "data returns",
        PLAIN,
        &["match", "missing down", "match"],
        "Firing",
    );
    check(
        "unrelated gap",
        PLAIN,
        &["match", "no-match elsewhere"],
        "Resolved",
    );
    check(
        "gap is older than the alert",
        PLAIN,
        &["match down", "no-match down"],
        "Resolved",
    );
    check(
        "samples behind an old gap become stale",
        PLAIN,
        &["match unanswered", "match stale"],
        "Firing held",
    );
    check(
        "old gap closes and reopens",
        PLAIN,
        &["match down", "match", "missing down"],
        "Firing held",
    );
    check(
        "absent series is back",
        ABSENT,
        &["match", "no-match down"],
        "Resolved",
    );
    check(
        "absent series may have left its unpolled target again",
        KEPT_ABSENT,
        &["match", "no-match", "no-match unpolled"],
        "Firing held",
    );
    check(
        "absent series outlasts the samples of an unpolled target",
        KEPT_ABSENT,
        &[
            "match",
            "no-match",
            "no-match unpolled",
            "no-match unpolled",
        ],
        "Resolved",
    );
    check(
        "hold expires",
        PLAIN,
        &["match", "missing down", "missing down", "missing down"],
        "MissingNode",
    );
    check(
        "unpolled target has no limit",
        PLAIN,
        &[
            "match",
            "missing unpolled",
            "missing unpolled",
            "missing unpolled",
        ],
        "Firing held",
    );
}

#[test]
fn gap_holds_a_pending_alert_only_if_the_condition_may_still_match() {
    check(
        "silent node",
        WITH_FOR,
        &["match", "missing unanswered"],
        "Pending held",
    );
    check(
        "stale match",
        WITH_FOR,
        &["match", "match stale"],
        "Pending held",
    );
    check("host is down", WITH_FOR, &["match", "missing down"], "none");
    check(
        "last samples do not match",
        WITH_FOR,
        &["match", "no-match last-values"],
        "none",
    );
}
