use super::*;
use peermon_runtime::testing::Cluster;
use serde_json::{Value, json};

fn dashboard(description: &str) -> Dashboard {
    let json = json!({"title": "Web", "description": description, "rows": [
        {"panels": [{"title": "Load", "queries": [{"expr": "node_load1"}]}]}
    ]});
    serde_json::from_value(json).expect("a dashboard")
}

/// Returns text that compresses to about half of `bytes`.
fn noise(bytes: usize) -> String {
    let mut state = 1_u64;
    let mut text = String::new();
    while text.len() < bytes {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        text += &format!("{:08x}", state >> 32);
    }
    text
}

async fn store(
    cx: &Context,
    name: &str,
    dashboard: Dashboard,
    replaces: Option<&str>,
) -> Result<DashboardSummary, Error> {
    let request = SaveDashboard {
        name: name.into(),
        dashboard,
        replaces: replaces.map(String::from),
    };
    save((cx.clone(), Arc::default()), Caller::DAEMON, request).await
}

#[tokio::test]
async fn saved_dashboard_outlives_its_node_and_refuses_stale_edits() -> Result<(), Error> {
    let cluster = Cluster::new(2, &[]);
    let first = store(&cluster.node(0), "web", dashboard("one"), Some("")).await?;
    cluster.crash(0);

    let cx = cluster.node(1);
    let request = GetDashboard { name: "web".into() };
    let saved = get(cx.clone(), Caller::DAEMON, request).await?;
    assert_eq!(saved.dashboard, dashboard("one"));
    assert_eq!(saved.summary.author, first.author);

    store(&cx, "web", dashboard("two"), Some(&first.revision)).await?;
    for stale in ["", &first.revision] {
        let result = store(&cx, "web", dashboard("three"), Some(stale)).await;
        assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
    }
    let result = store(&cx, "../web", dashboard(""), None).await;
    assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    Ok(())
}

#[tokio::test]
async fn dashboards_stay_within_their_space() -> Result<(), Error> {
    let cluster = Cluster::new(1, &[]);
    let cx = cluster.node(0);
    for huge in [noise(120_000), " ".repeat(600_000)] {
        let result = store(&cx, "huge", dashboard(&huge), None).await;
        assert!(matches!(result, Err(Error::BadRequest(_))), "{result:?}");
    }

    let large = dashboard(&noise(70_000));
    let mut results = Vec::new();
    for index in 0..16 {
        results.push(store(&cx, &format!("d{index}"), large.clone(), None).await);
    }
    assert!(matches!(results.last(), Some(Err(Error::TooMany(_)))));
    assert!(summaries(&cx).iter().map(|s| s.bytes).sum::<usize>() <= TOTAL_BYTES_MAX);

    store(&cx, "d1", large.clone(), None).await?;
    remove(
        cx.clone(),
        Caller::DAEMON,
        RemoveDashboard { name: "d0".into() },
    )
    .await?;
    store(&cx, "another", large, None).await?;
    Ok(())
}

#[test]
fn stored_dashboard_is_checked_when_it_is_read() {
    let mut hostile = dashboard("");
    hostile.rows[0].panels[0].thresholds = vec![Threshold {
        from: None,
        colour: "url(//example.org)".into(),
    }];
    assert_eq!(Stored::pack(&hostile).expect("it is small").unpack(), None);

    let bomb = miniz_oxide::deflate::compress_to_vec(&vec![b' '; 2 << 20], 1);
    let bomb = json!({"title": "", "panels": 0, "data": data_encoding::BASE64.encode(&bomb)});
    let bomb: Stored = serde_json::from_value(bomb).expect("the stored form");
    assert_eq!(bomb.unpack(), None);
}

/// The files have a dashboard as it was saved, and the value of its setting.
#[test]
fn dashboards_of_every_version_open_whole() {
    for text in [
        include_str!("../../../peermon/tests/frozen/dashboard-1.0.json"),
        include_str!("../../../peermon/tests/frozen/dashboard-1.1.json"),
    ] {
        let frozen: Value = serde_json::from_str(text).expect("JSON");
        let stored: Stored = serde_json::from_value(frozen["stored"].clone()).expect("a setting");
        assert_eq!(json!(stored.unpack()), frozen["dashboard"]);
    }
}

#[test]
fn invalid_files_are_explained() {
    for (text, expected) in [
        ("title: x", "not JSON"),
        ("[]", "no `panels` or `rows`"),
        (r#"{"title": "", "rows": []}"#, "needs a title"),
        (
            r#"{"title": "x", "rows": [{"panel": []}]}"#,
            "rows[0].panel",
        ),
    ] {
        let error = import(text).expect_err(text).to_string();
        assert!(error.contains(expected), "{error}");
    }
}
