//! SQL, and the limits that keep one caller from delaying the others.

use super::{
    Assignments, Progress, ReadTiers, TestResult, ago, one_sample, publish, query, register,
    serve_empty_catalogue, statement, values, wait_for_copy,
};
use peermon_api::query::{LabelListing, ListLabels};
use peermon_api::{Call, Caller, Error, Role, Route, Stream};
use peermon_history::FEATURE;
use peermon_history::api::SqlQuery;
use peermon_model::Principal;
use peermon_model::memory::Pool;
use peermon_model::{NodeId, Series};
use peermon_runtime::testing::{Cluster, eventually};
use peermon_runtime::{Context, Feature};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const ANONYMOUS: Caller = Caller {
    principal: Principal::ANONYMOUS,
    role: Role::Viewer,
};

#[tokio::test]
async fn one_caller_cannot_hold_all_sql_slots() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    let endless = SqlQuery {
        timeout: Some(2.0),
        ..statement("WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM n")
    };
    let backlog = [(); 12].map(|()| Box::pin(cx.call_as(ANONYMOUS, &endless)));
    let mut backlog = futures_util::stream::FuturesUnordered::from_iter(backlog);

    let quick = statement("SELECT 1");
    tokio::select! {
        biased;
        _ = futures_util::StreamExt::next(&mut backlog) => panic!("the statement waited for a slot"),
        result = cx.call(&quick) => assert_eq!(result?.rows, [[json!(1)]]),
    }
    Ok(())
}

#[tokio::test]
async fn sql_reads_as_much_as_it_needs_and_stops_when_it_is_cancelled() -> TestResult {
    /// Sends samples without end. Each open stream holds a reference to the series.
    async fn endless(
        series: Arc<Series>,
        _: NodeId,
        _: Assignments,
    ) -> Result<Stream<Progress>, Error> {
        let items = futures_util::stream::unfold(0, move |time| {
            let series = Arc::clone(&series);
            async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                Some((Ok(one_sample(series, time, 1.0)), time + 1))
            }
        });
        Ok(Box::pin(items))
    }

    fn start(cx: &Context) {
        if cx.host.name() == "n0" {
            (FEATURE.start)(cx);
        }
    }

    let cluster = Cluster::new(2, &[Feature { start, ..FEATURE }]);
    let cx = cluster.node(0);
    let series = register(&cluster.node(1), "app_x");
    cluster.node(1).router.peer_subscribe(&series, endless);
    serve_empty_catalogue(&cluster.node(1));
    let references = Arc::strong_count(&series);
    let is_reading = || Arc::strong_count(&series) > references;
    let stopped = async || {
        let check =
            async || (!is_reading() && cx.memory.usage(Pool::Requests).used == 0).then_some(());
        // The statements' own time limit is longer.
        let wait = tokio::time::timeout(Duration::from_secs(30), eventually("the end", check));
        wait.await.expect("the statement stops");
    };
    let patient = |sql| SqlQuery {
        timeout: Some(50.0),
        ..statement(sql)
    };

    let result = cx.call(&patient("SELECT * FROM samples LIMIT 5")).await?;
    assert_eq!(result.rows.len(), 5);
    stopped().await;

    for sql in [
        "SELECT count(*) FROM samples",
        "WITH n AS (SELECT 1 UNION ALL SELECT 1 FROM n) SELECT count(*) FROM samples CROSS JOIN n",
    ] {
        let request = patient(sql);
        tokio::select! {
            result = cx.call(&request) => panic!("{result:?}"),
            () = eventually("the read", async || is_reading().then_some(())) => {}
        }
        stopped().await;
    }
    Ok(())
}

#[tokio::test]
async fn unread_stream_holds_one_page_and_delays_nobody() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    for index in 0..10 {
        let name = format!("app_x index={index}");
        publish(&cx, &name, ago(20_000), &vec![1.0; 10_000]).await;
    }
    let request = ReadTiers::of_copies("app_x");
    let mut items = cx.peer_subscribe(cx.host.id(), &request).await?;
    futures_util::StreamExt::next(&mut items)
        .await
        .transpose()?;
    let series_bytes = 10_000 * size_of::<(i64, f64)>();
    assert!((1..4).contains(&(cx.memory.usage(Pool::Requests).used / series_bytes)));

    publish(&cx, "app_y", ago(10), &[2.0]).await;
    assert_eq!(values(&cx.call(&query("app_y")).await?), [2.0]);
    drop(items);
    let is_free = async || (cx.memory.usage(Pool::Requests).used == 0).then_some(());
    eventually("the memory", is_free).await;
    Ok(())
}

