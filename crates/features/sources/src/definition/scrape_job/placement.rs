//! Chooses the node that polls each target.
//!
//! # Invariants
//!
//! These hold for a job whose targets have one poller each:
//!
//! - Nodes with the same job, table and pins choose the same poller.
//! - A target has a poller as long as a selected node is alive and can read the job's secrets.
//! - A pin applies only while its node can poll the target. Otherwise hashing decides, within the site of the
//!   target's [`site_key`] if that is pinned.
//! - An address that is local to the job's home is never requested from another machine.
//!
//! # Design
//!
//! Every node decides by itself, so a failover needs no election, and each side of a partition keeps
//! polling. The cost is that a target can have two pollers, or none, while tables differ. Queries read
//! one poller's run at a time, so an overlap is not counted twice.
//!
//! Rendezvous hashing spreads the targets evenly, and moves only those of a node that comes or goes.
//! Where their sizes make that unfair, [`balance`](crate::placement::balance) pins some to other nodes.

use super::{Job, Target};
use crate::definition::spec::{SETTINGS_PREFIX, Spec};
use crate::placement::advertised_names::OwnNames;
use crate::placement::discovery::Pins;
use crate::polling::contact::Location;
use peermon_model::names::{INSTANCE, JOB, NODE_JOB};
use peermon_model::{
    LabelSet, MemberState, NodeEntry, NodeId, PolledTarget, Record, Snapshot, Value, duty,
};
use peermon_outbound::{host_in, is_loopback};
use peermon_runtime::{NodeSelector, Readers};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

pub(crate) const SITE_PREFIX: &str = "site of ";

/// What placement needs of the cluster table. It changes far less often.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Cluster {
    me: NodeId,
    /// See [`Snapshot::is_away`].
    pub(crate) is_away: bool,
    members: Vec<Member>,
    /// The members that each selector chooses, as positions in `members`.
    selections: BTreeMap<NodeSelector, Vec<usize>>,
    /// The members that lack each data key.
    without_key: BTreeMap<Readers, BTreeSet<NodeId>>,
    pins: Arc<Pins>,
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Member {
    id: NodeId,
    name: String,
    /// A suspected node counts as dead, so that its targets move at once. If it is in fact running,
    /// two nodes poll until it refutes the suspicion.
    is_alive: bool,
    is_stopping: bool,
    is_off: bool,
    candidate: duty::Candidate,
    gossip_addresses: Vec<IpAddr>,
    /// The name and the addresses of its host.
    aliases: Vec<String>,
    own_names: Option<OwnNames>,
    site: Site,
}

/// The nodes of one zone and one subnet, which are taken to reach the same targets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Site {
    zone: String,
    subnet: Option<IpAddr>,
}

impl Site {
    pub(crate) fn of(record: &Record) -> Site {
        Site {
            zone: record.zone.to_string(),
            subnet: record.address().map(|address| subnet(address.ip())),
        }
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.subnet == Some(subnet(address))
    }
}

fn subnet(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() & !0xff).into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// Finds the member that a host name or address means.
pub(crate) struct Hosts<'a> {
    cluster: &'a Cluster,
    /// By the member's name, its gossip address, and then its other names. `None` if several have it.
    tables: [HashMap<String, Option<&'a Member>>; 3],
}

/// The placement of one job's targets.
pub(crate) struct Placement<'a> {
    job: &'a Job,
    hosts: &'a Hosts<'a>,
    /// The nodes that may poll, are alive, and can read the job's secrets.
    candidates: Vec<&'a Member>,
    home: Vec<&'a Member>,
    /// The members whose short name several hosts of the job have.
    ambiguous: BTreeSet<&'a str>,
}

/// Which nodes can poll a target that has one poller.
enum Pollers<'a> {
    /// The member that it runs on.
    Own(&'a Member),
    AnyOf(Vec<&'a Member>),
}

/// How a node polls a target.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Access {
    Direct,
    /// The target is this member, which reads its own host metrics.
    OwnHost,
    /// The target has an address that is local to this other node, so the poll can only fail.
    Unreachable(String),
}

