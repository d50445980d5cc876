//! Tests of the API that a daemon serves.

use super::*;

#[test]
fn daemons_form_cluster_and_serve_requests() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let c = cluster.start("c", &[&a]);

    for daemon in [&a, &b, &c] {
        for name in ["a", "b", "c"] {
            let n = wait_for(name, || {
                node(daemon, name)
                    .filter(|n| n.state == State::Alive && n.vitals.contains_key("cpu.busy"))
            });
            assert!(
                n.facts.contains_key("cpu.threads") && n.facts.contains_key("mem.total"),
                "{:?}",
                n.facts
            );
            assert!(n.age_seconds.expect("a row was received") < TIMEOUT.as_secs_f64());
        }

        let best = wait_for("three eligible nodes", || {
            let q = BestQuery {
                n: 10,
                explain: true,
                ..BestQuery::default()
            };
            let response = daemon.service().best(&q).expect("request succeeds");
            (response.best.len() == 3
                || response
                    .left_out
                    .iter()
                    .any(|l| l.reason.contains("system")))
            .then_some(response)
        });
        assert!(
            best.best
                .iter()
                .all(|n| n.address == "127.0.0.1" && n.score > 0.0),
            "{best:?}"
        );

        let status = wait_for("status", || {
            Some(daemon.service().status().expect("request succeeds"))
                .filter(|s| s.links.len() == 2)
        });
        assert_eq!(status.nodes["alive"], 3);
        assert_eq!(status.listen.len(), 1);
        assert!(status.resident_bytes.is_some() && !status.collectors.is_empty());
        assert!(
            status.counters["peermon.loop.iterations"] > 0
                && status.counters.contains_key("gossip.dropped.replayed")
        );
        daemon.service().ready().expect("ready");
        for name in [
            "up",
            "load.1",
            "cpu.threads",
            "peermon_loop_delay_seconds",
            "peermon_loop_iterations_total",
            "peermon_history_rows",
            "peermon_daemon_links",
        ] {
            wait_for(name, || daemon.latest(name));
        }
    }

    assert!(a.service().node("b").expect("entry exists").name == "b");
    assert!(matches!(
        a.service().node("missing"),
        Err(Error::NotFound(_))
    ));
    assert!(
        a.shared
            .registry
            .find("peermon_gossip_rx_bytes_total")
            .is_some()
    );
}

#[test]
fn collisions_are_counted_and_shown_for_a_while() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    a.service().report_collisions(2, "a.b");
    assert!(a.context().problems()["metrics"].contains("a.b"));
    let count = wait_for("the counter", || {
        a.latest("peermon_metrics_collisions_total")
    });
    assert_eq!(count, 2.0);

    let later = crate::process::clock::now() + Duration::from_mins(2);
    a.shared.collisions.expire(&a.context(), later);
    assert!(!a.context().problems().contains_key("metrics"));
}

#[test]
fn snapshot_is_updated_before_event_is_sent() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let events = a.service().events().expect("subscribe to events");
    let mut b = Some(cluster.start("b", &[&a]));

    let deadline = Instant::now() + TIMEOUT;
    let mut received = Vec::new();
    while received.last() != Some(&State::Down) {
        assert!(
            Instant::now() < deadline,
            "no down event for b; received {received:?}"
        );
        match events.next(Duration::from_millis(100)) {
            Next::Item(peermon_api::Event::Member { name, state, .. }) if name == "b" => {
                let found = node(&a, "b").expect("entry exists").state;
                let rank = |s| {
                    [State::Alive, State::Suspect, State::Down]
                        .iter()
                        .position(|candidate| *candidate == s)
                };
                assert!(
                    rank(found) >= rank(state),
                    "event has {state:?}, snapshot has {found:?}"
                );
                received.push(state);
                // Dropping a daemon simulates a crash.
                b = None;
            }
            _ => {}
        }
    }
    assert!(b.is_none() && received.len() >= 2, "{received:?}");
}

