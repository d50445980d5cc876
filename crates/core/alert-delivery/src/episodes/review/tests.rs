use super::*;
use crate::testing::{Site, at, fired};
use peermon_model::{LabelSet, Unit};

impl Reviews {
    pub(crate) fn with_verdict(episodes: &[Episode], verdict: Verdict) -> Reviews {
        let review = |episode: &Episode| Review {
            verdict,
            is_final: !episode.is_open(),
            ..Review::default()
        };
        Reviews {
            all: episodes.iter().map(|one| (one.id, review(one))).collect(),
            ..Reviews::default()
        }
    }
}

/// Returns the verdicts on an ended episode of `up == 0` with a `for` of 3 s, after an answer now and the same 20 s later.
///
/// `history` has a symbol for each second of the episode: `1` if the target is up, `0` if it is down, and `.` without a
/// sample. `change` modifies the answer.
fn verdicts(history: &str, change: impl Fn(&mut Option<RuleResult>)) -> [Verdict; 2] {
    let mut site = Site::of(1);
    site.seconds = 100;
    let mut episode = fired(2, 0).provisional().until(history.len() as u64 - 1);
    let alert = Arc::make_mut(&mut episode.alert);
    alert.hold = 3.0;
    alert.node = "db".into();
    alert.labels = [(INSTANCE.into(), "db".into()), ("job".into(), "sql".into())].into();

    let series = |job: &str, symbols: &str| {
        let seconds = (0..).zip(history.chars());
        let seconds = seconds.filter(|(_, symbol)| symbols.contains(*symbol));
        RangeSeries {
            labels: LabelSet::from_iter([(INSTANCE, "db"), ("job", job)]),
            unit: Unit::None,
            points: seconds.map(|(second, _)| (at(second), 0.0)).collect(),
        }
    };
    let mut result = RuleResult::default();
    // Another job of that instance is down throughout.
    result.past.when.matches = vec![series("sql", "0"), series("web", "01.")];
    result.past.when.operand = Some(vec![series("sql", "01"), series("web", "01.")]);
    let mut result = Some(result);
    change(&mut result);

    let rule = CompiledRule::internal("down", "up == 0".into());
    let request = request(&site.view(), Some(&rule), &[&episode]).expect("there is an episode");
    let episodes = [episode];
    let log = site.log(&episodes);
    let mut reviews = Reviews::with_verdict(&episodes, Verdict::Awaited);
    [(); 2].map(|()| {
        reviews.handle_result(&site.view(), &log, &request, result.as_ref());
        site.seconds += PATIENCE.as_secs();
        reviews.verdict(&site.view(), &episodes[0])
    })
}

#[test]
fn only_samples_refute_an_episode() {
    for (history, expected) in [
        ("11111111", Verdict::Refuted),
        ("00111001", Verdict::Refuted),
        ("00000000", Verdict::Upheld),
        ("11100011", Verdict::Upheld),
        ("........", Verdict::Upheld),
        ("110..111", Verdict::Upheld),
        ("00", Verdict::Upheld),
    ] {
        assert_eq!(verdicts(history, |_| ()), [expected; 2], "{history}");
    }
}

#[test]
fn episode_waits_only_briefly_for_a_complete_answer() {
    let expected = [Verdict::Awaited, Verdict::Upheld];
    assert_eq!(verdicts("1111", |result| *result = None), expected);

    let lacks_past = |result: &mut Option<RuleResult>| {
        result
            .iter_mut()
            .for_each(|result| result.lacks_past = true);
    };
    assert_eq!(verdicts("1111", lacks_past), expected);

    let lacks_node = |result: &mut Option<RuleResult>| {
        result
            .iter_mut()
            .for_each(|result| result.unanswered = ["n5".into()].into());
    };
    assert_eq!(verdicts("0000", lacks_node), expected);
    assert_eq!(verdicts("1111", lacks_node), [Verdict::Refuted; 2]);
}
