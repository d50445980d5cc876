//! The state machine that keeps a name pointing at the best nodes.

use super::election::{self, ClusterView, Election, Leadership, TOPIC, YIELD_DURATION};
use super::exchange::{ExchangeError, RecordSet};
use hickory_proto::rr::Name;
use peermon_api::{Announcement, BestNode, NodeView};
use peermon_model::Instant;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// Maximum time between rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Lifetime of the updater's announcement; long enough to survive a few late renewals.
const LEASE: Duration = Duration::from_secs(5);
/// Maximum age of the cached ranking.
const RANKING_AGE_MAX: Duration = Duration::from_secs(3);
/// Maximum age of the cached node list. Events normally invalidate it sooner.
const NODES_AGE_MAX: Duration = Duration::from_secs(30);
/// How often the leader rereads the records to detect external changes.
const VERIFY_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delays after a transient error and after one that needs an operator.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// Limit on how often the delay doubles when an updater steps down repeatedly.
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

/// The configuration of an [`Updater`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name as the user wrote it, for messages.
    pub name: String,
    /// Number of nodes to point the name at.
    pub count: usize,
    /// TTL of the records in seconds.
    pub ttl: u32,
    /// Whether to overwrite addresses that peermon did not create.
    pub adopt: bool,
}

impl Settings {
    /// Checks that `records` may be overwritten.
    ///
    /// # Errors
    ///
    /// Fails if they have addresses that peermon did not create, unless `adopt` is set.
    pub fn check_ownership(&self, records: &RecordSet) -> Result<(), ExchangeError> {
        if self.adopt || records.writer().is_some() || records.addresses.is_empty() {
            return Ok(());
        }
        Err(ExchangeError::Unmanaged {
            name: self.name.clone(),
            addresses: format_addresses(&records.addresses),
        })
    }
}

/// The next step of a round.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Check that the server accepts updates, and call [`Updater::handle_check`].
    Check,
    /// Read the records, and call [`Updater::handle_read`].
    Read,
    /// Replace the records, and call [`Updater::handle_write`].
    Write(Update),
    /// Send [`Updater::withdrawal`] to the daemon, and call [`Updater::handle_withdrawal`] with
    /// this message.
    Withdraw(String),
    /// The round is over. Contains a status message, if it differs from the previous one.
    Done(Option<String>),
}

/// A conditional update of the records.
#[derive(Debug, PartialEq)]
pub struct Update {
    /// The records that the server must still have.
    pub current: RecordSet,
    /// The new addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The local node's ID.
    pub writer: String,
}

/// Decides when to read and write the records, and when to hand over to another updater.
///
/// In each round, the caller calls [`Updater::begin_round`], and
/// fetches the nodes and the ranking if they are needed. It then calls [`Updater::poll`], performs
/// each [`Action`] until [`Action::Done`], and waits for an event or the
/// [`deadline`](Updater::deadline).
#[derive(Debug)]
pub struct Updater {
    settings: Settings,
    /// The text of the announcement.
    notice: String,
    election: Election,
    cluster: Cluster,
    deadline: Instant,
    /// The addresses selected in this round.
    desired: BTreeSet<IpAddr>,
    written: Option<BTreeSet<IpAddr>>,
    verify_at: Instant,
    retry_at: Instant,
    /// This node gave up leadership after a failed update and is waiting for the server to recover.
    stepped_down: bool,
    /// Step-downs since the last successful update. Drives the backoff, because a server can accept
    /// the permission check yet reject every update.
    step_downs: u32,
    last_message: String,
}

/// The daemon's latest responses, and when they were fetched.
#[derive(Debug, Default)]
struct Cluster {
    nodes: Vec<NodeView>,
    best: Vec<BestNode>,
    /// `None` if an event has arrived since.
    nodes_at: Option<Instant>,
    best_at: Option<Instant>,
}

impl Cluster {
    fn view(&self) -> ClusterView<'_> {
        ClusterView {
            nodes: &self.nodes,
            best: &self.best,
        }
    }
}

