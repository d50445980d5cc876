//! Carries out a scenario.

use crate::site::{RECEIVERS, ScenarioSite, TARGETS};
use crate::{Cluster, Conditions, EPOCH, Event, Trace, elapsed, simulate, trace};
use anyhow::{Context, Result, anyhow, ensure};
use peermon_admin::api::Forget;
use peermon_alert::prometheus::{RuleFile, assign_keys};
use peermon_alerts::alertmanager::AlertmanagerFile;
use peermon_alerts::api::{ApplyAlerts, CreateSilence, ListAlertRules};
use peermon_api::channels::Push;
use peermon_api::query::{Evaluate, Evaluation};
use peermon_api::{Alert, ListAlerts};
use peermon_model::Timestamp;
use peermon_outbound::paths::Paths;
use peermon_scenario::record::{Answer, Listing, Record, Round};
use peermon_scenario::steps::{Action, Question};
use peermon_scenario::{NodeFault, Scenario, node_name};
use peermon_sources::api::ApplySources;
use peermon_sources::{Additions, PrometheusFile};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A step that takes longer has hung. A round of queries can wait for a minute for each.
const STEP_TIMEOUT: Duration = Duration::from_mins(30);

/// The result of a simulated scenario.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outcome {
    /// What the judge needs.
    pub record: Record,
    /// What the daemons did. Its digest covers the record too.
    pub trace: Trace,
    /// When a node began to scrape a target. The text is `/JOB/NUMBER`.
    pub takeovers: Vec<Event>,
    /// The time of the simulation at which the scenario started.
    pub start: Duration,
}

/// Simulates a valid scenario. A process can do this once; see [`simulate`].
///
/// # Errors
///
/// Fails if the cluster cannot be set up.
pub fn run(scenario: &Scenario) -> Result<Outcome> {
    let interval = u64::from(scenario.interval);
    let setup = 10 + 2 * scenario.nodes as u64 + 3 * interval;
    let epoch = Duration::from_secs((EPOCH.as_secs() + setup).next_multiple_of(interval));
    let start = epoch - EPOCH;
    let record = Record {
        epoch: epoch.as_millis() as i64,
        has_default_rules: true,
        ..Record::default()
    };
    let site = Arc::new(ScenarioSite::new(scenario.clone(), start, record));

    let script = async |cluster| {
        Runner {
            cluster,
            site: Arc::clone(&site),
        }
        .run()
        .await
    };
    let (result, trace) = simulate(scenario.seed, scenario.nodes, site.clone(), script)?;
    result
        .with_context(|| format!("setting up the cluster, with the panics {:?}", trace.panics))?;

    let mut record = std::mem::take(&mut *site.record.lock());
    for Event { time, node, text } in &trace.panics {
        record.errors.push((
            time.saturating_sub(start).as_secs() as u32,
            format!("node {node} {text}"),
        ));
    }
    let takeovers = std::mem::take(&mut *site.takeovers.lock());
    Ok(Outcome {
        record,
        trace,
        takeovers,
        start,
    })
}

#[derive(Clone)]
struct Runner {
    cluster: Cluster,
    site: Arc<ScenarioSite>,
}

impl Runner {
    async fn run(self) -> Result<()> {
        timeout(self.site.start, self.set_up()).await??;

        let mut steps = Vec::new();
        for (time, action) in self.site.scenario.steps() {
            let due = self.site.start + Duration::from_secs(time.into());
            sleep(due.saturating_sub(elapsed())).await;
            steps.push(tokio::spawn(self.clone().step(time, action)));
        }
        for step in steps {
            step.await?;
        }
        trace::note(postcard::to_vec(&*self.site.record.lock())?);
        Ok(())
    }

    async fn set_up(&self) -> Result<()> {
        let scenario = &self.site.scenario;
        self.start(1).await?;
        for node in
            (2..=scenario.nodes).filter(|node| !scenario.has_fault(*node, NodeFault::Join, 0))
        {
            self.install(node, 1).await?;
        }
        sleep(Duration::from_secs(3)).await;

        self.apply_routes().await?;
        for job in scenario.scraped_jobs() {
            self.apply_job(&job.name, 1, 0).await?;
        }
        sleep(Duration::from_secs(2 * u64::from(scenario.interval))).await;
        self.apply_rules(1, 0).await
    }

