use super::*;
use crate::definition::config::AlertRule;
use peermon_api::AlertSeverity;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Parses one group with rules in YAML's flow style, the first of which is on line 4.
fn group(name: &str, rules: &[&str]) -> RuleFile {
    let rules = rules.iter().map(|rule| ["  - {", rule, "}\n"].concat());
    let rules: String = rules.collect();
    RuleFile::parse(&format!("groups:\n- name: {name}\n  rules:\n{rules}"))
}

fn valid(file: RuleFile) -> Vec<FileRule> {
    assert_eq!(file.errors, []);
    file.rules
}

#[test]
fn rule_gets_the_fields_of_its_group() {
    let rules = valid(RuleFile::parse(
        "
groups:
- name: web
  interval: 1m30s
  labels: {team: web, tier: 1}
  rules:
  - alert: Down
    expr: |
      up == 0
    for: 1h30m
    keep_firing_for: 5m
    labels: {team: ops, paged: true, version: 1.10, empty: }
    annotations: {summary: '{{ $labels.job }} is down'}
  - record: job:up:sum
    expr: 1
",
    ));

    let alert = &rules[0].rule;
    assert_eq!(alert.when, "up == 0");
    assert_eq!(alert.for_duration.get(), Duration::from_mins(90));
    assert_eq!(alert.keep_firing_for.get(), Duration::from_mins(5));
    assert_eq!(alert.interval, Some(Duration::from_secs(90).into()));
    let values: Vec<_> = alert.labels.values().collect();
    assert_eq!(values, ["", "true", "ops", "1", "1.10"]);
    assert_eq!(alert.annotations["summary"], "{{ $labels.job }} is down");
    assert_eq!(rules[1].rule.record.as_deref(), Some("job:up:sum"));
    assert_eq!(rules[1].rule.group.as_deref(), Some("web"));
}

#[test]
fn files_without_rules_are_valid() {
    for text in [
        "",
        "# none\n",
        "groups:\n",
        "groups:\n- name: a\n  rules:\n",
    ] {
        assert!(valid(RuleFile::parse(text)).is_empty());
    }
}

#[test]
fn severity_is_mapped_and_kept_as_a_label() {
    for (label, expected) in [
        ("critical", AlertSeverity::Critical),
        ("Page", AlertSeverity::Critical),
        ("ticket", AlertSeverity::Warning),
        ("none", AlertSeverity::Info),
    ] {
        let text = format!("alert: A, expr: up, labels: {{severity: {label}}}");
        let rule = &valid(group("g", &[&text]))[0].rule;
        assert_eq!(rule.severity, expected);
        assert_eq!(rule.labels["severity"], label);
    }
}

#[test]
fn mistakes_name_their_rule_and_position() {
    for (rule, expected) in [
        ("alert: A, expr: up >> 1", "4:22: rule A, `expr`, column 5"),
        (
            "alert: A, expr: 'up[5m]'",
            "4:22: rule A, `expr`, the query must",
        ),
        ("alert: A", "4:13: rule A: `expr` is missing"),
        ("expr: up", "4:5: group g: a rule needs either"),
        (
            "alert: A, record: a, expr: up",
            "4:5: group g: a rule needs",
        ),
        (
            "alert: A, expr: up, for: soon",
            "4:31: rule A, `for`: invalid duration",
        ),
        (
            "record: a, expr: up, for: 1m",
            "4:14: rule a: a recording rule cannot",
        ),
        (
            "alert: A, expr: up, labels: {a: '{{ x }}'}",
            "4:38: rule A, label `a`: line 1",
        ),
        (
            "alert: A, expr: up, lables: {}",
            "4:26: unknown field `lables`",
        ),
    ] {
        let errors = group("g", &[rule]).errors;
        assert_eq!(errors.len(), 1, "{rule}");
        assert!(errors[0].to_string().starts_with(expected), "{}", errors[0]);
    }
    assert_eq!(group("g", &["alert: A", "alert: B"]).errors.len(), 2);
}

#[test]
fn what_peermon_lacks_is_told_from_a_doubtful_template() {
    let file = RuleFile::parse(
        "
groups:
- name: g
  limit: 10
  query_offset: 1m
  rules:
  - {alert: A, expr: up, annotations: {a: '{{ .Valeu }}'}}
",
    );
    let lines = |problems: &[Problem]| Vec::from_iter(problems.iter().map(|one| one.position.line));
    assert_eq!(
        [lines(&file.unsupported), lines(&file.warnings)],
        [[5], [7]]
    );
    assert_eq!(valid(file).len(), 1);
}

#[test]
fn only_a_recording_rule_has_metadata() {
    for (rule, errors) in [
        (
            "record: a, expr: up, metadata: {type: gauge, help: Up., unit: ratio}",
            0,
        ),
        ("record: a, expr: up, metadata: {type: meter}", 1),
        ("alert: A, expr: up, metadata: {help: Up.}", 1),
    ] {
        assert_eq!(group("g", &[rule]).errors.len(), errors, "{rule}");
    }
}

/// Applies a group to `stored`, and returns the keys of its rules.
fn apply(stored: &mut BTreeMap<String, AlertRule>, name: &str, rules: &[&str]) -> Vec<String> {
    let mut rules = valid(group(name, rules));
    let keys = assign_keys(&mut rules, stored, BTreeSet::new(), false);
    stored.extend(keys.iter().cloned().zip(rules.into_iter().map(|r| r.rule)));
    keys
}

