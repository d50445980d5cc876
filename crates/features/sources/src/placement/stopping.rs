//! Keeps the clean stop of a node from costing a scrape.
//!
//! A stopping node that has scrapes under way first gives its targets to the other nodes, and finishes those scrapes
//! as a full member. It waits for at most [`FINISH_TIMEOUT`]. The next poller repeats a scrape that took longer.

use crate::placement::manager::Manager;
use crate::polling::runner::Runner;
use peermon_api::query::Evaluate;
use peermon_model::names::{INSTANCE, JOB, SOURCE_LABEL, SOURCE_UP};
use peermon_model::{Extension, Selector, Timestamp};
use peermon_runtime::{Context, FINISH_TIMEOUT};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;

/// The time in which the last samples of a stopped node reach its holders.
const LAST_SAMPLES_DELAY: Duration = Duration::from_secs(2);

/// Waits for the scrapes that this node has begun, except those of targets that are down.
pub(crate) async fn finish_scrapes(manager: Arc<Manager>) {
    let unfinished = || {
        let runners = manager.runners().into_iter();
        runners.filter(|runner| runner.is_scraping() && !runner.has_failed())
    };
    let begun = Vec::from_iter(unfinished());
    if begun.is_empty() {
        return;
    }

    tracing::info!(scrapes = begun.len(), "finishing scrapes before stopping");
    let host = &manager.cx.host;
    host.advertise(Extension::STOPPING, Some(Vec::new()));
    for runner in begun {
        runner.scrape_ended().await;
    }

    // More can have begun before the targets moved. If no other node took them, they would begin for ever.
    for runner in Vec::from_iter(unfinished().filter(|runner| runner.is_leaving())) {
        runner.scrape_ended().await;
    }
}

/// Repeats the scrapes that a stopping member has had to abandon. `runners` have just taken over their targets.
pub(crate) fn repeat_abandoned_scrapes<'a>(
    cx: &Context,
    runners: impl Iterator<Item = &'a Arc<Runner>>,
) {
    let slow = runners.filter(|runner| runner.env.spec().timeout > FINISH_TIMEOUT);
    let slow = Vec::from_iter(slow.map(Arc::downgrade));
    let table = cx.host.table();
    let mut members = table.nodes.iter();
    if !slow.is_empty() && members.any(|node| node.state.is_live() && node.record.is_stopping()) {
        cx.spawn(repeat_missing(cx.clone(), slow));
    }
}

async fn repeat_missing(cx: Context, runners: Vec<Weak<Runner>>) {
    sleep(FINISH_TIMEOUT + LAST_SAMPLES_DELAY).await;

    let running = || runners.iter().filter_map(Weak::upgrade);
    let sources = BTreeSet::from_iter(running().map(|runner| runner.env.spec().name.clone()));
    let selector =
        Selector::named(SOURCE_UP).with_one_of(SOURCE_LABEL, sources.iter().map(String::as_str));
    let request = Evaluate {
        query: format!("timestamp({})", selector.to_promql()),
        ..Evaluate::default()
    };
    let answer = match cx.call(&request).await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::warn!(%error, "cannot find the scrapes that a stopping node has abandoned");
            return;
        }
    };

    let mut last_scrapes = BTreeMap::new();
    for series in &answer.series {
        let [instance, job] = [INSTANCE, JOB].map(|name| series.labels.get(name).cloned());
        if let (Some(instance), Some(job), Some((_, seconds))) =
            (instance, job, series.points.last())
        {
            let target = peermon_model::InstanceAndJob { instance, job };
            last_scrapes.insert(target, Timestamp::from_seconds(*seconds));
        }
    }
    for runner in running() {
        runner.repeat_missing_scrape(last_scrapes.get(&runner.target.instance_and_job()).copied());
    }
}
