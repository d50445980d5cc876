//! A cluster for scripted tests of alerts.
//!
//! It has the default rules about members, the rule `fault`, and one webhook. Hosts are numbered
//! from 0 in the order in which they become senders, so a script can aim a fault at a role.

mod isolation;
mod site;
pub(crate) mod store;
mod tap;

pub(crate) use site::{LOCAL_WEBHOOK, Path};
pub(crate) use tap::TAP;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use parking_lot::{MappedMutexGuard, MutexGuard};
use peermon_admin::api::{Forget, Revoke, SetConfig};
use peermon_alert::default_rules;
use peermon_alerts::api::{
    AlertSettingKind, ApplyAlerts, CreateSilence, ListAlertReceivers, RemoveAlertSetting,
};
use peermon_api::history::StoredEventsQuery;
use peermon_api::query::Evaluate;
use peermon_api::{AlertList, Call, ListAlerts};
use peermon_cluster::{Client, Cluster, Conditions, Event, Trace, elapsed, simulate};
use peermon_model::{NodeId, rendezvous};
use peermon_runtime::Context;
use peermon_scenario::node_name;
use serde_json::{Value, json};
use site::{Host, Message, Notice, Receiver, ScriptedSite, WEBHOOK};
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The host that sends while all are running.
pub(crate) const OWNER: usize = 0;
/// The host that takes over from it.
pub(crate) const STANDBY: usize = 1;
/// The second standby and only administrator. In a smaller cluster, the last host administers.
pub(crate) const ADMIN: usize = 2;
/// The first host that does not send while all are running.
pub(crate) const PLAIN: usize = 3;
/// The name of the receiver.
pub(crate) const RECEIVER: &str = "hook";

/// How long a script waits for a state.
const WAIT_MAX: Duration = Duration::from_mins(2);

type Script<'a> = Box<dyn FnOnce(Sim) -> LocalBoxFuture<'a, ()> + Send + 'a>;

/// Runs `script` on a new cluster of `size` hosts. `$SIMULATE_SEED` varies the IDs and latencies.
///
/// # Panics
///
/// Panics with a timeline if the script or a daemon does.
pub(crate) fn run(size: usize, script: impl AsyncFnOnce(Sim) + Send) {
    // The box keeps the simulator from being compiled again for each test.
    run_boxed(
        size,
        Box::new(move |sim| async move { script(sim).await }.boxed_local()),
    );
}

/// Prints a measurement at once, even if the test passes.
pub(crate) fn report(line: &str) {
    writeln!(std::io::stderr(), "{line}").ok();
}

