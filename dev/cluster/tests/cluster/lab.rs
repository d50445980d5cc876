//! Workstations that are shut down, asleep or away, with all default rules.

use crate::harness::{ADMIN, Sim, pass, run};
use peermon_alert::default_rules;
use peermon_api::query::{Evaluate, Evaluation};
use peermon_api::{Caller, Role};
use peermon_cluster::{EPOCH, elapsed};
use peermon_history::api::{UsageReportQuery, WhyQuery};
use peermon_model::duty::REBOOT_MAX;
use peermon_model::{Principal, Timestamp};
use peermon_sources::api::ApplySources;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

#[test]
fn laptop_on_another_network_pages_nobody() {
    run(2, async |sim| {
        let mut lab = Lab::open(sim, 1..2).await;
        lab.take_away(0).await;
        lab.inject_fault(0).await;
        lab.check_pages();
    });
}

#[test]
fn time_after_the_end_of_a_copy_is_unknown() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 0..0).await;
        lab.sim.stop(0).await;
        pass(60).await;
        let unseen = now();
        pass(30).await;
        lab.sim.stop(1).await;
        lab.sim.restart(0).await;
        pass(20).await;

        let name = lab.sim.name(1);
        let up = format!("up{{instance={name:?}}}");
        let answer = lab.query(0, &up, unseen).await;
        assert!(
            answer.series.is_empty() && answer.warnings.len() == 1,
            "{answer:?}"
        );
        assert_eq!(lab.query(0, &up, now()).await.series[0].points[0].1, 0.0);
        let why = lab
            .sim
            .call(
                0,
                WhyQuery {
                    node: Some(name),
                    ..WhyQuery::default()
                },
            )
            .await;
        assert!(why.summary[1].contains("is unknown"), "{why:?}");
    });
}

#[test]
fn long_outage_of_the_only_server_is_unknown_for_a_workstation_that_is_off() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 1..2).await;
        lab.sim.stop(0).await;
        pass(130).await;
        let watched = now() - Duration::from_secs(10);
        lab.sim.stop(1).await;
        pass(REBOOT_MAX.as_secs()).await;
        lab.sim.restart(0).await;
        pass(70).await;
        let unseen = now() - Duration::from_secs(30);
        lab.sim.stop(0).await;
        lab.sim.restart(1).await;
        pass(20).await;

        let up = format!("up{{instance={:?}}}", lab.sim.name(0));
        let answer = lab.query(1, &up, unseen).await;
        assert!(
            answer.series.is_empty() && answer.warnings.len() == 1,
            "{answer:?}"
        );
        for time in [watched, now()] {
            lab.check_count(1, &format!("{up} == 0"), time, 1).await;
        }
    });
}

#[test]
fn workstation_stays_off_through_a_reboot_of_the_only_server() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 1..2).await;
        let start = now();
        lab.sim.stop(0).await;
        pass(5).await;
        lab.sim.stop(1).await;
        pass(120).await;
        let unseen = now() - Duration::from_secs(30);
        lab.sim.restart(1).await;
        pass(20).await;

        let up = format!("up{{instance={:?}}} == 0", lab.sim.name(0));
        lab.check_count(1, &up, unseen, 1).await;
        let query = UsageReportQuery {
            from: Some(start),
            ..UsageReportQuery::default()
        };
        let report = lab.sim.call(1, query).await;
        assert!(report.unanswered.is_empty(), "{:?}", report.unanswered);
    });
}

#[test]
fn crashed_machine_has_no_values_for_that_time_after_its_return() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 0..2).await;
        pass(30).await;
        let running = now() - Duration::from_secs(10);
        lab.sim.crash(0);
        pass(30).await;
        let down = now() - Duration::from_secs(20);
        lab.sim.restart(0).await;
        pass(20).await;

        for (time, expected) in [(running, 2), (down, 1), (now(), 2)] {
            for asker in 0..2 {
                let answer = lab.query_as_user(asker, "fault", time).await;
                assert_eq!(answer.series.len(), expected, "{answer:?}");
            }
        }
    });
}

#[test]
fn history_of_a_reimaged_machine_has_a_warning_where_its_copy_ends_early() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 1..2).await;
        pass(20).await;
        let copied = now() - Duration::from_secs(10);
        lab.sim.stop(1).await;
        pass(60).await;
        let lost = now() - Duration::from_secs(10);
        lab.sim.stop(0).await;
        lab.sim.restart(1).await;
        lab.sim.reinstall(0).await;
        pass(40).await;

        let up = format!("up{{instance={:?}}}", lab.sim.name(0));
        let answer = lab
            .query(1, &format!("{up} or fault{{ephemeral='true'}}"), lost)
            .await;
        assert!(
            answer.series.is_empty() && answer.warnings.len() == 1,
            "{answer:?}"
        );
        for time in [copied, now()] {
            lab.check_count(1, &format!("{up} == 1"), time, 1).await;
        }
    });
}

