use super::*;
use crate::evaluation::context::MemberIndex;
use crate::testing::{ago, compile, snapshot_at, two_nodes};
use peermon_alert_template::Context;

const WITH_TIMER: &str = "when = 'sum(x) > 5'\nfor = '5m'";

/// Takes over the only series group of a rule that spans instances, and answers its queries, one for each tick of 20 s.
///
/// In `answers`, `+` is a complete result, `-` one that lacks inputs, and `R` the end of a minority. Returns the kind of
/// each query: `T` for a takeover, `q` for a scheduled query, and `x` for one whose result is not applied.
fn queries(rule: &str, answers: &str) -> String {
    let rule = Arc::new(compile(rule));
    let (table, members, context) = (two_nodes(), MemberIndex::default(), Context::default());
    let mut sharing = Sharing::default();
    let mut groups = SeriesGroups::default();
    groups.take(SeriesGroup::default(), true);

    let mut kinds = String::new();
    for (answer, index) in answers.chars().zip(0..) {
        if answer == 'R' {
            groups.note_reunion(&rule);
            kinds.push(' ');
            continue;
        }
        let snapshot = snapshot_at(&table, ago(3_600 - 20 * index));
        let eval = EvalContext::new(&snapshot, &rule, &members, &context);
        groups.review(&eval, &mut sharing);
        let turn = Turn {
            tick: snapshot.wall,
            takeover: TakeoverTurn::Now,
            is_resting: false,
        };
        let request = groups.poll_query(&eval, &rule, turn).expect("one is due");
        if answer == '+' {
            groups.note_complete(&request);
        } else {
            groups.note_incomplete(&request);
        }
        let is_applied = !groups.select(Progress::awaits_result).is_empty();
        kinds.push(match (request.is_takeover, is_applied) {
            (true, _) => 'T',
            (false, true) => 'q',
            (false, false) => 'x',
        });
        groups.finish_query(&request, snapshot.wall, Completeness::Complete, |_, _| {
            false
        });
    }
    kinds
}

#[test]
fn group_is_replayed_once_when_its_inputs_return() {
    assert_eq!(queries(WITH_TIMER, "++++"), "Tqqq");
    assert_eq!(queries(WITH_TIMER, "++---++++"), "TqqqqxTqq");
    assert_eq!(queries(WITH_TIMER, "++R+++"), "Tq Tqq");
    assert_eq!(queries(WITH_TIMER, "+--R-+++"), "Tqq qxTq");
}

#[test]
fn rule_without_timers_or_buffered_windows_is_not_replayed() {
    assert_eq!(queries("when = 'sum(x) > 5'", "+--++R+"), "Tqqqq q");
}

#[test]
fn replay_that_still_lacks_inputs_is_repeated_when_they_return() {
    assert_eq!(queries(WITH_TIMER, "++R--+++"), "Tq TqxTq");
}
