use crate::facts::Facts;
use crate::id::{Incarnation, NodeId, NodeName};
use crate::names::RESERVED_LABELS;
use crate::quantity::Quantiser;
use crate::{LabelSet, Unit, Vitals, ZoneName, vitals};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The version of a node's record within one incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Sequence(pub u32);

/// A vital defined in a node's configuration.
#[derive(Clone, PartialEq, Debug)]
pub struct CustomVital {
    /// Full metric name, e.g. `queue.length`.
    pub name: Box<str>,
    /// Base unit.
    pub unit: Unit,
    /// The encoding. Custom vitals do not use [`Quantiser::FractionOf`].
    pub quantiser: Quantiser,
}

/// A short message that a node publishes to the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The subject, e.g. `maintenance`. Self-probe findings start with [`Notice::HEALTH`].
    pub topic: Box<str>,
    /// The message.
    pub text: Box<str>,
    /// Time of first publication, in seconds on the cluster clock.
    pub since: u32,
}

impl Notice {
    /// The topic prefix of self-probe findings. The probe's name follows it.
    pub const HEALTH: &str = "health.";

    /// Creates a notice. The node sets `since` when it publishes the notice.
    pub fn new(topic: impl Into<Box<str>>, text: impl Into<Box<str>>) -> Self {
        Notice {
            topic: topic.into(),
            text: text.into(),
            since: 0,
        }
    }
}

/// A problem that a self-probe has found. Its notice has the topic `health.PROBE` or `health.PROBE.slow`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Finding<'a> {
    /// The name of the probe.
    pub probe: &'a str,
    /// Whether the probe is only late, which load alone can cause.
    pub is_slow: bool,
    /// A description for people. It can change while the problem lasts, so it identifies nothing.
    pub text: &'a str,
}

impl<'a> Finding<'a> {
    const SLOW: &'static str = ".slow";

    /// Returns the finding in a notice, if it is one.
    pub fn parse(topic: &'a str, text: &'a str) -> Option<Self> {
        let name = topic.strip_prefix(Notice::HEALTH)?;
        let slow = name.strip_suffix(Self::SLOW);
        Some(Finding {
            probe: slow.unwrap_or(name),
            is_slow: slow.is_some(),
            text,
        })
    }

    /// Returns the notice that publishes it.
    pub fn to_notice(self) -> Notice {
        let suffix = if self.is_slow { Self::SLOW } else { "" };
        Notice::new([Notice::HEALTH, self.probe, suffix].concat(), self.text)
    }
}

/// The type of an optional part of a record. Nodes forward types that they do not know.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Extension(pub u8);

impl Extension {
    /// The digest of the node's cluster settings.
    pub const SETTINGS: Extension = Extension(1);
    /// How to reach a node that cannot be dialled.
    pub const RELAY: Extension = Extension(2);
    /// A summary of the node's alerts.
    pub const ALERTS: Extension = Extension(3);
    /// The range of protocol versions that the node supports.
    pub const VERSIONS: Extension = Extension(4);
    /// The reason why the node has drained itself, in UTF-8.
    pub const DRAINED: Extension = Extension(5);
    /// Present if the node can read an external store.
    pub const ARCHIVE: Extension = Extension(6);
    /// A digest of the services that are registered on the node.
    pub const SERVICES: Extension = Extension(7);
    /// A summary of the targets that the node polls.
    pub const TARGETS: Extension = Extension(8);
    /// The reason why a batch scheduler has reserved the node, in UTF-8.
    pub const SCHEDULER: Extension = Extension(9);
    /// The UDP port of the node's STAMP reflector, in network byte order.
    pub const REFLECTOR: Extension = Extension(10);
    /// Present if the node neither offers nor holds replicas of history.
    pub const NO_REPLICAS: Extension = Extension(11);
    /// The node's progress in a rollout. Absent if the node has updates disabled.
    pub const UPDATES: Extension = Extension(12);
    /// The names that the node had before, and until when.
    pub const FORMER_NAMES: Extension = Extension(13);
    /// A summary of the node's GPUs, for placement.
    pub const GPUS: Extension = Extension(14);
    /// The other instances of which the node has series.
    pub const HOLDINGS: Extension = Extension(15);
    /// A digest of the node's lists of discovered targets.
    pub const DISCOVERY: Extension = Extension(16);
    /// The Unix millisecond before which the node's full store has deleted samples, as 8 little-endian bytes.
    pub const EVICTED: Extension = Extension(17);
    /// Two Unix milliseconds, each as 8 little-endian bytes: that up to which the node's store has gaps, and that before
    /// which a query must ask it for them.
    pub const GAPS: Extension = Extension(18);
    /// What the node has granted to the jobs of `peermon run`.
    pub const GRANTS: Extension = Extension(22);
    /// A number that changes with the first of the jobs that wait at the node. Absent if none waits.
    pub const WAITING: Extension = Extension(23);
    /// Hashes of the domain names of targets that the node has found to be its own.
    pub const DOMAIN_NAMES: Extension = Extension(25);
    /// Present if the node can supervise jobs. The path of its executable, or empty if the host has none.
    pub const SUPERVISOR: Extension = Extension(26);
    /// Present while the daemon is in safe mode, in which it polls no targets.
    pub const SAFE_MODE: Extension = Extension(30);
    /// Present while a stopping daemon finishes its scrapes. Other nodes then take over its targets.
    pub const STOPPING: Extension = Extension(31);
    /// Present while the node cannot write its history, or the copies that it holds.
    pub const STORE_FULL: Extension = Extension(27);
    /// Present while somebody is working at the node's console.
    pub const CONSOLE: Extension = Extension(20);
    /// The name of a critical alert that fires for the node, in UTF-8.
    pub const CRITICAL: Extension = Extension(21);
    /// The keys for secrets in the settings that the node does not have.
    pub const MISSING_KEYS: Extension = Extension(24);
}

