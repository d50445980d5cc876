use super::{Inputs, find};
use crate::evaluation::context::{EvalContext, MemberIndex};
use crate::evaluation::gap::Gap;
use crate::evaluation::ranges::RangeSeries;
use crate::query::EvaluateRule;
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use peermon_alert_template::Context;
use peermon_model::names::{INSTANCE, JOB, NODE_JOB};
use peermon_model::{
    Extension, InstanceAndJob, MemberState, NodeEntry, NodeId, Record, Unit, Vitals,
};
use peermon_targets::Holdings;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// `n1` evaluates a rule after `n2`, the poller of `db1`, has stopped. Times are in seconds before the evaluation.
struct Case {
    when: &'static str,
    instance: &'static str,
    job: &'static str,
    state: MemberState,
    /// When `n2` stopped.
    stopped: u64,
    /// When `n1` started.
    started: u64,
    history: History,
    /// The time of the last readable sample, if there is any.
    last_sample: Option<u64>,
    /// The time of the sample that was the latest one step before the last.
    previous_sample: Option<u64>,
    /// The last step at which the series had a value.
    last_step: u64,
    last_poll: Option<u64>,
    /// A job that has a target with the instance, of which no poll can be read.
    unread_job: Option<&'static str>,
    is_isolated: bool,
    /// Whether a third node is running, so that `n1` is not in a minority.
    has_majority: bool,
    /// The time of the last evaluation that could read from `n2` itself.
    last_complete: u64,
    /// How long the query has waited for `n2`. `stopped` counts from the end of that wait.
    waited: u64,
}

/// What `n1` has found out about the history of `n2`.
#[derive(Clone, Copy, PartialEq)]
enum History {
    Copied,
    PartlyCopied,
    Lost,
    Unknown,
}

const TARGET: Case = Case {
    when: r#"x{job="db"} > 5"#,
    instance: "db1",
    job: "db",
    state: MemberState::Down,
    stopped: 60,
    started: 3600,
    history: History::Copied,
    last_sample: Some(70),
    previous_sample: None,
    last_step: 0,
    last_poll: None,
    unread_job: None,
    is_isolated: false,
    has_majority: true,
    last_complete: 90,
    waited: 0,
};
const HOST: Case = Case {
    when: "x > 5",
    instance: "n2",
    job: NODE_JOB,
    ..TARGET
};
const LOST: Case = Case {
    history: History::Lost,
    last_sample: None,
    ..TARGET
};
const WINDOW: Case = Case {
    when: r#"rate(x{job="db"}[5m]) > 5"#,
    last_sample: Some(10),
    ..LOST
};

fn check(name: &str, case: &Case, expected: &[&str]) {
    let mut holdings = Holdings::default();
    holdings.current.insert("db1");
    let mut table = two_nodes();
    let node = &mut table.nodes[1];
    node.state = case.state;
    node.in_state = Duration::from_secs(case.stopped);
    Arc::make_mut(&mut node.record)
        .extensions
        .insert(Extension::HOLDINGS, holdings.encode());
    if case.has_majority {
        let record = Record::new(NodeId([3; 32]), "n3".parse().expect("a name"));
        let third = NodeEntry::new(Arc::new(record), Vitals::default());
        table.nodes.push(third);
    }

    let rule = Arc::new(compile(&format!("when = '{}'", case.when)));
    let snapshot = snapshot_at(&table, ago(0) + Duration::from_secs(case.waited));
    let members = MemberIndex::default();
    let context = Context::default();
    let isolated_from = BTreeSet::from_iter(case.is_isolated.then_some("n2"));
    let eval = EvalContext {
        isolated_from: &isolated_from,
        started: ago(case.started),
        ..EvalContext::new(&snapshot, &rule, &members, &context)
    };
    let request = EvaluateRule {
        reach: rule.window(),
        last_complete: ago(case.last_complete),
        ..EvaluateRule::present(&rule, [case.instance.to_string()].into(), ago(0))
    };

    // A query does not name a workstation that is off, if it can read a copy of its history.
    let is_named = case.state != MemberState::Off || case.history != History::Copied;
    let unanswered = BTreeSet::from_iter(is_named.then(|| "n2".to_string()));
    let gaps = find(&eval, &request, &unanswered, &inputs(case));
    let mut found = Vec::from_iter(gaps.iter().map(describe));
    found.sort();
    assert_eq!(found, expected, "{name}");
}

