//! The schema and row type for evaluating expressions against nodes.

use crate::schema::{Row, Schema, Type};
use peermon_model::facts::match_pattern;
use peermon_model::{
    Instant, MemberState, NodeEntry, Quantiser, Snapshot, Unit, Value, facts, names, vitals,
};
use std::time::Duration;

/// The names of all membership states.
const STATES: &[&str] = &[
    MemberState::Alive.name(),
    MemberState::Suspect.name(),
    MemberState::Down.name(),
    MemberState::Left.name(),
    MemberState::Stale.name(),
    MemberState::Off.name(),
];

/// A name resolved by [`NodeSchema`].
#[derive(Clone, PartialEq, Debug)]
pub enum NodeKey {
    /// `name`: the node's name.
    Name,
    /// `zone`: the node's zone.
    Zone,
    /// `state`: the membership state.
    State,
    /// `state.age`: the time spent in that state.
    StateAge,
    /// `age`: the age of the latest row.
    Age,
    /// `period`: the expected time between rows.
    Period,
    /// `me`: whether this is the local node.
    Me,
    /// `listen_only`: whether the node is listen-only.
    ListenOnly,
    /// `hidden`: whether listings omit the node by default.
    Hidden,
    /// `notice.TOPIC`: the text of a notice.
    Notice(Box<str>),
    /// A built-in vital: its index in [`vitals::VITALS`] and the code of the fact that scales it.
    Vital(usize, Option<u8>),
    /// A fact: its code and instance.
    Fact(u8, Option<Box<str>>),
    /// A custom vital: its name and the first unit seen for it.
    Custom(Box<str>, Unit),
}

/// Node properties that are not metrics: (name, key, type, description).
pub static NODE_NAMES: &[(&str, NodeKey, Type, &str)] = &[
    ("name", NodeKey::Name, Type::Text, "The node's name."),
    ("zone", NodeKey::Zone, Type::Text, "The node's zone."),
    (
        "state",
        NodeKey::State,
        Type::Choice(STATES),
        "Membership state: alive, suspect, stale, down, stopped or off.",
    ),
    (
        "state.age",
        NodeKey::StateAge,
        Type::Number(Unit::Seconds),
        "Time spent in the current state.",
    ),
    (
        "age",
        NodeKey::Age,
        Type::Number(Unit::Seconds),
        "Age of the latest vitals.",
    ),
    (
        "period",
        NodeKey::Period,
        Type::Number(Unit::Seconds),
        "Expected time between updates.",
    ),
    ("me", NodeKey::Me, Type::Bool, "True for the local node."),
    (
        "listen_only",
        NodeKey::ListenOnly,
        Type::Bool,
        "True for listen-only nodes, which are not eligible for jobs.",
    ),
    (
        "hidden",
        NodeKey::Hidden,
        Type::Bool,
        "True if the node has been offline for so long that listings omit it.",
    ),
];

const NOTICE: &str = "notice.{}";

/// The names available for a node: properties, facts, vitals, notices and custom vitals.
#[derive(Clone, Debug, Default)]
pub struct NodeSchema {
    custom: Vec<(Box<str>, Unit)>,
}

impl NodeSchema {
    /// Creates a schema without custom vitals.
    pub fn new() -> Self {
        NodeSchema::default()
    }

    /// Creates a schema that includes the custom vitals in `snapshot`.
    ///
    /// If nodes define the same name with different units, the first unit is used and values in
    /// other units are unknown.
    pub fn from_snapshot(snapshot: &Snapshot) -> Self {
        let mut schema = NodeSchema::new();
        for c in snapshot.nodes.iter().flat_map(|n| &n.record.custom) {
            if !schema.custom.iter().any(|(name, _)| *name == c.name) {
                schema.custom.push((c.name.clone(), c.unit));
            }
        }
        schema
    }
}

impl Schema for NodeSchema {
    type Key = NodeKey;

