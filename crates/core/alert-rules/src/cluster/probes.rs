//! Attributes a failing self-probe to its node or, if most running nodes fail it, to the cluster.
//!
//! Nodes gossip their failed probes in their records, so every node can decide this from the cluster table without a
//! query.

use super::snapshot::{NodeSnapshot, is_live};
use peermon_model::names::{JOB, NAME_LABEL, NODE_JOB};
use peermon_model::{LabelSet, Metric, NodeEntry, Unit};
use peermon_promql::{Error, Read, Sample, Storage, StoredSeries, Visitor};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) const PROBE_LABEL: &str = "probe";
/// How long a starting node can take to get the first result of every probe: 10 s to discover what to probe, and 20 s
/// for the longest timeout of a probe.
const FIRST_RESULTS: Duration = Duration::from_secs(30);
/// A sample that neither opens nor resolves an alert.
const UNDECIDED: f64 = f64::NAN;

/// The metric of failing self-probes. A failure is reported in the series of the failing node or, if most running nodes
/// fail the same probe, in one series for the whole cluster.
pub static PROBE_FAILING: Metric = Metric::gauge(
    "peermon_probe_failing_nodes",
    Unit::Count,
    "1 while the node fails this probe. NaN if most running nodes do: rules then read their number from a series without an instance.",
)
.with_labels(&[PROBE_LABEL]);

/// Returns this node's value of [`PROBE_FAILING`] for each probe that it fails.
pub fn own_failures<'a>(snapshot: &NodeSnapshot<'a>) -> BTreeMap<&'a str, f64> {
    let mut values = BTreeMap::new();
    let Some(me) = snapshot.table.node(&snapshot.table.me) else {
        return values;
    };
    for probe in failed_probes(me) {
        let tally = Tally::of(snapshot, probe);
        // If this node is away, like a laptop on another network, its probes of the site's servers are expected to
        // fail. `UNDECIDED` keeps such a failure from raising an alert.
        let is_away = snapshot.table.is_away();
        values.insert(
            probe,
            if tally.is_shared() || is_away {
                UNDECIDED
            } else {
                1.0
            },
        );
    }
    values
}

/// Returns the messages that `node` gossips about its `probe`, joined by semicolons. If `node` is `None`, uses the
/// first running node that fails the probe.
pub(crate) fn describe(
    snapshot: &NodeSnapshot<'_>,
    node: Option<&NodeEntry>,
    probe: &str,
) -> String {
    let node = node.or_else(|| running(snapshot).find(|node| fails(node, probe)));
    let findings = node.into_iter().flat_map(|node| node.record.findings());
    let texts = findings
        .filter(|finding| finding.probe == probe)
        .map(|finding| finding.text);
    Vec::from_iter(texts).join("; ")
}

/// A PromQL storage that generates the cluster-wide series of [`PROBE_FAILING`] from the cluster table. They report
/// shared failures: probes that most running nodes fail.
pub(crate) struct SharedFailures<'a> {
    pub(crate) snapshot: &'a NodeSnapshot<'a>,
    /// The probes that have a cluster-wide alert. They get a series even if no node fails them, because the alert needs
    /// a sample of 0 to resolve.
    pub(crate) alerting: BTreeSet<&'a str>,
}

impl SharedFailures<'_> {
    /// Returns whether there are no series, because no running node fails a probe and none has an alert.
    pub(crate) fn is_empty(&self) -> bool {
        self.alerting.is_empty()
            && running(self.snapshot)
                .flat_map(failed_probes)
                .next()
                .is_none()
    }
}

impl Storage for SharedFailures<'_> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let mut probes = self.alerting.clone();
        probes.extend(running(self.snapshot).flat_map(failed_probes));

        for probe in probes {
            let labels = LabelSet::from([
                (NAME_LABEL, &*PROBE_FAILING.name),
                (JOB, NODE_JOB),
                (PROBE_LABEL, probe),
            ]);
            if read.selector.matches_labels(&labels) {
                let value = Tally::of(self.snapshot, probe).shared_value();
                let mut series = StoredSeries::new(
                    labels,
                    vec![Sample {
                        time: read.end,
                        value,
                    }],
                );
                series.unit = PROBE_FAILING.unit;
                visit(series)?;
            }
        }
        Ok(())
    }
}

/// How many running nodes fail and pass one probe. A node that reports no failure counts as passing only after
/// [`FIRST_RESULTS`], because until then it may not have run the probe.
#[derive(Default)]
struct Tally {
    running: u32,
    failing: u32,
    passing: u32,
}

impl Tally {
    fn of(snapshot: &NodeSnapshot<'_>, probe: &str) -> Tally {
        let mut tally = Tally::default();
        for node in running(snapshot) {
            tally.running += 1;
            if fails(node, probe) {
                tally.failing += 1;
            } else if node.in_state + (snapshot.now - snapshot.table.taken) >= FIRST_RESULTS {
                tally.passing += 1;
            }
        }
        tally
    }

    fn is_shared(&self) -> bool {
        self.failing > 1 && 2 * self.failing > self.running
    }

    /// Returns the cluster-wide value of [`PROBE_FAILING`]: the number of failing nodes if most running nodes fail, 0
    /// if at least half pass, and otherwise [`UNDECIDED`]. A node that has just started does not count as passing, so
    /// rebooting the failing nodes does not resolve the alert.
    fn shared_value(&self) -> f64 {
        if self.is_shared() {
            self.failing.into()
        } else if 2 * self.passing >= self.running.max(1) {
            0.0
        } else {
            UNDECIDED
        }
    }
}

fn running<'a>(snapshot: &NodeSnapshot<'a>) -> impl Iterator<Item = &'a NodeEntry> + use<'a> {
    snapshot.members().filter(|node| is_live(node))
}

/// Lists the probes that `node` fails. If the probe `space` fails, the probe `write` is left out: the full disk
/// explains the failed write, and the rule `filesystem-full` already alerts on it.
fn failed_probes(node: &NodeEntry) -> impl Iterator<Item = &str> {
    let failed = || {
        let findings = node.record.findings().filter(|finding| !finding.is_slow);
        findings.map(|finding| finding.probe)
    };
    let lacks_space = failed().any(|probe| probe == "space");
    failed().filter(move |probe| !(lacks_space && *probe == "write"))
}

fn fails(node: &NodeEntry, probe: &str) -> bool {
    failed_probes(node).any(|failed| failed == probe)
}