impl Cluster {
    pub(crate) fn new<'a>(table: &Snapshot, jobs: impl Iterator<Item = &'a Job>) -> Cluster {
        let nodes = NodeSelector::all().select(table);
        let is_away = table.is_away();
        let mut members = Vec::from_iter(nodes.into_iter().map(|node| Member::new(node, is_away)));
        members.sort_by_key(|member| member.id);
        // The last members to stop keep their targets until they exit.
        if members.iter().any(|one| one.is_alive && !one.is_stopping) {
            for member in &mut members {
                member.is_alive &= !member.is_stopping;
            }
        }
        let position =
            |node: &&NodeEntry| members.binary_search_by_key(&node.record.id, |m| m.id).ok();

        let mut selections = BTreeMap::new();
        let jobs = Vec::from_iter(jobs);
        let mut without_key = BTreeMap::new();
        for readers in jobs.iter().flat_map(|job| &job.readers) {
            without_key.entry(readers.clone()).or_insert_with(|| {
                let others = table
                    .nodes
                    .iter()
                    .filter(|node| !readers.includes(node, table.me));
                others.map(|node| node.record.id).collect()
            });
        }
        for selector in jobs
            .iter()
            .flat_map(|job| job.spec.nodes.iter().chain(&job.home))
        {
            if !selections.contains_key(selector) {
                let selected = selector.select(table);
                let mut positions = Vec::from_iter(selected.iter().filter_map(position));
                positions.sort_unstable();
                selections.insert(selector.clone(), positions);
            }
        }
        Cluster {
            me: table.me,
            is_away,
            members,
            selections,
            without_key,
            pins: Arc::default(),
        }
    }

    /// Returns the name of each member, with an empty list for the targets that stand for it.
    pub(crate) fn without_targets(&self) -> BTreeMap<String, Vec<LabelSet>> {
        self.members
            .iter()
            .map(|member| (member.name.clone(), Vec::new()))
            .collect()
    }

    /// Keeps the domain names of members that have restarted, until they have resolved them again.
    pub(crate) fn remember_names(&mut self, known: &mut BTreeMap<NodeId, OwnNames>) {
        let mut previous = std::mem::take(known);
        for member in &mut self.members {
            member.own_names = member.own_names.take().or(previous.remove(&member.id));
            known.extend(member.own_names.clone().map(|names| (member.id, names)));
        }
    }

    pub(crate) fn with_pins(self, pins: Arc<Pins>) -> Cluster {
        Cluster { pins, ..self }
    }

    /// Returns whether this node does the work named `key`, which one of `nodes` must do. Without
    /// them, the work is local.
    pub(crate) fn is_mine(
        &self,
        key: &str,
        nodes: Option<&NodeSelector>,
        readers: Option<&Readers>,
    ) -> bool {
        let alive = |nodes| {
            self.selected(nodes)
                .filter(|member| self.is_able(member, readers))
        };
        nodes.is_none_or(|nodes| is_first(key, self.me, &Vec::from_iter(alive(nodes))))
    }

    /// Returns whether one of `nodes` is alive, and is among `readers`.
    pub(crate) fn has_alive(&self, nodes: &NodeSelector, readers: Option<&Readers>) -> bool {
        self.selected(nodes)
            .any(|member| self.is_able(member, readers))
    }

    fn is_able(&self, member: &Member, readers: Option<&Readers>) -> bool {
        let others = readers.and_then(|readers| self.without_key.get(readers));
        member.is_alive && others.is_none_or(|others| !others.contains(&member.id))
    }

    pub(crate) fn selected(&self, nodes: &NodeSelector) -> impl Iterator<Item = &Member> + use<'_> {
        let positions = self.selections.get(nodes).into_iter().flatten();
        positions.map(|position| &self.members[*position])
    }
}

