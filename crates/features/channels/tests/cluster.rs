//! Channels between in-memory nodes, in virtual time.

use anyhow::{Context as _, Result};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use peermon_api::channels::*;
use peermon_api::query::{ReadWindow, WindowSeries};
use peermon_api::{Caller, Dispatch, Error, Role, Stream};
use peermon_channel::{LEASE, QUEUE_SAMPLES_MAX};
use peermon_model::Principal;
use peermon_model::memory::Pool;
use peermon_model::{Point, Value, float, vitals};
use peermon_runtime::testing::Cluster;
use peermon_runtime::{Context, SeriesSpec};
use std::time::Duration;
use tokio::time::{sleep, timeout};

fn cluster(count: usize) -> Cluster {
    Cluster::new(count, &[peermon_channels::FEATURE_IN_VIRTUAL_TIME])
}

fn user(name: &str) -> Caller {
    Caller {
        principal: Principal::User(name.into()),
        role: Role::User,
    }
}

fn watch() -> Watch {
    query("app.x")
}

fn query(text: &str) -> Watch {
    Watch {
        selector: vec![text.into()],
        ..Watch::default()
    }
}

fn samples(metric: &str, values: &[f64]) -> Push {
    let sample = |value: &f64| PushSample {
        metric: metric.into(),
        value: *value,
        ..PushSample::default()
    };
    Push {
        samples: values.iter().map(sample).collect(),
        ttl: None,
    }
}

async fn push(cx: &Context, values: &[f64]) -> Result<Pushed> {
    Ok(cx.call(&samples("app.x", values)).await?)
}

/// Collects items until the stream has been quiet for half a second.
async fn drain<T>(stream: &mut Stream<T>) -> Result<Vec<T>> {
    let mut items = Vec::new();
    while let Ok(item) = timeout(Duration::from_millis(500), stream.next()).await {
        items.push(item.context("the stream ended")??);
    }
    Ok(items)
}

async fn received(stream: &mut Stream<WatchUpdate>) -> Result<String> {
    let mut words = Vec::new();
    for WatchUpdate {
        notices, samples, ..
    } in drain(stream).await?
    {
        words.extend(notices.iter().map(|notice| format!("{:?}", notice.event)));
        words.extend(
            samples
                .iter()
                .map(|sample| format!("{}={}", sample.node, sample.value)),
        );
    }
    Ok(words.join(" "))
}

async fn served(cx: &Context) -> Result<usize> {
    let views = cx.call(&ListChannels {}).await?;
    Ok(views
        .iter()
        .filter(|view| view.scope == ChannelScope::Served)
        .count())
}