#[test]
fn history_of_a_reimaged_machine_is_whole_after_a_reboot_of_the_only_server() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 1..2).await;
        let start = now();
        pass(20).await;
        lab.sim.stop(0).await;
        pass(5).await;
        lab.sim.stop(1).await;
        pass(120).await;
        let unseen = now() - Duration::from_secs(60);
        lab.sim.restart(1).await;
        pass(240).await;
        lab.sim.reinstall(0).await;
        pass(40).await;

        let up = format!("up{{instance={:?}}} == 0", lab.sim.name(0));
        lab.check_count(1, &up, unseen, 1).await;
        let query = UsageReportQuery {
            from: Some(start),
            ..UsageReportQuery::default()
        };
        let report = lab.sim.call(1, query).await;
        assert!(report.unanswered.is_empty(), "{:?}", report.unanswered);
    });
}

#[test]
fn exporter_on_a_workstation_pages_only_while_that_is_on() {
    run(2, async |sim| {
        let lab = Lab::open(sim, 1..2).await;
        let url = format!("http://{}:9400/metrics", lab.sim.name(0));
        lab.sim.receiver().missing_url = Some(url.clone());
        add_source(
            &lab.sim,
            json!({"name": "gpu", "kind": "prometheus", "target": url}),
        )
        .await;
        lab.sim.stop(0).await;
        pass(200).await;
        lab.check_count(1, "up{job='gpu'} == 0", now(), 1).await;
        lab.check_pages();

        lab.sim.restart(0).await;
        pass(190).await;
        assert!(
            lab.sim
                .notices()
                .any(|notice| notice.key.starts_with("target-down"))
        );
    });
}

#[test]
fn series_that_a_workstation_scrapes_itself_end_when_it_falls_asleep() {
    run(2, async |sim| {
        let mut lab = Lab::open(sim, 1..2).await;
        add_source(&lab.sim, json!({"name": "own", "kind": "prometheus", "target": "http://localhost/metrics", "each": true})).await;
        pass(20).await;
        lab.check_count(1, "up{job='own'}", now(), 2).await;
        lab.suspend(0);
        pass(20).await;
        lab.check_count(1, "up{job='own'}", now(), 1).await;
    });
}

#[test]
fn node_that_stays_off_is_forgotten_after_the_configured_time() {
    run(2, async |sim| {
        let sim = Lab::open(sim, 1..2).await.sim;
        sim.set_option("forget_after", "90s").await;
        sim.stop(0).await;
        for expected in [Some("off"), None] {
            pass(70).await;
            let table = sim.context(1).await.host.table();
            assert_eq!(
                table.node(&sim.id(0)).map(|node| node.state.name()),
                expected
            );
        }
    });
}

#[test]
#[ignore = "system: slow simulation"]
fn small_lab_with_a_server_goes_through_a_night() {
    check_days(3, 1, 1);
}

#[test]
#[ignore = "system: slow simulation"]
fn small_lab_without_servers_goes_through_a_night() {
    check_days(4, 0, 1);
}

#[test]
#[ignore = "release/lab: very slow simulation"]
fn fifty_workstations_with_two_servers_go_through_three_nights() {
    check_days(50, 2, 3);
}

#[test]
#[ignore = "release/lab: very slow simulation"]
fn fifty_workstations_without_servers_go_through_three_nights() {
    check_days(50, 0, 3);
}

/// Runs the events of each day. `$LAB_DAY` and `$LAB_NIGHT` give the uneventful seconds between them.
fn check_days(workstations: usize, servers: usize, days: usize) {
    let [day, night] = [("LAB_DAY", 0), ("LAB_NIGHT", 360)].map(|(name, default)| {
        std::env::var(name).map_or(default, |text| text.parse().expect("seconds"))
    });
    run(workstations + servers, async |sim| {
        let mut lab = Lab::open(sim, ADMIN..ADMIN + servers).await;
        for _ in 0..days {
            lab.workstations.rotate_left(workstations / 3);
            lab.work().await;
            pass(day).await;
            let noon = now();
            lab.close().await;
            lab.watch_at_night(noon, night).await;
            let midnight = now() - Duration::from_secs(10);
            lab.reopen(midnight).await;
            lab.check_pages();
        }
    });
}