/// Lets virtual time pass.
pub(crate) async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Waits until `holds` returns true.
pub(crate) async fn wait_until(what: &str, holds: impl AsyncFn() -> bool) {
    let deadline = elapsed() + WAIT_MAX;
    while !holds().await {
        assert!(elapsed() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// A running cluster.
pub(crate) struct Sim {
    cluster: Cluster,
    site: Arc<ScriptedSite>,
}

/// Hosts and their faults.
impl Sim {
    pub(crate) fn hosts(&self) -> Range<usize> {
        0..self.site.hosts.lock().len()
    }

    pub(crate) fn host(&self, host: usize) -> MappedMutexGuard<'_, Host> {
        MutexGuard::map(self.site.hosts.lock(), |hosts| &mut hosts[host])
    }

    pub(crate) fn id(&self, host: usize) -> NodeId {
        self.host(host).id
    }

    pub(crate) fn name(&self, host: usize) -> String {
        self.host(host).name.clone()
    }

    pub(crate) fn address(&self, host: usize) -> String {
        format!("10.0.0.{}", self.node(host))
    }

    pub(crate) fn receiver(&self) -> MutexGuard<'_, Receiver> {
        self.site.receiver.lock()
    }

    pub(crate) fn store(&self) -> MutexGuard<'_, store::Store> {
        self.site.store.lock()
    }

    pub(crate) fn state_file(&self, host: usize) -> PathBuf {
        self.cluster.state_dir(self.node(host)).join("alerts.jsonl")
    }

    pub(crate) fn files(&self, host: usize) -> Vec<PathBuf> {
        self.cluster.files(self.node(host)).expect("it has started")
    }

    pub(crate) fn set_all_faulty(&self, is_faulty: bool) {
        self.hosts()
            .for_each(|host| self.host(host).is_faulty = is_faulty);
    }

    /// Cuts the power of a host.
    pub(crate) fn crash(&self, host: usize) {
        self.cluster.cut_power(self.node(host));
    }

    pub(crate) fn crash_all(&self) {
        self.hosts().for_each(|host| self.crash(host));
    }

    /// Shuts a host down cleanly.
    pub(crate) async fn stop(&self, host: usize) {
        self.cluster.shut_down(self.node(host)).await;
    }

    /// Starts a daemon, and first kills it if it is running.
    pub(crate) async fn restart(&self, host: usize) {
        let name = self.name(host);
        let mut options = vec![("name", name.as_str())];
        options.extend(self.host(host).options);
        options.extend(
            self.host(host)
                .is_ephemeral
                .then_some(("labels", "ephemeral=true")),
        );
        let started = Box::pin(self.cluster.start(self.node(host), &options)).await;
        started.expect("the daemon starts");
    }

    pub(crate) async fn restart_each(&self, hosts: Range<usize>) {
        for host in hosts {
            self.restart(host).await;
        }
    }

    pub(crate) async fn rename(&self, host: usize, name: &str) {
        self.host(host).name = name.into();
        self.restart(host).await;
    }

    /// Replaces a host by a healthy one with the same name and an empty disk. Its role may change.
    pub(crate) async fn reinstall(&self, host: usize) {
        self.crash(host);
        self.install(host, self.administrator(), false).await;
    }

    /// Starts a host that is off with an empty disk, and lets the administrator node `via` invite it.
    pub(crate) async fn install(&self, host: usize, via: usize, is_administrator: bool) {
        self.host(host).is_faulty = false;
        std::fs::remove_dir_all(self.cluster.state_dir(self.node(host))).expect("it exists");
        self.restart(host).await;
        self.join(host, via, is_administrator).await;
        let id = self.context(host).await.host.id();
        self.host(host).id = id;
    }

    pub(crate) fn set_conditions(&self, host: usize, change: impl FnOnce(&mut Conditions)) {
        self.cluster.set_conditions(self.node(host), change);
    }

    pub(crate) fn set_clock_error(&self, host: usize, seconds: i64) {
        self.set_conditions(host, |conditions| conditions.clock_error = seconds);
    }

    /// Cuts `side` off from the other hosts, and ends any earlier partition.
    pub(crate) fn partition(&self, side: &[usize]) {
        for host in self.hosts() {
            let others = self
                .hosts()
                .filter(|other| side.contains(other) != side.contains(&host));
            let nodes = others.map(|other| self.node(other)).collect();
            self.set_conditions(host, |conditions| conditions.cut_from = nodes);
        }
    }

    /// Sets whether the tables that alerts see have a finding about `hosts`. Simulated daemons run no resolver probe.
    pub(crate) fn set_resolver_failing(&self, hosts: Range<usize>, is_failing: bool) {
        for id in hosts.map(|host| self.id(host)) {
            match is_failing {
                true => TAP.lock().without_resolver.insert(id),
                false => TAP.lock().without_resolver.remove(&id),
            };
        }
    }

    /// Removes `member` from the table that the alerts of `host` see.
    pub(crate) async fn make_unaware(&self, host: usize, member: usize) {
        TAP.lock().unlisted.insert(self.id(host), self.id(member));
        // This makes the driver read the table again.
        let targets = self.context(host).await.targets;
        let of_hosts = targets.of_hosts();
        targets.target_writer().set_of_hosts(Default::default());
        targets.target_writer().set_of_hosts(of_hosts);
    }
}

/// Changes of settings. Each takes a second, in which it spreads.
impl Sim {
    pub(crate) async fn apply(&self, request: Value) {
        let request: ApplyAlerts = serde_json::from_value(request).expect("a valid request");
        self.administer(request).await;
    }

    /// Adds or replaces a scrape job, as if it had been imported on `home`.
    pub(crate) async fn add_job(&self, name: &str, home: usize, mut fields: Value) {
        fields["kind"] = "prometheus".into();
        fields["job"] = name.into();
        if fields["interval"].is_null() {
            fields["interval"] = "5s".into();
        }
        fields["home"] = self.name(home).into();
        let source = serde_json::from_value(fields).expect("a valid job");
        self.administer(peermon_sources::api::AddSource {
            source,
            replace: true,
        })
        .await;
    }

    pub(crate) async fn set_rule(&self, name: &str, when: &str) {
        self.apply(json!({"rules": {name: {"when": when}}})).await;
    }

    pub(crate) async fn set_routing(&self, routing: Value) {
        let receiver = json!({"kind": "webhook", "target": WEBHOOK, "routing": routing});
        self.apply(json!({"receivers": {RECEIVER: receiver}})).await;
    }

    pub(crate) async fn remove(&self, kind: AlertSettingKind, name: &str) {
        self.administer(RemoveAlertSetting {
            kind,
            name: name.into(),
            reset: false,
        })
        .await;
    }

    pub(crate) async fn remove_all_rules(&self) {
        let mut rules = default_rules();
        rules.values_mut().for_each(|rule| rule.enabled = false);
        self.apply(json!({"rules": rules, "prune": true})).await;
    }

