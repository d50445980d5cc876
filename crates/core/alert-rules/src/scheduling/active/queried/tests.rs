use super::ResultQuality;
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::gap::{Gap, GapCause};
use crate::query::{EvaluateRule, RuleResult};
use crate::scheduling::groups::SeriesGroups;
use crate::scheduling::sharing::Sharing;
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use peermon_alert_template::Context;
use peermon_model::names::JOB;
use peermon_model::{Kind, Point, Series, SeriesId, SeriesKey, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;

/// `n1` has received the result of a query for the series group of `db1`.
struct Case {
    when: &'static str,
    /// The instance and the cause of a gap in the result.
    gap: Option<(&'static str, GapCause)>,
    /// A running node that did not answer.
    unanswered: Option<&'static str>,
    /// Whether the samples of `n1` give another result than the query.
    differs: bool,
    lacks_past: bool,
    has_series: bool,
    /// Whether the query was an attempt at the takeover.
    is_takeover: bool,
    /// Whether the takeover of the group is unfinished.
    is_taking: bool,
}

const BASE: Case = Case {
    when: "rate(x[5m]) > 5",
    gap: None,
    unanswered: None,
    differs: false,
    lacks_past: false,
    has_series: true,
    is_takeover: false,
    is_taking: false,
};
const SILENT_PEER: Case = Case {
    unanswered: Some("n2"),
    differs: true,
    is_taking: true,
    ..BASE
};

fn check(name: &str, case: &Case, expected: bool) {
    let rule = Arc::new(compile(&format!("when = '{}'", case.when)));
    let table = two_nodes();
    let snapshot = snapshot_at(&table, ago(0));
    let members = MemberIndex::default();
    let context = Context::default();
    let eval = EvalContext::new(&snapshot, &rule, &members, &context);

    let group = rule.series_group("db1", "db");
    let mut groups = SeriesGroups::default();
    groups.take(group.clone(), true);
    if case.has_series {
        groups.push(&rule, &sample(), true, || true);
    }
    if case.is_taking {
        groups.review(&eval, &mut Sharing::default());
    }
    let progress = groups.get(&group).expect("the group was taken");
    assert_eq!(progress.is_taking(), case.is_taking, "{name}");

    let request = EvaluateRule {
        is_takeover: case.is_takeover,
        ..EvaluateRule::present(&rule, ["db1".to_string()].into(), ago(0))
    };
    let mut result = RuleResult {
        unanswered: BTreeSet::from_iter(case.unanswered.map(String::from)),
        lacks_past: case.lacks_past,
        ..RuleResult::default()
    };
    if let Some((instance, cause)) = case.gap {
        result
            .present
            .gaps
            .push(Gap::new("n2", instance, "", cause));
    }
    let differing = BTreeSet::from_iter(case.differs.then(|| group.clone()));
    let quality = ResultQuality::new(&eval, &result, differing);
    assert_eq!(
        quality.can_use_own_samples(&request, &group, progress),
        expected,
        "{name}"
    );
}

fn sample() -> Point {
    let series = Series {
        id: SeriesId(1),
        key: SeriesKey::new("db1", "x").with_label(JOB, "db"),
        unit: Unit::None,
        kind: Kind::Counter,
        has_own_time: false,
        producer: None,
    };
    Point {
        series: Arc::new(series),
        time: ago(0),
        value: 1.0,
    }
}

#[test]
fn own_samples_need_the_same_result_and_full_windows() {
    check("same result", &BASE, true);
    check(
        "different result",
        &Case {
            differs: true,
            ..BASE
        },
        false,
    );
    check(
        "lasting gap",
        &Case {
            gap: Some(("db1", GapCause::Unpolled)),
            ..BASE
        },
        false,
    );
    check(
        "lasting gap elsewhere",
        &Case {
            gap: Some(("db2", GapCause::Unpolled)),
            ..BASE
        },
        true,
    );
    check(
        "gap that only the query has",
        &Case {
            gap: Some(("db1", GapCause::Down)),
            ..BASE
        },
        true,
    );
    check(
        "complete takeover",
        &Case {
            is_takeover: true,
            is_taking: true,
            ..BASE
        },
        true,
    );
    check(
        "partial takeover",
        &Case {
            is_takeover: true,
            is_taking: true,
            lacks_past: true,
            ..BASE
        },
        false,
    );
    check(
        "takeover awaits a retry",
        &Case {
            is_taking: true,
            ..BASE
        },
        false,
    );
    check(
        "no window to fill",
        &Case {
            when: "x > 5",
            is_taking: true,
            ..BASE
        },
        true,
    );
}

#[test]
fn incomplete_query_is_preferred_only_if_it_has_more_samples() {
    check("buffer lacks part of the window", &SILENT_PEER, false);
    check(
        "same result",
        &Case {
            differs: false,
            ..SILENT_PEER
        },
        true,
    );
    check(
        "buffer has the whole window",
        &Case {
            is_taking: false,
            ..SILENT_PEER
        },
        true,
    );
    check(
        "no own series",
        &Case {
            has_series: false,
            is_taking: false,
            ..SILENT_PEER
        },
        false,
    );
    check(
        "own store did not answer",
        &Case {
            unanswered: Some("n1"),
            ..SILENT_PEER
        },
        true,
    );
}
