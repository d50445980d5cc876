//! Alert rules, their episodes, and their delivery to receivers.
//!
//! Every node runs an [`Alerter`]. It evaluates rules, records each episode, and gossips a digest of
//! them. For each receiver, three nodes fetch the episodes and share a log of what was sent. See
//! `dev/docs/alert-state.md` for the protocol.
//!
//! This crate joins three others, and exports what the daemon needs of them:
//!
//! - [`peermon_alert_template`] expands Go templates.
//! - [`peermon_alert_rules`] evaluates rules, as Prometheus does.
//! - [`peermon_alert_delivery`] routes and sends alerts, as Alertmanager does.
//!
//! None of them does I/O. The daemon and the simulator carry out each [`Output`].

mod alerter;
mod drain;
mod saved;

pub use alerter::Alerter;
pub use peermon_alert_delivery::attempt::{AttemptId, SEND_TIMEOUT, SendOutcome};
pub use peermon_alert_delivery::episodes::posted::{PostError, PostedAlert};
pub use peermon_alert_delivery::log::episode::UNREACHABLE;
pub use peermon_alert_delivery::protocol::messages::{ClaimAlerts, ClaimReply, SyncLog};
pub use peermon_alert_delivery::protocol::output::{
    DropReason, Note, Notification, NotifiedAlert, Output,
};
pub use peermon_alert_delivery::routing;
pub use peermon_alert_delivery::routing::Routing;
pub use peermon_alert_delivery::sending::notifier::ReceiverStatus;
pub use peermon_alert_delivery::settings::policy::Policy;
pub use peermon_alert_delivery::settings::silence::Silence;
pub use peermon_alert_rules::cluster::members::MEMBER_METRICS;
pub use peermon_alert_rules::cluster::probes::{PROBE_FAILING, own_failures};
pub use peermon_alert_rules::cluster::snapshot::NodeSnapshot;
pub use peermon_alert_rules::definition::compiled::series_group::GroupFilter;
pub use peermon_alert_rules::definition::compiled::{
    CompiledRule, Condition, SHORT_READ_MAX, Scope,
};
pub use peermon_alert_rules::definition::config::{AlertAction, AlertRule, Seconds, default_rules};
pub use peermon_alert_rules::definition::error::{NameError, RuleError, RuleMistake, check_name};
pub use peermon_alert_rules::evaluation::buffer::Window;
pub use peermon_alert_rules::evaluation::context::Placement;
pub use peermon_alert_rules::evaluation::gap::Gap;
pub use peermon_alert_rules::evaluation::observation::{Element, Observation, Outcome};
pub use peermon_alert_rules::evaluation::ranges::PastResults;
pub use peermon_alert_rules::query::earlier::EarlierResults;
pub use peermon_alert_rules::query::episode_id::StartId;
pub use peermon_alert_rules::query::gap_search::Inputs;
pub use peermon_alert_rules::query::{EvaluateRule, Purpose, RuleResult, Steps};
pub use peermon_alert_rules::scheduling::active::ActiveRule;
pub use peermon_alert_rules::scheduling::output::{FillWindows, WindowsRead};
pub use peermon_alert_rules::scheduling::rules::ISOLATED;
pub use peermon_alert_rules::tracking::describe::CLOSED_BECAUSE;
pub use peermon_alert_rules::tracking::expansion::{Expanded, Expansion};
pub use peermon_alert_rules::tracking::recording::{ALERTS, Recording};
pub use peermon_alert_rules::{preview, prometheus};
pub use peermon_alert_template as template;
pub use peermon_alert_template::{Reason, ZoneOffset};
pub use saved::{Save, SavedState};