/// A node's signed description of itself: identity, addresses, facts and notices.
///
/// Vitals are sent separately, as one row per period.
#[derive(Clone, PartialEq, Debug)]
pub struct Record {
    /// The node's id.
    pub id: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// The version of the record within the incarnation.
    pub sequence: Sequence,
    /// A random value chosen at startup, so that session keys are never reused after a restart.
    pub salt: [u8; 16],
    /// The node's name.
    pub name: NodeName,
    /// The node's zone.
    pub zone: ZoneName,
    /// Gossip addresses, in order of preference. A daemon sorts those in its table; see [`Record::address`].
    pub addresses: Vec<SocketAddr>,
    /// The configured time between rows. The budget can lengthen it.
    pub period: Duration,
    /// Gossip bandwidth limit in bytes per second, or 0 for no limit.
    pub budget: u32,
    /// Whether the node has left the cluster gracefully.
    pub left: bool,
    /// Whether the node only observes. Such nodes are excluded from listings and placement.
    pub listen_only: bool,
    /// The number of the newest cluster key that the node holds.
    pub key_held: u8,
    /// Static host information.
    pub facts: Facts,
    /// Custom vitals, in slot order starting at [`vitals::FIRST_CUSTOM`].
    pub custom: Vec<CustomVital>,
    /// Published notices.
    pub notices: Vec<Notice>,
    /// The number of facts omitted to fit the size limit.
    pub facts_dropped: u8,
    /// Optional parts, which gossip does not interpret.
    pub extensions: BTreeMap<Extension, Vec<u8>>,
}

impl Record {
    /// Returns the address to dial, test or hand out. In a daemon's table, that is the address of the node's name if
    /// the node answers there, and otherwise one that answers.
    pub fn address(&self) -> Option<SocketAddr> {
        self.addresses.first().copied()
    }

    /// Returns whether `ip` is one of the node's gossip addresses.
    pub fn advertises(&self, ip: IpAddr) -> bool {
        let mut addresses = self.addresses.iter();
        addresses.any(|address| address.ip().to_canonical() == ip.to_canonical())
    }

    /// Returns whether the node advertises `ip`, or has it on one of its network cards.
    pub fn has_address(&self, ip: IpAddr) -> bool {
        let is_listed = match self.facts.value("host.addresses") {
            Some(crate::Value::Text(text)) => text.split(' ').any(|word| word.parse() == Ok(ip)),
            _ => false,
        };
        is_listed || self.advertises(ip)
    }

    /// Lists what the node's self-probes have found, most severe first.
    pub fn findings(&self) -> impl Iterator<Item = Finding<'_>> {
        self.notices
            .iter()
            .filter_map(|notice| Finding::parse(&notice.topic, &notice.text))
    }

    /// Returns the labels that queries attach to the node's series: its own, and `zone` unless it is
    /// in the default zone.
    pub fn target_labels(&self) -> LabelSet {
        let zone = (self.zone != ZoneName::default()).then_some(("zone", self.zone.as_str()));
        let labels = self.facts.labels().chain(zone);
        labels
            .filter(|(name, value)| !value.is_empty() && !RESERVED_LABELS.contains(name))
            .collect()
    }

    /// Creates the first record of a node in the default zone, with a period of one second and no
    /// addresses, facts or budget.
    pub fn new(id: NodeId, name: NodeName) -> Self {
        Record {
            id,
            incarnation: Incarnation(1),
            sequence: Sequence(0),
            salt: [0; 16],
            name,
            zone: ZoneName::default(),
            addresses: Vec::new(),
            period: Duration::from_secs(1),
            budget: 0,
            left: false,
            listen_only: false,
            key_held: 1,
            facts: Facts::default(),
            custom: Vec::new(),
            notices: Vec::new(),
            facts_dropped: 0,
            extensions: BTreeMap::new(),
        }
    }

    /// Returns a key that orders the records of one node. Higher is newer.
    pub fn rank(&self) -> (Incarnation, Sequence) {
        (self.incarnation, self.sequence)
    }

    /// Returns the named vital in base units, or `None` if the node does not report it.
    pub fn vital(&self, row: &Vitals, name: &str) -> Option<f64> {
        if let Some(v) = vitals::find(name) {
            return v
                .quantiser
                .decode(row.code(v.slot), self.scale(&v.quantiser));
        }
        let i = self.custom.iter().position(|c| &*c.name == name)?;
        self.custom[i]
            .quantiser
            .decode(row.code(vitals::Slot::custom(i)?), None)
    }

    /// Returns the name, unit and value of each vital that the node reports, in slot order.
    pub fn vitals<'a>(
        &'a self,
        row: &'a Vitals,
    ) -> impl Iterator<Item = (&'a str, Unit, f64)> + 'a {
        let builtin = vitals::VITALS.iter().filter_map(|v| {
            let value = v
                .quantiser
                .decode(row.code(v.slot), self.scale(&v.quantiser))?;
            Some((v.name, v.metric.unit, value))
        });
        let custom = self.custom.iter().enumerate().filter_map(|(i, c)| {
            let value = c
                .quantiser
                .decode(row.code(vitals::Slot::custom(i)?), None)?;
            Some((&*c.name, c.unit, value))
        });
        builtin.chain(custom)
    }

    /// Returns the value of the fact by which `q` scales, if any.
    pub fn scale(&self, q: &Quantiser) -> Option<f64> {
        match q {
            Quantiser::FractionOf(fact) => self.facts.number(fact),
            _ => None,
        }
    }
}
