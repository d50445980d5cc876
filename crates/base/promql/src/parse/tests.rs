#![expect(clippy::unwrap_used, reason = "tests")]

use crate::{Error, Query};
use proptest::prelude::*;

#[track_caller]
fn check_expansion(text: &str, expected: &str) {
    let query = Query::parse(text).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(query.expansion(), expected, "{text}");
    assert_eq!(Query::parse(expected).unwrap().expansion(), expected);
}

#[track_caller]
fn check_error(text: &str, column: usize, expected: &str) {
    let (Error::Syntax(error) | Error::Unsupported(error)) = Query::parse(text).unwrap_err() else {
        panic!("{text}: not a syntax error");
    };
    assert!(error.to_string().contains(expected), "{error}");
    assert_eq!(error.column(), column, "{error}");
}

#[test]
fn dots_and_units_expand_to_plain_promql() {
    check_expansion("cpu.busy > 95%", "peermon_cpu_busy_ratio > 0.95");
    check_expansion("a < 16GiB", "a < 17179869184");
    check_expansion("a > 90% and b < 5%", "a > 0.9 and b < 0.05");
    check_expansion("a > 90% - 5%", "a > 0.9 - 0.05");
    check_expansion("a.b % 2 > 1%", r#"{"a.b"} % 2 > 0.01"#);
    check_expansion("rate(a[1.5h]) > 10MB/s", "rate(a[1h30m]) > 10000000");
    check_expansion("a offset 5min", "a offset 5m");
    check_expansion(
        r#"sum by (k8s.pod) (app.queue{k8s.pod!=x*})"#,
        r#"sum by ("k8s.pod") ({"app.queue","k8s.pod"!~"x.*"})"#,
    );
    check_expansion("disk.*", r#"{__name__=~"disk\\..*"}"#);
    check_expansion("*", r#"{__name__=~".+"}"#);
}

#[test]
fn valid_promql_keeps_its_meaning() {
    check_expansion("a > 90%2", "a > 90 % 2");
    check_expansion("a > 90% -2", "a > 90 % (-2)");
    check_expansion("a > 5m", "a > 300");
    check_expansion("1/s", "1 / s");
    check_expansion("0x1B + 017 + 1_000 + 1e3", "27 + 15 + 1000 + 1000");
    check_expansion("a_*{b='c'}", r#"a_ * {b="c"}"#);
    check_expansion("a-b", "a - b");
    check_expansion("a > bool.5", "a > bool 0.5");
    check_expansion("a{b='\\x41', # note\n c=~`\\d`,}", r#"a{b="A",c=~"\\d"}"#);
    check_expansion("SUM(sum) BY (by)", "sum by (by) (sum)");
    check_expansion("(a + b) * -c ^ 2", "(a + b) * (-(c ^ 2))");
    check_expansion("a * on() group_left b", "a * on () group_left () b");
    check_expansion("a[5m:] @ 3 offset -1h", "a[5m:1m] @ 3 offset -1h");
    check_expansion("a offset 0s", "a");
    check_expansion("a[5m] offset 1m anchored", "a[5m] anchored offset 1m");
    check_expansion("(a smoothed)[5m:]", "(a smoothed)[5m:1m]");
    check_expansion("(a + 1) BITAND 4 bitor 1", "(a + 1) bitand 4 bitor 1");
    check_expansion(
        "sum by (région) (温度{é='1'})",
        r#"sum by ("région") ({"温度","é"="1"})"#,
    );
}

#[test]
fn duration_expressions_are_computed() {
    check_expansion("a[5s * 2]", "a[10s]");
    check_expansion("a[1m+2m*3-1m-1m]", "a[5m]");
    check_expansion("a[(5 + 2) * 1m : 1h / 2]", "a[7m:30m]");
    check_expansion("a[2^3^2 % 500]", "a[12s]");
    check_expansion("a[-2^2 + 10 * -(-1)]", "a[6s]");
    check_expansion("a[20s / 3]", "a[6s667ms]");
    check_expansion("a[max(1m, min_of(1h, 5m)) + 1.5h]", "a[1h35m]");
    check_expansion("a offset (2s + 2s)", "a offset 4s");
    check_expansion("a offset (1m - 3m)", "a offset -2m");
    check_expansion("a offset -(1m - 3m)", "a offset 2m");
    check_expansion("a offset 1m + 2", "a offset 1m + 2");
    check_expansion("a offset -2 ^ 2", "a offset -2s ^ 2");

    check_error("a[1m - 1m]", 3, "between 1ms and 100y");
    check_error("a[(0 - 1) ^ 0.5]", 3, "between 1ms and 100y");
    check_error("a[1m % 0]", 3, "divides by zero");
    check_error("a[1m * b]", 8, "expected a duration");
    check_error("a[(1m]", 6, "expected `)`");
    check_expansion("a[2 * 2m + step()]", "a[(240 + step())]");
    check_expansion(
        "a[range():max(step(), 1m)] offset -step()",
        "a[range():max_of(step(), 60)] offset ((-1) * step())",
    );
    check_error(
        &format!("a[step(){}]", "+1".repeat(99)),
        3,
        "too many operations",
    );
    check_error(&format!("a[{}1]", "-".repeat(9_999)), 36, "too deeply");
}

#[test]
fn mistakes_have_a_position_and_a_hint() {
    check_error("sum(raet(a[5m]))", 5, "did you mean `rate`?");
    check_error("1 + sum(rate(a, 5m))", 9, "rate needs a window in brackets");
    check_error("a < 16Gib", 7, "write GiB");
    check_error("a < 16 GiB", 8, "as in 16GiB");
    check_error("a > 1 && b", 7, "write `and`");
    check_error("a = 1", 3, "write `==`");
    check_error("sum(a", 1, "no closing parenthesis");
    check_error("a + b{c=~'('}", 5, "the pattern for c is invalid");
    check_error("a +", 4, "expected a metric");
    check_error("{a=~'.*'}", 1, "needs a metric name");
    check_error("limitk(1, a)", 1, "experimental");
    check_error("irate(a[5m] anchored)", 1, "can only be used with changes,");
    check_error("a[5m] anchored smoothed", 1, "cannot be used together");
    check_error("a[5m:] smoothed", 1, "must be preceded by a selector");
    check_error("histogram_sum(a)", 1, "native histograms");
    check_error("ln(0)", 1, "needs a vector");
}

#[test]
fn grammar_and_type_errors_point_at_the_innermost_group() {
    for (text, expected) in [
        ("a, b", "invalid promql query"),
        ("sum by (b) (a) by (b)", "invalid promql query"),
        ("(a)[5m]", "ranges only allowed"),
        ("a offset 0s [5m]", "no offset modifiers allowed"),
        ("a @ 1 [5m]", "no @ modifiers allowed"),
        ("(a) offset 1m", "must be preceded by a selector"),
        ("a offset 1m offset 1m", "multiple times"),
        ("a @ 1 @ end()", "multiple times"),
        ("a[5m][5m:]", "got range vector instead"),
        ("+a[5m]", "unary expression"),
        ("-'a'", "unary expression"),
        ("a + bool b", "only be used on comparison"),
        ("1 < 2", "must use BOOL"),
        ("a * on (c) group_left (c) b", "label 'c' must not"),
        ("a or 1", "set operator 'or'"),
        ("a and on () group_left b", "no grouping allowed"),
        ("a + b[5m]", "only scalar and instant vector"),
        ("a + on (c) 1", "only allowed between vectors"),
    ] {
        check_error(&format!("abs(({text}))"), 5, expected);
    }

    check_error("1 + topk(a)", 5, "expected 2, got 1");
    check_error("1 + topk(a, a)", 5, "expected type scalar");
    check_error("1 + time(a)", 5, "expected 0 argument(s)");
    check_error("1 + round()", 5, "at least 1");
    check_error("1 + hour(a, a)", 5, "at most 1");
    check_error("1 + label_join(a, 'b', '', 'c', 1)", 5, "type string");
}

#[test]
fn depth_is_limited_for_every_kind_of_nesting() {
    for (before, after) in [("(", ")"), ("abs(", ")"), ("-", ""), ("1^", ""), ("", "+1")] {
        let nested = |depth| before.repeat(depth) + "a" + &after.repeat(depth);
        assert!(Query::parse(&nested(127)).is_ok(), "{before}a{after}");
        check_error(&nested(128), 1, "more than 128 deep");
    }
}

#[test]
fn misspelled_metrics_get_a_suggestion() {
    let suggest = |text| Query::parse(text).unwrap().misspelling(&["node_load1"]);
    let error = suggest("1 + mem.avialable").unwrap().to_string();
    assert!(error.contains("column 5") && error.contains("`mem.available`?"));
    assert!(suggest("node_lod1").is_some());
    assert_eq!(suggest("node_load1 + cpu.busy + something_else"), None);
}

#[test]
fn huge_queries_are_refused() {
    let refused = |text: String| assert!(Query::parse(&text).is_err(), "{text:.40}");
    refused("1+".repeat(2_000) + "1");
    refused("1+".repeat(290) + "1");
    refused("-".repeat(590) + "a");
    refused("(".repeat(290) + "a" + &")".repeat(290));
    refused("a+".repeat(64) + "a");
    refused("a".repeat(1 << 20));
    for text in [
        "a[1e30]",
        "a[0]",
        "a offset 1e30",
        "a offset inf",
        "a @ 1e300",
    ] {
        refused(text.into());
    }
}

#[test]
fn name_of_only_wildcards_expands_to_valid_promql() {
    assert_eq!(
        Query::parse("**").unwrap().expansion(),
        r#"{__name__=~".+"}"#
    );
}

proptest! {
    #[test]
    fn any_text_parses_to_an_error_or_to_a_stable_expansion(
        words in prop::collection::vec(prop::sample::select(WORDS), 1..9),
    ) {
        if let Ok(query) = Query::parse(&words.concat()) {
            let expansion = query.expansion();
            prop_assert_eq!(Query::parse(&expansion).unwrap().expansion(), expansion);
        }
    }
}

#[rustfmt::skip]
const WORDS: &[&str] = &[
    "a", "a.b", " ", "(", ")", "{", "}", "[", "]", "5m", "1", ".", "%", "-", "^", "*", ",", ":", "é",
    "\"", "\\", "=", ">", "#", "@", " or ", "sum", "rate(", " by ", " on ", " bool ", " offset ",
    "GiB", "inf", "start()", "limitk", "{a='b'}", "[1m:]", "e", "step()", " smoothed ", " bitor ",
];
