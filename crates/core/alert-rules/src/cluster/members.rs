//! The cluster table as series, which only rules can read.

use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NODE_JOB, UP};
use peermon_model::{
    HostTargets, LabelSet, MemberState, Metric, NodeEntry, Selector, SeriesKey, Unit,
};
use peermon_promql::{Detail, Error, Read, Sample, Storage, StoredSeries, Visitor};
use std::cell::Cell;
use std::time::Duration;

/// The number of steps into which [`up_window`] divides a window such as `up[5m]`. The cluster table stores no past
/// samples, so that function generates one for each step.
const WINDOW_SAMPLES: i64 = 60;
const STATE_LABEL: &str = "state";
const STATES: [MemberState; 6] = [
    MemberState::Alive,
    MemberState::Suspect,
    MemberState::Down,
    MemberState::Left,
    MemberState::Stale,
    MemberState::Off,
];

static STATE: Metric = Metric::gauge(
    "peermon_member_state",
    Unit::None,
    "1 if the member is in this state, otherwise 0.",
)
.with_labels(&[STATE_LABEL]);
static STATE_AGE: Metric = Metric::gauge(
    "peermon_member_state_age_seconds",
    Unit::Seconds,
    "Time that the member has been in its state.",
);
static AGE: Metric = Metric::gauge(
    "peermon_member_age_seconds",
    Unit::Seconds,
    "Age of the member's latest vitals.",
);

/// The metrics about members that rules read from the cluster table.
pub static MEMBER_METRICS: [&Metric; 3] = [&STATE, &STATE_AGE, &AGE];

/// Returns whether `selector` names one of [`MEMBER_METRICS`], which exist only in the cluster table.
pub(crate) fn is_selected(selector: &Selector) -> bool {
    MEMBER_METRICS
        .iter()
        .any(|metric| selector.name() == Some(&*metric.name))
}

/// Returns whether the member has failed (`Down`) or its zone is unreachable (`Stale`). A member that has shut down
/// cleanly or is off does not count as lost here.
pub fn is_lost(node: &NodeEntry) -> bool {
    matches!(node.state, MemberState::Down | MemberState::Stale)
}

/// Returns whether `selector` names `peermon_member_state` or `up`, whose values change only when a member's state
/// does.
pub(crate) fn follows_state(selector: &Selector) -> bool {
    selector
        .name()
        .is_some_and(|name| name == STATE.name || name == UP)
}

/// A PromQL storage that generates the series of [`MEMBER_METRICS`] and `up` from the cluster table.
pub(crate) struct MemberSeries<'a> {
    /// The members for which to generate series. No two of them have the same name.
    pub(crate) nodes: Vec<&'a NodeEntry>,
    pub(crate) host_targets: HostTargets,
    /// The time that has elapsed since `nodes` were copied from the cluster table. It is added to the ages in `nodes`,
    /// to make them current.
    pub(crate) elapsed: Duration,
    /// Set once a series has been read whose samples change with time alone, as an age does.
    pub(crate) has_read_time: Cell<bool>,
}

impl Storage for MemberSeries<'_> {
    fn select(&self, read: &Read, visit: &mut Visitor<'_>) -> Result<(), Error> {
        let name = read.selector.name().unwrap_or_default();
        let metric = MEMBER_METRICS.iter().find(|metric| metric.name == name);
        let states: Vec<_> = if name == STATE.name {
            let states = STATES.into_iter();
            let selected = states.filter(|s| read.selector.matches_label(STATE_LABEL, s.name()));
            selected.map(Some).collect()
        } else if metric.is_some() || name == UP {
            vec![None]
        } else {
            return Ok(());
        };

        for node in &self.nodes {
            let key = || SeriesKey::new(node.record.name.as_str(), UP);
            if name == UP && self.host_targets.hides(&read.selector, &key()) {
                continue;
            }
            let node_labels = match read.selector.ignores_daemons() {
                true => LabelSet::new(),
                false => node.record.target_labels(),
            };
            for state in &states {
                let own = [
                    (NAME_LABEL, name),
                    (INSTANCE, node.record.name.as_str()),
                    (JOB, NODE_JOB),
                ];
                let state_label = state.map(|state| (STATE_LABEL, state.name()));
                let labels: LabelSet = node_labels.iter().chain(own).chain(state_label).collect();
                if read.selector.matches_labels(&labels) {
                    if !follows_state(&read.selector) || read.detail != Detail::Latest {
                        self.has_read_time.set(true);
                    }
                    let mut series = StoredSeries::new(labels, self.samples(read, node, *state));
                    series.unit = metric.map_or(Unit::None, |metric| metric.unit);
                    visit(series)?;
                }
            }
        }
        Ok(())
    }
}

impl MemberSeries<'_> {
    fn samples(&self, read: &Read, node: &NodeEntry, state: Option<MemberState>) -> Vec<Sample> {
        let seconds = |age: Duration| (age + self.elapsed).as_secs_f64();
        let name = read.selector.name().unwrap_or_default();
        let value = match state {
            Some(state) => Some(f64::from(node.state == state)),
            None if name == STATE_AGE.name => Some(seconds(node.in_state)),
            None if name == AGE.name => node.age.map(seconds),

            None if read.detail == Detail::Latest => Some(f64::from(node.state.is_live())),
            None => return up_window(read, node),
        };
        let time = read.end;
        Vec::from_iter(value.map(|value| Sample { time, value }))
    }
}

/// Generates samples of `up` for `node` over the time range of `read`. The cluster table has no history, so the value
/// is assumed to be 1 throughout if the member is up. If it is not, the value is 0 from when it was last heard of.
fn up_window(read: &Read, node: &NodeEntry) -> Vec<Sample> {
    let lost_for = node.in_state.max(node.age.unwrap_or_default());
    let step = ((read.end - read.start) / WINDOW_SAMPLES).max(1);
    let samples = (0..=WINDOW_SAMPLES).rev().map(|index| {
        let before = index * step;
        let was_lost =
            !node.state.is_live() && Duration::from_millis(before.unsigned_abs()) <= lost_for;
        Sample {
            time: read.end - before,
            value: f64::from(!was_lost),
        }
    });
    samples.collect()
}
