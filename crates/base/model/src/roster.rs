//! The members of a cluster, as its settings record them.

use crate::{NodeId, Record, Value, ZoneName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What the cluster settings say about the members.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Members {
    /// The nodes that an administrator node has seen, until they are forgotten or revoked.
    pub recorded: BTreeMap<NodeId, RosterEntry>,
    /// The nodes that joined with an invitation, and the names under which they did.
    pub admitted: BTreeMap<NodeId, String>,
}

/// A member in the roster. It has enough to list the node while it is down.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RosterEntry {
    /// The name that belongs to the node.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Whether it was stopped, and has stayed off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    /// The new installation that has taken its place and its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<NodeId>,
    /// Whether it was ephemeral when it was first recorded. Dropping the label then gives it no secrets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined_ephemeral: bool,
}

/// A node that another one has replaced. Only the holders of its log have its history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerInstallation {
    /// Its ID.
    pub id: NodeId,
    /// It has not run since this time.
    pub until: crate::Timestamp,
    /// The node that worked out `until`, if it stays on and saw the installation go. It did not count its own reboots,
    /// so the installation may have stopped earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<Witness>,
}

/// A node that saw a [`FormerInstallation`] gone until it was replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Witness {
    /// Its ID.
    pub node: NodeId,
    /// When it recorded the replacement.
    pub time: crate::Timestamp,
}

/// The labels that queries attach to a node's samples from before some time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerLabels {
    /// The node.
    pub id: NodeId,
    /// Its name at that time.
    pub name: String,
    /// When it got other labels, or was removed.
    pub until: crate::Timestamp,
    /// The labels, including `zone`.
    pub labels: BTreeMap<String, String>,
}

/// Many [`FormerLabels`] in one setting.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PackedLabels {
    /// The [`NodeId::nid`], the name, the Unix millisecond, and the position in `labels` of each.
    changes: Vec<(u64, String, i64, usize)>,
    labels: Vec<BTreeMap<String, String>>,
}

/// A view of one [`FormerLabels`], which may be packed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LabelChange<'a> {
    /// The [`NodeId::nid`] of the node.
    pub node: u64,
    /// Its name at that time.
    pub name: &'a str,
    /// When it got other labels, or was removed.
    pub until: crate::Timestamp,
    /// The labels until then.
    pub labels: &'a BTreeMap<String, String>,
}

impl PackedLabels {
    /// Adds a change, and returns about how many bytes of JSON that takes.
    pub fn push(&mut self, former: &FormerLabels) -> usize {
        /// The numbers and punctuation of a change, and the punctuation of a label.
        const CHANGE_BYTES: usize = 44;
        const LABEL_BYTES: usize = 6;

        let mut bytes = CHANGE_BYTES + former.name.len();
        let known = self.labels.iter().position(|one| *one == former.labels);
        let position = known.unwrap_or_else(|| {
            for (name, value) in &former.labels {
                bytes += LABEL_BYTES + name.len() + value.escape_default().count();
            }
            self.labels.push(former.labels.clone());
            self.labels.len() - 1
        });
        let until = former.until.as_millis();
        self.changes
            .push((former.id.nid(), former.name.clone(), until, position));
        bytes
    }

    /// Lists the changes in the order in which they were added.
    pub fn changes(&self) -> impl Iterator<Item = LabelChange<'_>> {
        let all = self.changes.iter();
        all.filter_map(|(node, name, until, position)| {
            Some(LabelChange {
                node: *node,
                name,
                until: crate::Timestamp::from_millis(*until),
                labels: self.labels.get(*position)?,
            })
        })
    }

    /// Returns the time of the newest change.
    pub fn end(&self) -> crate::Timestamp {
        let times = self.changes().map(|change| change.until);
        times.max().unwrap_or_default()
    }
}

