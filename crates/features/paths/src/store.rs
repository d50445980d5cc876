//! The measurement database. Reports are events, which history replicates and exports.

use crate::api::{ListPathTests, PathTestSummary, PathTests, ShowPathTest};
use crate::local::random_id;
use parking_lot::Mutex;
use peermon_api::codec::from_stored_value;
use peermon_api::history::StoredEventsQuery;
use peermon_api::{Caller, Error, JournalEvent};
use peermon_diagnosis::{Baseline, Measurements, Report, Verdict};
use peermon_runtime::{Context, now};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

const KIND: &str = "path.report";
/// Reports kept in memory, so that they can be shown with history turned off.
const RECENT_MAX: usize = 16;
/// Tests that a comparison or an estimate is based on.
const SAMPLES_MAX: usize = 5;
const SEARCH_RANGE: Duration = Duration::from_hours(24 * 365);
/// Less than a quick test takes, so that the comparison does not delay the result.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) fn start(cx: &Context) -> Arc<Store> {
    let store = Arc::new(Store {
        cx: cx.clone(),
        recent: Mutex::default(),
    });
    cx.router.call(&store, Store::list);
    cx.router.call(&store, Store::show);
    store
}

pub(crate) struct Store {
    cx: Context,
    recent: Mutex<VecDeque<Report>>,
}

impl Store {
    /// Diagnoses and stores a test.
    pub(crate) fn add(
        &self,
        measurements: Measurements,
        baseline: Option<Baseline>,
    ) -> Result<Report, Error> {
        let report = Report::new(random_id::<5>()?, now(), measurements, baseline);
        let summary = summarise(&report);
        self.cx.emit(JournalEvent {
            time: report.time,
            kind: KIND.into(),
            node: summary.a.clone(),
            message: format!(
                "Path test {} {} {}",
                report.id,
                pair_label(&summary.a, &summary.b),
                report.summary
            ),
            data: serde_json::json!({"summary": summary, "report": report}),
        });

        let mut recent = self.recent.lock();
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(report.clone());
        Ok(report)
    }

    /// Returns the latest tests between two hosts, turned so that `forward` is from `a` to `b`.
    /// Tests that only measured their own rate limit are used if there are no others.
    /// Those over other networks of the hosts than that of their `addresses` are left out.
    pub(crate) async fn between(
        &self,
        a: &str,
        b: &str,
        addresses: [Option<IpAddr>; 2],
    ) -> Vec<PathTestSummary> {
        let mut tests = self.search(&[a.into(), b.into()]).await.tests;
        for test in tests.iter_mut().filter(|test| test.a != a) {
            std::mem::swap(&mut test.a, &mut test.b);
            std::mem::swap(&mut test.a_address, &mut test.b_address);
            std::mem::swap(
                &mut test.forward_bits_per_second,
                &mut test.reverse_bits_per_second,
            );
        }
        tests.retain(|test| test.b == b && test.forward_bits_per_second > Some(0.0));
        let table = self.cx.host.table();
        // An address that a host no longer has was probably on the same network as its new one.
        let is_elsewhere = |name: &str, used: Option<IpAddr>, wanted: Option<IpAddr>| {
            used.zip(wanted).is_some_and(|(used, wanted)| {
                used != wanted
                    && peermon_api::find_node(&table, name)
                        .is_ok_and(|node| node.record.has_address(used))
            })
        };
        tests.retain(|test| {
            !is_elsewhere(a, test.a_address, addresses[0])
                && !is_elsewhere(b, test.b_address, addresses[1])
        });
        if tests.iter().any(|test| !test.capped) {
            tests.retain(|test| !test.capped);
        }
        tests.truncate(SAMPLES_MAX);
        tests
    }

    pub(crate) async fn baseline(
        &self,
        a: &str,
        b: &str,
        addresses: [Option<IpAddr>; 2],
    ) -> Option<Baseline> {
        let tests = tokio::time::timeout(BASELINE_TIMEOUT, self.between(a, b, addresses))
            .await
            .ok()?;
        (!tests.is_empty()).then(|| Baseline {
            tests: tests.len(),
            capped: tests[0].capped,
            forward_bits_per_second: usual_rate(tests.iter().map(|t| t.forward_bits_per_second)),
            reverse_bits_per_second: usual_rate(tests.iter().map(|t| t.reverse_bits_per_second)),
        })
    }

    async fn list(self: Arc<Self>, _: Caller, request: ListPathTests) -> Result<PathTests, Error> {
        let table = self.cx.host.table();
        let (names, addresses): (Vec<_>, Vec<_>) = request
            .host
            .iter()
            .map(|host| crate::link::name_and_address(&table, host))
            .unzip();
        let mut found = self.search(&names).await;
        for address in addresses.into_iter().filter(Option::is_some) {
            found
                .tests
                .retain(|test| test.a_address == address || test.b_address == address);
        }
        found.tests.truncate(request.limit.unwrap_or(50));
        Ok(found)
    }

