use super::*;
use crate::settings::silence::Silence;
use crate::testing::{ALERT, RECEIVER, Site, at, fired, node};
use peermon_alert_rules::query::episode_id::StartId;
use peermon_api::AlertSeverity;

/// What `n1` knows when it plans, 1,000 s into the test.
#[derive(Default)]
struct Case {
    episodes: Vec<Episode>,
    /// Whether the receiver was told that the first episode fires.
    is_announced: bool,
    /// Whether that message may not have arrived.
    is_in_doubt: bool,
    is_minority: bool,
    /// What the history says about all provisional episodes.
    verdict: Verdict,
    is_silenced: bool,
    is_origin_revoked: bool,
    /// The seconds for which the log has been unchanged.
    waited: u64,
}

fn unannounced<const N: usize>(episodes: [Episode; N]) -> Case {
    Case {
        episodes: episodes.into(),
        ..Case::default()
    }
}

fn announced<const N: usize>(episodes: [Episode; N]) -> Case {
    Case {
        is_announced: true,
        ..unannounced(episodes)
    }
}

/// Describes the plan. Times are seconds into the test, and a settled episode is named by its origin.
#[track_caller]
fn check(case: Case, expected: &str) {
    let mut site = Site::of(1);
    site.seconds = 1_000;
    site.set_minority(case.is_minority);
    site.revoked.extend(case.is_origin_revoked.then(|| node(2)));
    if case.is_silenced {
        let silence = Silence {
            created: at(0),
            until: at(100_000),
            ..Silence::default()
        };
        site.policy.silences.insert("all".into(), silence);
    }
    let episodes = case.episodes;
    let mut log = site.log(&episodes);
    if case.is_announced {
        log.update_entry(site.now(), RECEIVER, ALERT, |entry| {
            entry.advance(StartId(1), at(site.seconds), true);
            entry.set_firing(&episodes[0]);
            if case.is_in_doubt {
                entry.doubt(None);
            }
        });
    }
    site.seconds += case.waited;

    let view = site.view();
    let planner = Planner {
        view: &view,
        log: &log,
        links: &Links::new(StartId(1)),
        receiver: RECEIVER,
        destination: &view.router.destinations()[RECEIVER],
        inhibitions: &Inhibitions::default(),
        reviews: &Reviews::with_verdict(&episodes, case.verdict),
        muted: &BTreeSet::new(),
        is_stand_in: false,
        groups: &OnceCell::new(),
    };
    assert_eq!(describe(&planner.plan(ALERT)), expected);
}

fn describe(plan: &Plan) -> String {
    let seconds = |time: Timestamp| time.since(at(0)).as_secs();
    let notices = plan.notices.iter().map(|notice| {
        let (start, time) = (seconds(notice.episode.alert.since), seconds(notice.time()));
        match (notice.is_firing(), notice.is_announced) {
            (true, false) => format!("announce {start}"),
            (true, true) => format!("repeat {start}"),
            (false, true) => format!("resolve {start}..{time}"),
            (false, false) => format!("report {start}..{time}"),
        }
    });
    let settled = plan.settled.iter().map(|(id, reason)| match reason {
        Some(reason) => format!("drop n{} as {reason:?}", id.origin.0[0]),
        None => format!("settle n{}", id.origin.0[0]),
    });
    let successor = plan
        .successor
        .map(|id| format!("follow n{}", id.origin.0[0]));
    Vec::from_iter(notices.chain(settled).chain(successor)).join(", ")
}

#[test]
fn receiver_hears_of_each_start_and_end_once() {
    check(unannounced([fired(2, 10)]), "announce 10");
    check(announced([fired(2, 10)]), "");
    check(announced([fired(2, 10).until(50)]), "resolve 10..50");
    check(unannounced([fired(2, 10).until(50)]), "report 10..50");
}

#[test]
fn ends_are_sent_before_the_open_episode() {
    let episodes = [
        fired(2, 10).until(50),
        fired(2, 100).until(150),
        fired(2, 200),
    ];
    check(announced(episodes), "resolve 10..50, report 100..150");
}

#[test]
fn message_is_repeated_after_a_doubt_or_the_repeat_interval() {
    let firing = || announced([fired(2, 10)]);
    check(
        Case {
            is_in_doubt: true,
            ..firing()
        },
        "repeat 10",
    );
    check(
        Case {
            waited: 4 * 3_600 - 1,
            ..firing()
        },
        "",
    );
    check(
        Case {
            waited: 4 * 3_600,
            ..firing()
        },
        "repeat 10",
    );
    let orphan = announced([fired(2, 10).unobserved()]);
    check(
        Case {
            waited: 4 * 3_600,
            ..orphan
        },
        "",
    );
}