    /// Silences all alerts about a host.
    pub(crate) async fn silence(&self, host: usize, duration: Duration) {
        let request = CreateSilence {
            nodes: Some(self.name(host)),
            duration: duration.into(),
            ..CreateSilence::default()
        };
        self.administer(request).await;
    }

    /// Sets an option on all hosts.
    pub(crate) async fn set_option(&self, key: &str, value: &str) {
        let request: SetConfig =
            serde_json::from_value(json!({"key": key, "value": value})).expect("a valid request");
        self.administer(request).await;
    }

    pub(crate) async fn forget(&self, host: usize) {
        let node = self.name(host);
        self.administer(Forget {
            node,
            without_history: false,
        })
        .await;
    }

    pub(crate) async fn revoke(&self, host: usize) {
        let node = self.name(host);
        self.administer(Revoke { node }).await;
    }

    pub(crate) async fn administer(&self, request: impl Call) {
        self.call(self.administrator(), request).await;
        pass(1).await;
    }
}

/// What the receiver and the API show.
impl Sim {
    /// Returns the [`Notice::key`] of an alert about a host.
    pub(crate) fn key(&self, rule: &str, host: usize) -> String {
        format!("{rule} {}", self.name(host))
    }

    pub(crate) fn keys(&self, rule: &str, hosts: Range<usize>) -> BTreeSet<String> {
        hosts.map(|host| self.key(rule, host)).collect()
    }

    pub(crate) fn messages(&self) -> Vec<Message> {
        self.site.messages.lock().clone()
    }

    /// Waits until the receiver takes a message. Its sender does not have the answer yet.
    pub(crate) async fn next_message(&self) -> Message {
        timeout(WAIT_MAX, self.site.arrival.notified())
            .await
            .expect("a message arrives");
        self.messages().pop().expect("it has arrived")
    }

    /// Returns the alerts for which messages were sent, oldest first.
    pub(crate) fn notices(&self) -> impl DoubleEndedIterator<Item = Notice> {
        let mut told = std::collections::BTreeSet::new();
        let mut notices = Vec::new();
        for message in self.messages() {
            let mut news = message.notices.clone();
            news.retain(|one| {
                !one.is_firing() || told.insert((one.fingerprint.clone(), one.start, one.sequence))
            });
            // News comes with the unchanged alerts of its group. A message without any is a duplicate.
            notices.extend(if news.is_empty() {
                message.notices
            } else {
                news
            });
        }
        notices.into_iter()
    }

    /// Returns the alerts whose last message said that they were firing.
    pub(crate) fn told_firing(&self) -> BTreeSet<String> {
        let mut firing = BTreeSet::new();
        for notice in self.messages().into_iter().flat_map(|one| one.notices) {
            match notice.is_firing() {
                true => firing.insert(notice.key),
                false => firing.remove(&notice.key),
            };
        }
        firing
    }

    /// Checks that the receiver counts no alert as firing, after this many messages.
    #[track_caller]
    pub(crate) fn check_all_resolved(&self, messages: usize) {
        assert_eq!(self.told_firing(), [].into());
        assert_eq!(self.messages().len(), messages);
    }

    /// Returns the text of the last notice whose key starts with `prefix`.
    pub(crate) fn last_text(&self, prefix: &str) -> String {
        let last = self
            .notices()
            .rfind(|notice| notice.key.starts_with(prefix));
        last.expect("it was sent").text
    }

    pub(crate) async fn list(&self, host: usize) -> AlertList {
        self.call(host, ListAlerts::default()).await
    }

    /// Returns the keys of the alerts that have an event of this kind in history.
    pub(crate) async fn recorded(&self, kind: &str) -> BTreeSet<String> {
        let query = StoredEventsQuery {
            kind: kind.into(),
            ..StoredEventsQuery::default()
        };
        let events = self.call(self.administrator(), query).await.events;
        let keys = events.iter().map(|event| {
            let rule = event.data["name"].as_str().expect("it is about an alert");
            format!("{rule} {}", event.node)
        });
        keys.collect()
    }

    /// Returns the present value of a metric that has one series on `host`.
    pub(crate) async fn metric(&self, host: usize, name: &str) -> f64 {
        let query = format!("{name}{{instance={:?}}}", self.name(host));
        let result = self
            .call(
                host,
                Evaluate {
                    query,
                    ..Evaluate::default()
                },
            )
            .await;
        result.series[0].points[0].1
    }

    /// Returns the problems that `peermon status` shows, by component.
    pub(crate) async fn problems(&self, host: usize) -> BTreeMap<String, String> {
        self.context(host).await.problems()
    }

