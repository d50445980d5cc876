//! The list of targets.

use super::request::Request;
use super::rules::timestamp;
use super::{Answer, success};
use peermon_api::Error;
use peermon_promql::format_duration;
use peermon_targets::{ListTargets, TargetList, TargetView};
use serde_json::{Value, json};

/// The kind of source whose targets Prometheus would have.
const SCRAPE: &str = "prometheus";

pub(super) async fn targets(request: Request) -> Answer {
    let pool = request.parameters.text("scrapePool").map(String::from);
    let state = request
        .parameters
        .text("state")
        .unwrap_or("any")
        .to_ascii_lowercase();
    if !["any", "active", "dropped"].contains(&&*state) {
        return Err(Error::BadRequest("`state` must be active, dropped or any".into()).into());
    }
    let call = ListTargets {
        name: None,
        details: true,
    };
    let convert = move |list: TargetList| {
        let is_wanted = |view: &&TargetView| {
            view.kind == SCRAPE && pool.as_ref().is_none_or(|pool| *pool == view.source)
        };
        let active = list
            .targets
            .iter()
            .chain(&list.pending)
            .filter(|_| state != "dropped");
        let dropped = list.dropped.iter().filter(|_| state != "active");
        let data = json!({
            "activeTargets": Vec::from_iter(active.filter(is_wanted).map(describe)),
            "droppedTargets": Vec::from_iter(dropped.filter(is_wanted).map(describe_dropped)),
        });
        let unanswered = list.unanswered.iter();
        success(
            data,
            &Vec::from_iter(
                unanswered.map(|(node, error)| format!("{node} did not answer: {error}")),
            ),
        )
    };
    request.translate(&call, convert).await
}

fn describe(view: &TargetView) -> Value {
    let duration = |seconds: f64| format_duration((seconds * 1e3).round() as i64);
    let health = match (view.node.is_empty(), view.up) {
        (true, _) => "unknown",
        (false, true) => "up",
        (false, false) => "down",
    };
    json!({
        "discoveredLabels": view.discovered_labels,
        "labels": view.labels,
        "scrapePool": view.source,
        "scrapeUrl": view.address,
        "globalUrl": view.address,
        "lastError": view.error.as_deref().unwrap_or_default(),
        "lastScrape": timestamp(view.last_run),
        "lastScrapeDuration": view.duration.unwrap_or_default(),
        "health": health,
        "scrapeInterval": duration(view.interval),
        "scrapeTimeout": duration(view.timeout),
        "poller": view.node,
    })
}

fn describe_dropped(view: &TargetView) -> Value {
    json!({
        "discoveredLabels": view.discovered_labels,
        "scrapePool": view.source,
        "reason": view.error,
    })
}