#[test]
fn rules_with_one_name_keep_their_keys() {
    let stored = &mut BTreeMap::new();
    let [low, middle, high] = [
        "alert: A, expr: x > 1",
        "alert: A, expr: x > 2",
        "alert: A, expr: x > 3",
    ];
    assert_eq!(apply(stored, "g", &[low, high]), ["A", "A.2"]);
    assert_eq!(stored["A.2"].alert_name.as_deref(), Some("A"));
    assert_eq!(
        apply(stored, "g", &[middle, high, low]),
        ["A.3", "A.2", "A"]
    );

    assert_eq!(apply(stored, "other", &[low]), ["A.4"]);
    assert_eq!(apply(stored, "other", &[high]), ["A.4"]);
}

#[test]
fn any_name_gets_a_valid_key() {
    let stored = &mut BTreeMap::new();
    let long = format!("alert: {}, expr: x", "a".repeat(200));
    let rules = [
        "alert: 'Bloat (>80%)', expr: x",
        "record: 'a:b:c', expr: x",
        "alert: ß, expr: x",
        &long,
    ];
    let keys = apply(stored, "g", &rules);
    assert_eq!(keys, ["Bloat_80", "a:b:c", "rule", &"a".repeat(58)]);
    assert_eq!(
        stored["Bloat_80"].alert_name.as_deref(),
        Some("Bloat (>80%)")
    );
    assert_eq!(apply(stored, "g", &rules), keys);
}

/// Runs one test, which is given in YAML's flow style.
fn run(rules: &[FileRule], header: &str, test: &str) -> TestReport {
    let text = format!("{header}\ntests:\n- {{{test}}}");
    TestFile::parse(&text).expect("valid tests").run(rules)
}

/// Returns a `#` for each minute in which the alert `A` fires.
fn firing(rules: &[FileRule], values: &str) -> String {
    let minutes = (0..values.split(' ').count()).map(|minute| {
        let test = format!(
            "input_series: [{{series: x, values: {values}}}], \
             alert_rule_test: [{{eval_time: {minute}m, alertname: A}}]"
        );
        let report = run(rules, "", &test);
        assert_eq!(report.errors, []);
        if report.failures.is_empty() { '.' } else { '#' }
    });
    minutes.collect()
}

#[test]
fn alerts_follow_their_timers() {
    for (timer, values, expected) in [
        ("for: 2m", "1 1 0 1 1 1 1 stale", ".....##."),
        ("keep_firing_for: 2m", "1 0 0 1 0 0 0", "######."),
        ("for: 0s", "1 0 1 0 1 0 1 0 1 0 1 0", "#.#.#.#.#.#."),
    ] {
        let rules = valid(group("g", &[&format!("alert: A, expr: x > 0, {timer}")]));
        assert_eq!(firing(&rules, values), expected, "{timer}");
    }
}

#[test]
fn clear_condition_applies_in_tests() {
    let mut rules = valid(group("g", &["alert: A, expr: x > 5"]));
    rules[0].rule.clear = Some("x < 2".into());
    assert_eq!(firing(&rules, "3 6 3 1 3"), ".##..");
}

#[test]
fn groups_are_evaluated_in_the_given_order() {
    let mut rules = valid(group("second", &["record: b, expr: a"]));
    rules.extend(valid(group("first", &["record: a, expr: vector(7)"])));
    let test = "promql_expr_test: [{expr: b, exp_samples: [{labels: b, value: 7}]}]";
    assert_eq!(run(&rules, "", test).failures[0].missing, ["b{} 7"]);
    assert_eq!(
        run(&rules, "group_eval_order: [first, second]", test).passed,
        1
    );
}

#[test]
fn start_timestamp_moves_samples_and_evaluations() {
    let rules = valid(group("g", &["record: b, expr: timestamp(a) + a"]));
    for start in ["86400", "'1970-01-02T00:00:00Z'"] {
        let test = format!(
            "start_timestamp: {start}, input_series: [{{series: a, values: 1 2}}], \
             promql_expr_test: [{{expr: b, eval_time: 1m, exp_samples: [{{labels: b, value: 86462}}]}}]"
        );
        assert_eq!(run(&rules, "", &test).passed, 1, "{start}");
    }
}

#[test]
fn rule_has_the_durations_of_an_instant_query() {
    let rule = "alert: A, expr: 'count_over_time(x[step() + 2m]) == 2'";
    assert_eq!(firing(&valid(group("g", &[rule])), "1 1 _ 1"), ".#..");
}

#[test]
fn infinite_and_close_values_are_told_apart() {
    for (query, value, passes) in [
        ("0.1 + 0.2", "0.3", true),
        ("1.000001", "1", false),
        ("1/0", ".inf", true),
        ("1/0", "-.inf", false),
        ("1/0", "1", false),
        ("0/0", ".nan", true),
    ] {
        let test =
            format!("promql_expr_test: [{{expr: {query}, exp_samples: [{{value: {value}}}]}}]");
        assert_eq!(run(&[], "", &test).passed == 1, passes, "{query} {value}");
    }
}

#[test]
fn invalid_tests_are_errors() {
    let rules = valid(group("g", &["alert: A, expr: x, labels: {a: same}"]));
    for (test, expected) in [
        (
            "input_series: [{series: x, values: 1 two}]",
            "invalid value `two`",
        ),
        (
            "promql_expr_test: [{expr: x, eval_time: 100y}]",
            "evaluations",
        ),
        ("promql_expr_test: [{expr: x +}]", "`expr`, column"),
        (
            "input_series: [{series: 'x{a=\"1\"}', values: 1}, {series: x, values: 1}], \
             alert_rule_test: [{alertname: A}]",
            "rule A failed at 0s: two series",
        ),
    ] {
        let errors = run(&rules, "", test).errors;
        assert!(errors[0].message.contains(expected), "{errors:?}");
    }

    let misspelt = run(&rules, "", "alert_rule_test: [{alertname: B}]");
    assert_eq!(misspelt.warnings[0].message, "no rule file has the alert B");
}