    async fn show(self: Arc<Self>, _: Caller, request: ShowPathTest) -> Result<Report, Error> {
        let id = request.id;
        if let Some(report) = self.recent.lock().iter().find(|report| report.id == id) {
            return Ok(report.clone());
        }

        let stored = self
            .cx
            .call(&query(format!("Path test {id} "), false))
            .await?;
        stored
            .events
            .iter()
            .filter_map(|event| from_stored_value::<Report>(&event.data["report"]).ok())
            .find(|report| report.id == id)
            .ok_or_else(|| {
                Error::NotFound(format!(
                    "no path test has the ID {id:?}; see `peermon path list`"
                ))
            })
    }

    async fn search(&self, hosts: &[String]) -> PathTests {
        let text = match hosts {
            [] => String::new(),
            [a, b] => pair_label(a, b),
            [host, ..] => host.clone(),
        };
        let (events, warning) = match self.cx.call(&query(text, true)).await {
            Ok(stored) => {
                let missing = stored.unanswered.len();
                (
                    stored.events,
                    (missing > 0).then(|| {
                        format!("The history of {missing} of the nodes could not be read.")
                    }),
                )
            }
            Err(error) => (
                Vec::new(),
                Some(format!("History could not be read: {error}")),
            ),
        };

        let mut tests: Vec<PathTestSummary> = self.recent.lock().iter().map(summarise).collect();
        tests.extend(
            events.iter().filter_map(|event| {
                from_stored_value::<PathTestSummary>(&event.data["summary"]).ok()
            }),
        );
        tests.retain(|test| hosts.iter().all(|host| *host == test.a || *host == test.b));
        tests.sort_by(|left, right| (right.time, &right.id).cmp(&(left.time, &left.id)));
        tests.dedup_by(|left, right| left.id == right.id);
        PathTests { tests, warning }
    }
}

/// Returns whether a transfer got through. One that did not says nothing about the path's speed.
pub(crate) fn carried_data(bits_per_second: f64) -> bool {
    bits_per_second >= 1.0
}

/// Returns the median rate of the transfers that got through.
fn usual_rate(rates: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    median(rates.flatten().filter(|rate| carried_data(*rate)))
}

pub(crate) fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    Some(
        values
            .get(values.len() / 2)?
            .midpoint(values[(values.len() - 1) / 2]),
    )
}

/// Returns the part of an event's message by which the tests between two hosts are found.
fn pair_label(a: &str, b: &str) -> String {
    format!("between {} and {}:", a.min(b), a.max(b))
}

fn query(contains: String, brief: bool) -> StoredEventsQuery {
    StoredEventsQuery {
        kind: KIND.into(),
        last: Some(SEARCH_RANGE.as_secs_f64()),
        contains,
        brief,
        ..StoredEventsQuery::default()
    }
}

fn summarise(report: &Report) -> PathTestSummary {
    let path = &report.measurements;
    let rates = [path.forward.throughput(), path.reverse.throughput()];
    PathTestSummary {
        id: report.id.clone(),
        time: report.time,
        a: path.a.name.clone(),
        b: path.b.name.clone(),
        a_address: path.a.address.map(|address| address.ip()),
        b_address: path.b.address.map(|address| address.ip()),
        verdict: report.verdict,
        rule: report
            .findings
            .first()
            .filter(|_| report.verdict == Verdict::Problem)
            .map(|finding| finding.rule.clone()),
        capped: path.is_capped(),
        forward_bits_per_second: rates[0],
        reverse_bits_per_second: rates[1],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::history::StoredEvents;
    use peermon_diagnosis::Severity;
    use peermon_runtime::testing::Cluster;
    use serde_json::json;

    /// Returns a test with the ID `7`, whose verdict and severity this version does not know.
    async fn later_history((): (), _: Caller, _: StoredEventsQuery) -> Result<StoredEvents, Error> {
        let report = Report::new("7".into(), now(), Measurements::default(), None);
        let mut data = json!({"summary": summarise(&report), "report": report});
        data["summary"]["verdict"] = "unstable".into();
        data["report"]["verdict"] = "unstable".into();
        data["report"]["findings"] = json!([{
            "rule": "loss", "severity": "fatal", "domain": "network",
            "summary": "", "evidence": [], "advice": "",
        }]);
        let event = JournalEvent {
            time: report.time,
            kind: KIND.into(),
            node: "n0".into(),
            message: String::new(),
            data,
        };
        Ok(StoredEvents {
            events: vec![event],
            ..StoredEvents::default()
        })
    }

    #[tokio::test]
    async fn report_of_a_later_version_is_listed_and_shown() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        cx.router.call(&(), later_history);
        start(&cx);

        let listed = cx.call(&ListPathTests::default()).await?.tests;
        assert_eq!(listed.len(), 1);
        assert_eq!(listed[0].verdict, Verdict::Inconclusive);

        let report = cx.call(&ShowPathTest { id: "7".into() }).await?;
        assert_eq!(report.verdict, Verdict::Inconclusive);
        assert_eq!(report.findings[0].severity, Severity::Warning);
        Ok(())
    }

    #[test]
    fn failed_transfers_are_not_the_usual_rate() {
        let rates = [Some(0.0), Some(0.0), None, Some(9e6)];
        assert_eq!(usual_rate(rates.into_iter()), Some(9e6));
        assert_eq!(usual_rate([Some(0.0)].into_iter()), None);
    }
}
