//! Compares placement policies in the job simulator. Seeds are fixed, so results are reproducible.

use peermon_placement::RankBy;
use peermon_sim::jobs::{Decay, Kind, Outcome, Policy, Scenario};

const CLAIMS: Policy = Policy::Ranked {
    by: RankBy::Both,
    claims: Some(Decay::Daemon),
    declares_needs: false,
    bids: true,
};

/// Runs 20 minutes of jobs at 30 % offered load on each of two 50-node clusters.
fn stream(policy: Policy) -> Outcome {
    let mut outcome = Outcome::default();
    for seed in 1..=2 {
        let scenario = Scenario {
            offered_load: 0.3,
            warm_up: 600.0,
            seconds: 1_200.0,
            ..Scenario::stream(50, seed)
        };
        outcome.merge(scenario.run(policy));
    }
    outcome
}

fn bursts(window: f64, policy: Policy) -> Outcome {
    let scenario = Scenario {
        warm_up: 600.0,
        seconds: 3_600.0,
        ..Scenario::bursts(50, 50, window, 5)
    };
    scenario.run(policy)
}

/// Asserts that the mean slowdown of `slow` is more than `factor` times that of `fast`.
#[track_caller]
fn assert_slower(kind: Option<Kind>, fast: &Outcome, slow: &Outcome, factor: f64) {
    let fast = fast.mean(kind);
    let slow = slow.mean(kind);
    assert!(
        slow > fast * factor,
        "{kind:?}: {slow:.3} is not {factor} times {fast:.3}"
    );
}

#[test]
fn ranking_beats_random_and_approaches_the_oracle() {
    let [oracle, claims, both, random] = [
        Policy::Oracle,
        CLAIMS,
        Policy::by(RankBy::Both),
        Policy::Random,
    ]
    .map(stream);
    assert!(oracle.completed.len() > 500 && oracle.completed.len() == random.completed.len());
    assert!(
        oracle.completed.iter().all(|d| d.slowdown > 0.999),
        "slowdown cannot be below 1"
    );

    assert_slower(None, &oracle, &claims, 1.0);
    // With Poisson arrivals, claims matter less than the random tie-break, but must do no harm.
    assert_slower(None, &claims, &both, 0.98);
    // The oracle is greedy, so the ranking can match it for a single kind of job.
    for kind in Kind::ALL {
        assert_slower(Some(kind), &oracle, &both, 0.99);
    }

    assert_slower(Some(Kind::Memory), &both, &random, 4.62);
    assert_slower(Some(Kind::Cpu), &both, &random, 2.0);
    assert_slower(Some(Kind::Parallel), &both, &random, 1.83);

    assert!(
        claims.mean(None) < 1.05 * oracle.mean(None),
        "{} {}",
        claims.mean(None),
        oracle.mean(None)
    );
}

#[test]
fn combined_ranking_beats_cpu_or_memory_alone() {
    let [both, cpu, mem] =
        [RankBy::Both, RankBy::Cpu, RankBy::Mem].map(|by| stream(Policy::by(by)));
    assert_slower(None, &both, &cpu, 1.3);
    assert_slower(None, &both, &mem, 1.3);
}

#[test]
#[ignore = "system: slow simulation"]
fn tie_breaks_and_claims_spread_bursts() {
    let assert_near_oracle = |kind, window, policy, limit: f64| {
        let actual = bursts(window, policy).mean(Some(kind));
        let ideal = bursts(window, Policy::Oracle).mean(Some(kind));
        assert!(
            actual < limit * ideal,
            "{kind:?} within {window} s: {actual:.3}, oracle {ideal:.3}"
        );
    };
    assert_near_oracle(Kind::Memory, 0.0, Policy::by(RankBy::Both), 1.1);
    assert_near_oracle(Kind::Cpu, 0.0, Policy::by(RankBy::Both), 1.1);
    assert_near_oracle(Kind::Memory, 2.0, CLAIMS, 1.05);
    assert_near_oracle(Kind::Cpu, 2.0, CLAIMS, 1.05);

    // Cover simultaneous arrivals, arrivals during bidding, and arrivals after most claims exist.
    for window in [0.0, 0.1, 2.0] {
        // For simultaneous arrivals the ratio is 2.5 without bids, and 1.12 with them (ten
        // clusters).
        assert_near_oracle(Kind::Parallel, window, CLAIMS, 1.15);
    }

    let [with, without] = [CLAIMS, Policy::by(RankBy::Both)].map(|c| bursts(2.0, c));
    assert_slower(Some(Kind::Parallel), &with, &without, 1.2);
    // CPU-bound bursts have almost no slowdown either way.
    assert_slower(Some(Kind::Cpu), &with, &without, 0.99);
}

#[test]
fn original_policy_beats_random_but_sends_simultaneous_jobs_to_the_same_machines() {
    let [original, random] = [Policy::Original, Policy::Random].map(stream);
    assert_slower(None, &original, &random, 1.5);

    let [claims, original] = [CLAIMS, Policy::Original].map(|policy| bursts(0.0, policy));
    assert_slower(Some(Kind::Parallel), &claims, &original, 1.5);
}

#[test]
fn runs_are_deterministic() {
    let run = |seed, policy| {
        Scenario {
            warm_up: 60.0,
            seconds: 300.0,
            ..Scenario::stream(50, seed)
        }
        .run(policy)
    };
    assert_eq!(run(7, CLAIMS), run(7, CLAIMS));
    assert_ne!(run(7, CLAIMS), run(8, CLAIMS));
}
