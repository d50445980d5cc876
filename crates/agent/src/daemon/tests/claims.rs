//! Tests of claims and placement.

use super::*;

#[test]
fn claims_propagate_until_cancelled_or_expired() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let c = cluster.start("c", &[&a]);
    for daemon in [&a, &b, &c] {
        ["a", "b", "c"]
            .iter()
            .for_each(|n| drop(wait_for_state(daemon, n, State::Alive)));
    }
    let request = |node: &str, seconds: f64| ClaimRequest {
        node: Some(node.into()),
        claim: ClaimTerms {
            cpus: Some(2.0),
            seconds: Some(seconds),
            ..ClaimTerms::default()
        },
        ..ClaimRequest::default()
    };
    let claims = |daemon: &Daemon| daemon.service().claims().expect("request succeeds");
    let wait_for_claims = |daemon: &Daemon, n: usize| {
        wait_for("expected number of claims", || {
            Some(claims(daemon)).filter(|c| c.len() == n)
        })
    };

    let created = a.call(&request("c", 300.0)).expect("create claim");
    assert_eq!(
        (
            created.node.as_str(),
            created.by.as_deref(),
            created.own,
            created.cpus
        ),
        ("c", Some("a"), true, 2.0)
    );
    // The claim is visible immediately on the daemon that created it.
    assert_eq!(claims(&a).len(), 1);
    for daemon in [&b, &c] {
        let remote = wait_for_claims(daemon, 1).remove(0);
        assert_eq!(
            (remote.node.as_str(), remote.by.as_deref(), remote.own),
            ("c", Some("a"), false)
        );
        assert!(
            remote.age_seconds < 10.0 && (280.0..=300.0).contains(&remote.left_seconds),
            "{remote:?}"
        );
    }

    // Only the owner can cancel or renew a claim.
    assert_eq!(
        b.call(&peermon_api::CancelClaim {
            number: created.number
        })
        .expect_err("not the owner")
        .status(),
        404
    );
    let renewal = |seconds: f64| ClaimRequest {
        number: Some(created.number),
        claim: ClaimTerms {
            seconds: Some(seconds),
            ..ClaimTerms::default()
        },
        ..ClaimRequest::default()
    };
    assert_eq!(
        b.call(&renewal(10.0)).expect_err("not the owner").status(),
        404
    );
    assert_eq!(a.call(&renewal(500.0)).expect("renewed").cpus, 2.0);
    wait_for("renewal to reach b", || {
        claims(&b)
            .first()
            .filter(|c| c.left_seconds > 400.0)
            .map(drop)
    });

    assert_eq!(
        a.call(&peermon_api::CancelClaim {
            number: created.number
        })
        .expect("cancelled")
        .node,
        "c"
    );
    assert_eq!(claims(&a).len(), 0);
    wait_for_claims(&b, 0);

    // A claim that is not cancelled expires.
    b.call(&request("a", 1.0)).expect("create claim");
    wait_for_claims(&c, 1);
    wait_for_claims(&c, 0);

    for (invalid, status) in [
        (request("missing", 5.0), 404),
        (request("c", 0.0), 400),
        (request("c", 1e9), 400),
        (ClaimRequest::default(), 400),
        (
            ClaimRequest {
                node: Some("c".into()),
                ..renewal(5.0)
            },
            400,
        ),
        (
            ClaimRequest {
                claim: ClaimTerms {
                    cpus: Some(-1.0),
                    ..ClaimTerms::default()
                },
                ..request("c", 5.0)
            },
            400,
        ),
    ] {
        assert_eq!(
            a.call(&invalid).expect_err("invalid input").status(),
            status,
            "{invalid:?}"
        );
    }
}

