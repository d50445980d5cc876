//! Which receivers get an alert, and when, with the meanings of Alertmanager's configuration.

mod inhibition;
mod router;
mod time_interval;

pub use inhibition::InhibitRule;
pub use peermon_alert_template::Zone;
pub use router::{Destination, receiver_of};
pub use router::{ResolvedRoute, Router};
pub use time_interval::{IntervalError, TimeInterval, WEEKDAYS};

use peermon_alert_rules::definition::config::Seconds;
use peermon_alert_template::{TemplateError, Templates};
use peermon_api::AlertSeverity;
use peermon_model::{Labels, Matchers};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use utoipa::ToSchema;

/// The entry of `group_by` that stands for all labels.
pub const ALL_LABELS: &str = "...";
/// The maximum number of routes in a tree. Each alert is matched against them about once a second.
const ROUTES_MAX: usize = 2_000;
/// The maximum number of labels of one route. They are expanded for each message.
const LABELS_MAX: usize = 32;
/// The maximum depth of the route tree, which is walked recursively.
const DEPTH_MAX: usize = 24;

/// The part of an `alertmanager.yml` that is not about single receivers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RoutingConfig {
    /// The root of the route tree.
    pub route: Option<Route>,
    /// The names that routes may give as their receiver. One that no receiver has discards alerts.
    pub receivers: BTreeSet<String>,
    /// Which alerts keep others from being sent, to any receiver.
    pub inhibit_rules: Vec<InhibitRule>,
    /// The times that routes refer to, by name.
    pub time_intervals: BTreeMap<String, Vec<TimeInterval>>,
    /// The names and texts of the template files. A later definition replaces an earlier one.
    #[schema(value_type = Vec<Vec<String>>)]
    pub templates: Vec<(String, String)>,
    /// The time zones that intervals and templates name. The daemon sets them, so that all nodes
    /// agree whichever time zone database they have.
    #[schema(value_type = BTreeMap<String, Object>)]
    pub zones: BTreeMap<String, Zone>,
}

/// A node of the route tree. It inherits the receiver, grouping and timing that it does not set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AlertRoute)]
pub struct Route {
    /// Where the alerts go that match it and none of its `routes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
    /// What an alert must match, such as `team=~"a|b"`.
    #[serde(skip_serializing_if = "Matchers::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub matchers: Matchers,
    /// Whether an alert that matches is also matched against the routes after this one.
    #[serde(rename = "continue", skip_serializing_if = "std::ops::Not::not")]
    pub continues: bool,
    /// Alerts with the same values of these labels share a message. `...` stands for all labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_by: Option<Vec<String>>,
    /// The wait before the first message about a group. At the root, the default is 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_wait: Option<Seconds>,
    /// The time between messages about a group that changes. At the root, the default is 5 minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_interval: Option<Seconds>,
    /// The time after which a group is sent again. At the root, the default is 4 hours.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeat_interval: Option<Seconds>,
    /// The time intervals in which it sends nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mute_time_intervals: Vec<String>,
    /// If there are any, the only time intervals in which it sends.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub active_time_intervals: Vec<String>,
    /// Templates whose results a message reads with `routeLabels`. Its children inherit them.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Its children, in the order in which they are matched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub routes: Vec<Route>,
}

/// Which alerts a receiver gets, and when: those of a name in the route tree, or else those of a
/// route of its own, which is matched besides the tree.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AlertRouting)]
pub struct Routing {
    /// The name in the route tree. Several receivers can share it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routed_as: Option<String>,
    /// Whether it is told of the end of an alert.
    pub send_resolved: bool,
    /// The lowest severity of its own route.
    pub severity: AlertSeverity,
    /// What an alert must match, such as `team=~"a|b"`.
    #[serde(rename = "match")]
    #[schema(value_type = Vec<String>)]
    pub matchers: Matchers,
    /// Alerts with the same values of these labels share a message. `...` stands for all labels.
    pub group_by: Vec<String>,
    /// How long to wait for more alerts of a group.
    pub group_wait: Seconds,
    /// The time between messages about a group that changes. The default is the group wait, or at
    /// least a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_interval: Option<Seconds>,
    /// The time after which an alert that still fires is sent again.
    pub repeat: Seconds,
}

impl Routing {
    /// Returns the group interval or its default.
    pub fn interval(&self) -> Duration {
        let default = self.group_wait.get().max(Duration::from_secs(1));
        self.group_interval.map_or(default, Seconds::get)
    }
}

impl Default for Routing {
    fn default() -> Self {
        Routing {
            routed_as: None,
            send_resolved: true,
            severity: AlertSeverity::Info,
            matchers: Matchers::default(),
            group_by: vec!["alertname".into()],
            group_wait: Duration::from_secs(5).into(),
            group_interval: None,
            repeat: Duration::from_hours(4).into(),
        }
    }
}

