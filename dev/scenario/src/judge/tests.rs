//! Falsifies a correct record, which is computed by hand, in one way at a time.

use super::*;
use crate::exposition::SERVED_AT;
use crate::record::{Answer, Listing, Notification, NotifiedAlert, Round};

/// The alert fires from 40 to 80 s.
const SCENARIO: &str = r#"
    seed = 1
    nodes = 3
    administrators = 1
    interval = 2
    duration = 121
    queries = ['sum(rate(requests_total{code="200"}[20s]))']
    route = { group_by = ["..."], group_wait = 1, group_interval = 1, repeat_interval = 3600 }
    receiver = [{ name = "pager" }]
    alert = [{ name = "Backup", expr = "backup > 0" }]

    [[job]]
    name = "app"
    targets = 5
    series = [
        { metric = "requests_total", function = "counter" },
        { metric = "backup", function = "appears", incidents = [{ at = 40, seconds = 40, targets = [1] }] },
    ]
"#;
const RECEIVER_DOWN: &str =
    r#"{ at = 30, seconds = 55, kind = "receiver-down", receiver = "pager" }"#;
const REBOOT: &str = r#"{ at = 500, seconds = 30, kind = "node", node = 3, fault = "reboot" }"#;
const NODE_KILLED: &str = r#"{ at = 100, seconds = 100, kind = "node", node = 3, fault = "kill" }"#;

/// The answer to the query, and the smallest of its five terms.
const SUM: f64 = SMALLEST_RATE + 16.0 + 19.0 + 22.0 + 25.0;
const SMALLEST_RATE: f64 = 13.0;
/// The positions of the answers in a round.
const SCRAPES: [usize; 2] = [0, 2];
const QUERY: usize = 1;
const ALERTS: usize = 3;

const FIRING: bool = true;
const RESOLVED: bool = false;

#[test]
fn correct_record_is_judged_in_full() {
    let scenario = Scenario::parse(SCENARIO).unwrap();
    let Findings { list, coverage, .. } = findings(&scenario, &correct_record(&scenario));
    assert!(list.is_empty(), "{list:#?}");
    for share in [coverage.episodes, coverage.points] {
        assert_eq!([share.judged, share.total], [1, 1]);
    }
}

#[test]
fn sum_without_one_series_and_rate_that_is_off_are_noticed() {
    for wrong in [SUM - SMALLEST_RATE, 0.9 * SUM, 1.1 * SUM, 1.0001 * SUM] {
        check("", &["value"], |record| set_sum(record, wrong));
    }
}

#[test]
fn warning_excuses_only_missing_points_and_only_during_a_fault() {
    let warn = |record: &mut Record| answer(record, QUERY).warnings.push("node-3 is down".into());
    let omit = |record: &mut Record| answer(record, QUERY).series.clear();
    let warn_and_omit = |record: &mut Record| {
        warn(record);
        omit(record);
    };
    let two_killed = format!(
        "{NODE_KILLED}, {}",
        NODE_KILLED.replace("node = 3", "node = 1")
    );
    check(&two_killed, &[], warn_and_omit);
    check(&two_killed, &["missing-series"], omit);
    check(NODE_KILLED, &["missing-series"], warn_and_omit);
    check("", &["missing-series", "needless-warning"], warn_and_omit);
    check(NODE_KILLED, &["value"], |record| {
        warn(record);
        set_sum(record, SUM - SMALLEST_RATE);
    });
}

#[test]
fn history_must_survive_the_loss_of_one_node() {
    let check = |lost: i64, expected: &[&str]| {
        check(NODE_KILLED, expected, |record| {
            for index in SCRAPES {
                for points in answer(record, index).series.values_mut() {
                    points.remove(&(lost * 1000));
                }
            }
        });
    };
    check(102, &[]);
    check(20, &["missing-scrape"]);
}

