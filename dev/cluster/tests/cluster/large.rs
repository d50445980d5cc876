//! Clusters that are too large for a query to consult every node's catalogue.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, PLAIN, report, run};
use peermon_api::query::Evaluate;
use peermon_cluster::elapsed;
use peermon_model::Extension;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const TARGETS: usize = 8;
/// Prometheus shows a sample when its scrape ends, which by default can be this long after its time.
const DELAY_MAX: Duration = Duration::from_secs(10);

#[test]
#[ignore = "release/lab: very slow simulation"]
fn first_scrape_of_a_new_poller_is_soon_visible() {
    run(66, async |sim| {
        // A node that holds anything would be asked in any case.
        let table = sim.context(PLAIN).await.host.table();
        assert!(
            table
                .nodes
                .iter()
                .all(|node| !node.record.extensions.contains_key(&Extension::HOLDINGS))
        );

        let targets = Vec::from_iter((1..=TARGETS).map(|port| format!("10.0.1.1:{port}")));
        let job = json!({"static_configs": [{"targets": targets}], "metrics_path": COUNTER_PATH});
        let mut unscraped_at = BTreeMap::new();
        let mut delays = BTreeMap::new();
        let deadline = elapsed() + Duration::from_mins(1);

        let watch = async {
            while delays.len() < TARGETS {
                assert!(elapsed() < deadline, "only these appeared: {delays:?}");
                let unscraped = targets
                    .iter()
                    .filter(|name| !sim.store().scrapes.contains_key(*name));
                unscraped_at.extend(unscraped.map(|name| (name.clone(), elapsed())));

                let query = Evaluate {
                    query: r#"scrapes{instance=~"10.*"}"#.into(),
                    ..Evaluate::default()
                };
                for series in sim.call(PLAIN, query).await.series {
                    let name = &series.labels["instance"];
                    delays
                        .entry(name.clone())
                        .or_insert(elapsed() - unscraped_at[name]);
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        futures_util::future::join(watch, sim.add_job("app", ADMIN, job)).await;

        report(&format!(
            "first scrapes were visible within {:.1?}",
            delays.values()
        ));
        assert!(delays.values().all(|delay| *delay <= DELAY_MAX));
    });
}
