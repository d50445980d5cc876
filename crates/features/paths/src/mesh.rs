//! Light, scheduled probes whose results are published as metrics.
//!
//! A node that takes part advertises its reflector's port, so probing needs no peer connections.

use crate::api::{MeshLink, MeshSchedule, MeshView, SetMeshSchedule, ShowMesh};
use crate::local::{Local, Reflectors};
use crate::measure::{Pattern, on_thread, probe};
use crate::one_way;
use crate::permit::can_be_peer;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use peermon_api::statement::SettingKey;
use peermon_api::{Call, Caller, Error, Route, find_node};
use peermon_diagnosis::{OneWay, Probes};
use peermon_model::Principal;
use peermon_model::{
    Extension, Metric, NodeEntry, NodeId, Point, Snapshot, Timestamp, Unit, rendezvous,
};
use peermon_runtime::{Draft, Edit};
use peermon_runtime::{NodeSelector, SeriesSpec, is_live, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const PREFIX: SettingKey<MeshSchedule> = SettingKey::new("path/mesh/");
const SCHEDULES_MAX: usize = 16;
/// Peers that a node probes per schedule, so that total traffic grows linearly.
const PEERS_MAX: usize = 16;
/// Nodes that one query asks.
const VIEW_MAX: usize = 48;
/// Peers probed at once. Each takes a thread.
const CONCURRENCY: usize = 4;
const INTERVALS: RangeInclusive<u32> = 1..=3600;
/// The longest time before a new peer is probed.
const RECHECK: Duration = Duration::from_secs(5);
/// A daemon that has just started needs this long to hear its peers and choose their addresses. A probe of the wrong
/// address would be recorded as a loss.
const START_DELAY: Duration = Duration::from_secs(5);

pub(crate) static RTT: Metric = Metric::gauge(
    "peermon_path_rtt_seconds",
    Unit::Seconds,
    "Median round-trip time to the peer.",
)
.with_labels(&["peer"]);
pub(crate) static JITTER: Metric = Metric::gauge(
    "peermon_path_jitter_seconds",
    Unit::Seconds,
    "Mean change between consecutive round trips.",
)
.with_labels(&["peer"]);
pub(crate) static LOSS: Metric = Metric::gauge(
    "peermon_path_loss_ratio",
    Unit::Ratio,
    "Share of probes without an answer.",
)
.with_labels(&["peer"]);
pub(crate) static OUTBOUND_LOSS: Metric = Metric::gauge(
    "peermon_path_outbound_loss_ratio",
    Unit::Ratio,
    "Share of probes lost on the way to the peer.",
)
.with_labels(&["peer"]);

pub(crate) fn start(local: &Arc<Local>) {
    let mesh = Arc::new(Mesh {
        local: Arc::clone(local),
        links: Mutex::default(),
        is_hidden: Mutex::default(),
    });
    local.cx.router.call(&mesh, Mesh::set);
    local.cx.router.call(&mesh, Mesh::show);
    local.cx.router.peer_call(&mesh, Mesh::read_links);
    local.cx.supervise("mesh", &mesh, Mesh::run);
}

struct Mesh {
    local: Arc<Local>,
    /// The latest result for each peer, and when its round began. A peer behind NAT has no result.
    links: Mutex<BTreeMap<String, (Option<MeshLink>, Instant)>>,
    /// Whether each peer is behind NAT. One that has ever answered is not.
    is_hidden: Mutex<BTreeMap<String, bool>>,
}

/// The reflector and the probing interval of each peer, by name.
type Peers = BTreeMap<String, (SocketAddr, Duration)>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadLinks {}

impl Call for ReadLinks {
    type Response = Vec<MeshLink>;
    const ROUTE: Route = Route::peer("paths/links");
}

impl Edit for SetMeshSchedule {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let key = format!("{PREFIX}{}", self.name);
        match &self.schedule {
            Some(schedule) => draft.set(key, schedule),
            None => draft.delete(key),
        }
    }
}

impl Mesh {
    fn schedules(&self) -> BTreeMap<String, MeshSchedule> {
        self.local.cx.settings.watch().borrow().list(PREFIX)
    }

    async fn set(self: Arc<Self>, caller: Caller, request: SetMeshSchedule) -> Result<(), Error> {
        let cx = &self.local.cx;
        let name = &request.name;
        let existing = self.schedules();
        let is_new = !existing.contains_key(name);
        if !(1..=64).contains(&name.len())
            || !name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        {
            return Err(Error::BadRequest(
                "invalid name; use up to 64 letters, digits and hyphens".into(),
            ));
        }
        match &request.schedule {
            None if is_new => {
                return Err(Error::NotFound(format!(
                    "no schedule is named {name}; see `peermon path mesh`"
                )));
            }
            None => {}
            Some(_) if is_new && existing.len() >= SCHEDULES_MAX => {
                return Err(Error::TooMany(format!(
                    "there are already {SCHEDULES_MAX} schedules; remove one first"
                )));
            }
            Some(schedule) if !INTERVALS.contains(&schedule.interval_seconds) => {
                return Err(Error::BadRequest(
                    "the interval must be from 1s to 1h".into(),
                ));
            }
            Some(schedule) => drop(
                schedule
                    .nodes
                    .parse::<NodeSelector>()?
                    .require(&cx.host.table())?,
            ),
        }
        cx.edit(&caller, &request, &()).await
    }

