//! Fills the windows over the node's own series from its store, after a start or for a new rule.

use super::{SERIES_PER_CHUNK, Sink};
use futures_util::StreamExt;
use peermon_alert::{FillWindows, WindowsRead};
use peermon_api::Error;
use peermon_api::query::{FindWindowGap, ReadWindow, WindowSeries};
use peermon_model::Timestamp;
use peermon_runtime::{Context, panic};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How long rules wait for a store that is silent or failing, before they start without their windows.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause after a failure within that time, as when the store is still opening, and that after it.
const SHORT_PAUSE: Duration = Duration::from_secs(1);
const LONG_PAUSE: Duration = Duration::from_mins(1);

/// Reads each distinct window of the requests once. After a failure the rules go on without them, and this tries again
/// until it succeeds or no rule lacks them any more.
pub(super) async fn fill(cx: &Context, sink: &dyn Sink, mut requests: Vec<FillWindows>) {
    loop {
        let result = panic::catch_async(Box::pin(read_all(cx, sink, &requests))).await;
        let outcome = match result.unwrap_or_else(|error| Err(super::panicked(error))) {
            Ok(()) => WindowsRead::Complete,
            Err(Error::NotFound(_)) => WindowsRead::NoStore,
            Err(error) => {
                tracing::warn!(rules = requests.len(), %error, "cannot read the past of a window");
                cx.count("alerts.windows.failed", 1);
                WindowsRead::Failed
            }
        };
        let mut lacking = Vec::new();
        for request in requests {
            let outcome = match outcome {
                WindowsRead::Complete => find_gap(cx, &request).await,
                other => other,
            };
            lacking.extend(
                sink.handle_windows_filled(&request, outcome)
                    .then_some(request),
            );
        }
        requests = lacking;
        if requests.is_empty() {
            return;
        }
        sleep(LONG_PAUSE).await;
    }
}

/// Tells whether the store, from which the windows of `request` have been read, lacks a part of them.
async fn find_gap(cx: &Context, request: &FillWindows) -> WindowsRead {
    let mut found = Vec::new();
    for window in &request.windows {
        match cx
            .peer_call(cx.host.id(), &FindWindowGap(window.request.clone()))
            .await
        {
            Ok(gap) => {
                let start = Timestamp::from_millis(window.request.start);
                found.extend(gap.map(|gap| (gap, gap.until.since(start))));
            }
            Err(error) => {
                tracing::warn!(rule = request.rule.name(), %error, "cannot tell whether a window is whole");
                return WindowsRead::Failed;
            }
        }
    }
    let longest = found.into_iter().max_by_key(|(_, remaining)| *remaining);
    longest.map_or(WindowsRead::Complete, |(gap, remaining)| {
        WindowsRead::Partial(gap, remaining)
    })
}

async fn read_all(cx: &Context, sink: &dyn Sink, requests: &[FillWindows]) -> Result<(), Error> {
    let mut distinct = BTreeMap::<_, Vec<_>>::new();
    for FillWindows { rule, windows } in requests {
        for window in windows {
            let key = (window.request.selector.to_string(), window.request.start);
            distinct.entry(key).or_default().push((rule, window));
        }
    }

    for readers in distinct.into_values() {
        let accept = |series: &[&WindowSeries]| {
            for (rule, window) in &readers {
                sink.handle_window(rule, window, series);
            }
        };
        let deadline = Instant::now() + PATIENCE;
        while let Err(error) = read(cx, &readers[0].1.request, &accept).await {
            if !matches!(error, Error::Unavailable(_)) || Instant::now() >= deadline {
                return Err(error);
            }
            sleep(SHORT_PAUSE).await;
        }
    }
    Ok(())
}

async fn read(
    cx: &Context,
    request: &ReadWindow,
    accept: &(dyn Fn(&[&WindowSeries]) + Sync),
) -> Result<(), Error> {
    let silent = |_| Error::Unavailable("the store did not answer".into());
    let series = cx.peer_subscribe(cx.host.id(), request).await?;
    let mut chunks = series.ready_chunks(SERIES_PER_CHUNK);
    while let Some(chunk) = timeout(PATIENCE, chunks.next()).await.map_err(silent)? {
        let series: Vec<_> = chunk.into_iter().collect::<Result<_, _>>()?;
        accept(&Vec::from_iter(&series));
    }
    Ok(())
}
