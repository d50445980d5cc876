//! Durable history: recording, replicas and cluster-wide queries.
//!
//! Each node records its samples, events and top processes in its log, of which two other nodes
//! keep a copy. Each module imports only those before it in this list:
//! `store`, `recording`, `import`, `replication`, `deletion`, `reading`, `analyses`.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod analyses;
pub mod api;
mod config;
mod deletion;
pub mod import;
mod reading;
mod recording;
mod replication;
pub mod sizing;
mod store;

pub use reading::context::scope::warnings;

use config::Config;
use peermon_model::names::{self, JOB, NAME_LABEL, NODE_JOB, PUSHED_BY};
use peermon_model::{Extension, MatchOperator, Selector, Timestamp};
use peermon_runtime::{Context, Feature};
use peermon_timeseries::Bucket;
use peermon_why::{seconds, timestamp};
use recording::holdings::Held;
use recording::{gaps, recorder, renames};
use std::ops::Range;
use store::worker::Worker;

/// The metrics that this feature publishes.
pub static METRICS: &[&peermon_model::Metric] = &[
    &recorder::HEARTBEAT,
    &recorder::USER_CPUS,
    &recorder::USER_MEMORY,
];

/// The history feature.
pub const FEATURE: Feature = Feature {
    name: "history",
    options: &[Config::OPTIONS],
    start,
};

fn start(cx: &Context) {
    let mut config: Config = cx.config("history");
    config.enabled &= !cx.is_in_safe_mode;
    let worker = Worker::start(cx, &config, recorder::main_metrics());
    let held = Held::start(cx, &worker);
    import::register(cx, &config, &worker, &held);
    sizing::register(cx, &config, &worker);
    deletion::start(cx, &worker);
    replication::export::register(cx, &worker);
    let present_since = recorder::PresentSince::new(peermon_runtime::now().into());
    analyses::register(reading::register(cx, &worker, &held, present_since.clone()));

    if config.enabled {
        let state = (cx.clone(), worker.clone(), held.clone());
        cx.router.peer_call(&state, gaps::serve);
        cx.supervise("history gaps", &state, |(cx, worker, held)| {
            gaps::advertise(cx, worker, held)
        });
        renames::start(cx, &worker);
        recorder::start(cx, &worker, present_since);
        recording::resumed::start(cx, &worker);
        replication::start(cx, &worker, &held, config.replicate);
    }
    if !config.enabled || !config.replicate {
        cx.host.advertise(Extension::NO_REPLICAS, Some(Vec::new()));
    }
}

/// Converts the bound of a range to Unix seconds, rounding up.
fn ceil_seconds(time: Timestamp) -> i64 {
    seconds(Timestamp(time.0.saturating_add(999_999)))
}

/// Converts a range of Unix seconds.
fn timestamps(range: Range<i64>) -> Range<Timestamp> {
    timestamp(range.start)..timestamp(range.end)
}

/// Returns the time of a bucket's newest sample.
fn bucket_time(bucket: &Bucket) -> Timestamp {
    Timestamp::from_millis(bucket.time)
}

/// Returns the long name of a vital or fact, and any other name unchanged.
fn long_name(name: &str) -> &str {
    names::resolve_alias(name).map_or(name, |metric| &metric.name)
}

/// Selects the host's own series of a metric, and none that a source or a user gave that name.
fn host_selector(name: &str) -> Selector {
    host_selector_with(name, None)
}

/// Like [`host_selector`], for the series that also have the name and value of `label`.
fn host_selector_with(name: &str, label: Option<(&str, &str)>) -> Selector {
    let labels = [
        (NAME_LABEL, long_name(name)),
        (JOB, NODE_JOB),
        (PUSHED_BY, ""),
    ];
    let matchers = labels.into_iter().chain(label);
    Selector::from_matchers(matchers.map(|(label, value)| (label, MatchOperator::Equal, value)))
        .expect("built-in selectors are valid")
}