impl Updater {
    /// Creates an updater for `name`.
    pub fn new(name: &Name, settings: Settings, now: Instant) -> Self {
        Updater {
            settings,
            notice: election::announcement(name),
            election: Election::new(name, now),
            cluster: Cluster::default(),
            deadline: now,
            desired: BTreeSet::new(),
            written: None,
            verify_at: now,
            retry_at: now,
            stepped_down: false,
            step_downs: 0,
            last_message: String::new(),
        }
    }

    /// Begins a round. Returns the announcement to renew, unless this updater has stepped down.
    pub fn begin_round(&mut self, now: Instant) -> Option<Announcement> {
        self.deadline = now + POLL_INTERVAL;
        let seconds = LEASE.as_secs_f64();
        (!self.stepped_down).then(|| Announcement {
            seconds,
            ..self.withdrawal()
        })
    }

    /// Returns the latest time at which the next round begins.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the request that lets another updater take over before the lease expires.
    pub fn withdrawal(&self) -> Announcement {
        Announcement {
            topic: TOPIC.into(),
            text: self.notice.clone(),
            seconds: 0.0,
        }
    }

    /// Returns the addresses on the server, if this node leads and has verified them.
    pub fn written(&self) -> Option<&BTreeSet<IpAddr>> {
        self.written.as_ref()
    }

    /// Returns whether another live node runs an updater for this name.
    pub fn has_standby(&self) -> bool {
        self.election.has_standby(self.cluster.view())
    }

    /// Records a new connection. A restarted daemon needs time to learn about the other updaters.
    pub fn handle_connected(&mut self, now: Instant) {
        self.cluster.nodes_at = None;
        self.election.restart(now);
    }

    /// Records a cluster event. Returns whether to begin a round now. Bursts are coalesced.
    pub fn handle_event(&mut self, now: Instant) -> bool {
        self.cluster.nodes_at.take().is_some() && is_older(self.cluster.best_at, POLL_INTERVAL, now)
    }

    /// Returns whether to call [`Updater::handle_nodes`] in this round.
    pub fn needs_nodes(&self, now: Instant) -> bool {
        is_older(self.cluster.nodes_at, NODES_AGE_MAX, now)
    }

    /// Replaces the list of all nodes.
    pub fn handle_nodes(&mut self, now: Instant, nodes: Vec<NodeView>) {
        self.cluster.nodes = nodes;
        self.cluster.nodes_at = Some(now);
        self.cluster.best_at = None;
    }

    /// Returns whether to call [`Updater::handle_ranking`] in this round.
    pub fn needs_ranking(&self, now: Instant) -> bool {
        is_older(self.cluster.best_at, RANKING_AGE_MAX, now)
    }

    /// Replaces the list of eligible nodes, best first.
    pub fn handle_ranking(&mut self, now: Instant, best: Vec<BestNode>) {
        self.cluster.best = best;
        self.cluster.best_at = Some(now);
    }

    /// Ends the round because the daemon is unavailable. Another updater can take over meanwhile.
    pub fn handle_daemon_error(&mut self, error: &dyn std::fmt::Display) -> Action {
        self.report(format!("cannot query the local daemon: {error}"))
    }

    /// Returns the first action of a round.
    pub fn poll(&mut self, now: Instant) -> Action {
        if self.stepped_down {
            // Skip the backoff if no other updater is left.
            let waits = now < self.retry_at && self.has_standby();
            return if waits {
                Action::Done(None)
            } else {
                Action::Check
            };
        }

        let name = &self.settings.name;
        let view = self.cluster.view();
        let leadership = self.election.leadership(view, now);
        if leadership != Leadership::Leader {
            self.written = None;
        }
        match leadership {
            Leadership::Starting => Action::Done(None),
            Leadership::NotAnnounced => self.report(
                "cannot announce this updater: the node is listen-only or its record is full"
                    .into(),
            ),
            Leadership::Follower(other, id) => {
                let id = id.get(..8).unwrap_or(&id);
                self.report(format!("{other} ({id}) manages {name}; standing by"))
            }
            Leadership::Yielding(id) => self.report(format!(
                "unreachable node {id} manages {name}; yielding for {} s",
                YIELD_DURATION.as_secs()
            )),
            Leadership::Leader if now < self.retry_at => Action::Done(None),
            Leadership::Leader => {
                self.desired = self.election.desired_addresses(view, self.settings.count);
                if self.written.as_ref() == Some(&self.desired) && now < self.verify_at {
                    return Action::Done(None);
                }
                Action::Read
            }
        }
    }