    async fn show(self: Arc<Self>, _: Caller, request: ShowMesh) -> Result<MeshView, Error> {
        let cx = &self.local.cx;
        let table = cx.host.table();
        let mut nodes = match &request.nodes {
            Some(text) => text.parse::<NodeSelector>()?.require(&table)?,
            None => NodeSelector::all().select(&table),
        };
        nodes.retain(|node| is_live(node) && reflector_of(node).is_some());

        let mut view = MeshView {
            schedules: self.schedules(),
            links: Vec::new(),
            unanswered: Vec::new(),
            omitted: nodes.len().saturating_sub(VIEW_MAX),
        };
        let ids = nodes
            .iter()
            .take(VIEW_MAX)
            .map(|node| node.record.id)
            .collect();
        for (id, result) in cx.fan_out(ids, &ReadLinks {}).await {
            match result {
                Ok(links) => view.links.extend(links),
                Err(_) => view
                    .unanswered
                    .extend(table.node(&id).map(|node| node.record.name.to_string())),
            }
        }
        view.links.sort_by(|left, right| left.from.cmp(&right.from));
        Ok(view)
    }

    async fn read_links(self: Arc<Self>, _: NodeId, _: ReadLinks) -> Result<Vec<MeshLink>, Error> {
        Ok(self
            .links
            .lock()
            .values()
            .filter_map(|(link, _)| link.clone())
            .collect())
    }

    async fn run(self: Arc<Self>) {
        let cx = &self.local.cx;
        let mut settings = cx.settings.watch();
        let mut configs = cx.host.config();
        let mut reflector = None;
        let first_round = Instant::now() + START_DELAY;
        loop {
            let config = self.local.config();
            let schedules = self.schedules();
            let peers = assigned_peers(&cx.host.table(), &schedules).filter(|_| config.enabled);
            self.update_reflector(
                &mut reflector,
                peers.is_some() || (config.enabled && config.reflector),
            );

            if peers.is_some() && Instant::now() < first_round {
                tokio::time::sleep_until(first_round).await;
                continue;
            }

            let peers = peers.unwrap_or_default();
            let next = peers
                .values()
                .map(|(_, interval)| *interval)
                .fold(RECHECK, Duration::min);
            let started = Instant::now();
            self.round(peers, started).await;

            let active = config.reflector || !schedules.is_empty();
            tokio::select! {
                () = tokio::time::sleep_until(started + next), if active => {}
                Ok(()) = settings.changed() => {}
                Ok(()) = configs.changed() => {}
                else => return,
            }
        }
    }

    fn update_reflector(&self, current: &mut Option<Reflectors>, wanted: bool) {
        let cx = &self.local.cx;
        let result = wanted.then(|| self.local.reflectors()).transpose();
        cx.set_problem(
            "path reflector",
            result
                .as_ref()
                .err()
                .map(|error| format!("cannot open the UDP port: {error}; check path.port")),
        );

        let previous = std::mem::replace(current, result.ok().flatten());
        let port = current.as_ref().map(Reflectors::port);
        if port != previous.map(|reflector| reflector.port()) {
            cx.host.advertise(
                Extension::REFLECTOR,
                port.map(|port| port.to_be_bytes().into()),
            );
        }
    }

    async fn round(&self, mut peers: Peers, started: Instant) {
        self.links.lock().retain(|name, _| peers.contains_key(name));
        self.is_hidden
            .lock()
            .retain(|name, _| peers.contains_key(name));
        // A throughput test would distort the results.
        if self.local.is_testing() {
            return;
        }
        peers.retain(|name, (_, interval)| {
            self.links
                .lock()
                .get(name)
                .is_none_or(|(_, probed)| started - *probed >= *interval)
        });

        let pattern = Pattern::light(Duration::from_millis(200), Duration::from_millis(10));
        stream::iter(peers)
            .for_each_concurrent(CONCURRENCY, |(name, (address, interval))| async move {
                let time = now();
                let result = on_thread(move |cancel| probe(address.into(), pattern, cancel)).await;
                // Without a route, everything is lost.
                let probes = result.unwrap_or(Probes {
                    sent: 1,
                    ..Probes::default()
                });
                let is_hidden = self.is_hidden(&name, &probes).await;
                let link =
                    (!is_hidden).then(|| self.publish(&name, address, &probes, time, interval));
                self.links.lock().insert(name, (link, started));
            })
            .await;
    }