#[test]
fn announcements_propagate_and_expire() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let announce = |text: &str, seconds: f64| {
        b.call(&peermon_api::Announcement {
            topic: "dns.keeper".into(),
            text: text.into(),
            seconds,
        })
    };
    let texts = |daemon: &Daemon| {
        node(daemon, "b").map(|n| n.notices.into_iter().map(|n| n.text).collect::<Vec<_>>())
    };

    for text in ["one", "two", "three", "four"] {
        announce(text, 60.0).expect("announced");
    }
    assert_eq!(
        announce("five", 60.0)
            .expect_err("the limit is four")
            .status(),
        429
    );
    assert_eq!(announce("one", 60.0).expect("renewed").len(), 4);
    announce("two", 0.0).expect("withdraw notice");
    announce("three", 0.01).expect("shorten lease");
    wait_for("remaining notices", || {
        texts(&a).filter(|t| *t == ["four", "one"])
    });

    for (topic, text, seconds) in [
        ("", "x", 1.0),
        ("t", &*"x".repeat(81), 1.0),
        ("t", "a\nb", 1.0),
        ("t", "x", -1.0),
        ("t", "x", f64::NAN),
    ] {
        let invalid = peermon_api::Announcement {
            topic: topic.into(),
            text: text.into(),
            seconds,
        };
        assert_eq!(
            b.call(&invalid).expect_err("invalid input").status(),
            400,
            "{invalid:?}"
        );
    }
}

#[test]
fn series_returns_history() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let b = cluster.start("b", &[&a]);
    let query_series = |node: &[&str], metric: &[&str], seconds: f64, points: Option<usize>| {
        let query = SeriesQuery {
            node: node.iter().map(|n| (*n).to_string()).collect(),
            metric: metric.iter().map(|n| (*n).to_string()).collect(),
            seconds,
            points,
            aggregate: Aggregation::Last,
        };
        b.service().series(&query)
    };

    let both = wait_for("ten values of both nodes", || {
        let response =
            query_series(&[], &["mem.available", "cpu.busy"], 5.0, None).expect("request succeeds");
        let known = |v: &[Option<f64>]| v.iter().flatten().count();
        (response.series.len() == 4 && response.series.iter().all(|s| known(&s.values) >= 10))
            .then_some(response)
    });
    assert_eq!(
        (both.step_seconds, both.retention_seconds),
        (PERIOD.as_secs_f64(), 3600.0)
    );
    let order: Vec<_> = both
        .series
        .iter()
        .map(|s| (s.node.as_str(), s.metric.as_str(), s.values.len()))
        .collect();
    assert_eq!(
        order,
        [
            ("a", "mem.available", 20),
            ("a", "cpu.busy", 20),
            ("b", "mem.available", 20),
            ("b", "cpu.busy", 20)
        ]
    );

    // The latest point matches the snapshot to four significant digits.
    let shown = wait_for("the same value in both", || {
        let now = query_series(&["a"], &["mem.available"], 5.0, Some(1))
            .expect("request succeeds")
            .series[0]
            .values[0];
        let table = node(&b, "a").expect("entry exists").vitals["mem.available"];
        now.filter(|v| (v / table - 1.0).abs() < 1e-3)
    });
    assert!(shown > 0.0);
    assert!(counter(&b, "history.rows") >= 10 && counter(&b, "history.bytes") > 0);

    for (node, metric, seconds, points, expected) in [
        (&["z"][..], &["load.1"][..], 5.0, None, "z"),
        (&[], &[], 5.0, None, "specify a metric"),
        (
            &[],
            &["load.9"],
            5.0,
            None,
            "unknown vital \"load.9\"; available vitals: cpu.busy",
        ),
        (&[], &["load.1"], 3601.0, None, "sparklines.retention"),
        (&[], &["load.1"], f64::NAN, None, "time range must"),
        (&[], &["load.1"], 5.0, Some(51), "points must be"),
        (&[], &["load.1"; 3], 3600.0, Some(10_001), "points must be"),
    ] {
        let error = query_series(node, metric, seconds, points)
            .expect_err(expected)
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn health_lists_only_other_nodes_as_peers() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let _b = cluster.start("b", &[&a]);
    wait_for_state(&a, "b", State::Alive);

    let peers = a.report::<peermon_api::HealthResponse>().peers;
    assert_eq!(peers.iter().map(|p| &p.name).collect::<Vec<_>>(), ["b"]);
}

#[test]
fn events_carry_time_of_observation() {
    let cluster = TestCluster::new();
    let a = cluster.start("a", &[]);
    let events = a.service().events().expect("subscribe to events");
    let before = clock::unix_millis();
    let _b = cluster.start("b", &[&a]);
    wait_for_state(&a, "b", State::Alive);
    let after = clock::unix_millis();

    let time = wait_for("an event for b", || match events.next(PERIOD) {
        Next::Item(peermon_api::Event::Member { name, time_ms, .. }) if name == "b" => {
            Some(time_ms)
        }
        _ => None,
    });
    assert!((before..=after).contains(&time));
}