#[test]
fn concurrent_placements_choose_different_nodes() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let _b = cluster.start("b", &[&a]);
    let _c = cluster.start("c", &[&a]);
    wait_for("all nodes eligible", || {
        let query = BestQuery {
            n: 3,
            ..BestQuery::default()
        };
        Some(a.service().best(&query).expect("request succeeds").best).filter(|b| b.len() == 3)
    });

    // All three daemons report the same host. A huge claim outweighs its actual load.
    let choose = || {
        let request = ChooseRequest {
            claim: ClaimTerms {
                cpus: Some(500.0),
                ..ClaimTerms::default()
            },
            ..ChooseRequest::default()
        };
        let response = a.call(&request).expect("placement succeeds");
        assert_eq!((response.best.len(), response.claims.len()), (1, 1));
        assert_eq!(response.claims[0].node, response.best[0].name);
        response.best[0].name.clone()
    };
    let mut chosen: Vec<String> = std::thread::scope(|s| {
        let threads: Vec<_> = (0..3).map(|_| s.spawn(choose)).collect();
        threads
            .into_iter()
            .map(|t| t.join().expect("join thread"))
            .collect()
    });
    chosen.sort();
    assert_eq!(chosen, ["a", "b", "c"]);

    let explained = a
        .service()
        .best(&BestQuery {
            n: 3,
            explain: true,
            ..BestQuery::default()
        })
        .expect("request succeeds");
    let mentions_claims = |reasons: &[String]| {
        reasons
            .iter()
            .any(|r| r.contains("reserved by claims") && r.contains("CPU"))
    };
    assert!(
        explained.best.iter().all(|b| mentions_claims(&b.reasons)),
        "{explained:?}"
    );

    // `max_nodes` limits how many of the results are claimed.
    let limited = ChooseRequest {
        query: BestQuery {
            n: 3,
            ..BestQuery::default()
        },
        max_nodes: Some(2),
        ..ChooseRequest::default()
    };
    let response = a.call(&limited).expect("placement succeeds");
    assert_eq!((response.best.len(), response.claims.len()), (3, 2));

    // An empty result is not an error and creates no claims.
    let unsatisfiable = ChooseRequest {
        query: BestQuery {
            cpus: Some(1_000_000),
            ..BestQuery::default()
        },
        ..ChooseRequest::default()
    };
    assert_eq!(a.call(&unsatisfiable).expect("request succeeds").best, []);
    assert_eq!(a.service().claims().expect("request succeeds").len(), 5);
}

#[test]
fn concurrent_placements_across_daemons_spread_out() {
    const ROUNDS: usize = 3;
    let cluster = TestCluster::new();
    let first = cluster.start("a", &[]);
    let mut daemons: Vec<Daemon> = ["b", "c", "d", "e"]
        .iter()
        .map(|n| cluster.start(n, &[&first]))
        .collect();
    daemons.push(first);
    for daemon in &daemons {
        wait_for("all nodes eligible", || {
            let query = BestQuery {
                n: 5,
                ..BestQuery::default()
            };
            Some(
                daemon
                    .service()
                    .best(&query)
                    .expect("request succeeds")
                    .best,
            )
            .filter(|b| b.len() == 5)
        });
    }

    let mut used = 0;
    for _ in 0..ROUNDS {
        let start = std::sync::Barrier::new(daemons.len());
        let choose = |daemon: &Daemon| {
            let terms = ClaimTerms {
                cpus: Some(500.0),
                ..ClaimTerms::default()
            };
            start.wait();
            daemon
                .call(&ChooseRequest {
                    claim: terms,
                    ..ChooseRequest::default()
                })
                .expect("placement succeeds")
        };
        let responses: Vec<_> = std::thread::scope(|s| {
            let threads: Vec<_> = daemons
                .iter()
                .map(|daemon| s.spawn(|| choose(daemon)))
                .collect();
            threads
                .into_iter()
                .map(|t| t.join().expect("join thread"))
                .collect()
        });

        let nodes: std::collections::BTreeSet<_> =
            responses.iter().map(|a| a.best[0].name.clone()).collect();
        used += nodes.len();
        for (daemon, response) in daemons.iter().zip(&responses) {
            assert_eq!((response.claims.len(), response.claims[0].own), (1, true));
            assert!(
                response.claims[0].left_seconds > 50.0,
                "the bid should have become a claim: {response:?}"
            );
            daemon
                .call(&peermon_api::CancelClaim {
                    number: response.claims[0].number,
                })
                .expect("cancelled");
        }
        for daemon in &daemons {
            wait_for("no claims", || {
                Some(()).filter(|()| {
                    daemon
                        .service()
                        .claims()
                        .expect("request succeeds")
                        .is_empty()
                })
            });
        }
    }

    // If all bids arrive in time, the total is 15. Random choices would average about 10.
    assert!(
        used >= 13,
        "{used} nodes of {} were used",
        ROUNDS * daemons.len()
    );
}
