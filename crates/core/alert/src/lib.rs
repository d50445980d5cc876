//! Alert rules, their episodes, and their delivery to receivers.
//!
//! Every node runs an [`Alerter`]. It evaluates rules, records each episode, and gossips a digest of
//! them. For each receiver, three nodes fetch the episodes and share a log of what was sent. See
//! `docs/internals/alert-state.md` for the protocol.
//!
//! This crate does no I/O. The daemon and the simulator carry out each [`Output`].

mod active;
mod alerter;
mod attempt;
mod checkpoint;
mod circumstances;
mod clock;
mod config;
mod delivery;
mod dependence;
mod describe;
mod drain;
mod episode;
mod episode_log;
mod expansion;
mod fairness;
mod gaps;
mod live;
mod members;
mod messages;
mod moment;
mod observation;
mod output;
mod probes;
pub mod prometheus;
mod protocol;
mod query;
mod reason;
mod recurrence;
pub mod replay;
pub mod routing;
mod rule;
mod rule_error;
mod rules;
mod saved;
mod sharing;
mod state;
mod summary;
mod targets;
pub mod template;
mod tracker;
mod zone;

pub use active::ActiveRule;
pub use alerter::Alerter;
pub use attempt::{AttemptId, SEND_TIMEOUT, SendOutcome};
pub use circumstances::Placement;
pub use config::{AlertAction, AlertRule, Policy, Seconds, Silence, default_rules};
pub use delivery::{PostError, PostedAlert, ReceiverStatus};
pub use describe::CLOSED_BECAUSE;
pub use episode::{StartId, UNREACHABLE};
pub use expansion::{Expanded, Expansion};
pub use gaps::{Gap, Inputs};
pub use live::Window;
pub use members::MEMBER_METRICS;
pub use messages::{ClaimAlerts, ClaimReply, SyncLog};
pub use moment::NodeSnapshot;
pub use observation::{Condition, Element, Observation, Outcome};
pub use output::ALERTS;
pub use probes::{PROBE_FAILING, own_failures};
pub use protocol::{
    DropReason, FillWindows, Note, Notification, NotifiedAlert, Output, Recording, WindowsRead,
};
pub use query::{EvaluateRule, RuleResult, Steps};
pub use reason::Reason;
pub use recurrence::{ParseTimeOfDayError, Recurrence, TimeOfDay, Weekday, ZoneOffset};
pub use routing::Routing;
pub use rule::{CompiledRule, SHORT_READ_MAX, Scope};
pub use rule_error::{NameError, RuleError, RuleMistake, check_name};
pub use rules::ISOLATED;
pub use saved::{Save, SavedState};

pub use targets::GroupFilter;

/// How far ahead of this node's clock another node's times may be. It allows for a wrong time zone.
const CLOCK_LEAD_MAX: std::time::Duration = std::time::Duration::from_hours(24);

/// Returns about how many bytes of data a value holds.
fn encoded_size(value: &impl serde::Serialize) -> usize {
    postcard::to_stdvec(value).map_or(usize::MAX, |bytes| bytes.len())
}

/// Hashes strings with FNV-1a, which gives the same result in every build.
fn stable_hash<T: AsRef<str>>(parts: impl IntoIterator<Item = T>) -> u64 {
    parts.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, part| {
        let bytes = part.as_ref().bytes().chain([0xff]);
        bytes.fold(hash, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        })
    })
}