#[test]
fn episodes_of_one_event_give_one_message_with_the_announced_start() {
    check(unannounced([fired(2, 10), fired(3, 12)]), "announce 10");
    check(announced([fired(2, 10).unobserved(), fired(3, 40)]), "");
    let moved = announced([fired(2, 10).unobserved(), fired(3, 40)]);
    check(
        Case {
            is_in_doubt: true,
            ..moved
        },
        "repeat 10",
    );
    check(
        announced([fired(2, 10).until(50), fired(3, 12).until(55)]),
        "resolve 10..55",
    );
}

#[test]
fn end_is_not_sent_while_another_node_sees_the_alert() {
    let ended_on_one = || announced([fired(2, 10).until(990), fired(3, 12)]);
    check(ended_on_one(), "");
    check(
        Case {
            waited: 20,
            ..ended_on_one()
        },
        "settle n2, follow n3",
    );
}

#[test]
fn episode_that_may_be_over_is_not_announced() {
    check(unannounced([fired(2, 10).unobserved()]), "announce 10");
    check(
        unannounced([fired(2, 10).unobserved().of_kind(Kind::Member)]),
        "",
    );
    check(
        unannounced([fired(2, 10).unobserved(), fired(3, 12).until(50)]),
        "",
    );
}

#[test]
fn provisional_episode_is_sent_by_its_minority_or_once_it_is_upheld() {
    let open = || unannounced([fired(2, 10).provisional()]);
    let ended = || unannounced([fired(2, 10).provisional().until(50)]);
    check(open(), "");
    check(
        Case {
            is_minority: true,
            ..open()
        },
        "announce 10",
    );
    check(ended(), "");
    for (verdict, if_open, if_ended) in [
        (Verdict::Upheld, "announce 10", "report 10..50"),
        (Verdict::Refuted, "", "drop n2 as Refuted"),
    ] {
        check(Case { verdict, ..open() }, if_open);
        check(Case { verdict, ..ended() }, if_ended);
    }
    check(
        Case {
            is_minority: true,
            ..ended()
        },
        "report 10..50",
    );
}

#[test]
fn announced_provisional_episode_is_like_any_other() {
    check(
        announced([fired(2, 10).provisional().until(50)]),
        "resolve 10..50",
    );
    let open = announced([fired(2, 10).provisional()]);
    check(
        Case {
            is_in_doubt: true,
            ..open
        },
        "repeat 10",
    );
}

#[test]
fn provisional_episode_does_not_delay_the_messages_of_a_certain_one() {
    check(
        unannounced([fired(2, 10).provisional(), fired(3, 20)]),
        "announce 20",
    );
    check(
        announced([fired(3, 10).until(50), fired(2, 20).provisional()]),
        "resolve 10..50",
    );
}

#[test]
fn silence_and_revocation_stop_pages_but_not_resolutions() {
    let silenced = |case| Case {
        is_silenced: true,
        ..case
    };
    check(silenced(unannounced([fired(2, 10)])), "");
    check(
        silenced(unannounced([fired(2, 10).until(50)])),
        "drop n2 as Silenced",
    );
    check(
        silenced(announced([fired(2, 10).until(50)])),
        "resolve 10..50",
    );

    let revoked = |case| Case {
        is_origin_revoked: true,
        ..case
    };
    check(
        revoked(unannounced([fired(2, 10).until(50)])),
        "drop n2 as Revoked",
    );
    check(
        revoked(announced([fired(2, 10).until(50)])),
        "resolve 10..50",
    );
}

fn with_severity(mut episode: Episode, severity: AlertSeverity) -> Episode {
    Arc::make_mut(&mut episode.alert).severity = severity;
    episode
}

#[test]
fn receiver_hears_again_of_an_alert_that_has_become_more_severe() {
    let told = || with_severity(fired(2, 10), AlertSeverity::Warning).unobserved();
    let now = |severity| with_severity(fired(3, 20), severity);
    check(
        announced([told(), now(AlertSeverity::Critical)]),
        "repeat 10",
    );
    check(announced([told(), now(AlertSeverity::Warning)]), "");
    check(announced([told(), now(AlertSeverity::Info)]), "");
}

#[test]
fn former_evaluator_s_labels_do_not_unmute_an_alert() {
    let former = with_severity(fired(2, 10), AlertSeverity::Warning).unobserved();
    let mut present = with_severity(fired(3, 20), AlertSeverity::Critical);
    Arc::make_mut(&mut present.alert).suppressed = Some("muted".into());
    check(unannounced([former.clone()]), "announce 10");
    check(unannounced([former, present]), "");
}