    /// Returns whether the probes were lost because only the peer can open the way, so that its own measure the path.
    async fn is_hidden(&self, name: &str, probes: &Probes) -> bool {
        let cx = &self.local.cx;
        if probes.rtt.is_some() {
            self.is_hidden.lock().insert(name.into(), false);
            return false;
        }
        let peer = find_node(&cx.host.table(), name)
            .ok()
            .filter(|node| is_live(node))
            .map(|node| node.record.id);
        let known = self.is_hidden.lock().get(name).copied();
        match (peer, known) {
            (None, _) => false,
            (_, Some(is_hidden)) => is_hidden,
            (Some(peer), None) => {
                let is_hidden = one_way::hidden_end(cx, [peer, cx.host.id()]).await == Some(0);
                self.is_hidden
                    .lock()
                    .extend(is_hidden.then(|| (name.into(), true)));
                is_hidden
            }
        }
    }

    fn publish(
        &self,
        peer: &str,
        address: SocketAddr,
        probes: &Probes,
        time: Timestamp,
        interval: Duration,
    ) -> MeshLink {
        let cx = &self.local.cx;
        let link = MeshLink {
            from: cx.host.name(),
            to: peer.into(),
            address: Some(address.ip()),
            rtt_seconds: probes.rtt.as_ref().map(|rtt| rtt.median_seconds),
            jitter_seconds: probes.rtt.as_ref().map(|rtt| rtt.jitter_seconds),
            loss: probes.loss(),
        };
        let metrics = [
            (&RTT, link.rtt_seconds),
            (&JITTER, link.jitter_seconds),
            (&LOSS, Some(link.loss)),
            (&OUTBOUND_LOSS, probes.outbound.as_ref().map(OneWay::loss)),
        ];

        // Twice the need, because the series of former peers take a while to expire.
        let producer = Principal::Daemon;
        let ttl = 2 * interval + Duration::from_secs(30);
        let mut points = Vec::new();
        for (metric, value) in metrics {
            let spec = SeriesSpec::of(metric, &link.from, &[peer], ttl);
            match (cx.bus.register(&producer, spec), value) {
                (Ok(series), Some(value)) => points.push(Point {
                    series,
                    time,
                    value,
                }),
                // A path that has stopped answering has no round-trip time.
                (Ok(series), None) => points.push(Point::end(series, time)),
                (Err(_), _) => cx.count("path.dropped.series_limit", 1),
            }
        }
        cx.bus.publish(points);
        link
    }
}

/// Returns the peers that this node probes, or `None` if no schedule includes it.
fn assigned_peers(table: &Snapshot, schedules: &BTreeMap<String, MeshSchedule>) -> Option<Peers> {
    let mut assigned: Option<Peers> = None;
    for (name, schedule) in schedules.iter().take(SCHEDULES_MAX) {
        let Ok(selector) = schedule.nodes.parse::<NodeSelector>() else {
            continue;
        };
        let mut members = selector.select(table);
        members.retain(|node| node.state != peermon_model::MemberState::Left && !node.is_off());
        if schedule.zones {
            members = one_per_zone(table, name, &members);
        }
        let Some(own) = members.iter().position(|node| node.record.id == table.me) else {
            continue;
        };

        let peers = assigned.get_or_insert_default();
        let interval = Duration::from_secs(schedule.interval_seconds.max(1).into());
        for index in peer_indices(own, members.len()) {
            let address = reflector_of(members[index]);
            let Some(address) = address.filter(|to| can_be_peer(table, to.ip())) else {
                continue;
            };
            let entry = peers
                .entry(members[index].record.name.to_string())
                .or_insert((address, interval));
            entry.1 = entry.1.min(interval);
        }
    }
    assigned
}

/// Spreads a node's peers evenly over the list, so that they include distant racks.
fn peer_indices(own: usize, members: usize) -> impl Iterator<Item = usize> {
    let count = (members - 1).min(PEERS_MAX);
    (0..count).map(move |step| (own + 1 + step * (members - 1) / count) % members)
}

fn one_per_zone<'a>(
    table: &'a Snapshot,
    schedule: &str,
    members: &[&NodeEntry],
) -> Vec<&'a NodeEntry> {
    let mut ranked: Vec<&NodeEntry> =
        rendezvous::rank(schedule, members.iter().map(|node| node.record.id))
            .iter()
            .filter_map(|id| table.node(id))
            .collect();
    // An unreachable zone keeps its representative, so that the outage shows as loss.
    ranked.sort_by_key(|node| (node.record.zone.as_str(), !is_live(node)));
    ranked.dedup_by_key(|node| node.record.zone.as_str());
    ranked
}

fn reflector_of(node: &NodeEntry) -> Option<SocketAddr> {
    let port = node
        .record
        .extensions
        .get(&Extension::REFLECTOR)?
        .first_chunk()?;
    Some(SocketAddr::new(
        node.record.address()?.ip(),
        u16::from_be_bytes(*port),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_is_probed_by_a_bounded_number_of_others() {
        for members in [1, 2, 17, 18, 500] {
            let mut probers = vec![std::collections::BTreeSet::new(); members];
            for own in 0..members {
                for peer in peer_indices(own, members) {
                    assert!(peer != own && probers[peer].insert(own));
                }
            }
            assert!(
                probers
                    .iter()
                    .all(|probers| probers.len() == PEERS_MAX.min(members - 1))
            );
        }
    }
}