struct Lab {
    sim: Sim,
    servers: Range<usize>,
    workstations: Vec<usize>,
    /// The start of the reports.
    opened: Timestamp,
    /// Since when each host is off, and how long it was off before, in seconds.
    off_since: BTreeMap<usize, Duration>,
    off_before: BTreeMap<usize, f64>,
    asleep: BTreeSet<usize>,
    /// The notices that the receiver must have, and whether each is firing.
    expected: Vec<(String, bool)>,
}

impl Lab {
    /// Makes all hosts but the `servers` ephemeral, and adds a target and a rule that spans nodes.
    async fn open(sim: Sim, servers: Range<usize>) -> Lab {
        let workstations = Vec::from_iter(sim.hosts().filter(|host| !servers.contains(host)));
        for &host in &workstations {
            sim.host(host).is_ephemeral = true;
            sim.stop(host).await;
            sim.restart(host).await;
        }
        sim.apply(json!({"rules": default_rules()})).await;
        sim.set_rule("any-fault", "sum(fault) > 0").await;
        let source =
            json!({"name": "printer", "kind": "prometheus", "target": "http://10.0.1.1/metrics"});
        add_source(&sim, source).await;

        // A report starts at a whole minute.
        pass(60 - now().as_seconds() as u64 % 60).await;
        Lab {
            sim,
            servers,
            workstations,
            opened: now(),
            off_since: BTreeMap::new(),
            off_before: BTreeMap::new(),
            asleep: BTreeSet::new(),
            expected: Vec::new(),
        }
    }

    /// One machine has a fault while another reboots and a third sleeps.
    async fn work(&mut self) {
        let [faulty, rebooted, sleeping] = [0, 1, 2].map(|index| self.workstations[index]);
        self.shut_down(rebooted).await;
        self.suspend(sleeping);
        self.inject_fault(faulty).await;
        self.switch_on(rebooted).await;
        self.switch_on(sleeping).await;
        pass(30).await;
    }

    /// All workstations but the first go off. Some fall asleep without a word, and some lose their power.
    async fn close(&mut self) {
        for (index, host) in self.workstations.clone().into_iter().enumerate().skip(1) {
            pass(2).await;
            match index % 8 {
                2 => self.suspend(host),
                3 => {
                    self.sim.crash(host);
                    self.off_since.insert(host, elapsed());
                }
                _ => self.shut_down(host).await,
            }
        }
    }

    /// The last workstation has a fault, and goes off too. Then a server reboots, if there is another.
    async fn watch_at_night(&mut self, noon: Timestamp, seconds: u64) {
        let last = self.workstations[0];
        self.inject_fault(last).await;
        self.check_report(last, !self.servers.is_empty()).await;
        if !self.servers.is_empty() {
            self.take_away(last).await;
        }
        self.shut_down(last).await;
        if let Some(server) = self.servers.clone().nth(1) {
            self.shut_down(server).await;
            pass(100).await;
            self.switch_on(server).await;
        }
        pass(seconds).await;

        if let Some(server) = self.servers.clone().last() {
            self.inject_fault(server).await;
            self.check_report(server, true).await;
            self.check_count(
                server,
                "fault",
                noon - Duration::from_secs(15),
                self.sim.hosts().len(),
            )
            .await;
            self.check_count(server, "fault", now(), self.servers.len())
                .await;
            self.check_count(server, "up == 0", now(), self.workstations.len())
                .await;
        }
    }

    /// The workstations start in another order, and the first of them is alone for a while.
    async fn reopen(&mut self, midnight: Timestamp) {
        let mut order = self.workstations.clone();
        order.rotate_left(1);
        self.switch_on(order[0]).await;
        pass(30).await;
        self.inject_fault(order[0]).await;
        self.check_report(order[0], !self.servers.is_empty()).await;

        for &host in &order[1..] {
            self.switch_on(host).await;
            pass(2).await;
        }
        pass(60).await;
        self.check_report(order[0], true).await;
        self.check_count(order[0], "up == 0", midnight, order.len())
            .await;
    }

    /// Puts a host on a network from which it reaches only the receiver, for longer than `target-down` waits.
    async fn take_away(&self, host: usize) {
        self.sim.partition(&[host]);
        self.sim.host(host).reaches_targets = false;
        pass(160).await;
        self.sim.partition(&[]);
        self.sim.host(host).reaches_targets = true;
        pass(60).await;
    }

