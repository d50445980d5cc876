//! Judges made-up records of one target, one rule and one receiver.

use super::*;
use crate::api::{Answer, Labels, Points};
use crate::record::{Listing, Message, Reply, Round, Scrape};
use crate::span::Span;

/// `backup` is 1 from 40 to 80 s.
const SCENARIO: &str = r#"
    seed = 1
    nodes = 3
    interval = 2
    duration = 119
    receiver = [{ name = "pager", senders = [1, 2] }]
    alert = [{ name = "Backup", query = { expr = "backup > 0", reads = [{ metric = "backup" }] } }]
    query = [{ expr = "backup", reads = [{ metric = "backup" }] }]

    [[target]]
    job = "host"
    instance = "a"
    pollers = [1]
    series = [{ metric = "backup", function = "square-wave", first = 0, second = 1, hold = 40 }]
"#;
const RECEIVER_DOWN: &str = r#"at = 30, seconds = 55, kind = "receiver-down", receiver = "pager""#;
const POLLER_KILLED: &str = r#"at = 50, seconds = 100, kind = "kill", node = 1"#;
const FIRING: bool = true;
const RESOLVED: bool = false;
const CORRECT: [(f64, bool); 2] = [(42.0, FIRING), (82.0, RESOLVED)];

#[test]
fn messages_must_be_complete_true_and_in_time() {
    let check = |sent: &[(f64, bool)], expected: &[&str]| {
        check("", expected, |record| record.messages = messages(sent));
    };
    check(&[(47.0, FIRING), (87.0, RESOLVED)], &[]);
    check(&[], &["lost-message"]);
    check(&[(42.0, FIRING)], &["lost-resolution"]);
    check(&[(70.0, FIRING), (82.0, RESOLVED)], &["late-message"]);
    check(&[(42.0, FIRING), (110.0, RESOLVED)], &["late-resolution"]);
    check(&[(42.0, FIRING), (65.0, RESOLVED)], &["false-resolution"]);
    check(&[(25.0, FIRING), (82.0, RESOLVED)], &["false-message"]);
    let twice = [(42.0, FIRING), (50.0, FIRING), (82.0, RESOLVED)];
    check(&twice, &["duplicate-message"]);
}

#[test]
fn episode_that_ends_in_an_outage_is_still_owed() {
    let check = |sent: &[(f64, bool)], expected: &[&str]| {
        check(RECEIVER_DOWN, expected, |r| r.messages = messages(sent));
    };
    check(&[(100.0, RESOLVED)], &[]);
    check(&[], &["lost-message"]);
    check(&[(100.0, FIRING), (101.0, RESOLVED)], &["stale-message"]);
}

#[test]
fn listed_alerts_must_agree_except_near_a_change() {
    let check = |time: f64, is_listed: bool, expected: &[&str]| {
        let listing = Listing {
            warnings: Vec::new(),
            node: 1,
            asked: Span::at(time),
            firing: Vec::from_iter(is_listed.then(alert)),
        };
        check("", expected, |record| record.listings = vec![listing]);
    };
    check(25.0, true, &["false-alert"]);
    check(45.0, false, &[]);
    check(65.0, true, &[]);
    check(65.0, false, &["missing-alert"]);
    check(100.0, true, &["stale-alert"]);
}

#[test]
fn value_must_agree_except_near_a_change() {
    check("", &[], |record| ask(record, 41, Some(0.0), 41, false));
    check("", &["value"], |r| ask(r, 60, Some(0.0), 60, false));
}

#[test]
fn warning_excuses_only_what_missing_samples_explain() {
    check(POLLER_KILLED, &[], |r| ask(r, 100, None, 50, true));
    check(POLLER_KILLED, &[], |r| ask(r, 100, Some(1.0), 50, true));
    check(POLLER_KILLED, &["value"], |r| {
        ask(r, 30, Some(1.0), 50, true);
    });
}

#[test]
fn history_must_survive_the_loss_of_one_node() {
    let expected = ["missing-samples"];
    check(POLLER_KILLED, &expected, |r| ask(r, 100, None, 10, true));
}

#[test]
fn long_stall_makes_a_run_overloaded() {
    let mut record = Record::default();
    record.stalls.push(Span::new(10.0, 10.5));
    assert!(!is_overloaded(&record));
    record.stalls.push(Span::new(20.0, 23.0));
    assert!(is_overloaded(&record));
}

/// Checks what is found in a correct record after `change`. `fault` is a TOML table, or empty.
#[track_caller]
fn check(fault: &str, expected: &[&str], change: impl FnOnce(&mut Record)) {
    let mut text = SCENARIO.to_owned();
    if !fault.is_empty() {
        text = format!("fault = [{{ {fault} }}]\n{text}");
    }
    let scenario = Scenario::parse(&text).unwrap();
    let mut record = correct_record(&scenario);
    change(&mut record);

    let differences = findings(&scenario, &record).differences;
    let checks: BTreeSet<&str> = differences.iter().map(|d| d.check.as_str()).collect();
    assert_eq!(Vec::from_iter(checks), expected, "{differences:#?}");
}

fn correct_record(scenario: &Scenario) -> Record {
    let mut record = Record::default();
    (record.faults).extend(scenario.faults.iter().map(|fault| Some(fault.span())));
    record.scrapes.extend((0..60).map(|count| Scrape {
        time: f64::from(2 * count),
        job: "host".into(),
        poller: 1,
    }));
    record.messages = messages(&CORRECT);

    record.oracle.messages = messages(&CORRECT);
    record.oracle.operands.push(Answer::default());
    record.oracle.samples = samples_until(119);
    let firing = (41..81).map(|second| (second * 1000, 1.0));
    record
        .oracle
        .alerts
        .series
        .insert(alert(), firing.collect());
    record
}

/// Adds the answer `value` about the second `time`, from a node whose samples end at `last_sample`.
fn ask(record: &mut Record, time: i64, value: Option<f64>, last_sample: i64, is_warned: bool) {
    let warnings = Vec::from_iter(is_warned.then(|| "node-1 is down".to_owned()));
    let mut samples = samples_until(last_sample);
    samples.warnings.clone_from(&warnings);
    let mut actual = series(value.iter().map(|value| (time * 1000, *value)).collect());
    actual.warnings = warnings;

    let reply = Reply {
        query: 0,
        is_range: false,
        actual,
        expected: series([(time * 1000, backup(time))].into()),
    };
    record.rounds.push(Round {
        node: 2,
        time: time as f64,
        asked: Span::at(time as f64),
        samples: vec![samples],
        replies: vec![reply],
    });
}

fn backup(second: i64) -> f64 {
    f64::from((40..80).contains(&second))
}

fn samples_until(last: i64) -> Answer {
    let seconds = (0..=last).step_by(2);
    series(seconds.map(|s| (s * 1000, backup(s))).collect())
}

fn series(points: Points) -> Answer {
    Answer {
        series: [(labels("__name__", "backup"), points)].into(),
        ..Answer::default()
    }
}

fn messages(sent: &[(f64, bool)]) -> Vec<Message> {
    let message = |&(time, is_firing): &(f64, bool)| Message {
        time,
        receiver: "pager".into(),
        sender: 1,
        labels: alert(),
        is_firing,
    };
    sent.iter().map(message).collect()
}

fn alert() -> Labels {
    labels("alertname", "Backup")
}

fn labels(name: &str, value: &str) -> Labels {
    [(name.into(), value.into()), ("instance".into(), "a".into())].into()
}