    async fn step(self, time: u32, action: Action) {
        let result = timeout(STEP_TIMEOUT, self.act(time, action.clone())).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            self.site
                .record
                .lock()
                .errors
                .push((time, format!("{action:?} failed: {error:#}")));
        }
    }

    async fn act(&self, time: u32, action: Action) -> Result<()> {
        let cluster = &self.cluster;
        match action {
            Action::ShutDown(node) => cluster.shut_down(node).await,
            Action::Kill(node) => cluster.kill(node),
            Action::CutPower(node) => cluster.cut_power(node),
            Action::Start(node) => self.start(node).await?,
            Action::Install { node, via } => self.install(node, via).await?,
            Action::Forget { node, via } => drop(
                cluster
                    .call(
                        via,
                        Forget {
                            node: node_name(node),
                            without_history: true,
                        },
                    )
                    .await?,
            ),
            Action::ApplyJob { job, via } => self.apply_job(&job, via, time).await?,
            Action::ApplyRules { via } => self.apply_rules(via, time).await?,
            Action::Silence { rule, seconds, via } => {
                let matchers = format!("alertname={rule}").parse()?;
                let duration = Duration::from_secs(seconds.into()).into();
                cluster
                    .call(
                        via,
                        CreateSilence {
                            matchers,
                            duration,
                            nodes: None,
                            start: None,
                            comment: "maintenance".into(),
                            annotations: Default::default(),
                            created_by: None,
                            copy_of: None,
                        },
                    )
                    .await?;
            }
            Action::ApplyStates => {
                for node in self.site.scenario.all_nodes() {
                    cluster.set_conditions(node, |now| {
                        *now = conditions(&self.site.scenario, node, time);
                    });
                }
            }
            Action::Push(node) => self.push(node, time).await?,
            Action::Ask(node) => {
                let round = self
                    .ask(node, time)
                    .await
                    .filter(|_| self.has_run_since(node, time));
                self.site.record.lock().rounds.extend(round);
            }
            Action::List(node) => self.list(node, time).await?,
        }
        Ok(())
    }

    async fn start(&self, node: usize) -> Result<()> {
        // A short reboot can end while the daemon still finishes its scrapes.
        while self.cluster.is_running(node) {
            sleep(Duration::from_millis(100)).await;
        }
        let label = self
            .site
            .scenario
            .ephemeral
            .contains(&node)
            .then_some(("labels", "ephemeral=true"));
        self.cluster.start(node, label.as_slice()).await
    }

    async fn install(&self, node: usize, via: usize) -> Result<()> {
        // A new machine has no directory yet.
        std::fs::remove_dir_all(self.cluster.state_dir(node)).ok();
        self.start(node).await?;
        self.cluster
            .join(
                node,
                via,
                self.site
                    .scenario
                    .is_administrator(node, self.site.second()),
            )
            .await
    }

    async fn apply_routes(&self) -> Result<()> {
        let scenario = &self.site.scenario;
        let file = AlertmanagerFile::read(&scenario.alertmanager_file(RECEIVERS), &Paths::new("/"));
        let mut file = file.map_err(|remark| anyhow!(remark.message))?;
        for receiver in &scenario.receivers {
            let webhook = file
                .receivers
                .get_mut(&format!("{}.webhook", receiver.name));
            // The oracle lets ephemeral nodes send, so they need the URL.
            let all = (!scenario.ephemeral.is_empty()).then(|| "@all".into());
            webhook.context("a receiver was not imported")?.nodes =
                node_set(&receiver.senders).or(all);
        }
        let request = ApplyAlerts {
            routing: Some(file.routing),
            receivers: file.receivers,
            ..ApplyAlerts::default()
        };
        self.cluster.call(1, request).await.map(drop)
    }

    async fn apply_job(&self, name: &str, via: usize, time: u32) -> Result<()> {
        let scenario = &self.site.scenario;
        let job = scenario.job(name).context("unknown job")?;
        let text =
            json!({"scrape_configs": [scenario.scrape_config(job, TARGETS, time)]}).to_string();
        let additions = Additions {
            home: node_name(via),
            nodes: node_set(scenario.pollers(job, time)),
            ..Additions::default()
        };
        let file = PrometheusFile::parse(&text, &Paths::new("/"), &additions)
            .map_err(|error| anyhow!("{error}"))?;
        ensure!(file.problems.is_empty(), "{:?}", file.problems);
        let request = ApplySources {
            sources: file.sources,
            site_labels: None,
            file: None,
            prune: false,
            replace: true,
            dry_run: false,
        };
        self.cluster.call(via, request).await.map(drop)
    }

    /// Stores the rules as `peermon import` does.
    async fn apply_rules(&self, via: usize, time: u32) -> Result<()> {
        let mut file = RuleFile::parse(&self.site.scenario.rule_file(time));
        ensure!(file.errors.is_empty(), "{:?}", file.errors);
        for written in &mut file.rules {
            written.rule.imported = true;
            written.rule.flap_limit = 0;
        }
        let stored = self.cluster.call(via, ListAlertRules {}).await?;
        let stored = stored
            .into_iter()
            .map(|view| (view.name, view.rule))
            .collect();
        let keys = assign_keys(&mut file.rules, &stored, BTreeSet::new(), false);
        let rules = keys
            .into_iter()
            .zip(file.rules.into_iter().map(|written| written.rule))
            .collect();
        let request = ApplyAlerts {
            rules,
            prune_imported_rules: true,
            ..ApplyAlerts::default()
        };
        self.cluster.call(via, request).await.map(drop)
    }

    async fn push(&self, node: usize, time: u32) -> Result<()> {
        let samples = self.site.scenario.pushed_samples(node, time).into_iter();
        let samples = Vec::from_iter(
            samples.map(|(metric, value)| json!({"metric": metric, "value": value})),
        );
        let request: Push = serde_json::from_value(json!({"samples": samples, "ttl": 300}))?;
        if let Some(client) = self.cluster.client(node) {
            client.call(request).await.transpose()?;
        }
        Ok(())
    }

    async fn ask(&self, node: usize, time: u32) -> Option<Round> {
        let client = self.cluster.client(node)?;
        let epoch = self.site.record.lock().epoch;
        let mut answers = Vec::new();
        for question in self.site.scenario.questions(node, time) {
            answers.push(match client.call(request(question, epoch)).await? {
                Ok(evaluation) => answer(evaluation),
                Err(error) => Answer {
                    error: Some(error.to_string()),
                    ..Answer::default()
                },
            });
        }
        Some(Round {
            node,
            time,
            finished: self.site.second(),
            answers,
        })
    }

    async fn list(&self, node: usize, time: u32) -> Result<()> {
        if let Some(client) = self.cluster.client(node)
            && let Some(list) = client.call(ListAlerts::default()).await
            && self.has_run_since(node, time)
        {
            let list = list?;
            let firing = list.alerts.iter().filter(|alert| alert.state.is_firing());
            self.site.record.lock().listings.push(Listing {
                node,
                time: self.site.second(),
                firing: firing.map(Alert::rule_labels).collect(),
                is_partial: list.is_starting
                    || !list.unreachable.is_empty()
                    || !list.lost.is_empty(),
            });
        }
        Ok(())
    }

    fn has_run_since(&self, node: usize, start: u32) -> bool {
        (start..=self.site.second()).all(|time| self.site.scenario.is_running(node, time))
    }
}

