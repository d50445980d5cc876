//! The lists of jobs and targets.

use super::families::{self, Description};
use super::request::{Request, decode};
use super::rules::timestamp;
use super::{Answer, success};
use peermon_api::Error;
use peermon_api::query::{LabelListing, ListLabels};
use peermon_model::names::{INSTANCE, JOB, SOURCE_UP, UP};
use peermon_model::{Labels, Selector};
use peermon_promql::format_duration;
use peermon_targets::{GetScrapeSummary, ListTargets, ScrapeSummary, TargetList, TargetView};
use serde::Serialize;
use serde_json::{Value, json};
use std::iter::once;

/// The kind of source whose targets Prometheus would have.
const SCRAPE: &str = "prometheus";
/// The entries of `targets/metadata`, which take about 10 MiB.
const METADATA_MAX: usize = 50_000;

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
        success(data, &warnings(&list))
    };
    request.translate(&call, convert).await
}

pub(super) async fn pools(request: Request) -> Answer {
    let convert = |summary: ScrapeSummary| {
        let names = Vec::from_iter(summary.jobs.into_iter().map(|job| job.source));
        success(json!({"scrapePools": names}), &[])
    };
    request.translate(&GetScrapeSummary {}, convert).await
}

pub(super) async fn configuration(request: Request) -> Answer {
    let convert = |summary: ScrapeSummary| {
        let jobs = summary.jobs.iter().map(|job| {
            json!({
                "job_name": job.job,
                "scrape_interval": duration(job.interval),
                "scrape_timeout": duration(job.timeout),
            })
        });
        let file = json!({
            "global": {"external_labels": summary.external_labels},
            "scrape_configs": Vec::from_iter(jobs),
        });
        // JSON is also YAML.
        success(json!({"yaml": format!("{file:#}\n")}), &[])
    };
    request.translate(&GetScrapeSummary {}, convert).await
}

#[derive(Serialize)]
struct TargetMetric<'a> {
    target: &'a Labels,
    /// Omitted if the request names it.
    #[serde(skip_serializing_if = "Option::is_none")]
    metric: Option<String>,
    #[serde(flatten)]
    description: Description,
}

pub(super) async fn metadata(request: Request) -> Answer {
    let parameters = &request.parameters;
    let wanted = parameters.parse("match_target", "a selector", |text| {
        text.parse::<Selector>().ok()
    })?;
    let metric = parameters.text("metric");
    let limit = parameters
        .limit()?
        .map_or(METADATA_MAX, |limit| METADATA_MAX.min(limit as usize));
    let mut list = decode::<ListTargets>(request.send(&ListTargets::default()).await?)?;
    list.targets.retain(|view| {
        view.kind == SCRAPE
            && wanted
                .iter()
                .all(|wanted| wanted.matches_labels(&(&view.labels).into()))
    });

    let mut warnings = warnings(&list);
    let mut entries = Vec::new();
    for view in &list.targets {
        let mut selector = families::selector(metric);
        for name in [JOB, INSTANCE] {
            selector =
                selector.with_one_of(name, once(view.labels.get(name).map_or("", String::as_str)));
        }
        let call = ListLabels {
            list: LabelListing::Metadata,
            selector: vec![selector.to_promql()],
            ..ListLabels::default()
        };
        let mut found = decode::<ListLabels>(request.send(&call).await?)?;
        warnings.append(&mut found.warnings);

        // These are the poller's reports.
        found.metadata.retain(|one| {
            ![UP, SOURCE_UP].contains(&&*one.metric) && !one.metric.starts_with("scrape_")
        });
        let described = families::describe(found.metadata, metric).into_iter();
        entries.extend(described.map(|(name, description)| TargetMetric {
            target: &view.labels,
            metric: metric.is_none().then_some(name),
            description,
        }));
        if entries.len() > limit {
            entries.truncate(limit);
            warnings.push(format!("the list ends after {limit} entries"));
            break;
        }
    }
    warnings.sort();
    warnings.dedup();
    Ok(success(entries, &warnings))
}

fn warnings(list: &TargetList) -> Vec<String> {
    list.unanswered
        .iter()
        .map(|(node, error)| format!("{node} did not answer: {error}"))
        .collect()
}

fn duration(seconds: f64) -> String {
    format_duration((seconds * 1e3).round() as i64)
}

fn describe(view: &TargetView) -> Value {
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