impl Member {
    fn new(node: &NodeEntry, is_away: bool) -> Member {
        let record = &node.record;
        let mut aliases = Vec::new();
        for fact in ["host.name", "host.addresses"] {
            if let Some(Value::Text(text)) = record.facts.value(fact) {
                aliases.extend(text.split(' ').map(String::from));
            }
        }
        Member {
            id: record.id,
            name: record.name.to_string(),
            is_alive: node.state == MemberState::Alive && !is_away && !record.is_in_safe_mode(),
            is_stopping: record.is_stopping(),
            is_off: node.is_off(),
            candidate: duty::Candidate::of(node),
            gossip_addresses: record
                .addresses
                .iter()
                .map(|address| address.ip().to_canonical())
                .collect(),
            aliases,
            own_names: OwnNames::of(record),
            site: Site::of(record),
        }
    }

    /// Returns whether both have the same loopback interface, as in a demo.
    fn shares_host(&self, other: &Member) -> bool {
        let is_local = |member: &Member| member.gossip_addresses.iter().all(IpAddr::is_loopback);
        self.id == other.id || (is_local(self) && is_local(other))
    }
}

impl<'a> Hosts<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Hosts<'a> {
        let mut tables = <[HashMap<String, Option<&Member>>; 3]>::default();
        let usual = [
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ];
        for member in &cluster.members {
            let addresses = member
                .gossip_addresses
                .iter()
                .filter(|ip| !usual.contains(ip));
            let short_name = member.name.split_once('.').map(|(short, _)| short.into());
            let keys = [
                vec![member.name.clone()],
                addresses.map(IpAddr::to_string).collect(),
                member.aliases.iter().cloned().chain(short_name).collect(),
            ];
            for (table, keys) in tables.iter_mut().zip(keys) {
                for key in keys {
                    let found = table
                        .entry(key.to_ascii_lowercase())
                        .or_insert(Some(member));
                    *found = found.filter(|found| found.id == member.id);
                }
            }
        }
        Hosts { cluster, tables }
    }

    fn exact(&self, host: &str) -> Option<&'a Member> {
        let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
        *self.tables.iter().find_map(|table| table.get(&host))?
    }

    /// Like [`Hosts::exact`], but also by the domain names that members have found to be theirs.
    fn confirmed(&self, host: &str) -> Option<&'a Member> {
        let has_name = |member: &&Member| member.own_names.iter().any(|names| names.contains(host));
        self.exact(host)
            .or_else(|| self.by_short_name(host).filter(has_name))
    }

    /// Lists the domain names of a target that start with this node's name.
    pub(crate) fn similar_names(&self, target: &Target) -> impl Iterator<Item = String> {
        let names = [
            target.host.clone(),
            target.measured_host.clone(),
            target.instance().and_then(host_in),
        ];
        names.into_iter().flatten().filter(|name| {
            self.by_short_name(name)
                .is_some_and(|member| member.id == self.cluster.me)
        })
    }

    /// Returns the member whose name is the first part of a domain name.
    fn by_short_name(&self, host: &str) -> Option<&'a Member> {
        let (short, _) = host
            .split_once('.')
            .filter(|_| host.parse::<IpAddr>().is_err())?;
        self.exact(short)
    }
}

