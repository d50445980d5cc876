//! The alerters of a site whose containers fail, recover and are replaced, as are its rules,
//! silences and nodes.

mod cluster;

use super::DAY;
use super::fleet::{Fleet, Member, Removal};
use super::measurements::Measurements;
use crate::heap;
use cluster::{Cluster, RECEIVER, Traffic};
use peermon_alert::{AlertRule, Policy, Routing, Silence, default_rules};
use peermon_model::{Instant, Kind, Series, SeriesId, SeriesKey, Unit};
use peermon_sim::Rng;
use std::sync::Arc;
use std::time::Duration;

/// Three notifiers, and a node that is not one.
const NODE_COUNT: usize = 4;
const INCIDENTS_PER_DAY: u32 = 3;
const CONTAINERS_PER_INCIDENT: usize = 10;
/// How long the containers fail, and how long they then run. It leaves time for a message.
const PHASE: Duration = Duration::from_secs(24);
/// The start of the name of the one rule about containers, which is replaced every day.
const RULE: &str = "container-failing-";

pub(super) fn run(seed: u64, measurements: &mut Measurements) {
    let mark = heap::Mark::now();
    let mut site = Site::new(seed);
    for day in 0..measurements.days() {
        site.begin_day(day);
        for incident in 0..INCIDENTS_PER_DAY {
            let start = DAY * day + DAY * (incident + 1) / (INCIDENTS_PER_DAY + 1);
            site.cluster.skip_to(Instant::ZERO + start);
            site.cluster.is_measured = measurements.is_measured(day);
            let (traffic, bytes) = heap::allocated_by(|| site.run_incident());
            judge_incident(&traffic, day, measurements);
            measurements.record(day, "alerts-incident-allocated-bytes", bytes);
        }

        measurements.record(day, "alerts-memory-bytes", mark.retained());
        for problem in site.cluster.problems() {
            measurements.fail(day, "refused", "alerts", &problem);
        }
        if let dropped @ 1.. = site.cluster.take_dropped() {
            measurements.fail(day, "refused", "alert-log", &format!("{dropped} entries"));
        }
    }
}

fn judge_incident(traffic: &Traffic, day: u32, measurements: &mut Measurements) {
    if traffic.fired != CONTAINERS_PER_INCIDENT || traffic.resolved != CONTAINERS_PER_INCIDENT {
        measurements.fail(
            day,
            "wrong-notifications",
            "alerts",
            &format!("{traffic:?}"),
        );
    }
    let per_message = |bytes| bytes / traffic.notifications.max(1);
    for (quantity, value) in [
        ("alerts-notification-sync-bytes", per_message(traffic.sync)),
        (
            "alerts-notification-saved-bytes",
            per_message(traffic.saved),
        ),
        ("alerts-file-bytes", traffic.largest_file),
    ] {
        measurements.record(day, quantity, value);
    }
}

struct Site {
    rng: Rng,
    fleet: Fleet,
    policy: Policy,
    cluster: Cluster,
}

impl Site {
    fn new(seed: u64) -> Site {
        let mut rng = Rng::new(seed);
        let fleet = Fleet::new(&mut rng, NODE_COUNT);
        let mut rules = default_rules();
        rules.retain(|name, _| name.starts_with("node-"));
        let policy = Policy {
            rules,
            receivers: [(RECEIVER.into(), Routing::default())].into(),
            ..Policy::default()
        };
        Site {
            cluster: Cluster::new(&fleet.members, &policy),
            rng,
            fleet,
            policy,
        }
    }

    /// Replaces the rule, the silence and perhaps a node.
    fn begin_day(&mut self, day: u32) {
        self.cluster.skip_to(Instant::ZERO + DAY * day);
        let rule = AlertRule {
            when: "container_failing > 0".into(),
            ..AlertRule::default()
        };
        self.policy.rules.retain(|name, _| !name.starts_with(RULE));
        self.policy.rules.insert(format!("{RULE}{day:03}"), rule);

        let silence = Silence {
            id: format!("{day:08x}"),
            matchers: peermon_model::Matchers::equal("alertname", "backup-late"),
            created: self.cluster.wall(),
            until: self.cluster.wall() + DAY / 2,
            ..Silence::default()
        };
        self.policy.silences = [(silence.id.clone(), silence)].into();

        if let Some(replacement) = self.fleet.pass_day(&mut self.rng) {
            let old = replacement.old.id();
            match replacement.removal {
                Removal::Reinstalled => {}
                // Revoking a notifier withdraws the log that it wrote, which would hide any growth.
                Removal::Revoked if !self.cluster.is_notifier(old) => self.cluster.revoke(old),
                Removal::Revoked | Removal::Forgotten => {
                    self.policy.removed.insert(old);
                }
            }
            let new = &self.fleet.members[replacement.index];
            self.cluster.replace(replacement.index, new, &self.policy);
        }
        self.cluster.set_policy(&self.policy);
        self.cluster.run_for(PHASE, &[], 0.0);
    }

    /// Starts containers that fail, recover and end.
    fn run_incident(&mut self) -> Traffic {
        let mut containers = Vec::new();
        for _ in 0..CONTAINERS_PER_INCIDENT {
            let member = &self.fleet.members[self.rng.below(NODE_COUNT)];
            containers.push(container(member, self.rng.next_u64()));
        }

        self.cluster.take_traffic();
        self.cluster.run_for(PHASE, &containers, 1.0);
        self.cluster.run_for(PHASE, &containers, 0.0);
        self.cluster.end(&containers);
        self.cluster.take_traffic()
    }
}

fn container(host: &Member, id: u64) -> Arc<Series> {
    let key = SeriesKey::new(&host.name, "container_failing");
    Arc::new(Series {
        id: SeriesId(id),
        key: key.with_label("container", &format!("{id:016x}")),
        unit: Unit::None,
        kind: Kind::Gauge,
        has_own_time: false,
        producer: None,
    })
}