#[test]
fn messages_must_be_complete_true_and_in_time() {
    let check = |sent: &[(u32, bool)], expected: &[&str]| {
        check("", expected, |record| record.notifications = messages(sent));
    };
    check(&[(47, FIRING), (87, RESOLVED)], &[]);
    check(&[], &["lost-message"]);
    check(&[(42, FIRING)], &["lost-resolution"]);
    check(&[(70, FIRING), (82, RESOLVED)], &["late-message"]);
    check(&[(42, FIRING), (110, RESOLVED)], &["late-resolution"]);
    check(&[(42, FIRING), (65, RESOLVED)], &["false-resolution"]);
    let early = [(20, FIRING), (25, RESOLVED), (42, FIRING), (82, RESOLVED)];
    check(&early, &["false-message", "invented-message"]);
    let twice = [(42, FIRING), (50, FIRING), (82, RESOLVED)];
    check(&twice, &["duplicate-message"]);
}

#[test]
fn episode_that_ends_in_an_outage_is_still_owed() {
    let check = |sent: &[(u32, bool)], expected: &[&str]| {
        check(RECEIVER_DOWN, expected, |record| {
            record.notifications = messages(sent);
        });
    };
    check(&[(100, RESOLVED)], &[]);
    check(&[], &["lost-message"]);
}

#[test]
fn alerts_may_gain_only_the_label_zone() {
    let check = |name: &str, expected: &[&str]| {
        check("", expected, |record| {
            for notification in &mut record.notifications {
                notification.alerts[0]
                    .labels
                    .insert(name.into(), "a".into());
            }
        });
    };
    check("node", &["false-message", "lost-message"]);
    check("zone", &[]);
    check("rack", &["false-message", "lost-message"]);
}

#[test]
fn annotation_must_have_the_value_of_the_condition() {
    check("", &["annotation"], |record| {
        record.notifications[0].alerts[0]
            .annotations
            .insert("value".into(), "2".into());
    });
}

#[test]
fn listed_alerts_must_agree_except_near_a_change() {
    let check = |time: u32, is_listed: bool, expected: &[&str]| {
        let listing = Listing {
            node: 1,
            time,
            firing: Vec::from_iter(is_listed.then(alert)),
            is_partial: false,
        };
        check("", expected, |record| record.listings = vec![listing]);
    };
    check(25, true, &["false-alert"]);
    check(45, false, &[]);
    check(65, true, &[]);
    check(65, false, &["missing-alert"]);
    check(105, true, &["false-alert"]);
}

#[test]
fn history_of_alerts_must_agree() {
    check("", &["missing-state"], |record| {
        answer(record, ALERTS).series.clear();
    });
    check("", &["false-state"], |record| {
        for points in answer(record, ALERTS).series.values_mut() {
            points.insert(10_500, 1.0);
        }
    });
}

/// Two nodes fail within a minute and return, which is beyond the budget. The alert fires until 800 s.
fn check_guarantees(expected: &[&str], change: impl FnOnce(&mut Record)) {
    let text = SCENARIO
        .replace("duration = 121", "duration = 901")
        .replace("seconds = 40", "seconds = 760");
    let faults = r#"fault = [
        { at = 30, seconds = 10, kind = "node", node = 1, fault = "crash" },
        { at = 35, seconds = 10, kind = "node", node = 3, fault = "crash" },
    ]"#;
    let scenario = Scenario::parse(&format!("{faults}\n{text}")).unwrap();
    let mut record = correct_record(&scenario);
    record.notifications = messages(&[(42, FIRING), (802, RESOLVED)]);
    for points in answer(&mut record, ALERTS).series.values_mut() {
        points.extend((40_500..800_000).step_by(2000).map(|time| (time, 1.0)));
    }
    change(&mut record);
    check_record(&scenario, &record, expected);
}