impl<'a> Placement<'a> {
    pub(crate) fn new(job: &'a Job, targets: &'a [Target], hosts: &'a Hosts<'a>) -> Placement<'a> {
        let selected = |nodes: &'a Option<NodeSelector>| {
            nodes.iter().flat_map(|nodes| hosts.cluster.selected(nodes))
        };
        let mut domains = HashMap::new();
        let mut ambiguous = BTreeSet::new();
        for host in targets.iter().filter_map(|target| target.host.as_deref()) {
            if let Some(member) = hosts.by_short_name(host)
                && !domains
                    .entry(member.id)
                    .or_insert(host)
                    .eq_ignore_ascii_case(host)
            {
                ambiguous.insert(member.name.as_str());
            }
        }
        Placement {
            candidates: selected(&job.spec.nodes)
                .filter(|member| hosts.cluster.is_able(member, job.readers.as_ref()))
                .collect(),
            home: selected(&job.home).collect(),
            job,
            hosts,
            ambiguous,
        }
    }

    /// Returns how `node` polls `target`, if it does.
    pub(crate) fn access(&self, target: &Target, node: NodeId) -> Option<Access> {
        let spec = &self.job.spec;
        if spec.nodes.is_none() {
            return (node == self.hosts.cluster.me).then_some(Access::Direct);
        }
        if let Some(member) = self.running_host(target) {
            return (member.id == node).then_some(Access::OwnHost);
        }
        if !spec.has_one_owner() || !self.is_candidate(node) {
            return self.is_candidate(node).then_some(Access::Direct);
        }

        let (pollers, access) = self.pollers(target);
        let is_poller = match pollers {
            Pollers::Own(member) => member.id == node,
            Pollers::AnyOf(nodes) => {
                let key = key(spec, target);
                let pin = self.hosts.cluster.pins.get(&key);
                match pin.filter(|pin| nodes.iter().any(|member| member.id == **pin)) {
                    Some(pin) => *pin == node,
                    None => is_first(&key, node, &self.at_pinned_site(&key, nodes)),
                }
            }
        };
        is_poller.then_some(access)
    }

    /// Returns the running nodes to which `target` could be moved, unless it has a fixed place.
    pub(crate) fn alternatives(&self, target: &Target) -> Option<Vec<NodeId>> {
        match self
            .job
            .spec
            .has_one_owner()
            .then(|| self.pollers(target))?
        {
            (Pollers::AnyOf(nodes), _) => {
                let nodes = self.at_pinned_site(&key(&self.job.spec, target), nodes);
                Some(nodes.iter().map(|member| member.id).collect())
            }
            (Pollers::Own(_), _) => None,
        }
    }

    /// Returns the running nodes that could come to connect to `target` while its machine is up.
    pub(crate) fn clients(&self, target: &Target) -> Vec<NodeId> {
        match self.pollers(target) {
            _ if self.host(target).is_some() => Vec::new(),
            (_, Access::OwnHost | Access::Unreachable(_)) => Vec::new(),
            (Pollers::Own(member), _) => vec![member.id],
            (Pollers::AnyOf(nodes), _) => nodes.iter().map(|member| member.id).collect(),
        }
    }

    /// Returns the nodes that may poll each target, including those that are down and may have done so.
    pub(crate) fn allowed_pollers(&self, targets: &[Target]) -> Vec<PolledTarget> {
        let spec = &self.job.spec;
        let Some(nodes) = &spec.nodes else {
            return Vec::new();
        };
        let selected = self.hosts.cluster.selected(nodes).map(|member| member.id);
        let selected = Arc::new(BTreeSet::from_iter(selected));

        let mut all = Vec::new();
        for target in targets {
            let nodes = match spec.has_one_owner().then(|| self.pollers(target)) {
                Some((Pollers::Own(member), _)) => Arc::new([member.id].into()),
                _ => Arc::clone(&selected),
            };
            all.extend(target.instance().map(|_| PolledTarget {
                labels: target.labels.clone(),
                pollers: nodes,
                member: self.measured(target).map(|member| member.id),
                interval: target.interval,
            }));
        }
        all
    }

    /// Returns those of `nodes` that are at the site to which `key` is pinned, or all if there are none.
    fn at_pinned_site(&self, key: &str, mut nodes: Vec<&'a Member>) -> Vec<&'a Member> {
        let Cluster { pins, members, .. } = self.hosts.cluster;
        let pin = (!pins.is_empty())
            .then(|| pins.get(&site_key(key)))
            .flatten();
        let position =
            pin.and_then(|pin| members.binary_search_by_key(pin, |member| member.id).ok());
        let site = position.map(|position| &members[position].site);
        if nodes.iter().any(|member| Some(&member.site) == site) {
            nodes.retain(|member| Some(&member.site) == site);
        }
        nodes
    }

    fn is_candidate(&self, id: NodeId) -> bool {
        self.candidates.binary_search_by_key(&id, |m| m.id).is_ok()
    }

    fn pollers(&self, target: &Target) -> (Pollers<'a>, Access) {
        let spec = &self.job.spec;
        let is_on_home = self.is_on_home(target);
        if let Some(member) = self.running_host(target) {
            return (Pollers::Own(member), Access::OwnHost);
        }
        let member = self
            .member(target)
            .filter(|member| self.is_candidate(member.id));
        if let Some(member) = member.filter(|_| spec.scrape.is_some() && !is_on_home) {
            return (Pollers::Own(member), Access::Direct);
        }

        // A check of a member must cross the network, and a node does not list itself as a target.
        let is_suitable = |candidate: &&Member| match is_on_home {
            true => self.home.iter().any(|home| home.shares_host(candidate)),
            false => {
                Some(candidate.name.as_str()) != target.instance()
                    && member.is_none_or(|member| member.id != candidate.id)
            }
        };
        let suitable = Vec::from_iter(self.candidates.iter().copied().filter(is_suitable));
        let (nodes, access) = match (suitable.is_empty(), self.job.home.as_ref()) {
            (false, _) => (suitable, Access::Direct),
            (true, Some(home)) if is_on_home => (
                self.candidates.clone(),
                Access::Unreachable(home.to_string()),
            ),
            (true, _) => (self.candidates.clone(), Access::Direct),
        };
        (Pollers::AnyOf(nodes), access)
    }

    /// Returns whether `node` records the end of a removed target: the one that would poll it, or
    /// else any one that is running.
    pub(crate) fn is_ended_by(&self, target: &Target, node: NodeId) -> bool {
        if !self.lacks_poller(target) {
            return self.access(target, node).is_some();
        }
        let members = self.hosts.cluster.members.iter();
        let alive = Vec::from_iter(members.filter(|member| member.is_alive));
        is_first(self.job.name(), node, &alive)
    }

    /// Returns whether none of the nodes that may poll `target` is running.
    pub(crate) fn lacks_poller(&self, target: &Target) -> bool {
        self.job.spec.has_one_owner()
            && self.candidates.is_empty()
            && self.running_host(target).is_none()
    }

    pub(crate) fn excludes_home(&self) -> bool {
        !self
            .home
            .iter()
            .any(|home| self.candidates.iter().any(|one| home.shares_host(one)))
    }

    /// Returns where a target is that this node polls with `access`.
    pub(crate) fn location(&self, target: &Target, access: &Access) -> Location {
        let is_shared = self.job.spec.has_one_owner() && *access == Access::Direct;
        let host = target.host.as_deref();
        if !is_shared || host.is_none_or(|host| is_loopback(host) || self.is_local(host)) {
            return Location::Local;
        }
        match self.member(target) {
            Some(member) if member.id == self.hosts.cluster.me => Location::OwnMachine,
            Some(_) => Location::Member,
            None => Location::Outside,
        }
    }

    pub(crate) fn is_on_member(&self, target: &Target) -> bool {
        self.member(target).is_some()
    }

    /// Returns whether `target` is on a member that is off.
    pub(crate) fn is_off(&self, target: &Target) -> bool {
        self.confirmed_member(target)
            .is_some_and(|member| member.is_off)
    }

    /// Returns the name of the member whose host metrics `target` stands for.
    pub(crate) fn host_of(&self, target: &Target) -> Option<&'a str> {
        Some(&self.host(target)?.name)
    }

    /// Returns the name of the member whose own series have exactly the labels of `target`, and so replace its series.
    pub(crate) fn shadowing_member(&self, target: &Target) -> Option<&'a str> {
        let name = self.hosts.exact(target.instance()?)?.name.as_str();
        (target.labels == LabelSet::from([(INSTANCE, name), (JOB, NODE_JOB)])).then_some(name)
    }

    /// Returns the member that reads its own host metrics for `target`, which needs no secret.
    fn running_host(&self, target: &Target) -> Option<&'a Member> {
        self.host(target).filter(|member| member.is_alive)
    }

    fn host(&self, target: &Target) -> Option<&'a Member> {
        let member = self.member(target).filter(|_| self.job.is_from_members())?;
        let mut selected = self
            .job
            .spec
            .nodes
            .iter()
            .flat_map(|nodes| self.hosts.cluster.selected(nodes));
        selected.any(|one| one.id == member.id).then_some(member)
    }

    /// Returns the member to which a poll of `target` connects.
    fn member(&self, target: &Target) -> Option<&'a Member> {
        self.member_at(target.host.as_deref()?)
    }

    /// Like [`Placement::member`], but a similar name is not enough: a wrong member would mute another machine's alerts.
    fn confirmed_member(&self, target: &Target) -> Option<&'a Member> {
        let host = target.host.as_deref()?;
        match self.means_home(host) || self.job.is_from_members() {
            true => self.member_at(host),
            false => self.hosts.confirmed(host),
        }
    }

    /// Returns the member that the series of `target` describe.
    fn measured(&self, target: &Target) -> Option<&'a Member> {
        let instance = target.instance()?;
        let named = host_in(instance).filter(|host| !is_loopback(host));
        let member = named.as_ref().and_then(|host| self.hosts.confirmed(host));
        member
            .or_else(|| self.host(target))
            .or_else(|| match &target.measured_host {
                Some(host) if !is_loopback(host) => self.hosts.confirmed(host),
                // An exporter for a remote database has that database's address as its instance.
                _ if self.job.spec.scrape.is_some()
                    && named.is_some()
                    && instance.contains(['.', ':']) =>
                {
                    None
                }
                _ => self.confirmed_member(target),
            })
    }

    fn member_at(&self, host: &str) -> Option<&'a Member> {
        if self.means_home(host) {
            return self.home.first().copied().filter(|_| self.home.len() == 1);
        }
        let by_short_name = || {
            let member = self.hosts.by_short_name(host);
            member.filter(|member| !self.ambiguous.contains(member.name.as_str()))
        };
        self.hosts.exact(host).or_else(by_short_name)
    }

    fn means_home(&self, host: &str) -> bool {
        self.job.home.is_some() && is_loopback(host) && self.hosts.exact(host).is_none()
    }

    /// Returns whether a poll of the target needs an address that only the job's home can use.
    fn is_on_home(&self, target: &Target) -> bool {
        let mut hosts = target.host.iter().chain(&self.job.common_hosts);
        hosts.any(|host| self.is_local(host))
    }

    /// Returns whether only the job's home can use a host name or address.
    pub(crate) fn is_local(&self, host: &str) -> bool {
        let mut listed = self.job.definition.local_hosts.iter();
        self.means_home(host) || (self.job.home.is_some() && listed.any(|name| name == host))
    }
}

/// Returns the name by which a target is placed. The jobs of one instance then have one poller, on which
/// their series can be joined.
pub(crate) fn key(spec: &Spec, target: &Target) -> String {
    match target.instance().filter(|_| !spec.is_single) {
        Some(instance) => instance.into(),
        None => format!("{SETTINGS_PREFIX}{}", spec.name),
    }
}

/// Returns the key of the pin that keeps the targets of `key` at the site of a node.
pub(crate) fn site_key(key: &str) -> String {
    format!("{SITE_PREFIX}{key}")
}

fn is_first(key: &str, node: NodeId, nodes: &[&Member]) -> bool {
    let first = duty::assign(duty::Duty::Poll(key), 1, nodes, |member| member.candidate);
    first.iter().any(|member| member.id == node)
}