fn conditions(scenario: &Scenario, node: usize, time: u32) -> Conditions {
    let has = |fault| scenario.has_fault(node, fault, time);
    Conditions {
        hosts: Default::default(),
        cut_from: scenario
            .all_nodes()
            .filter(|other| scenario.is_cut(node, *other, time))
            .collect(),
        loss_percent: scenario.loss_percent(time),
        clock_error: scenario.clock_error(node, time).into(),
        is_suspended: has(NodeFault::Suspend),
        is_starved: has(NodeFault::Starve),
        call_delay: Duration::from_millis(500) * u32::from(has(NodeFault::SlowCalls)),
        calls_hang: has(NodeFault::HangingCalls),
        is_disk_full: has(NodeFault::DiskFull),
        disk_hangs: has(NodeFault::DiskHang),
    }
}

fn node_set(nodes: &[usize]) -> Option<String> {
    let names = Vec::from_iter(nodes.iter().copied().map(node_name));
    (!names.is_empty()).then(|| names.join(","))
}

fn request(question: Question, epoch: i64) -> Evaluate {
    let timestamp = |milliseconds| Timestamp((epoch + milliseconds) * 1000);
    Evaluate {
        query: question.expr,
        from: question.range.map(|(start, _)| timestamp(start)),
        to: Some(timestamp(question.end)),
        step: question.range.map(|(_, step)| step as f64 / 1000.0),
        ..Evaluate::default()
    }
}

fn answer(evaluation: Evaluation) -> Answer {
    let mut answer = Answer {
        warnings: evaluation.warnings,
        infos: evaluation.infos,
        ..Answer::default()
    };
    for series in evaluation.series {
        let points = series
            .points
            .iter()
            .map(|(time, value)| (time.0 / 1000, *value));
        if answer
            .series
            .insert(series.labels, points.collect())
            .is_some()
        {
            answer.error = Some("two series have the same labels".into());
        }
    }
    answer
}