fn inputs(case: &Case) -> Inputs {
    let labels = [(INSTANCE, case.instance), (JOB, case.job)];
    let point = |step, age| (ago(step), ago(age).as_seconds());
    let previous = case
        .previous_sample
        .map(|age| point(case.last_step + Inputs::STEP.as_secs(), age));
    let series = case.last_sample.map(|age| RangeSeries {
        labels: labels.into(),
        unit: Unit::None,
        points: Vec::from_iter(previous.into_iter().chain([point(case.last_step, age)])),
    });
    let mut inputs = Inputs {
        latest: vec![Vec::from_iter(series)],
        is_unknown: case.history == History::Unknown,
        ..Inputs::default()
    };
    if case.history == History::Copied {
        inputs.copied.insert("n2".into());
    }
    if case.history == History::PartlyCopied {
        inputs.partly_copied.insert("n2".into());
    }
    if let Some(age) = case.last_poll {
        inputs.polls.insert(case.instance.into(), ago(age));
    }
    let unread = case
        .unread_job
        .map(|job| InstanceAndJob::new(case.instance, job));
    inputs.unread_targets.extend(unread);
    inputs
}

/// Formats a gap as its instance (`*` for all), its cause and its flags.
fn describe(gap: &Gap) -> String {
    let mut text = format!(
        "{} {:?}",
        gap.labels.get(INSTANCE).unwrap_or("*"),
        gap.cause
    );
    for (is_set, flag) in [
        (gap.has_last_values, " last-values"),
        (gap.has_only_stale_samples, " stale"),
        (gap.is_in_window, " window"),
    ] {
        if is_set {
            text += flag;
        }
    }
    text
}

#[test]
fn target_has_a_gap_until_its_series_continue_or_end() {
    check(
        "samples stop with the poller",
        &TARGET,
        &["db1 Unanswered last-values"],
    );
    check(
        "another node continues",
        &Case {
            last_sample: Some(10),
            ..TARGET
        },
        &[],
    );
    check(
        "last sample is still current",
        &Case {
            stopped: 2,
            last_sample: Some(3),
            ..TARGET
        },
        &[],
    );
    check(
        "series ended long before",
        &Case {
            last_sample: Some(600),
            last_step: 300,
            ..TARGET
        },
        &[],
    );
    check(
        "series has an end marker",
        &Case {
            last_step: 60,
            ..TARGET
        },
        &[],
    );
    check(
        "last sample has expired",
        &Case {
            stopped: 400,
            last_sample: Some(410),
            last_step: 120,
            ..TARGET
        },
        &["db1 Down"],
    );
    check(
        "poller stopped too long ago",
        &Case {
            stopped: 1200,
            last_sample: Some(1210),
            last_step: 900,
            ..TARGET
        },
        &[],
    );
    check(
        "target of another poller",
        &Case {
            instance: "db2",
            ..TARGET
        },
        &[],
    );
    check(
        "host metrics of another member",
        &Case {
            when: "x > 5",
            job: NODE_JOB,
            ..TARGET
        },
        &[],
    );
    check(
        "inputs could not be read",
        &Case {
            history: History::Unknown,
            ..TARGET
        },
        &["* Unanswered"],
    );
}

#[test]
fn host_has_a_gap_unless_its_series_ended_normally() {
    check("host is down", &HOST, &["n2 Down last-values"]);
    check(
        "history is lost",
        &Case {
            history: History::Lost,
            last_sample: None,
            ..HOST
        },
        &["n2 Down"],
    );
    check(
        "host is switched off",
        &Case {
            state: MemberState::Off,
            history: History::Lost,
            ..HOST
        },
        &[],
    );
    check(
        "evaluator is isolated",
        &Case {
            is_isolated: true,
            ..HOST
        },
        &["n2 Unanswered last-values"],
    );
    check(
        "end marker of host metrics",
        &Case {
            last_step: 60,
            ..HOST
        },
        &["n2 Down"],
    );
    check(
        "end marker of a scrape job",
        &Case {
            job: "db",
            last_step: 60,
            ..HOST
        },
        &[],
    );
}

#[test]
fn lost_history_is_a_gap_until_the_next_poll() {
    check("no new poll", &LOST, &["db1 Down"]);
    check(
        "only an old poll",
        &Case {
            last_poll: Some(70),
            ..LOST
        },
        &["db1 Down"],
    );
    check(
        "only an old sample",
        &Case {
            last_sample: Some(70),
            ..LOST
        },
        &["db1 Down", "db1 Unanswered last-values stale"],
    );
    check(
        "new poll",
        &Case {
            last_poll: Some(10),
            ..LOST
        },
        &[],
    );
    check(
        "new sample",
        &Case {
            last_sample: Some(10),
            ..LOST
        },
        &[],
    );
    check(
        "lookback has passed",
        &Case {
            stopped: 300,
            ..LOST
        },
        &[],
    );
    check(
        "aggregate within an interval",
        &Case {
            when: r#"sum(x{job="db"}) > 5"#,
            stopped: 2,
            ..LOST
        },
        &["* Unanswered"],
    );
    check(
        "aggregate after an interval",
        &Case {
            when: r#"sum(x{job="db"}) > 5"#,
            ..LOST
        },
        &[],
    );
}

