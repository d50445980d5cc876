//! The timers of a lone node.

use super::*;
use peermon_model::Severity;

/// The time that a round of samples takes.
const COLLECTION: Duration = Duration::from_millis(7);

/// What happened in the second half of a run.
#[derive(Default)]
struct Course {
    /// The timers that fired without asking for samples.
    other_timers: usize,
    probe_runs: Vec<Instant>,
}

fn node(period: Duration) -> Node {
    let identity = Identity {
        key: NodeKey::from_seed(&[1; 32]),
        incarnation: Incarnation(1),
    };
    let mut config = Config::named("a".parse().expect("a valid name"));
    config.gossip.period = period;
    config.gossip.discovery = false;
    let keyring = Keyring::new(1, ClusterKey::new([2; 32]));
    Node::new(config, identity, keyring, [3; 32], Instant::ZERO)
}

fn target() -> ProbeTarget {
    ProbeTarget {
        id: ProbeId(1),
        probe: "test",
        instance: None,
        timing: ProbeTiming {
            interval: Duration::from_secs(2),
            late_after: Duration::from_secs(1),
            timeout: Duration::from_secs(5),
            optional: false,
        },
        severity: Severity::Avoid,
        timeout_message: String::new(),
    }
}

/// Runs a node for 20 s, with a probe that is first due at `start`.
fn run(period: Duration, start: Instant, has_samples: bool) -> Course {
    let mut node = node(period);
    node.handle_probe_targets(start, &[target()]);
    let mut course = Course::default();
    let mut now = Instant::ZERO;
    while now < Instant::from_millis(20_000) {
        if now < Instant::from_millis(10_000) {
            course = Course::default();
        }
        now = now.max(node.deadline());
        node.handle_timeout(now);
        let events = Vec::from_iter(std::iter::from_fn(|| node.poll_event()));
        if has_samples && events.contains(&Event::SampleDue) {
            now += COLLECTION;
            node.handle_row(now, &Vitals::default());
            node.handle_timeout(now);
        } else {
            course.other_timers += 1;
        }
        while let Some(id) = node.poll_self_probe() {
            course.probe_runs.push(now);
            node.handle_self_probe(now, id, ProbeOutcome::good(), Duration::ZERO);
        }
    }
    course
}

#[test]
fn probes_start_with_the_samples() {
    for period in [125, 250, 1_000].map(Duration::from_millis) {
        for start in (0..1_000).step_by(97).map(Instant::from_millis) {
            let course = run(period, start, true);
            assert_eq!(course.other_timers, 0, "{period:?} from {start:?}");
        }
    }
}

#[test]
fn probes_keep_their_interval_with_any_period_and_without_samples() {
    for period in [125, 700, 1_000, 4_000].map(Duration::from_millis) {
        for start in (0..1_000).step_by(197).map(Instant::from_millis) {
            for has_samples in [true, false] {
                let runs = run(period, start, has_samples).probe_runs;
                assert!(runs.len() >= 4, "{period:?} from {start:?}: {runs:?}");
                for pair in runs.windows(2) {
                    let error = (pair[1] - pair[0]).abs_diff(target().timing.interval);
                    assert!(
                        error <= SAMPLES_WAIT_MAX,
                        "{period:?} from {start:?}: {runs:?}"
                    );
                }
            }
        }
    }
}
