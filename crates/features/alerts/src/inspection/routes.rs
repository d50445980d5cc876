//! Shows the routes, and which of them an alert takes.

use crate::api::{AlertRouteView, AlertRoutes, ListAlertRoutes};
use crate::configuration::settings;
use peermon_alert::prometheus::severity;
use peermon_api::{Caller, Error};
use peermon_model::{Labels, Matchers};
use peermon_runtime::Context;

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, list);
}

async fn list(cx: Context, _: Caller, request: ListAlertRoutes) -> Result<AlertRoutes, Error> {
    let config = settings::routing(&cx);
    let router = settings::router(&cx, &config);
    let mut labels = request.labels.as_deref().map(parse_labels).transpose()?;
    let site = settings::site_labels(&cx);
    let is_dropped = labels
        .as_mut()
        .is_some_and(|labels| site.relabel_alert(labels).is_err());
    let taken = labels.as_ref().filter(|_| !is_dropped).map(|labels| {
        router.matches(
            labels,
            severity(labels.get("severity").map_or("", String::as_str)),
        )
    });

    let routes = router
        .routes()
        .iter()
        .enumerate()
        .map(|(index, route)| AlertRouteView {
            depth: route.depth,
            receiver: route.receiver.clone(),
            receivers: router.receivers_of(index).map(String::from).collect(),
            matchers: route.matchers.texts(),
            severity: route.severity,
            continues: route.continues,
            group_by: route.group_by.clone(),
            group_wait: route.group_wait.into(),
            group_interval: route.group_interval.into(),
            repeat_interval: route.repeat_interval.into(),
            mute_time_intervals: route.mute_time_intervals.clone(),
            active_time_intervals: route.active_time_intervals.clone(),
            muted: route.muting(&config, peermon_runtime::now()),
            is_taken: taken.as_ref().is_some_and(|taken| taken.contains(&index)),
        });
    Ok(AlertRoutes {
        routes: routes.collect(),
        inhibit_rules: config.inhibit_rules.clone(),
        labels,
        is_dropped,
    })
}

fn parse_labels(text: &str) -> Result<Labels, Error> {
    let matchers = text
        .parse::<Matchers>()
        .map_err(|error| Error::BadRequest(error.to_string()))?;
    let mut labels = Labels::new();
    for matcher in matchers.iter() {
        let name = matcher.label();
        let value = matcher
            .required_value()
            .filter(|_| !labels.contains_key(name));
        let value = value.ok_or_else(|| {
            Error::BadRequest(format!(
                "an alert has one value of {name}; write {name}=VALUE once"
            ))
        })?;
        labels.insert(name.into(), value.into());
    }
    labels.retain(|_, value| !value.is_empty());
    Ok(labels)
}
