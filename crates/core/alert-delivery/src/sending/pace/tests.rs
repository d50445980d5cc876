use super::*;
use crate::testing::Site;

/// Probes the receiver every 4 s from a minority. In `answers`, `+` is a success, `e` an error and `-` no answer. Returns
/// whether the node may send 1 s after each probe: `#` if so, and `.` if not.
fn may_send(answers: &str) -> String {
    let mut site = Site::of(1);
    site.set_minority(true);
    let mut path = PathCheck::default();
    assert!(
        !path.is_open(&site.view()),
        "nothing is known before the first probe"
    );
    let states = answers.chars().map(|answer| {
        assert!(path.poll_probe(&site.view(), || true));
        let outcome = match answer {
            '+' => SendOutcome::Accepted,
            'e' => SendOutcome::Failed,
            _ => SendOutcome::Unreachable,
        };
        path.handle_probe(site.now(), outcome);
        site.seconds += 1;
        let is_open = path.is_open(&site.view());
        site.seconds += 3;
        if is_open { '#' } else { '.' }
    });
    states.collect()
}

#[test]
fn minority_sends_while_probes_arrive_and_waits_for_gossip_after_an_outage() {
    assert_eq!(may_send("+++"), "###");
    assert_eq!(may_send("eee"), "###");
    assert_eq!(may_send("+--+++++"), "#.....##");
    assert_eq!(may_send("ee+++++"), "##...##");
}

#[test]
fn failures_double_the_wait_up_to_a_limit() {
    let mut pace = Pace::default();
    let mut now = Instant::ZERO;
    for seconds in [1, 2, 4, 8, 15, 15] {
        pace.handle_outcome(now, SendOutcome::Failed, None);
        now += Duration::from_millis(1_000 * seconds - 1);
        assert_eq!(pace.openings(now, 0), (0, 0));
        now += Duration::from_millis(1);
        assert_eq!(pace.openings(now, 0), (2, 1));
    }
    pace.handle_outcome(now, SendOutcome::Accepted, None);
    assert_eq!(pace.openings(now, 0), (MESSAGES_MAX, MESSAGES_MAX));
}