impl FormerLabels {
    /// Returns the same view that a pack gives.
    pub fn as_change(&self) -> LabelChange<'_> {
        LabelChange {
            node: self.id.nid(),
            name: &self.name,
            until: self.until,
            labels: &self.labels,
        }
    }

    /// Returns the labels that the roster's `entry` gives the node `id`.
    pub fn of(id: NodeId, entry: &RosterEntry, until: crate::Timestamp) -> Option<FormerLabels> {
        Some(FormerLabels {
            id,
            name: entry.name.clone(),
            until: until.whole_millis(),
            labels: entry.to_record(id)?.target_labels().to_map(),
        })
    }

    /// Returns its key in the settings. The keys are in order of time.
    pub fn key(&self) -> String {
        format!("{}-{}", Self::first_key(self.until), self.id.short())
    }

    /// Returns a text that precedes exactly the keys of those that end at `time` or later.
    pub fn first_key(time: crate::Timestamp) -> String {
        format!("{:014}", time.as_millis().max(0))
    }
}

impl Members {
    /// Returns the name that was last recorded or admitted for a node.
    pub fn name(&self, node: NodeId) -> Option<&str> {
        let recorded = self.recorded.get(&node).map(|entry| &entry.name);
        recorded.or(self.admitted.get(&node)).map(String::as_str)
    }

    /// Returns the node to which each name belongs.
    pub fn holders(&self) -> BTreeMap<String, NodeId> {
        let admitted = self
            .admitted
            .iter()
            .filter(|(id, _)| !self.recorded.contains_key(id));
        let current = self
            .recorded
            .iter()
            .filter(|(_, entry)| entry.replaced_by.is_none());
        let admitted = admitted.map(|(id, name)| (name.clone(), *id));
        let current = current.map(|(id, entry)| (entry.name.clone(), *id));
        admitted.chain(current).collect()
    }
}

impl RosterEntry {
    /// Describes a node that is running.
    pub fn of(record: &Record) -> RosterEntry {
        let labels = record.facts.labels();
        RosterEntry {
            name: record.name.to_string(),
            zone: record.zone.to_string(),
            labels: labels.map(|(k, v)| (k.into(), v.into())).collect(),
            left: false,
            replaced_by: None,
            joined_ephemeral: record.is_ephemeral(),
        }
    }

    /// Returns a record with incarnation 0 that stands for the node `id`, or `None` if the entry is
    /// invalid.
    pub fn to_record(&self, id: NodeId) -> Option<Record> {
        let mut record = Record::new(id, self.name.parse().ok()?);
        record.incarnation = crate::Incarnation(0);
        record.zone = self.zone.parse::<ZoneName>().ok()?;
        record.left = self.left;
        for (name, value) in &self.labels {
            record.facts.put("label.{}", Some(name), Value::text(value));
        }
        Some(record)
    }
}

impl Record {
    /// Returns whether the daemon has died repeatedly, and runs without history and sources.
    pub fn is_in_safe_mode(&self) -> bool {
        self.extensions.contains_key(&crate::Extension::SAFE_MODE)
    }

    /// Returns whether the daemon is about to stop, and wants no more targets.
    pub fn is_stopping(&self) -> bool {
        self.extensions.contains_key(&crate::Extension::STOPPING)
    }

    /// Returns whether the node gossips only on a loopback interface. Such members share a machine, as in a demo.
    pub fn is_on_loopback(&self) -> bool {
        let mut addresses = self.addresses.iter();
        !self.addresses.is_empty()
            && addresses.all(|address| address.ip().to_canonical().is_loopback())
    }

    /// Returns whether the node has the label `ephemeral=true`, which allows it to be off.
    pub fn is_ephemeral(&self) -> bool {
        self.facts.label("ephemeral") == Some("true")
    }

    /// Returns whether this node can be a new installation of the machine `former`. A workstation that
    /// has the name of a dead server is not, or it would end that server's `node-down`.
    pub fn may_replace(&self, former: &Record) -> bool {
        former.is_ephemeral() || !self.is_ephemeral()
    }
}
