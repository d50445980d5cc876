//! A chart with long steps is read from the rollups of all pollers, and agrees with their samples.

use crate::harness::store::COUNTER_PATH;
use crate::harness::{ADMIN, OWNER, STANDBY, Sim, pass, run};
use peermon_api::query::{ChartValues, Evaluate, ResultSeries};
use serde_json::json;

async fn chart(sim: &Sim, values: ChartValues, step: Option<f64>) -> Vec<ResultSeries> {
    let request = Evaluate {
        query: "scrapes".into(),
        chart: Some(values),
        last: Some(3600.0),
        step,
        ..Evaluate::default()
    };
    sim.call(ADMIN, request).await.series
}

async fn check(sim: &Sim) {
    let samples = chart(sim, ChartValues::Raw, None).await;
    let rates = chart(sim, ChartValues::Means, Some(3600.0)).await;
    assert_eq!((samples.len(), rates.len()), (8, 8));
    for (samples, rates) in samples.iter().zip(rates) {
        let (&[first, .., last], &[(_, rate)]) = (&samples.points[..], &rates.points[..]) else {
            panic!("{samples:?} {rates:?}");
        };
        let expected = (last.1 - first.1) / last.0.since(first.0).as_secs_f64();
        // A scrape can arrive between the two reads.
        assert!(
            (rate / expected - 1.0).abs() < 0.02,
            "{:?}: {rate} instead of {expected}",
            rates.labels
        );
    }
}

#[test]
fn restarts_of_pollers_do_not_change_a_rate() {
    run(3, async |sim| {
        let targets = Vec::from_iter((1..9).map(|port| format!("10.0.1.1:{port}")));
        let job = json!({"static_configs": [{"targets": targets}], "metrics_path": COUNTER_PATH});
        sim.add_job("app", ADMIN, job).await;
        pass(20).await;
        for host in [OWNER, STANDBY] {
            sim.stop(host).await;
            pass(13).await;
            sim.restart(host).await;
            pass(13).await;
        }
        check(&sim).await;
        for host in [OWNER, STANDBY] {
            sim.stop(host).await;
            pass(13).await;
            check(&sim).await;
        }
    });
}