#[test]
fn beyond_the_budget_a_message_may_be_late_but_not_lost_or_invented() {
    let check = |sent: &[(u32, bool)], expected: &[&str]| {
        check_guarantees(expected, |record| record.notifications = messages(sent));
    };
    check(&[(200, FIRING), (210, FIRING), (802, RESOLVED)], &[]);
    check(&[(500, FIRING), (802, RESOLVED)], &["silent-problem"]);
    check(&[(42, FIRING), (100, RESOLVED)], &["silent-problem"]);
    check(&[(200, FIRING)], &["lost-resolution", "never-resolved"]);
    check(&[(32, FIRING), (802, RESOLVED)], &["invented-message"]);
}

#[test]
fn beyond_the_budget_saved_samples_must_be_readable_on_all_nodes() {
    let lose = |record: &mut Record| {
        for index in SCRAPES {
            for points in answer(record, index).series.values_mut() {
                points.retain(|time, _| !(10_000..30_000).contains(time));
            }
        }
    };
    // Node 1 loses power before it has saved the scrape.
    for (poller, expected) in [(1, &[][..]), (2, &["lost-sample"])] {
        check_guarantees(expected, |record| {
            record.add_poll("/app/1", poller, 20);
            lose(record);
        });
    }
    check_guarantees(&["nodes-disagree"], |record| {
        record.rounds.push(record.rounds[0].clone());
        lose(record);
    });
}

#[test]
fn hanging_calls_excuse_only_the_alerts_of_that_node() {
    let fault = r#"{ at = 30, seconds = 999, kind = "node", node = 3, fault = "hanging-calls" }"#;
    for (poller, expected) in [(3, &[][..]), (2, &["lost-message"])] {
        check(fault, expected, |record| {
            record.add_poll("/app/1", poller, 40);
            record.notifications.clear();
        });
    }
}

#[test]
fn answer_without_the_samples_of_a_dead_server_must_warn() {
    check(NODE_KILLED, &["missing-scrape", "silent-gap"], |record| {
        record.add_poll("/app/1", 3, 20);
        for index in SCRAPES {
            for points in answer(record, index).series.values_mut() {
                points.retain(|time, _| !(10_000..30_000).contains(time));
            }
        }
    });
}

#[test]
fn within_the_budget_a_late_or_repeated_message_is_only_counted() {
    let sent = [(150, FIRING), (160, FIRING), (860, RESOLVED)];
    let findings = judge_long_alert(REBOOT, "", |record| record.notifications = messages(&sent));
    assert_eq!(harms(&findings), []);

    let mut tally = Tally::default();
    tally.add(&findings);
    let expected = "3 best-effort differences in 1 episodes
  duplicate-message      1, or 1000.0 in 1,000 episodes
  late-message           1, or 1000.0 in 1,000 episodes
  late-resolution        1, or 1000.0 in 1,000 episodes";
    assert_eq!(tally.to_string(), expected);
}

#[test]
fn without_a_failure_a_harmless_difference_fails() {
    let sent = [(150, FIRING), (802, RESOLVED)];
    let findings = judge_long_alert("", "", |record| record.notifications = messages(&sent));
    assert_eq!(harms(&findings), [None]);
}

#[test]
fn lost_false_and_unresolved_pages_are_harm() {
    let check = |sent: &[(u32, bool)], harm| {
        let findings = judge_long_alert(REBOOT, "", |record| record.notifications = messages(sent));
        assert_eq!(harms(&findings), [Some(harm)], "{:#?}", findings.list);
    };
    check(&[(200, FIRING), (802, RESOLVED)], Harm::LostPage);
    check(&[(32, FIRING), (802, RESOLVED)], Harm::FalsePage);
    check(&[(42, FIRING)], Harm::WrongResolution);
    let interrupted = [
        (42, FIRING),
        (300, RESOLVED),
        (310, FIRING),
        (802, RESOLVED),
    ];
    check(&interrupted, Harm::WrongResolution);
}

