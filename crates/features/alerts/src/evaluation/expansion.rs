//! Runs the queries of a rule's templates, and expands these on a blocking thread.

use crate::evaluation::reads::queries::elements;
use peermon_alert::{Expanded, Expansion};
use peermon_api::Error;
use peermon_api::query::Evaluate;
use peermon_runtime::{Context, blocking, is_live, panic};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The time for all queries of one evaluation, and so the longest that they delay an alert.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the texts. A template whose query has failed has the error instead.
pub(crate) async fn expand(cx: &Context, expansion: Expansion) -> Expanded {
    match panic::catch_async(Box::pin(run(cx, expansion))).await {
        Ok(Ok(expanded)) => expanded,
        _ => Expanded::default(),
    }
}

async fn run(cx: &Context, mut expansion: Expansion) -> Result<Expanded, Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let queries;
        (queries, expansion) = blocking(move || (expansion.poll_queries(), expansion)).await?;
        if queries.is_empty() {
            return Ok(expansion.finish());
        }

        for (text, query) in queries {
            let request = Evaluate {
                query: query.to_string(),
                to: Some(expansion.time),
                ..Evaluate::default()
            };
            let answer = match Instant::now() < deadline {
                true => timeout_at(deadline, cx.call(&request)).await.ok(),
                false => None,
            };
            match answer
                .unwrap_or_else(|| Err(Error::Unavailable(format!("no result within {TIMEOUT:?}"))))
            {
                Ok(answer) => {
                    let table = cx.host.table();
                    expansion = blocking(move || {
                        let mut silent =
                            Vec::from_iter(answer.unanswered.into_iter().map(|entry| entry.node));
                        silent.retain(|name| {
                            table
                                .nodes
                                .iter()
                                .any(|node| is_live(node) && node.record.name.as_str() == name)
                        });
                        let series = answer.series.into_iter().map(Into::into).collect();
                        expansion.handle_result(text, elements(series), silent);
                        expansion
                    })
                    .await?;
                }
                Err(error) => {
                    tracing::debug!(rule = expansion.rule.name(), %error, "the query of a template failed");
                    expansion.handle_failure(text, &error);
                }
            }
        }
    }
}
