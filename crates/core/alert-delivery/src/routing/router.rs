//! Matches alerts against all routes.

use super::{ALL_LABELS, Route, Routing, RoutingConfig};
use peermon_alert_rules::definition::config::Seconds;
use peermon_alert_rules::support::hash::stable_hash;
use peermon_api::{Alert, AlertSeverity};
use peermon_model::names::Quoted;
use peermon_model::{Labels, Matchers, Timestamp};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Alertmanager's default `group_wait`.
const GROUP_WAIT: Duration = Duration::from_secs(30);
/// Alertmanager's default `group_interval`.
const GROUP_INTERVAL: Duration = Duration::from_mins(5);
/// Alertmanager's default `repeat_interval`.
const REPEAT_INTERVAL: Duration = Duration::from_hours(4);
/// Separates the name of a receiver from the number of a destination.
const SEPARATOR: char = '#';

/// The fallback route for resolving an alert that is no longer routed to the receiver that it was sent to.
static FORMER: LazyLock<ResolvedRoute> =
    LazyLock::new(|| ResolvedRoute::own("", &Routing::default()));

/// The route tree and the receivers' own routes, ready for matching.
#[derive(Clone, Debug, Default)]
pub struct Router {
    /// The tree in depth-first order, and then the receivers' own routes.
    routes: Vec<ResolvedRoute>,
    tree_size: usize,
    destinations: BTreeMap<String, Destination>,
}

/// A route in which the options that it does not set, such as the receiver and the timing, have been filled in from its
/// ancestors or from the defaults.
#[derive(Clone, Debug)]
pub struct ResolvedRoute {
    /// The receiver's name in the route tree. For a receiver's own route, the name of that receiver.
    pub receiver: String,
    /// The route's level in the tree, where the root has 0. `None` for a receiver's own route.
    pub depth: Option<usize>,
    /// The lowest severity that matches.
    pub severity: AlertSeverity,
    /// The route's matchers, without those of its parents.
    pub matchers: Matchers,
    /// Whether an alert that matches this route is also matched against the following routes.
    pub continues: bool,
    /// The names of the labels by which alerts are grouped. The single entry `...` stands for all labels.
    pub group_by: Vec<String>,
    /// The wait before the first message about a group.
    pub group_wait: Duration,
    /// The time between messages about a group that changes.
    pub group_interval: Duration,
    /// The time after which the message about a group that has not changed is repeated as a reminder.
    pub repeat_interval: Duration,
    /// The time intervals in which the route sends nothing.
    pub mute_time_intervals: Vec<String>,
    /// If there are any, the only time intervals in which the route sends.
    pub active_time_intervals: Vec<String>,
    /// The labels of each route from the root down. They are shared, because thousands of routes can inherit them.
    labels: Vec<Arc<Labels>>,
    /// The route's part of an Alertmanager group key: the matchers of each route from the root down to this one, joined
    /// by `/`.
    key: String,
    children: Vec<usize>,
    /// How many routes to the same receiver an alert can have matched, through `continue`, before it reaches this
    /// route. It selects the route's destination: 0 for `NAME`, 1 for `NAME#2` and so on.
    repetition: usize,
}

/// A receiver with a set of its routes, of which an alert matches at most one.
///
/// With `continue`, an alert can reach a receiver by several routes, and is then sent in the group of each. Such routes
/// have different destinations, named `NAME`, `NAME#2` and so on.
#[derive(Clone, Debug)]
pub struct Destination {
    pub(crate) send_resolved: bool,
    /// The positions of this destination's routes in [`Router::routes`]. An alert matches at most one of these routes.
    routes: Vec<usize>,
}

/// For each receiver, the largest number of its routes that one alert can have matched at a given point in the
/// depth-first walk of the route tree.
type Counts = BTreeMap<String, usize>;

impl Router {
    /// Builds a router from the route tree in `config`, which must have passed [`RoutingConfig::check`]. Each of
    /// `receivers` gets the routes of the tree whose `receiver` equals its [`Routing::routed_as`]. If that is `None`,
    /// it gets its own route outside the tree.
    pub fn new(config: &RoutingConfig, receivers: &BTreeMap<String, Routing>) -> Router {
        let mut router = Router::default();
        if let Some(root) = &config.route {
            router.add(root, None, &Counts::new());
        }
        router.tree_size = router.routes.len();
        for (name, routing) in receivers {
            router.add_destinations(name, routing);
        }
        router
    }

    /// Returns the tree in depth-first order, and then the receivers' own routes.
    pub fn routes(&self) -> &[ResolvedRoute] {
        &self.routes
    }

    /// Returns the positions in [`Router::routes`] of the routes that send an alert.
    pub fn matches(&self, labels: &Labels, severity: AlertSeverity) -> Vec<usize> {
        let mut found = Vec::new();
        if self.tree_size > 0 {
            self.match_tree(0, labels, &mut found);
        }
        let own = self.tree_size..self.routes.len();
        found.extend(own.filter(|index| {
            let route = &self.routes[*index];
            severity >= route.severity && route.matchers.matches(labels)
        }));
        found
    }