    fn find(&self, name: &str) -> Option<(NodeKey, Type)> {
        let name = names::short_name(name);
        if let Some((_, key, ty, _)) = NODE_NAMES.iter().find(|n| n.0 == name) {
            return Some((key.clone(), *ty));
        }
        if let Some(i) = vitals::VITALS.iter().position(|v| v.name == name) {
            let v = &vitals::VITALS[i];
            let scale = match v.quantiser {
                Quantiser::FractionOf(fact) => facts::find(fact).map(|f| f.code),
                _ => None,
            };
            return Some((NodeKey::Vital(i, scale), Type::Number(v.metric.unit)));
        }
        if let Some((name, unit)) = self.custom.iter().find(|c| *c.0 == *name) {
            return Some((NodeKey::Custom(name.clone(), *unit), Type::Number(*unit)));
        }
        if let Some(topic) = match_pattern(NOTICE, name).flatten() {
            return Some((NodeKey::Notice(topic.into()), Type::Text));
        }

        let (kind, instance) = facts::resolve(name)?;
        let key = NodeKey::Fact(kind.code, instance.map(Into::into));
        Some((key, Type::from_fact(kind)))
    }

    fn names(&self, visit: &mut dyn FnMut(&str)) {
        NODE_NAMES.iter().for_each(|n| visit(n.0));
        vitals::VITALS.iter().for_each(|v| visit(v.name));
        facts::FACTS.iter().for_each(|f| visit(f.name));
        visit(NOTICE);
        self.custom.iter().for_each(|c| visit(&c.0));
    }
}

/// A node in a snapshot, evaluated at `now`.
#[derive(Clone, Copy, Debug)]
pub struct NodeRow<'a> {
    /// The snapshot that contains the node.
    pub snapshot: &'a Snapshot,
    /// The node.
    pub node: &'a NodeEntry,
    /// The evaluation time, used to compute ages.
    pub now: Instant,
}

impl NodeRow<'_> {
    fn fact(&self, code: u8, instance_name: Option<&str>) -> Option<&Value> {
        let facts = &self.node.record.facts;
        facts
            .iter()
            .find(|f| f.kind.code == code && f.instance.as_deref() == instance_name)
            .map(|f| &f.value)
    }
}

impl Row<NodeKey> for NodeRow<'_> {
    fn number(&self, key: &NodeKey) -> Option<f64> {
        let record = &*self.node.record;
        let seconds = |d: Duration| Some(d.as_secs_f64());
        match key {
            NodeKey::Vital(i, scale) => {
                let v = &vitals::VITALS[*i];
                // Like `Record::scale`, but avoids a lookup by name.
                let scale = scale.and_then(|code| self.fact(code, None)?.number());
                v.quantiser.decode(self.node.vitals.code(v.slot), scale)
            }
            NodeKey::Fact(code, instance_name) => {
                self.fact(*code, instance_name.as_deref())?.number()
            }
            NodeKey::Age => seconds(self.snapshot.age(self.node, self.now)?),
            NodeKey::Period => seconds(self.node.period),
            NodeKey::StateAge => seconds(self.node.in_state + (self.now - self.snapshot.taken)),
            NodeKey::Custom(name, unit) => {
                let i = record
                    .custom
                    .iter()
                    .position(|c| c.name == *name && c.unit == *unit)?;
                record.custom[i]
                    .quantiser
                    .decode(self.node.vitals.code(vitals::Slot::custom(i)?), None)
            }
            _ => None,
        }
    }

    fn text<'a>(&'a self, key: &'a NodeKey) -> Option<&'a str> {
        let record = &*self.node.record;
        match key {
            NodeKey::Name => Some(record.name.as_str()),
            NodeKey::Zone => Some(record.zone.as_str()),
            NodeKey::State => Some(self.node.state.name()),
            NodeKey::Fact(code, instance_name) => {
                match self.fact(*code, instance_name.as_deref())? {
                    Value::Text(t) => Some(t),
                    Value::Number(_) => None,
                }
            }
            NodeKey::Notice(topic) => record
                .notices
                .iter()
                .find(|n| n.topic == *topic)
                .map(|n| &*n.text),
            _ => None,
        }
    }

    fn boolean(&self, key: &NodeKey) -> Option<bool> {
        match key {
            NodeKey::Me => Some(self.node.record.id == self.snapshot.me),
            NodeKey::ListenOnly => Some(self.node.record.listen_only),
            NodeKey::Hidden => Some(self.node.hidden),
            _ => None,
        }
    }
}
