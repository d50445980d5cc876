//! Collects the results and words them.

use crate::groups::Node;
use peermon_api::compare::{Comparison, ComparisonFinding, Omission, SimilarNodes};
use peermon_expr::nodeset;
use std::collections::{BTreeMap, BTreeSet};

/// The outliers that are listed, and the differences.
const FINDINGS_MAX: usize = 100;
/// A longer node set is shortened.
const NODE_SET_BYTES_MAX: usize = 80;
/// The names in a shortened node set.
const NAMES_SHOWN: usize = 3;

/// The results so far. If one node was asked about, those of other nodes are dropped.
pub(crate) struct Report<'a> {
    nodes: &'a [Node],
    subject: Option<usize>,
    findings: Vec<ComparisonFinding>,
    omitted: BTreeMap<String, BTreeSet<usize>>,
    pub(crate) groups: Vec<SimilarNodes>,
}

impl<'a> Report<'a> {
    pub(crate) fn new(nodes: &'a [Node], subject: Option<usize>) -> Report<'a> {
        Report {
            nodes,
            subject,
            findings: Vec::new(),
            omitted: BTreeMap::new(),
            groups: Vec::new(),
        }
    }

    pub(crate) fn names(&self, members: &[usize]) -> Vec<String> {
        let name = |&index: &usize| self.nodes[index].name.clone();
        members.iter().map(name).collect()
    }

    pub(crate) fn add(&mut self, finding: ComparisonFinding) {
        if self
            .subject
            .is_none_or(|index| finding.nodes.contains(&self.nodes[index].name))
        {
            self.findings.push(finding);
        }
    }

    pub(crate) fn omit(&mut self, node: usize, reason: &str) {
        if self.subject.is_none_or(|subject| subject == node) {
            self.omitted.entry(reason.into()).or_default().insert(node);
        }
    }

    /// Returns the result without its period.
    pub(crate) fn finish(mut self) -> Comparison {
        let omitted = self.omitted.iter().map(|(reason, members)| {
            let nodes = self.names(&Vec::from_iter(members.iter().copied()));
            Omission {
                reason: reason.clone(),
                node_set: node_set(&nodes),
                nodes,
            }
        });
        let omitted = omitted.collect();

        let size = |finding: &ComparisonFinding| {
            finding
                .outlier
                .as_ref()
                .map_or(0.0, |outlier| outlier.deviation.abs())
        };
        self.findings.sort_by(|a, b| size(b).total_cmp(&size(a)));
        let (mut outliers, mut differences): (Vec<_>, Vec<_>) = std::mem::take(&mut self.findings)
            .into_iter()
            .partition(|finding| finding.outlier.is_some());
        let summary = self.summary(outliers.len(), differences.len());

        let mut warnings = Vec::new();
        for (list, noun) in [
            (&mut outliers, "performance outlier"),
            (&mut differences, "configuration difference"),
        ] {
            if list.len() > FINDINGS_MAX {
                list.truncate(FINDINGS_MAX);
                warnings.push(format!(
                    "only {FINDINGS_MAX} {noun}s are listed; compare fewer nodes to see the others"
                ));
            }
        }
        outliers.append(&mut differences);
        Comparison {
            summary,
            findings: outliers,
            groups: self.groups,
            omitted,
            warnings,
            ..Comparison::default()
        }
    }

    fn summary(&self, outliers: usize, differences: usize) -> String {
        let compared = self
            .groups
            .iter()
            .filter(|group| group.nodes.len() >= crate::PEERS_MIN || !group.measured.is_empty());
        let nodes: usize = compared.clone().map(|group| group.nodes.len()).sum();
        let subject = self.subject.map(|index| &self.nodes[index].name);
        if nodes == 0 {
            return match subject {
                Some(name) => format!("Fewer than two other nodes have the hardware of {name}."),
                None => "No three nodes have the same hardware, so none can be the odd one.".into(),
            };
        }

        let found = format!(
            "{} and {}",
            count(outliers, "performance outlier"),
            count(differences, "configuration difference")
        );
        let mut text = match subject {
            Some(name) => format!(
                "Found {found} for {name}, in a group of {}.",
                count(nodes, "node")
            ),
            None => format!(
                "Checked {} in {}, and found {found}.",
                count(nodes, "node"),
                count(compared.count(), "group")
            ),
        };
        if self.groups.iter().all(|group| group.measured.is_empty()) {
            text += " There were too few measurements to look for outliers.";
        }
        text
    }
}

/// Returns `no nodes`, `1 node` or `2 nodes`.
pub(crate) fn count(count: usize, noun: &str) -> String {
    match count {
        0 => format!("no {noun}s"),
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}

/// Folds names into a node set, or lists the first few if that is long.
pub(crate) fn node_set(names: &[String]) -> String {
    let folded = nodeset::fold(names.iter().map(String::as_str));
    if folded.text.len() <= NODE_SET_BYTES_MAX && folded.skipped.is_empty() {
        return folded.text;
    }
    let (shown, hidden) = names.split_at(names.len().min(NAMES_SHOWN));
    match hidden.len() {
        0 => shown.join(","),
        more => format!("{} and {more} more", shown.join(",")),
    }
}