#[tokio::test(start_paused = true)]
async fn identical_watches_share_a_stream_until_one_changes() -> Result<()> {
    let cluster = cluster(2);
    let here = cluster.node(0);
    let source = cluster.node(1);
    push(&source, &[1.0]).await?;
    let mut first = here.subscribe(&watch()).await?;
    assert_eq!(received(&mut first).await?, "n1=1");
    let mut second = here.subscribe(&watch()).await?;
    assert_eq!(received(&mut second).await?, "n1=1");
    sleep(LEASE * 3).await;
    assert_eq!(served(&source).await?, 1);

    let change = ChangeWatch {
        id: 2,
        watch: query("app.x >= 5"),
    };
    assert!(matches!(
        here.call_as(user("ann"), &change).await,
        Err(Error::Forbidden(_))
    ));
    here.call(&change).await?;
    assert_eq!(received(&mut second).await?, "Changed");
    push(&source, &[2.0, 7.0]).await?;
    assert_eq!(received(&mut first).await?, "n1=2 n1=7");
    assert_eq!(received(&mut second).await?, "n1=7");

    drop((first, second));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(served(&source).await?, 0);
    assert!(source.bus.demands().borrow().is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_are_included_and_gaps_are_marked() -> Result<()> {
    let cluster = cluster(1);
    let mut stream = cluster
        .node(0)
        .subscribe(&Watch {
            nodes: Some("up".into()),
            ..watch()
        })
        .await?;
    sleep(LEASE).await;
    push(&cluster.add(""), &[1.0]).await?;
    assert_eq!(received(&mut stream).await?, "NoMatch n1=1");

    cluster.partition(&[1]);
    assert_eq!(received(&mut stream).await?, "Unavailable");
    push(&cluster.node(1), &[2.0, 3.0]).await?;
    sleep(LEASE * 2).await;
    cluster.partition(&[]);
    assert_eq!(received(&mut stream).await?, "Gap n1=3");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn misspelled_nodes_and_query_inputs_are_reported() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    push(&cx, &[1.0]).await?;
    for (nodes, text, expected) in [
        ("n0,typo", "app.x > 0", Some("no node is named typo yet")),
        (
            "n0",
            "app.x and app.typo > 0",
            Some("no samples of app.typo yet"),
        ),
        ("n0", "sum(app.typo)", Some("no samples of app.typo yet")),
        ("n0", "app.x > 5", None),
        ("n0", "app.x or app.typo", None),
        ("n0", "sum(app.x) > 5", None),
    ] {
        let request = Watch {
            nodes: Some(nodes.into()),
            ..query(text)
        };
        let mut stream = cx.subscribe(&request).await?;
        sleep(LEASE).await;
        let updates = drain(&mut stream).await?;
        let notice = updates.iter().flat_map(|update| &update.notices).next();
        let problem = notice.and_then(|notice| notice.message.split(',').next());
        assert_eq!(problem, expected, "{text}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn stalled_client_loses_only_its_own_samples() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    push(&cx, &[0.0]).await?;
    let mut stalled = cx.subscribe(&watch()).await?;
    let mut reading = cx.subscribe(&watch()).await?;
    drain(&mut reading).await?;

    let batch = vec![cx.bus.latest(|_| true).remove(0); QUEUE_SAMPLES_MAX / 2];
    for _ in 0..2 {
        cx.bus.publish(batch.clone());
        let updates = drain(&mut reading).await?;
        assert_eq!(
            updates.iter().flat_map(|update| &update.samples).count(),
            batch.len()
        );
    }

    let notice = &stalled.next().await.context("an update")??.notices[0];
    assert_eq!(
        (notice.event, notice.amount),
        (WatchEvent::Dropped, Some(1.0))
    );
    assert_eq!(cx.counters()["channel.dropped.slow_client"], 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sum_groups_by_node_label_and_reports_failed_nodes() -> Result<()> {
    let cluster = cluster(3);
    for (index, rack, value) in [(0, "a", 1.0), (1, "b", 2.0), (2, "b", 4.0)] {
        cluster.edit_record(index, |record| {
            record
                .facts
                .put("label.{}", Some("rack"), Value::text(rack));
        });
        push(&cluster.node(index), &[value]).await?;
    }
    let request = query("sum by (rack) (app.x)");
    let mut stream = cluster.node(0).subscribe(&request).await?;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(received(&mut stream).await?, "*=1 *=6");

    cluster.crash(2);
    sleep(Duration::from_millis(700)).await;
    assert_eq!(received(&mut stream).await?, "Unavailable *=1 *=2");

    let mut in_rack = cluster.node(0).subscribe(&query("app.x{rack='a'}")).await?;
    assert_eq!(received(&mut in_rack).await?, "Unavailable n0=1");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn series_that_is_sent_to_two_nodes_counts_once_or_the_sum_fails() -> Result<()> {
    let cluster = cluster(2);
    let write = |node: usize, instance: &str, value: f64| -> Result<()> {
        let spec = SeriesSpec {
            key: peermon_model::SeriesKey::new(instance, "app.x").with_label("job", "app"),
            unit: peermon_model::Unit::None,
            kind: peermon_model::Kind::Gauge,
            has_own_time: false,
            help: "Sent.".into(),
            ttl: Duration::from_mins(5),
        };
        let bus = cluster.node(node).bus;
        let producer = Principal::remote_writer(&user("prometheus").principal);
        bus.publish(vec![Point {
            series: bus.register(&producer, spec)?,
            time: peermon_runtime::now(),
            value,
        }]);
        Ok(())
    };
    for node in [0, 1] {
        write(node, "a", 1.0)?;
        write(node, "b", 2.0)?;
    }
    let mut stream = cluster.node(0).subscribe(&query("sum(app.x)")).await?;
    let mut latest = async || -> Result<String> {
        sleep(Duration::from_millis(2100)).await;
        received(&mut stream).await
    };
    assert!(latest().await?.split(' ').all(|word| word == "*=3"));

    write(1, "a", 5.0)?;
    assert!(latest().await?.ends_with("*=7"));
    write(0, "c", 10.0)?;
    write(1, "d", 20.0)?;
    assert!(latest().await?.contains("Unavailable"));
    write(1, "c", 10.0)?;
    assert!(latest().await?.ends_with("*=37"));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sum_waits_for_a_source_that_is_filling_its_window() -> Result<()> {
    let cluster = cluster(2);
    let slow = cluster.node(1);
    push(&cluster.node(0), &[1.0]).await?;
    push(&slow, &[2.0]).await?;
    slow.router
        .peer_subscribe(&slow, |cx, _, read: ReadWindow| async move {
            let stored = WindowSeries {
                producer: None,
                series: cx.bus.latest(|_| true).remove(0).series,
                samples: vec![(read.end - 60_000, 20.0)],
                rollups: Vec::new(),
            };
            let late = sleep(Duration::from_secs(5)).map(|()| Ok(stored));
            Ok(late.into_stream().boxed())
        });

    let request = query("sum(max_over_time(app.x[1h]))");
    let mut stream = cluster.node(0).subscribe(&request).await?;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(received(&mut stream).await?, "");
    sleep(Duration::from_millis(700)).await;
    assert_eq!(received(&mut stream).await?, "*=21");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unreadable_history_is_reported() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    push(&cx, &[1.0]).await?;
    cx.router.peer_subscribe(&cx, |_, _, _: ReadWindow| async {
        Err(Error::Unavailable("the disk has failed".into()))
    });
    let mut stream = cx.subscribe(&query("max_over_time(app.x[1h])")).await?;
    assert_eq!(received(&mut stream).await?, "Gap n0=1");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn series_that_leave_a_result_are_listed_as_ended() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    let mut stream = cx.subscribe(&query("app.x > 5")).await?;
    drain(&mut stream).await?;
    for (values, ended) in [(&[9.0, 1.0, 9.0][..], 0), (&[1.0], 1)] {
        push(&cx, values).await?;
        let updates = drain(&mut stream).await?;
        assert_eq!(updates.last().context("an update")?.ended.len(), ended);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn condition_on_a_sum_needs_the_data_of_every_node() -> Result<()> {
    let cluster = cluster(2);
    push(&cluster.node(0), &[1.0]).await?;
    push(&cluster.node(1), &[9.0]).await?;
    let subscribe = async |nodes: &str| {
        let request = Wait {
            expr: "sum(app.x) < 5".into(),
            nodes: Some(nodes.into()),
            all: true,
            ..Wait::default()
        };
        cluster.node(0).subscribe(&request).await
    };
    let states = async |stream: &mut Stream<WaitUpdate>| {
        let updates = stream.take_until(sleep(LEASE)).map_ok(|update| update.met);
        let mut states: Vec<bool> = updates.try_collect().await?;
        states.dedup();
        anyhow::Ok(states)
    };
    assert_eq!(states(&mut subscribe("n0,typo").await?).await?, [false]);

    let mut stream = subscribe("all").await?;
    assert_eq!(states(&mut stream).await?, [false]);
    push(&cluster.node(1), &[2.0]).await?;
    assert_eq!(states(&mut stream).await?, [true]);
    cluster.crash(1);
    assert_eq!(states(&mut stream).await?.last(), Some(&false));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn wait_for_all_needs_every_node_at_once() -> Result<()> {
    let cluster = cluster(3);
    let request = Wait {
        expr: "app.x > 5".into(),
        nodes: Some("n[1-2]".into()),
        all: true,
        ..Wait::default()
    };
    let mut stream = cluster.node(0).subscribe(&request).await?;
    let mut was_met =
        async || anyhow::Ok(drain(&mut stream).await?.iter().any(|update| update.met));

    push(&cluster.node(1), &[9.0]).await?;
    assert!(!was_met().await?);
    push(&cluster.node(2), &[9.0, 1.0]).await?;
    assert!(was_met().await?, "a brief change counts");

    cluster.crash(1);
    assert!(!was_met().await?);
    push(&cluster.node(2), &[9.0]).await?;
    assert!(!was_met().await?, "a failed node does not count");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn subscribers_follow_a_cluster_wide_channel() -> Result<()> {
    let cluster = cluster(2);
    let admin = cluster.node(0);
    let name = || "hot".to_string();
    admin
        .call(&CreateChannel {
            name: name(),
            watch: query("app.x >= 5"),
        })
        .await?;
    push(&admin, &[1.0]).await?;
    let mut stream = cluster
        .restart(1)
        .subscribe(&Watch {
            channel: Some(name()),
            ..Watch::default()
        })
        .await?;
    assert_eq!(received(&mut stream).await?, "");

    admin
        .call(&SetChannel {
            name: name(),
            watch: watch(),
            expected: None,
        })
        .await?;
    assert_eq!(received(&mut stream).await?, "Changed n0=1");

    admin.call(&DeleteChannel { name: name() }).await?;
    assert!(
        received(&mut stream)
            .await
            .is_err_and(|error| error.to_string().contains("deleted"))
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn users_own_their_channels() -> Result<()> {
    let cluster = cluster(2);
    let cx = cluster.node(0);
    cx.call_as(
        user("ann"),
        &CreateChannel {
            name: "mine".into(),
            watch: watch(),
        },
    )
    .await?;
    assert_eq!(cluster.node(1).call(&ListChannels {}).await?, []);
    let delete = DeleteChannel {
        name: "mine".into(),
    };
    assert!(matches!(
        cx.call_as(user("bob"), &delete).await,
        Err(Error::Forbidden(_))
    ));
    cx.call_as(user("ann"), &delete).await?;
    Ok(())
}

/// Lists the series whose names match, with their values.
async fn listed(cx: &Context, pattern: &str) -> Result<Vec<String>> {
    let request = ListMetrics {
        pattern: Some(pattern.into()),
        ..ListMetrics::default()
    };
    let describe = |MetricSeries { sample, .. }| {
        format!("{} {:?} {}", sample.metric, sample.labels, sample.value)
    };
    let series = cx.call(&request).await?.series;
    Ok(series.into_iter().map(describe).collect())
}

#[tokio::test(start_paused = true)]
async fn pushes_keep_their_names_and_only_the_daemon_sets_pushed_by() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    let mut request = samples("größe:m² x", &[f64::INFINITY]);
    request.samples[0].labels = [("a.b", "1"), ("pushed_by", "root")]
        .map(|(name, value)| (name.into(), value.into()))
        .into();
    cx.call(&request).await?;
    cx.call_as(user("ann"), &request).await?;
    assert_eq!(
        listed(&cx, "m² ").await?,
        [
            r#"größe:m² x {"a.b": "1", "exported_pushed_by": "root"} inf"#,
            r#"größe:m² x {"a.b": "1", "exported_pushed_by": "root", "pushed_by": "ann"} inf"#,
        ]
    );

    for metric in ["up", "source.up", "cpu.busy", "peermon_problems"] {
        let result = cx.call(&samples(metric, &[1.0])).await;
        assert!(matches!(result, Err(Error::Conflict(_))), "{metric}");
    }
    for request in [samples("", &[1.0]), samples("app.x", &[float::STALE])] {
        assert!(matches!(cx.call(&request).await, Err(Error::BadRequest(_))));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn watch_shows_special_values_but_not_the_end_of_a_series() -> Result<()> {
    let cluster = cluster(2);
    let source = cluster.node(1);
    let mut stream = cluster.node(0).subscribe(&watch()).await?;
    drain(&mut stream).await?;
    push(&source, &[f64::NAN, f64::NEG_INFINITY]).await?;
    let series = source.bus.latest(|_| true).remove(0).series;
    source
        .bus
        .publish(vec![Point::end(series, peermon_runtime::now())]);
    assert_eq!(received(&mut stream).await?, "n1=NaN n1=-inf");

    let mut later = cluster.node(0).subscribe(&watch()).await?;
    assert_eq!(received(&mut later).await?, "");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn vitals_are_listed_by_either_name() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    let host = Principal::Host;
    let metric = &vitals::find("cpu.busy").context("a vital")?.metric;
    let series = cx
        .bus
        .register(&host, SeriesSpec::of(metric, "n0", &[], LEASE))?;
    cx.bus.publish(vec![Point {
        series,
        time: peermon_runtime::now(),
        value: 0.5,
    }]);
    for pattern in ["cpu.bu", "cpu.*", "busy_ratio"] {
        let list = listed(&cx, pattern).await?;
        assert_eq!(list, ["peermon_cpu_busy_ratio {} 0.5"], "{pattern}");
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn windows_of_one_user_cannot_take_the_memory_of_another() -> Result<()> {
    let cluster = cluster(2);
    let source = cluster.node(1);
    let labelled = |index: u32| PushSample {
        metric: "app.x".into(),
        labels: [("a".into(), format!("{index:0500}"))].into(),
        ..PushSample::default()
    };
    let samples = (0..5000).map(labelled).collect();
    source.call(&Push { samples, ttl: None }).await?;

    let here = cluster.node(0);
    let mut refused = 0;
    let mut streams = Vec::new();
    for window in 1000..1008 {
        let query = format!("selector=avg_over_time(app.x[{window}s])");
        let reply = here.router.dispatch(
            user("ann"),
            peermon_api::Method::Query,
            "watch",
            query.into(),
        );
        let mut stream = reply.await?;
        let updates = String::from_utf8(drain(&mut stream).await?.concat())?;
        refused += usize::from(updates.contains("memory limit"));
        streams.push(stream);
    }
    assert!((1..8).contains(&refused), "{refused}");
    assert!(source.memory.usage(Pool::Requests).used <= 32 << 20);

    let mut other = here.subscribe(&watch()).await?;
    let updates = drain(&mut other).await?;
    assert_eq!(updates.iter().flat_map(|u| &u.samples).count(), 5000);

    drop((streams, other));
    sleep(LEASE * 2).await;
    assert_eq!(
        [
            here.memory.usage(Pool::Requests).used,
            source.memory.usage(Pool::Requests).used
        ],
        [0, 0]
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn queues_of_stalled_clients_stay_within_their_share() -> Result<()> {
    let cluster = cluster(1);
    let cx = cluster.node(0);
    push(&cx, &[0.0]).await?;
    let mut stalled = Vec::new();
    for _ in 0..30 {
        stalled.push(cx.subscribe(&watch()).await?);
    }
    sleep(Duration::from_secs(1)).await;

    let point = cx.bus.latest(|_| true).remove(0);
    cx.bus.publish(vec![point; QUEUE_SAMPLES_MAX / 2]);
    sleep(Duration::from_secs(1)).await;
    assert!(cx.memory.usage(Pool::Requests).used <= 32 << 20);
    assert!(cx.counters()["channel.dropped.slow_client"] > 0);
    Ok(())
}