#[tokio::test]
async fn sql_counts_a_sample_once_although_two_replicas_have_it() {
    let cluster = Cluster::new(3, &[FEATURE]);
    publish(&cluster.node(0), "cpu.busy", ago(6000), &vec![0.5; 5000]).await;
    let count = statement("SELECT sum(count) FROM samples WHERE metric = 'cpu.busy'");
    for holder in [1, 2] {
        let rows = eventually("the holder's own replica", async || {
            wait_for_copy(&cluster, 5000).await;
            let result = cluster.node(holder).call(&count).await.ok()?;
            (result.unanswered.first()?.covered_by == [format!("n{holder}")]).then_some(result.rows)
        })
        .await;
        assert_eq!(rows, [[json!(5000)]]);
    }
}

#[tokio::test]
async fn memory_limit_falls_on_the_caller_that_reached_it() -> TestResult {
    let cluster = Cluster::new(1, &[FEATURE]);
    let cx = cluster.node(0);
    publish(&cx, "app.x", ago(30_000), &vec![1.0; 30_000]).await;
    let mut held = cx.memory.for_request(&ANONYMOUS.principal);
    held.grow(31 << 20)?;

    let sum = statement("SELECT sum(value) FROM samples WHERE metric = 'app.x'");
    let range_error = cx.call_as(ANONYMOUS, &query("app.x")).await.err();
    // A statement holds only a few parts of a series at a time.
    eventually("the end of that read", async || held.grow(700 << 10).ok()).await;
    let sql_error = cx.call_as(ANONYMOUS, &sum).await.err();
    for error in [range_error, sql_error] {
        assert!(error.is_some_and(|error| error.to_string().contains("memory limit")));
    }
    // A read of samples tries shorter ranges before it gives up.
    assert!(cx.counters()["query.refused.memory"] >= 2);

    assert_eq!(values(&cx.call(&query("app.x")).await?).len(), 30_000);
    assert_eq!(cx.call(&sum).await?.rows, [[json!(30_000.0)]]);
    Ok(())
}

#[tokio::test]
async fn list_of_labels_is_cut_only_at_a_limit_that_the_caller_has_set() -> TestResult {
    const ENTRIES_MAX: u32 = 50_000;

    /// Stands for the request with which a listing reads one store.
    #[derive(serde::Serialize, serde::Deserialize)]
    struct ListNode {
        label: String,
    }

    #[derive(serde::Serialize, serde::Deserialize)]
    enum Entry {
        Text(String),
    }

    impl Call for ListNode {
        type Response = Vec<(Entry, Option<()>)>;
        const ROUTE: Route = Route::peer_binary("history/labels");
    }

    async fn list((): (), _: NodeId, request: ListNode) -> Result<Vec<(Entry, Option<()>)>, Error> {
        let count = ENTRIES_MAX + u32::from(request.label == "too_many");
        let entry = |number| (Entry::Text(format!("{number:05}")), None);
        Ok((0..count).map(entry).collect())
    }

    fn start(cx: &Context) {
        if cx.host.name() == "n0" {
            (FEATURE.start)(cx);
        }
    }

    let cluster = Cluster::new(2, &[Feature { start, ..FEATURE }]);
    cluster.node(1).router.peer_call(&(), list);
    let cx = cluster.node(0);
    let request = |label: &str, limit| ListLabels {
        list: LabelListing::Values,
        label: label.into(),
        limit,
        ..ListLabels::default()
    };

    for limit in [None, Some(0), Some(ENTRIES_MAX + 1)] {
        let result = cx.call(&request("too_many", limit)).await.map(drop);
        let is_refused = matches!(&result, Err(Error::BadRequest(text)) if text.contains("50000"));
        assert!(is_refused, "{limit:?}: {result:?}");
    }
    for (label, limit, warnings) in [("enough", None, 0), ("too_many", Some(ENTRIES_MAX), 1)] {
        let found = cx.call(&request(label, limit)).await?;
        assert_eq!(found.values.len(), ENTRIES_MAX as usize);
        assert_eq!(found.warnings.len(), warnings, "{:?}", found.warnings);
    }
    Ok(())
}