#[test]
fn page_is_false_only_if_it_was_silenced_from_the_start() {
    for (at, expected) in [(5, &[Some(Harm::FalsePage)][..]), (50, &[])] {
        let silence =
            format!(r#"{{ at = {at}, seconds = 900, kind = "silence", rule = "Backup" }}"#);
        let findings = judge_long_alert(&format!("{silence}, {REBOOT}"), "", |record| {
            record.notifications = messages(&[(100, FIRING), (802, RESOLVED)]);
        });
        assert_eq!(harms(&findings), expected);
    }
}

#[test]
fn alert_is_not_owed_if_a_silence_hides_its_start_and_it_ends_before_the_next_message() {
    let silence = r#"fault = [{ at = 5, seconds = 33, kind = "silence", rule = "Backup" }]"#;
    let text = SCENARIO
        .replace("interval = 2\n", "interval = 15\n")
        .replace("group_interval = 1", "group_interval = 300")
        .replace("duration = 121", "duration = 601");
    let scenario = Scenario::parse(&format!("{silence}\n{text}")).unwrap();
    check_record(&scenario, &Record::default(), &[]);
}

#[test]
fn false_resolution_is_harmless_only_if_a_window_is_short() {
    let sent = [
        (42, FIRING),
        (300, RESOLVED),
        (310, FIRING),
        (810, RESOLVED),
    ];
    for (window, expected) in [(6, &[][..]), (8, &[Some(Harm::WrongResolution)])] {
        let expr = format!("max_over_time(backup[{window}s]) > 0");
        let findings = judge_long_alert(REBOOT, &expr, |record| {
            record.notifications = messages(&sent);
        });
        assert_eq!(harms(&findings), expected);
    }
}

#[test]
fn hanging_calls_excuse_neither_a_false_resolution_nor_a_lost_page() {
    let check = |at: u32, sent: &[(u32, bool)], harm| {
        let fault = format!(
            r#"{{ at = {at}, seconds = 250, kind = "node", node = 3, fault = "hanging-calls" }}"#
        );
        let findings = judge_long_alert(&fault, "sum by (job) (backup) > 0", |record| {
            record.notifications = messages(sent);
            for notification in &mut record.notifications {
                notification.alerts[0].labels.remove("instance");
            }
        });
        assert_eq!(harms(&findings), [Some(harm)], "{:#?}", findings.list);
    };
    let interrupted = [
        (42, FIRING),
        (300, RESOLVED),
        (310, FIRING),
        (802, RESOLVED),
    ];
    check(200, &interrupted, Harm::WrongResolution);
    check(30, &[(285, FIRING), (802, RESOLVED)], Harm::LostPage);
}

#[test]
fn scrape_that_a_reboot_cuts_short_is_lost_data() {
    for (fault, expected) in [("reboot", &[Some(Harm::LostData)][..]), ("crash", &[])] {
        let findings = judge_long_alert(&REBOOT.replace("reboot", fault), "", |record| {
            record.add_poll("/app/2", 3, 499);
            for index in SCRAPES {
                for points in answer(record, index).series.values_mut() {
                    points.retain(|time, _| !(494_000..506_000).contains(time));
                }
            }
        });
        let harms = harms(&findings);
        let lost = harms.iter().filter(|harm| **harm == Some(Harm::LostData));
        assert_eq!(Vec::from_iter(lost.copied()), expected);
    }
}

#[test]
fn rule_sees_a_slow_scrape_only_when_it_ends() {
    let start = |seconds: u32| {
        let text = SCENARIO.replace("interval = 2", "interval = 10").replace(
            "targets = 5",
            &format!("targets = 5\nscrape_duration = {seconds}"),
        );
        let scenario = Scenario::parse(&text).unwrap();
        let oracle = Oracle::new(&scenario, &Record::default());
        oracle.alerts[&alert()].firing.may.spans()[0].start
    };
    assert!(start(0) < 42 && start(8) >= 48);
}

/// Judges a correct record after `change`. Its alert fires from 40 to 800 s, and has `expr` unless that is empty.
fn judge_long_alert(faults: &str, expr: &str, change: impl FnOnce(&mut Record)) -> Findings {
    let text = SCENARIO
        .replace("duration = 121", "duration = 1001")
        .replace("seconds = 40", "seconds = 760");
    let mut scenario = Scenario::parse(&format!("fault = [{faults}]\n{text}")).unwrap();
    if !expr.is_empty() {
        scenario.alerts[0].expr = expr.into();
    }
    let mut record = correct_record(&scenario);
    record.notifications = messages(&[(42, FIRING), (802, RESOLVED)]);
    for points in answer(&mut record, ALERTS).series.values_mut() {
        points.extend((40_500..800_000).step_by(2000).map(|time| (time, 1.0)));
    }
    change(&mut record);
    findings(&scenario, &record)
}

fn harms(findings: &Findings) -> Vec<Option<Harm>> {
    let harms = findings.list.iter().map(|finding| finding.harm);
    BTreeSet::from_iter(harms).into_iter().collect()
}

/// Checks what is found in a correct record after `change`, whether it does harm or not. `fault` is a TOML table, or empty.
#[track_caller]
fn check(fault: &str, expected: &[&str], change: impl FnOnce(&mut Record)) {
    let mut scenario = Scenario::parse(&format!("fault = [{fault}]\n{SCENARIO}")).unwrap();
    scenario.is_strict = scenario.is_within_budget();
    let mut record = correct_record(&scenario);
    change(&mut record);
    check_record(&scenario, &record, expected);
}

#[track_caller]
fn check_record(scenario: &Scenario, record: &Record, expected: &[&str]) {
    let list = findings(scenario, record).list;
    let checks = BTreeSet::from_iter(list.iter().map(|finding| finding.check.as_str()));
    assert_eq!(Vec::from_iter(checks), expected, "{list:#?}");
}

fn correct_record(scenario: &Scenario) -> Record {
    let node = 2;
    let time = scenario.duration;
    let questions = scenario.questions(node, time);
    assert_eq!(questions[QUERY].range, None, "only the last value is known");
    let end = questions[QUERY].end;

    let mut answers = vec![Answer::default(); questions.len()];
    answers[QUERY]
        .series
        .insert(Labels::new(), [(end, SUM)].into());
    for index in SCRAPES {
        answers[index] = scrapes_until(end);
    }
    let mut labels = alert();
    labels.insert("alertstate".into(), "firing".into());
    let firing = (40_500..80_000).step_by(2000).map(|time| (time, 1.0));
    answers[ALERTS].series.insert(labels, firing.collect());

    Record {
        rounds: vec![Round {
            node,
            time,
            finished: time,
            answers,
        }],
        notifications: messages(&[(42, FIRING), (82, RESOLVED)]),
        ..Record::default()
    }
}

fn scrapes_until(end: i64) -> Answer {
    let mut answer = Answer::default();
    for target in 1..=5 {
        for time in (0..=end).step_by(2000) {
            for (metric, value) in [("up", 1.0), (SERVED_AT, time as f64 / 1000.0)] {
                let points = answer.series.entry(labels(target, "__name__", metric));
                points.or_default().insert(time, value);
            }
        }
    }
    answer
}

fn answer(record: &mut Record, index: usize) -> &mut Answer {
    &mut record.rounds[0].answers[index]
}

fn set_sum(record: &mut Record, sum: f64) {
    for points in answer(record, QUERY).series.values_mut() {
        points.values_mut().for_each(|value| *value = sum);
    }
}

fn messages(sent: &[(u32, bool)]) -> Vec<Notification> {
    let message = |&(time, is_firing): &(u32, bool)| Notification {
        time,
        receiver: "pager".into(),
        sender: 1,
        alerts: vec![NotifiedAlert {
            labels: alert(),
            annotations: [("value".into(), "1".into())].into(),
            is_firing,
            starts_at: time.min(40).into(),
        }],
    };
    sent.iter().map(message).collect()
}

fn alert() -> Labels {
    labels(1, "alertname", "Backup")
}

fn labels(target: usize, name: &str, value: &str) -> Labels {
    Labels::from([
        ("job".into(), "app".into()),
        ("instance".into(), format!("server-{target}")),
        (name.into(), value.into()),
    ])
}
