//! Which results can be caused by missing data.

use peermon_promql::{Missing, Query};

#[test]
fn only_some_comparisons_can_follow_from_missing_data() {
    for (text, expected) in [
        ("x > 5", [false, false, false]),
        ("x < 5", [false, false, true]),
        ("sum(x) < 5", [true, true, true]),
        ("rate(x[5m]) > 5", [false, false, false]),
        ("increase(x[1h]) == 0", [false, true, true]),
        ("min_over_time(x[1w]) > 5", [false, true, false]),
    ] {
        let query = Query::parse(text).expect("it is valid");
        let kinds = [Missing::Series, Missing::Samples, Missing::RecordedTerms];
        assert_eq!(
            kinds.map(|kind| query.can_follow_from(kind)),
            expected,
            "{text}"
        );
    }
}

#[test]
fn window_without_its_past_can_explain_any_average() {
    for (text, expected) in [
        ("avg_over_time(x[1w]) > 5", true),
        ("predict_linear(x[1d], 3600) < 0", true),
        ("rate(x[5m]) / rate(x[1d]) > 2", true),
        ("min_over_time(x[1w]) > 5", true),
        ("max_over_time(x[1w]) > 5", false),
        ("increase(x[1d]) / y > 5", false),
    ] {
        let query = Query::parse(text).expect("it is valid");
        assert_eq!(query.can_follow_from(Missing::Past), expected, "{text}");
    }
}
