//! The routing in the form of an `alertmanager.yml`, from which `amtool` draws and tests routes.

use peermon_alert::Routing;
use peermon_alert::routing::{Route, RoutingConfig, TimeInterval, WEEKDAYS};
use peermon_api::AlertSeverity;
use peermon_model::{MatchOperator, Matchers};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The receiver of the root that holds the tree and the receivers' own routes together.
const NOBODY: &str = "(nobody)";

/// Returns JSON, which is also YAML. Receivers have only their names.
pub(super) fn configuration(
    mut config: RoutingConfig,
    receivers: &BTreeMap<String, Routing>,
) -> String {
    let own = receivers
        .iter()
        .filter(|(_, routing)| routing.routed_as.is_none());
    let mut routes = Vec::from_iter(own.map(|(name, routing)| own_route(name, routing)));
    config
        .receivers
        .extend(routes.iter().filter_map(|route| route.receiver.clone()));
    let root = match config.route {
        Some(root) if routes.is_empty() => root,
        tree => {
            routes.extend(tree);
            config.receivers.insert(NOBODY.into());
            Route {
                receiver: Some(NOBODY.into()),
                routes,
                ..Route::default()
            }
        }
    };

    let mut route = json!(root);
    write_durations(&mut route);
    let intervals = config.time_intervals.iter().map(|(name, intervals)| {
        json!({"name": name, "time_intervals": Vec::from_iter(intervals.iter().map(times))})
    });
    let file = json!({
        "route": route,
        "receivers": Vec::from_iter(config.receivers.iter().map(|name| json!({"name": name}))),
        "inhibit_rules": config.inhibit_rules,
        "time_intervals": Vec::from_iter(intervals),
    });
    format!("{file:#}")
}

fn own_route(name: &str, routing: &Routing) -> Route {
    let mut matchers = Matchers::default();
    let severities = match routing.severity {
        AlertSeverity::Info => None,
        AlertSeverity::Warning => Some("warning|critical"),
        AlertSeverity::Critical => Some("critical"),
    };
    // Only too many matchers can fail, and then the severity is all that is shown.
    severities.map(|values| matchers.add("severity", MatchOperator::Regex, values));
    matchers.append(routing.matchers.clone()).ok();
    Route {
        receiver: Some(name.into()),
        matchers,
        continues: true,
        group_by: Some(routing.group_by.clone()),
        group_wait: Some(routing.group_wait),
        group_interval: Some(routing.interval().into()),
        repeat_interval: Some(routing.repeat),
        ..Route::default()
    }
}

fn write_durations(route: &mut Value) {
    for name in ["group_wait", "group_interval", "repeat_interval"] {
        if let Some(seconds) = route.get(name).and_then(Value::as_f64) {
            route[name] = format!("{:.0}s", seconds.ceil()).into();
        }
    }
    let children = route.get_mut("routes").and_then(Value::as_array_mut);
    children.into_iter().flatten().for_each(write_durations);
}

fn times(interval: &TimeInterval) -> Value {
    let clock = |minute: i32| format!("{:02}:{:02}", minute / 60, minute % 60);
    let day = |number: i32| WEEKDAYS[number.rem_euclid(7) as usize];
    let each = |ranges: &Option<Vec<[i32; 2]>>, write: &dyn Fn(i32, i32) -> Value| {
        ranges
            .as_ref()
            .map(|all| Vec::from_iter(all.iter().map(|[a, b]| write(*a, *b))))
    };
    let numbers = |first, last| format!("{first}:{last}").into();
    json!({
        "times": each(&interval.minutes, &|a, b| json!({"start_time": clock(a), "end_time": clock(b.saturating_add(1))})),
        "weekdays": each(&interval.weekdays, &|a, b| format!("{}:{}", day(a), day(b)).into()),
        "days_of_month": each(&interval.days_of_month, &numbers),
        "months": each(&interval.months, &numbers),
        "years": each(&interval.years, &numbers),
        "location": interval.location,
    })
}
