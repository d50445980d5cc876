//! The task that feeds samples, settings and time to the alerter.

use crate::api::{AlertReceiver, ReceiverKind};
use crate::configuration::{senders, settings};
use crate::evaluation::metrics::Metrics;
use crate::reporting::delivery;
use crate::running::service::{Service, revoked_nodes};
use peermon_alert::{ActiveRule, Alerter, NodeSnapshot, Placement, default_rules};
use peermon_model::Selector;
use peermon_model::names::SOURCE_UP;
use peermon_platform::clock::set_agreed_boot_time;
use peermon_runtime::{Batch, Demand, DemandGuard, TargetState, now, system_time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The longest time between steps. It is a little above the usual collection interval, so that an
/// idle daemon steps when samples arrive and does not wake up a second time.
const STEP_INTERVAL_MAX: Duration = Duration::from_millis(1_100);
/// After this long without a step, the process must have been stopped or suspended.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The shortest time between steps, which bounds the cost of a fast series.
const STEP_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// A step looks at all alerts. After a long one, the tasks that deliver its messages get this many times as long.
const PAUSE_PER_STEP: u32 = 20;
/// The time between updates of the problems in `peermon status`.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The time between updates of metrics.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(10);
/// The time between searches for series whose end marker was lost, unless the rules are known to have lost a batch.
const SERIES_CHECK_INTERVAL: Duration = Duration::from_mins(5);
/// The longest sampling interval that rules ask for. The default rules need no more.
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The same for other alerting rules. It is shorter than what history asks for, so the collectors of
/// vitals give these rules every round.
const ALERT_SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(10);

pub(crate) async fn run(service: Arc<Service>) {
    let cx = service.cx.clone();
    let mut batches = cx.bus.subscribe();
    let mut settings = cx.settings.watch();
    let mut host_targets = cx.targets.watch_of_hosts();
    let mut imports = cx.history_imports.subscribe();

    let mut table = cx.host.table_changes();
    let mut revoked = cx.host.revoked();
    revoked.mark_changed();
    let _guard = service.guard();
    service.repair();
    let mut driver = Driver {
        service: Arc::clone(&service),
        receivers: BTreeMap::new(),
        sends_to: BTreeSet::new(),
        demands: Vec::new(),
        heartbeats: BTreeMap::new(),
        metrics: Metrics::default(),
        next_upkeep: Instant::now(),
        next_series_check: Instant::now(),
        next_report: Instant::now(),
        table_changed: true,
        is_revoked: false,
        targets: cx.targets.watch_state(),
    };
    driver.apply_settings();

    loop {
        let began = Instant::now();
        if service.repair() {
            driver.apply_settings();
        }
        if !service.is_stopping.load(Ordering::Relaxed) {
            driver.step();
        }
        service.save();

        let stepped = Instant::now();
        let stepped_at = now();
        let mut next_step = stepped + STEP_INTERVAL_MAX;
        while Instant::now() < next_step {
            tokio::select! {
                () = sleep_until(next_step) => {}
                () = service.changed() => {}
                Ok(()) = settings.changed() => {
                    driver.apply_settings();
                    break;
                }
                Ok(()) = host_targets.changed() => {
                    driver.apply_settings();
                    break;
                }
                Ok(()) = imports.changed() => service.lock().handle_import(),

                Ok(()) = revoked.changed() => {
                    service.lock().handle_revoked(revoked_nodes(&cx));
                }
                Ok(()) = table.changed() => driver.table_changed = true,
                batch = batches.recv() => if !driver.handle_batch(batch) {
                    continue;
                }
            }
            let pause = (stepped - began) * PAUSE_PER_STEP;
            next_step = stepped + pause.clamp(STEP_INTERVAL_MIN, STEP_INTERVAL_MAX);
        }
        // Only the wall clock runs while the machine is suspended.
        let pause = stepped.elapsed().max(now().since(stepped_at));
        if pause >= PAUSE_MIN {
            tracing::info!(?pause, "rules wait for new samples after a pause");
            service.with(peermon_alert::Alerter::handle_resume);
        }
    }
}

struct Driver {
    service: Arc<Service>,
    receivers: BTreeMap<String, AlertReceiver>,
    /// The receivers to which this node sends, as last logged.
    sends_to: BTreeSet<String>,
    demands: Vec<DemandGuard>,
    /// When each heartbeat is next due.
    heartbeats: BTreeMap<String, Instant>,
    metrics: Metrics,
    next_upkeep: Instant,
    next_series_check: Instant,
    next_report: Instant,
    table_changed: bool,
    targets: watch::Receiver<TargetState>,
    /// Whether the alerter has been told that this node is revoked.
    is_revoked: bool,
}

impl Driver {
    fn apply_settings(&mut self) {
        let cx = &self.service.cx;
        let receivers = settings::receivers(cx);
        for (name, old) in &self.receivers {
            if receivers.get(name) != Some(old) {
                tracing::info!(receiver = name, "a receiver was changed or removed");
                self.heartbeats.remove(name);
                self.service.faults.lock().forget(name);
                self.service.lock().handle_receiver_change(name);
            }
        }
        self.receivers = receivers;
        self.table_changed = true;
        self.next_upkeep = Instant::now();

        let policy = settings::policy(cx);
        self.service.recorder.lock().retain(cx, &policy.rules);
        self.service.lock().handle_policy(policy);
        self.targets.mark_changed();
    }

    /// The rules must know of a new placement before they get the samples that follow from it.
    fn follow_placement(&mut self) {
        if !self.targets.has_changed().unwrap_or(false) {
            return;
        }
        let state = self.targets.borrow_and_update();
        let polled = Arc::clone(&state.polled);
        let placement = Placement {
            taken: state.taken.clone(),
            movable_sources: state.movable_sources.clone(),
            unpolled: state.unpolled.clone(),
            is_cut_off: state.is_cut_off,
        };
        drop(state);
        tracing::debug!(
            taken = placement.taken.len(),
            unpolled = placement.unpolled.len(),
            "rules follow a new placement of targets"
        );
        let mut alerter = self.service.lock();
        alerter.handle_placement(placement);
        alerter.handle_polled_targets(polled);
    }

    /// Returns whether any rule has new data.
    fn handle_batch(&mut self, batch: Result<Batch, RecvError>) -> bool {
        self.follow_placement();
        let cx = &self.service.cx;
        let mut alerter = self.service.lock();
        match batch {
            Ok(points) => alerter.handle_points(&points),
            Err(RecvError::Lagged(count)) => {
                // A pushed value may never be sent again, so the latest ones must not be missed.
                cx.count("alerts.dropped.batches", count);
                self.next_series_check = Instant::now();
                let selectors: Vec<_> = alerter.rules().flat_map(ActiveRule::selectors).collect();
                alerter.handle_points(&cx.bus.select(&selectors))
            }
            Err(RecvError::Closed) => false,
        }
    }

    fn step(&mut self) {
        self.follow_placement();
        let cx = &self.service.cx;

        if self.is_revoked != cx.is_revoked() {
            self.is_revoked = !self.is_revoked;
            self.service.lock().handle_revoked(revoked_nodes(cx));
        }
        let table_changed = std::mem::take(&mut self.table_changed);
        let outputs = self.service.with(|alerter, moment| {
            set_agreed_boot_time(alerter.update_clock(&NodeSnapshot {
                wall: system_time(),
                ..*moment
            }));
            let moment = &NodeSnapshot {
                wall: now(),
                ..*moment
            };

            if table_changed {
                alerter.handle_table_change(moment, |name| match self.receivers.get(name) {
                    Some(receiver) => senders::eligible(cx, name, receiver, moment.table),
                    None => moment.table.nodes.iter().collect(),
                });
            }
            if alerter.take_needs_samples() {
                alerter.handle_points(&cx.bus.select(&[Selector::named(SOURCE_UP)]));
                let demands = demands(alerter);
                for demand in &demands {
                    alerter.handle_points(&cx.bus.select(&demand.selectors));
                }
                self.demands = Vec::from_iter(demands.into_iter().map(|d| cx.bus.demand(d)));
            }
            peermon_runtime::panic::checkpoint("alerts", "step");
            let outputs = alerter.step(moment);
            if !self.sends_to.is_empty() {
                self.service.diagnoses.prepare(cx, alerter);
            }
            if let dropped @ 1.. = alerter.take_dropped() {
                cx.count("alerts.dropped.from_peers", dropped as u64);
            }

            let is_upkeep_due = Instant::now() >= self.next_upkeep;
            self.metrics.publish(cx, alerter, moment, is_upkeep_due);
            if is_upkeep_due {
                self.next_upkeep = Instant::now() + UPKEEP_INTERVAL;
            }
            if is_upkeep_due && Instant::now() >= self.next_series_check {
                self.next_series_check = Instant::now() + SERIES_CHECK_INTERVAL;
                alerter.retain_series(now(), &|id| cx.bus.contains(id));
            }
            if is_upkeep_due || Instant::now() >= self.next_report {
                self.next_report = Instant::now() + REPORT_INTERVAL;
                self.service.faults.lock().report(cx, alerter, moment);
            }
            outputs
        });
        self.service.execute(outputs);
        if table_changed {
            self.log_duties();
        }
        // A node in safe mode polls nothing, so it must not tell another system that all is well.
        if !self.is_revoked && !self.service.cx.is_in_safe_mode {
            self.send_heartbeats();
        }
    }

    /// Logs the receivers to which this node starts or stops sending.
    fn log_duties(&mut self) {
        let me = self.service.cx.host.id();
        let names = self.receivers.keys();
        let own = names.filter(|name| self.service.lock().notifiers(name).contains(&me));
        let sends_to = BTreeSet::from_iter(own.cloned());

        for receiver in sends_to.difference(&self.sends_to) {
            tracing::info!(receiver, "this node is now a sender");
        }
        for receiver in self.sends_to.difference(&sends_to) {
            tracing::info!(receiver, "this node is no longer a sender");
        }
        self.sends_to = sends_to;
    }

    /// The standbys send heartbeats too: the cluster is lost only if none of them gets through.
    fn send_heartbeats(&mut self) {
        let cx = &self.service.cx;
        let now = Instant::now();
        for (name, receiver) in &self.receivers {
            if receiver.kind == ReceiverKind::Heartbeat
                && self.heartbeats.get(name).is_none_or(|due| now >= *due)
                && self.service.lock().notifiers(name).contains(&cx.host.id())
            {
                self.heartbeats
                    .insert(name.clone(), now + receiver.routing.repeat.get());
                let service = Arc::clone(&self.service);
                let name = name.clone();
                cx.spawn(async move {
                    let result = delivery::send_trial(&service.cx, &name).await;
                    service.faults.lock().handle_trial(&name, &result, true);
                });
            }
        }
    }
}

/// Asks for about five samples per hold time or window of each rule.
fn demands(alerter: &Alerter) -> Vec<Demand> {
    let defaults = default_rules();
    let mut by_interval = BTreeMap::<Duration, Vec<Selector>>::new();
    for active in alerter.rules() {
        let rule = active.rule();
        let span = if rule.rule().record.is_some() && rule.window().is_zero() {
            rule.interval()
        } else if rule.window().is_zero() {
            rule.rule().for_duration.get()
        } else {
            rule.window()
        };
        let interval = if defaults.get(rule.name()) == Some(rule.rule()) {
            SAMPLE_INTERVAL_MAX
        } else if rule.rule().record.is_some() {
            (span / 5).clamp(Duration::from_secs(1), SAMPLE_INTERVAL_MAX)
        } else {
            (span / 5).clamp(Duration::from_secs(1), ALERT_SAMPLE_INTERVAL_MAX)
        };
        by_interval
            .entry(interval)
            .or_default()
            .extend(active.selectors());
    }
    by_interval
        .into_iter()
        .filter(|(_, selectors)| !selectors.is_empty())
        .map(|(interval, mut selectors)| {
            selectors.sort();
            selectors.dedup();
            Demand {
                selectors,
                interval,
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::api::ListAlertRules;
    use peermon_alert::SyncLog;
    use peermon_api::{Caller, Error, ListAlerts};
    use peermon_model::{Metric, NodeId, Point, Unit};
    use peermon_runtime::SeriesSpec;
    use peermon_runtime::testing::{Cluster, eventually};
    use serde_json::json;
    use std::sync::Arc;
    use std::time::Duration;

    #[tokio::test]
    async fn rule_with_unknown_fields_fires_and_is_shown_in_status() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let rule = json!({"when": "app.x > 0", "runbook": "x", "action": {"retries": 2}});
        let change = ("alert/rule/new".into(), Some(rule));
        cx.settings.write(&Caller::DAEMON, vec![change]).await?;

        let rules = cx.call(&ListAlertRules {}).await?;
        assert!(rules.iter().any(|rule| rule.name == "new"));
        let producer = "root".into();
        let metric = Metric::gauge("app.x", Unit::None, "");
        let spec = SeriesSpec::of(&metric, &cx.host.name(), &[], Duration::from_mins(5));
        let series = cx.bus.register(&producer, spec)?;
        eventually("the alert", async || {
            cx.bus.publish(vec![Point {
                series: Arc::clone(&series),
                time: peermon_runtime::now(),
                value: 1.0,
            }]);
            let list = cx.call(&ListAlerts::default()).await.ok()?;
            list.alerts.into_iter().find(|alert| alert.name == "new")
        })
        .await;
        assert!(cx.problems()["setting alert/rule/new"].contains("runbook, action.retries"));
        Ok(())
    }

    #[tokio::test]
    async fn revocation_removes_a_nodes_entries_from_the_disk() -> Result<(), Error> {
        let cluster = Cluster::new(2, &[crate::FEATURE]);
        let cx = cluster.node(0);
        let receiver = json!({"kind": "webhook", "target": "http://127.0.0.1:9/"});
        let change = ("alert/receiver/ops".into(), Some(receiver));
        cx.settings.write(&Caller::DAEMON, vec![change]).await?;

        let entry = json!({
            "receiver": "ops", "alert": "forged", "version": {"count": 1, "writer": 1}, "sequence": 1,
            "message": 1, "time": peermon_runtime::now(), "is_time_confirmed": true,
            "certainty": "confirmed",
        });
        let cursor = json!({"token": 0, "run": 0, "serial": 0});
        let request = json!({
            "run": 1, "attempts": {"open": [], "next": 0},
            "want": {"cursor": cursor, "episodes": false, "receivers": []},
            "page": {"token": 0, "after": 0, "upto": 0, "is_last": false, "changes": {"entries": [entry]}},
        });
        let request: SyncLog = serde_json::from_value(request).expect("a valid request");
        let file = crate::running::store::path(&cx);
        let is_stored = || Some(std::fs::read_to_string(&file).ok()?.contains("forged"));
        eventually("the entry to be stored", async || {
            cluster
                .node(1)
                .peer_call(NodeId([0; 32]), &request)
                .await
                .ok()?;
            is_stored()?.then_some(())
        })
        .await;

        cluster.revoke(1);
        eventually("its removal", async || (!is_stored()?).then_some(())).await;
        Ok(())
    }
}