/// A mistake in the routing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RoutingError {
    /// The root route has no receiver, or has an option that only child routes may have.
    #[error(
        "the root route needs a receiver, and cannot have matchers, time intervals or `continue`"
    )]
    Root,
    /// A route names a receiver that is not declared.
    #[error("there is no receiver {0:?}; add it under `receivers`")]
    UnknownReceiver(String),
    /// A route names a time interval that is not declared.
    #[error("there is no time interval {0:?}; add it under `time_intervals`")]
    UnknownInterval(String),
    /// A time interval has an empty name.
    #[error("a time interval has no name; give it one")]
    UnnamedInterval,
    /// A route's `group_interval` or `repeat_interval` is zero.
    #[error("group_interval and repeat_interval cannot be zero")]
    ZeroInterval,
    /// `group_by` repeats a label, or combines `...` with other labels.
    #[error("group_by cannot repeat a label, or combine `...` with other labels")]
    GroupBy,
    /// The tree is too large.
    #[error("the tree has more than {ROUTES_MAX} routes or {DEPTH_MAX} levels; combine some")]
    TooLarge,
    /// A route has too many labels.
    #[error("a route can have {LABELS_MAX} labels; remove some")]
    TooManyLabels,
    /// A template file, or the label of a route, is invalid.
    #[error("{0}: {1}")]
    Template(String, TemplateError),
}

impl RoutingConfig {
    /// Checks the tree and the templates.
    ///
    /// # Errors
    ///
    /// Returns the first mistake.
    pub fn check(&self) -> Result<(), RoutingError> {
        let templates = self.compile_templates()?;
        if self.time_intervals.contains_key("") {
            return Err(RoutingError::UnnamedInterval);
        }
        let Some(root) = &self.route else {
            return Ok(());
        };
        root.check_as_root()?;
        let mut level = vec![root];
        let mut count = 0;
        for _ in 0..DEPTH_MAX {
            count += level.len();
            level.iter().try_for_each(|route| self.check_route(route))?;
            for (name, text) in level.iter().flat_map(|route| &route.labels) {
                templates
                    .check(text)
                    .map_err(|error| RoutingError::Template(format!("label {name}"), error))?;
            }
            level = level.iter().flat_map(|route| &route.routes).collect();
        }
        match level.is_empty() && count <= ROUTES_MAX {
            true => Ok(()),
            false => Err(RoutingError::TooLarge),
        }
    }

    /// Checks one route without its children.
    ///
    /// # Errors
    ///
    /// Returns the first mistake.
    pub fn check_route(&self, route: &Route) -> Result<(), RoutingError> {
        if let Some(name) = route
            .receiver
            .as_ref()
            .filter(|name| !self.receivers.contains(*name))
        {
            return Err(RoutingError::UnknownReceiver(name.clone()));
        }
        let mut intervals = route
            .mute_time_intervals
            .iter()
            .chain(&route.active_time_intervals);
        if let Some(name) = intervals.find(|name| !self.time_intervals.contains_key(*name)) {
            return Err(RoutingError::UnknownInterval(name.clone()));
        }
        if [route.group_interval, route.repeat_interval].contains(&Some(Seconds::default())) {
            return Err(RoutingError::ZeroInterval);
        }
        if route.labels.len() > LABELS_MAX {
            return Err(RoutingError::TooManyLabels);
        }
        check_group_by(route.group_by.as_deref().unwrap_or_default())
    }

    /// Returns the default templates together with the definitions in the template files.
    ///
    /// # Errors
    ///
    /// Returns [`RoutingError::Template`] for the first file that is invalid.
    pub fn compile_templates(&self) -> Result<Templates, RoutingError> {
        let mut templates = Templates::new(self.zones.clone());
        for (file, text) in &self.templates {
            let added = templates.add_file(text);
            added.map_err(|error| RoutingError::Template(file.clone(), error))?;
        }
        Ok(templates)
    }
}

impl Route {
    /// Checks that this route can be the root, which must accept every alert.
    ///
    /// # Errors
    ///
    /// Returns [`RoutingError::Root`] if the route has no receiver, or has matchers, time intervals or `continue`.
    pub fn check_as_root(&self) -> Result<(), RoutingError> {
        let takes_all = self.receiver.is_some()
            && self.matchers.is_empty()
            && !self.continues
            && self.mute_time_intervals.is_empty()
            && self.active_time_intervals.is_empty();
        takes_all.then_some(()).ok_or(RoutingError::Root)
    }
}

/// Checks the labels by which a route groups.
///
/// # Errors
///
/// Returns [`RoutingError::GroupBy`] if a label is repeated, or if `...` is combined with other labels.
pub fn check_group_by(labels: &[String]) -> Result<(), RoutingError> {
    let distinct = BTreeSet::from_iter(labels.iter().map(String::as_str));
    let is_mixed = distinct.len() > 1 && distinct.contains(ALL_LABELS);
    match is_mixed || distinct.len() < labels.len() {
        true => Err(RoutingError::GroupBy),
        false => Ok(()),
    }
}