    pub(crate) async fn call<R: Call>(&self, host: usize, request: R) -> R::Response {
        let response = Box::pin(self.cluster.call(self.node(host), request)).await;
        response.expect("the call succeeds")
    }

    pub(crate) async fn context(&self, host: usize) -> Context {
        self.client(host)
            .run(std::future::ready)
            .await
            .expect("it is running")
    }

    pub(crate) fn client(&self, host: usize) -> Client {
        self.cluster.client(self.node(host)).expect("it is running")
    }
}

/// The start of a cluster.
impl Sim {
    async fn set_up(&self, size: usize) {
        self.start_hosts(size).await;
        for host in self.hosts().filter(|host| *host != self.administrator()) {
            self.join(host, self.administrator(), false).await;
        }

        let mut rules = default_rules();
        for (name, rule) in &mut rules {
            rule.enabled = name.starts_with("node-") || name == "zone-unreachable";
        }
        self.apply(json!({"rules": rules})).await;
        self.set_rule("fault", "fault > 0").await;
        // With an incomplete table, a plain host would be a sender for a moment.
        pass(3).await;
        self.set_routing(json!({})).await;
        pass(5).await;

        let receiver = self.call(OWNER, ListAlertReceivers {}).await.remove(0);
        let senders = receiver.owner.into_iter().chain(receiver.standbys);
        let expected = self.hosts().take(PLAIN).map(|host| self.name(host));
        assert_eq!(Vec::from_iter(senders), Vec::from_iter(expected));
    }

    async fn start_hosts(&self, size: usize) {
        for host in 0..size {
            self.site.hosts.lock().push(Host {
                node: host + 1,
                id: NodeId([0; 32]),
                name: node_name(host + 1),
                is_faulty: false,
                units: 0..1,
                path_to_receiver: Path::Open,
                reaches_targets: true,
                is_ephemeral: false,
                options: &[],
            });
            self.restart(host).await;
            let id = self.context(host).await.host.id();
            self.host(host).id = id;
        }
        let mut hosts = self.site.hosts.lock();
        let ranked = rendezvous::rank("alerts", hosts.iter().map(|host| host.id));
        hosts.sort_by_key(|host| ranked.iter().position(|id| *id == host.id));
    }

    async fn join(&self, host: usize, via: usize, is_administrator: bool) {
        let (node, via) = (self.node(host), self.node(via));
        let joined = Box::pin(self.cluster.join(node, via, is_administrator)).await;
        joined.expect("the host joins");
    }

    fn administrator(&self) -> usize {
        ADMIN.min(self.hosts().len() - 1)
    }

    fn node(&self, host: usize) -> usize {
        self.host(host).node
    }
}

fn run_boxed(size: usize, script: Script<'_>) {
    isolation::in_own_process(|| {
        let seed = std::env::var("SIMULATE_SEED").map_or(1, |seed| seed.parse().expect("a number"));
        let site = Arc::new(ScriptedSite::default());
        let outcome = simulate(seed, size, site.clone(), async |mut cluster: Cluster| {
            cluster.replace_feature(tap::FEATURE);
            let sim = Sim {
                cluster,
                site: Arc::clone(&site),
            };
            let test = Box::pin(async move {
                sim.set_up(size).await;
                script(sim).await;
            });
            AssertUnwindSafe(test)
                .catch_unwind()
                .await
                .map_err(|_| elapsed())
        });

        let (result, trace) = outcome.expect("the simulation starts");
        if let Err(time) = result {
            panic!(
                "the script failed at {time:.1?}\n{}",
                timeline(&site, trace)
            );
        }
        assert!(
            trace.panics.is_empty(),
            "a daemon panicked\n{}",
            timeline(&site, trace)
        );
    });
}

/// Merges the logs of the daemons with the messages that the receiver took.
fn timeline(site: &ScriptedSite, trace: Trace) -> String {
    const NAMED_MAX: usize = 6;

    let hosts = site.hosts.lock();
    let mut events = trace.log;
    events.extend(trace.panics);
    for Message {
        time,
        sender,
        id,
        notices,
    } in site.messages.lock().iter()
    {
        let named = &notices[..notices.len().min(NAMED_MAX)];
        events.push(Event {
            time: *time,
            node: hosts[*sender].node,
            text: format!("SENT {id} with {} alerts: {named:?}", notices.len()),
        });
    }
    events.sort_by_key(|event| event.time);

    let nodes = Vec::from_iter(hosts.iter().map(|host| host.node));
    let mut lines = vec![format!("the hosts are the nodes {nodes:?}")];
    for Event { time, node, text } in events {
        lines.push(format!("{:7.1} s  node {node}  {text}", time.as_secs_f64()));
    }
    lines.join("\n")
}
