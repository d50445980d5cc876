//! Test data that the unit tests of this crate share.

use crate::log::episode::{End, Episode, Kind, Sighting};
use crate::log::tests::{NOW, episode};
use crate::log::{Changes, Log};
use crate::routing::{Router, Routing};
use crate::settings::policy::Policy;
use crate::view::View;
use peermon_alert_rules::cluster::clock::SilenceTime;
use peermon_alert_rules::cluster::snapshot::NodeSnapshot;
use peermon_alert_rules::definition::config::AlertRule;
use peermon_alert_rules::query::episode_id::StartId;
use peermon_model::memory::Ledger;
use peermon_model::{
    Instant, MemberState, NodeEntry, NodeId, PolledTargets, Record, Snapshot, Timestamp, Vitals,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The only receiver.
pub(crate) const RECEIVER: &str = "ops";
/// The ID and the name of the alert in [`fired`].
pub(crate) const ALERT: &str = "disk-full";

pub(crate) fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// Returns the wall-clock time `seconds` after the start of a test.
pub(crate) fn at(seconds: u64) -> Timestamp {
    NOW + Duration::from_secs(seconds)
}

/// What one node of the cluster `n1` to `n5` knows. The node has been running for an hour when the test starts.
pub(crate) struct Site {
    pub(crate) table: Snapshot,
    pub(crate) policy: Policy,
    pub(crate) revoked: BTreeSet<NodeId>,
    pub(crate) minority_since: Option<Instant>,
    /// The time since the start of the test.
    pub(crate) seconds: u64,
    router: Router,
    targets: PolledTargets,
}

impl Site {
    /// Returns the knowledge of the node with this number, while all nodes are alive.
    pub(crate) fn of(me: u8) -> Site {
        let mut table = Snapshot::empty(node(me));
        for number in 1..=5 {
            let record = Record::new(node(number), format!("n{number}").parse().expect("a name"));
            table
                .nodes
                .push(NodeEntry::new(Arc::new(record), Vitals::default()));
        }
        let policy = Policy {
            rules: [(ALERT.into(), AlertRule::default())].into(),
            receivers: [(RECEIVER.into(), Routing::default())].into(),
            ..Policy::default()
        };
        Site {
            router: Router::new(&policy.routing, &policy.receivers),
            table,
            policy,
            revoked: BTreeSet::new(),
            minority_since: None,
            seconds: 0,
            targets: PolledTargets::default(),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        Instant::ZERO + Duration::from_secs(3_600 + self.seconds)
    }

    pub(crate) fn set_state(&mut self, number: u8, state: MemberState) {
        self.table.nodes[usize::from(number) - 1].state = state;
    }

    /// Cuts `n1` and `n2` off from the others, or ends that partition.
    pub(crate) fn set_minority(&mut self, is_minority: bool) {
        let state = if is_minority {
            MemberState::Down
        } else {
            MemberState::Alive
        };
        (3..=5).for_each(|number| self.set_state(number, state));
        self.minority_since = is_minority.then(|| self.minority_since.unwrap_or(self.now()));
    }

    pub(crate) fn view(&self) -> View<'_> {
        let wall = at(self.seconds);
        View {
            snapshot: NodeSnapshot {
                now: self.now(),
                wall,
                name: self
                    .table
                    .node(&self.table.me)
                    .expect("it is listed")
                    .record
                    .name
                    .as_str(),
                table: &self.table,
                usage: None,
                problems: None,
                faults: &[],
            },
            is_time_confirmed: true,
            silence_time: SilenceTime {
                now: wall,
                alternative: None,
            },
            uptime: self.now() - Instant::ZERO,
            policy: &self.policy,
            router: &self.router,
            targets: &self.targets,
            revoked: &self.revoked,
            minority_since: self.minority_since,
            is_cut_off: false,
            by_name: Default::default(),
            routed: Default::default(),
        }
    }

    /// Returns this node's log, in which `episodes` have just arrived.
    pub(crate) fn log(&self, episodes: &[Episode]) -> Log {
        let json = serde_json::json!({ "episodes": episodes });
        let saved: Changes = serde_json::from_value(json).expect("it decodes");
        let me = self.table.me;
        Log::new(
            self.now(),
            me,
            StartId(me.0[0].into()),
            saved,
            &Ledger::default(),
        )
    }
}

/// Returns an open episode of [`ALERT`], about a polled target, that the node `origin` began `seconds` into the test.
pub(crate) fn fired(origin: u8, seconds: u64) -> Episode {
    let mut episode = episode(origin, seconds as u32);
    let alert = Arc::make_mut(&mut episode.alert);
    alert.id = ALERT.into();
    alert.name = ALERT.into();
    alert.since = at(seconds);
    episode.fired = at(seconds);
    episode.kind = Kind::Target;
    episode
}

impl Episode {
    /// Ends the episode with a recovery, `seconds` into the test. It is owed to [`RECEIVER`].
    pub(crate) fn until(mut self, seconds: u64) -> Episode {
        self.end = Some(End {
            time: at(seconds),
            stated: None,
            reason: None,
            owed: [RECEIVER.into()].into(),
        });
        self
    }

    pub(crate) fn provisional(mut self) -> Episode {
        self.unreachable_peers.push(Sighting {
            node: node(5),
            incarnation: 1,
        });
        self
    }

    pub(crate) fn unobserved(mut self) -> Episode {
        self.is_observed = false;
        self
    }

    pub(crate) fn of_kind(mut self, kind: Kind) -> Episode {
        self.kind = kind;
        self
    }
}