    async fn inject_fault(&mut self, host: usize) {
        for is_faulty in [true, false] {
            self.sim.host(host).is_faulty = is_faulty;
            self.expected.extend(
                [self.sim.key("fault", host), "any-fault".into()].map(|key| (key, is_faulty)),
            );
            crate::harness::wait_until("the pages", async || {
                self.sim.notices().count() >= self.expected.len()
            })
            .await;
            self.check_pages();
        }
    }

    async fn shut_down(&mut self, host: usize) {
        self.off_since.insert(host, elapsed());
        self.sim.stop(host).await;
    }

    fn suspend(&mut self, host: usize) {
        self.off_since.insert(host, elapsed());
        self.asleep.insert(host);
        self.sim
            .set_conditions(host, |conditions| conditions.is_suspended = true);
    }

    async fn switch_on(&mut self, host: usize) {
        self.off_before.insert(host, self.seconds_off(host));
        self.off_since.remove(&host);
        if self.asleep.remove(&host) {
            self.sim
                .set_conditions(host, |conditions| conditions.is_suspended = false);
        } else {
            self.sim.restart(host).await;
        }
    }

    fn seconds_off(&self, host: usize) -> f64 {
        let present = self
            .off_since
            .get(&host)
            .map_or(0.0, |since| elapsed().saturating_sub(*since).as_secs_f64());
        present + self.off_before.get(&host).unwrap_or(&0.0)
    }

    fn check_pages(&self) {
        let mut notices = Vec::from_iter(
            self.sim
                .notices()
                .map(|notice| (notice.key.clone(), notice.is_firing())),
        );
        let mut expected = self.expected.clone();
        notices.sort();
        expected.sort();
        assert_eq!(notices, expected);
    }

    /// Checks each availability to 1%, or to the few seconds between two heartbeats. What is unknown must cover the rest.
    async fn check_report(&self, asker: usize, is_all_known: bool) {
        let report = self
            .sim
            .call(
                asker,
                UsageReportQuery {
                    from: Some(self.opened),
                    ..UsageReportQuery::default()
                },
            )
            .await;
        assert!(
            !is_all_known || report.unanswered.is_empty(),
            "{:?}",
            report.unanswered
        );
        let period = report.to.since(report.from).as_secs_f64();
        let tolerance = (0.01 * period).max(5.0);
        for host in self.sim.hosts() {
            let name = self.sim.name(host);
            let row = json!(
                report
                    .nodes
                    .iter()
                    .find(|row| row.node == name)
                    .expect("every node is listed")
            );
            let [running, unknown] = ["running_seconds", "unknown_seconds"]
                .map(|key| row[key].as_f64().expect("a number"));
            let truth = period - self.seconds_off(host);
            assert!(
                (running - tolerance..=running + unknown + tolerance).contains(&truth),
                "it ran for {truth} s: {row}"
            );
            let error = row["availability"]
                .as_f64()
                .map(|share| (share * period - truth).abs());
            assert!(
                error.map_or(!is_all_known, |error| error <= tolerance),
                "it ran for {truth} s: {row}"
            );
        }
    }

    async fn check_count(&self, asker: usize, query: &str, time: Timestamp, expected: usize) {
        let answer = self.query(asker, query, time).await;
        assert_eq!(
            (answer.series.len(), answer.warnings),
            (expected, Vec::new()),
            "{query}"
        );
    }

    /// Asks as a client. The daemon's own queries are those of rules, which keep the last values across a restart.
    async fn query_as_user(&self, asker: usize, query: &str, time: Timestamp) -> Evaluation {
        let caller = Caller {
            principal: Principal::User("student".into()),
            role: Role::Admin,
        };
        let request = Evaluate {
            query: query.into(),
            to: Some(time),
            ..Evaluate::default()
        };
        let client = self.sim.client(asker);
        let call = client.run(|cx| async move { cx.call_as(caller, &request).await });
        let answer = Box::pin(call).await.expect("it is running");
        answer.expect("the query succeeds")
    }

    async fn query(&self, asker: usize, query: &str, time: Timestamp) -> Evaluation {
        self.sim
            .call(
                asker,
                Evaluate {
                    query: query.into(),
                    to: Some(time),
                    ..Evaluate::default()
                },
            )
            .await
    }
}

async fn add_source(sim: &Sim, source: serde_json::Value) {
    let request: ApplySources =
        serde_json::from_value(json!({"sources": [source]})).expect("a valid request");
    sim.administer(request).await;
}

fn now() -> Timestamp {
    Timestamp(0) + EPOCH + elapsed()
}