    /// Takes the result of [`Action::Check`], and rejoins the election if it succeeded.
    pub fn handle_check(&mut self, now: Instant, result: Result<(), ExchangeError>) -> Action {
        if let Err(error) = result {
            self.retry_at = now + retry_delay(&error);
            return Action::Done(None);
        }

        self.stepped_down = false;
        self.election.restart(now);
        let name = &self.settings.name;
        self.report(format!(
            "the name server accepts updates again; resuming management of {name}"
        ))
    }

    /// Takes the result of [`Action::Read`].
    pub fn handle_read(
        &mut self,
        now: Instant,
        result: Result<RecordSet, ExchangeError>,
    ) -> Action {
        let current = match result.and_then(|r| self.settings.check_ownership(&r).map(|()| r)) {
            Ok(current) => current,
            Err(error) => return self.fail(now, &error),
        };
        self.verify_at = now + VERIFY_INTERVAL;

        let view = self.cluster.view();
        let local_id = view.nodes.iter().find(|n| n.this).map_or("", |n| &n.id);
        if !self.election.may_overwrite(&current, view, local_id, now) {
            self.step_downs = 0;
            return Action::Done(None);
        }

        let addresses = self.desired.clone();
        let is_current = current.writer() == Some(local_id)
            && current.addresses == addresses
            && (addresses.is_empty() || current.ttl == self.settings.ttl);
        if !is_current {
            let writer = local_id.into();
            return Action::Write(Update {
                current,
                addresses,
                writer,
            });
        }

        self.step_downs = 0;
        if self.written.replace(addresses).is_some() {
            return Action::Done(None);
        }
        let addresses = format_addresses(&current.addresses);
        self.report(format!("{} is {addresses}", self.settings.name))
    }

    /// Takes the result of [`Action::Write`].
    pub fn handle_write(
        &mut self,
        now: Instant,
        update: Update,
        result: Result<(), ExchangeError>,
    ) -> Action {
        if let Err(error) = result {
            return self.fail(now, &error);
        }

        self.election.record_write();
        self.step_downs = 0;
        let message = format!(
            "{} is now {} (was {})",
            self.settings.name,
            format_addresses(&update.addresses),
            format_addresses(&update.current.addresses)
        );
        self.written = Some(update.addresses);
        self.report(message)
    }

    /// Takes the result of [`Action::Withdraw`], and steps down if it succeeded.
    pub fn handle_withdrawal(&mut self, now: Instant, message: String, succeeded: bool) -> Action {
        if !succeeded {
            return self.report(message);
        }

        self.stepped_down = true;
        self.retry_at = now + (self.retry_at - now) * (1 << self.step_downs);
        self.step_downs = (self.step_downs + 1).min(BACKOFF_DOUBLINGS_MAX);
        self.report(format!("{message}; handing over to another updater"))
    }

    fn fail(&mut self, now: Instant, error: &ExchangeError) -> Action {
        use ExchangeError::{Alias, Conflict, Unmanaged};

        self.written = None;
        self.retry_at = now + retry_delay(error);
        let message = format!("{} could not be updated: {error}", self.settings.name);
        // Stepping down cannot help with errors that every updater would get.
        if matches!(error, Conflict(_) | Unmanaged { .. } | Alias { .. }) || !self.has_standby() {
            return self.report(message);
        }
        Action::Withdraw(message)
    }

    fn report(&mut self, message: String) -> Action {
        let previous = std::mem::replace(&mut self.last_message, message.clone());
        Action::Done((message != previous).then_some(message))
    }
}

fn is_older(time: Option<Instant>, age: Duration, now: Instant) -> bool {
    time.is_none_or(|time| now - time >= age)
}

fn retry_delay(e: &ExchangeError) -> Duration {
    if e.is_transient() {
        RETRY_DELAYS.0
    } else {
        RETRY_DELAYS.1
    }
}

/// Lists addresses for a message.
pub fn format_addresses(addresses: &BTreeSet<IpAddr>) -> String {
    match addresses.len() {
        0 => "no address".into(),
        _ => addresses
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", "),
    }
}