    /// Returns the names of the receivers to which a route sends. `route` is an index into [`Router::routes`].
    pub fn receivers_of(&self, route: usize) -> impl Iterator<Item = &str> {
        let destinations = self.destinations.iter();
        let reached = destinations.filter(move |(_, destination)| destination.has(route));
        reached.map(|(name, _)| receiver_of(name))
    }

    /// Returns the number of destinations of all receivers.
    pub fn destination_count(&self) -> usize {
        self.destinations.len()
    }

    /// Returns the destinations of all receivers, by name.
    pub fn destinations(&self) -> &BTreeMap<String, Destination> {
        &self.destinations
    }

    /// Appends `route` and its descendants to `self.routes`. `before` has, for each receiver, the largest number of its
    /// routes that an alert can have matched before reaching `route`. Returns those numbers with the possible matches
    /// in this subtree included.
    fn add(&mut self, route: &Route, parent: Option<usize>, before: &Counts) -> Counts {
        let index = self.routes.len();
        let mut resolved = ResolvedRoute::in_tree(route, parent.map(|at| &self.routes[at]));
        resolved.repetition = before.get(&resolved.receiver).copied().unwrap_or_default();
        let mut most = before.clone();
        most.insert(resolved.receiver.clone(), resolved.repetition + 1);
        self.routes.push(resolved);

        let mut continued = before.clone();
        for child in &route.routes {
            let position = self.routes.len();
            self.routes[index].children.push(position);
            let after = self.add(child, Some(index), &continued);
            for (receiver, count) in &after {
                let known = most.entry(receiver.clone()).or_default();
                *known = (*known).max(*count);
            }
            if child.continues {
                continued = after;
            }
        }
        most
    }

    fn add_destinations(&mut self, name: &str, routing: &Routing) {
        let mut routes = BTreeMap::from([(0, Vec::new())]);
        match &routing.routed_as {
            Some(routed_as) => {
                let tree = self.routes[..self.tree_size].iter().enumerate();
                for (index, route) in tree.filter(|(_, route)| route.receiver == *routed_as) {
                    routes.entry(route.repetition).or_default().push(index);
                }
            }
            None => {
                routes.insert(0, vec![self.routes.len()]);
                self.routes.push(ResolvedRoute::own(name, routing));
            }
        }
        for (repetition, routes) in routes {
            let name = match repetition {
                0 => name.into(),
                _ => format!("{name}{SEPARATOR}{}", repetition + 1),
            };
            let destination = Destination {
                send_resolved: routing.send_resolved,
                routes,
            };
            self.destinations.insert(name, destination);
        }
    }

    /// Returns whether the route at `index` matches `labels`. If it does, adds its deepest matching descendants to
    /// `found`, or the route itself if no child matches.
    fn match_tree(&self, index: usize, labels: &Labels, found: &mut Vec<usize>) -> bool {
        let route = &self.routes[index];
        if !route.matchers.matches(labels) {
            return false;
        }
        let count = found.len();
        for child in &route.children {
            if self.match_tree(*child, labels, found) && !self.routes[*child].continues {
                break;
            }
        }
        if found.len() == count {
            found.push(index);
        }
        true
    }
}

impl Destination {
    pub(crate) fn has(&self, route: usize) -> bool {
        self.routes.binary_search(&route).is_ok()
    }
}

/// Returns the receiver of the destination with this name.
pub fn receiver_of(destination: &str) -> &str {
    destination.split(SEPARATOR).next().unwrap_or_default()
}