#[test]
fn lost_history_is_a_gap_until_each_selected_job_is_polled() {
    let case = |when| Case {
        when,
        last_poll: Some(10),
        last_sample: Some(10),
        unread_job: Some("backup"),
        ..LOST
    };
    check("only the polled job", &case(LOST.when), &[]);
    check("both jobs", &case("up == 0"), &["db1 Unanswered"]);
    check("aggregate", &case("count(up) < 2"), &["* Unanswered"]);
    check("another instance", &case("up{instance=\"db2\"} == 0"), &[]);
    let expired = Case {
        stopped: 300,
        ..case("up == 0")
    };
    check("lookback has passed", &expired, &[]);
}

#[test]
fn window_has_a_gap_while_it_covers_lost_history() {
    check("no copy", &WINDOW, &["db1 Down window"]);
    check(
        "window has moved on",
        &Case {
            stopped: 400,
            ..WINDOW
        },
        &[],
    );
    check(
        "complete copy",
        &Case {
            history: History::Copied,
            ..WINDOW
        },
        &[],
    );
    check(
        "partial copy",
        &Case {
            history: History::PartlyCopied,
            ..WINDOW
        },
        &["db1 Down window"],
    );
    check(
        "partial copy of a node never seen",
        &Case {
            history: History::PartlyCopied,
            started: 30,
            ..WINDOW
        },
        &[],
    );
}

#[test]
fn gap_affects_all_results_that_the_rule_combines_it_with() {
    let when = "x > on () group_left avg(x)";
    check(
        "the target may still have samples",
        &Case { when, ..TARGET },
        &["* Unanswered last-values"],
    );
    check(
        "the series have ended with their host",
        &Case { when, ..HOST },
        &["n2 Down last-values"],
    );
}

#[test]
fn old_copy_of_a_node_that_does_not_answer_confirms_no_alert() {
    let silent = |when| Case {
        when,
        state: MemberState::Alive,
        ..TARGET
    };
    check(
        "a join",
        &silent(r#"x{job="db"} > 5 and on (instance) x{job="web"}"#),
        &["db1 Unanswered", "db1 Unanswered stale"],
    );
    check("one job", &silent(TARGET.when), &["db1 Unanswered"]);

    let sum = silent("sum(x) > 5");
    check("a sum", &sum, &["* Unanswered", "* Unanswered stale"]);
    let slow = Case {
        last_sample: Some(50),
        previous_sample: Some(110),
        ..sum
    };
    check("the next poll is not due", &slow, &["* Unanswered"]);
    let superseded = Case {
        last_complete: 15,
        ..slow
    };
    check(
        "the rule has read newer samples",
        &superseded,
        &["* Unanswered", "* Unanswered stale"],
    );
    let ended = Case {
        last_step: 60,
        ..sum
    };
    check("the value has expired", &ended, &["* Unanswered"]);
    let host = Case {
        instance: HOST.instance,
        job: HOST.job,
        ..sum
    };
    check(
        "host series",
        &host,
        &["* Unanswered", "* Unanswered stale"],
    );
}

#[test]
fn old_copy_of_a_node_that_is_lost_during_the_query_confirms_no_alert() {
    let lost = Case {
        when: "sum(x) > 5",
        stopped: 1,
        waited: 2,
        ..HOST
    };
    check(
        "a server",
        &lost,
        &["* Unanswered stale", "n2 Down last-values"],
    );
    let off = Case {
        state: MemberState::Off,
        ..lost
    };
    check("a workstation", &off, &["* Unanswered stale"]);
    check("lost before the query", &Case { waited: 0, ..off }, &[]);
}

#[test]
fn old_copy_of_a_node_that_a_minority_has_lost_confirms_no_alert() {
    let sum = Case {
        when: "sum(x) > 5",
        has_majority: false,
        ..TARGET
    };
    check("a sum", &sum, &["* Unanswered last-values stale"]);
    let majority = Case {
        has_majority: true,
        ..sum
    };
    check("a majority", &majority, &["* Unanswered last-values"]);
    let polled = Case {
        last_sample: Some(50),
        ..sum
    };
    check("this side has polled the target", &polled, &[]);
}