impl ResolvedRoute {
    /// Returns the fallback route for resolving an alert that is no longer routed to its receiver.
    pub(crate) fn former() -> &'static ResolvedRoute {
        &FORMER
    }

    /// Returns those of an alert's `labels` that this route's `group_by` selects. They identify the alert's group.
    pub fn group(&self, labels: &Labels) -> Labels {
        let pairs = self.group_pairs(labels);
        pairs
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Returns the templates of the route's own and inherited labels.
    pub(crate) fn labels(&self) -> Labels {
        self.labels
            .iter()
            .flat_map(|labels| Labels::clone(labels))
            .collect()
    }

    /// Returns a hash of [`ResolvedRoute::group_key`].
    pub(crate) fn group_id(&self, alert: &Alert) -> u64 {
        let pairs = self.group_pairs(&alert.labels);
        stable_hash(
            pairs
                .flat_map(|(name, value)| [name, value])
                .chain([&self.key]),
        )
    }

    /// Returns the key that Alertmanager gives the group, by which receivers identify incidents.
    pub(crate) fn group_key(&self, alert: &Alert) -> String {
        let pairs = self.group_pairs(&alert.labels);
        let pairs = Vec::from_iter(pairs.map(|(name, value)| format!("{name}={}", Quoted(value))));
        format!("{}:{{{}}}", self.key, pairs.join(", "))
    }

    /// Returns why the route's time intervals keep it from sending at `time`.
    pub fn muting(&self, config: &RoutingConfig, time: Timestamp) -> Option<String> {
        let contains = |name: &&String| {
            let mut intervals = config.time_intervals.get(*name).into_iter().flatten();
            intervals.any(|interval| interval.contains(time, &config.zones))
        };
        if let Some(name) = self.mute_time_intervals.iter().find(contains) {
            return Some(format!("muted during {name}"));
        }
        let active = &self.active_time_intervals;
        let is_active = active.is_empty() || active.iter().any(|name| contains(&name));
        (!is_active).then(|| format!("muted outside {}", active.join(" and ")))
    }

    fn group_pairs<'a>(
        &self,
        labels: &'a Labels,
    ) -> impl Iterator<Item = (&'a String, &'a String)> {
        let is_used = |name: &String| {
            self.group_by
                .iter()
                .any(|by| by == name || by == ALL_LABELS)
        };
        labels.iter().filter(move |(name, _)| is_used(name))
    }

    fn own(receiver: &str, routing: &Routing) -> ResolvedRoute {
        ResolvedRoute {
            receiver: receiver.into(),
            depth: None,
            severity: routing.severity,
            matchers: routing.matchers.clone(),
            continues: true,
            group_by: routing.group_by.clone(),
            group_wait: routing.group_wait.get(),
            group_interval: routing.interval(),
            repeat_interval: routing.repeat.get(),
            mute_time_intervals: Vec::new(),
            active_time_intervals: Vec::new(),
            key: "{}".into(),
            labels: Vec::new(),
            children: Vec::new(),
            repetition: 0,
        }
    }

    fn in_tree(route: &Route, parent: Option<&ResolvedRoute>) -> ResolvedRoute {
        let own = |seconds: Option<Seconds>| seconds.map(Seconds::get);
        let receiver = route.receiver.as_ref().or(parent.map(|p| &p.receiver));
        let group_by = route.group_by.as_ref().or(parent.map(|p| &p.group_by));
        let group_wait = own(route.group_wait).or(parent.map(|p| p.group_wait));
        let group_interval = own(route.group_interval).or(parent.map(|p| p.group_interval));
        let repeat_interval = own(route.repeat_interval).or(parent.map(|p| p.repeat_interval));
        let key = route.matchers.key();
        ResolvedRoute {
            receiver: receiver.cloned().unwrap_or_default(),
            depth: Some(parent.and_then(|p| p.depth).map_or(0, |depth| depth + 1)),
            severity: AlertSeverity::Info,
            matchers: route.matchers.clone(),
            continues: route.continues,
            group_by: group_by.cloned().unwrap_or_default(),
            group_wait: group_wait.unwrap_or(GROUP_WAIT),
            group_interval: group_interval.unwrap_or(GROUP_INTERVAL),
            repeat_interval: repeat_interval.unwrap_or(REPEAT_INTERVAL),
            mute_time_intervals: route.mute_time_intervals.clone(),
            active_time_intervals: route.active_time_intervals.clone(),
            labels: parent
                .iter()
                .flat_map(|parent| parent.labels.clone())
                .chain([route.labels.clone().into()])
                .collect(),
            key: parent.map_or(key.clone(), |parent| format!("{}/{key}", parent.key)),
            children: Vec::new(),
            repetition: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn child_replaces_the_labels_and_grouping_that_it_sets() {
        let child = json!({"group_by": [], "labels": {"b": "child"}});
        let root =
            json!({"group_by": ["a"], "labels": {"a": "root", "b": "root"}, "routes": [child]});
        let config = serde_json::from_value(json!({"route": root})).expect("a configuration");
        let child = &Router::new(&config, &[].into()).routes[1];
        assert_eq!(json!(child.labels()), json!({"a": "root", "b": "child"}));
        assert_eq!(
            child.group(&[("a".into(), "1".into())].into()),
            Labels::new()
        );
    }

    #[test]
    fn routes_that_one_alert_can_match_together_have_their_own_destinations() {
        let config = json!({"receivers": ["ops"], "route": {"receiver": "ops", "routes": [
            {"matchers": ["a=1"]},
            {"matchers": ["b=1"], "continue": true, "group_by": ["b"]},
            {"matchers": ["c=1"]},
        ]}});
        let config: RoutingConfig = serde_json::from_value(config).expect("a configuration");
        let routing = Routing {
            routed_as: Some("ops".into()),
            ..Routing::default()
        };
        let router = Router::new(&config, &[("mail".into(), routing)].into());
        let routes = |name: &str| router.destinations[name].routes.clone();
        assert_eq!((routes("mail"), routes("mail#2")), (vec![0, 1, 2], vec![3]));

        let alert = Alert {
            labels: ["b", "c"].map(|name| (name.into(), "1".into())).into(),
            ..Alert::default()
        };
        assert_eq!(router.matches(&alert.labels, alert.severity), [2, 3]);
        assert_eq!(router.routes[2].group_key(&alert), r#"{}/{b="1"}:{b="1"}"#);
    }
}
