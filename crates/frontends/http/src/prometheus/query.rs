//! Instant queries, range queries and their formatting.

use super::parameters::missing;
use super::request::Request;
use super::{Answer, success};
use peermon_api::Error;
use peermon_api::prometheus::{EvaluateAsPrometheus, encode};
use peermon_api::query::Evaluate;
use peermon_promql::{LOOKBACK, Query, format_duration};

pub(super) async fn instant(request: Request) -> Answer {
    let times = Evaluate {
        to: request.parameters.time("time")?,
        ..Evaluate::default()
    };
    evaluate(&request, times).await
}

pub(super) async fn range(request: Request) -> Answer {
    let parameters = &request.parameters;
    let start = parameters.time("start")?.ok_or_else(|| missing("start"))?;
    let end = parameters.time("end")?.ok_or_else(|| missing("end"))?;
    let step = parameters.duration("step")?;
    let times = Evaluate {
        from: Some(start),
        to: Some(end),
        step: Some(step.ok_or_else(|| missing("step"))?.as_secs_f64()),
        ..Evaluate::default()
    };
    evaluate(&request, times).await
}

pub(super) async fn format(request: Request) -> Answer {
    let text = query_text(&request)?;
    let expand = request.scope.call(move |_| match Query::parse(&text) {
        Ok(query) => Ok(success(query.expansion(), &[])),
        Err(error) => Err(Error::BadRequest(error.to_string())),
    });
    Ok(expand.await??)
}

async fn evaluate(request: &Request, times: Evaluate) -> Answer {
    let call = Evaluate {
        query: query_text(request)?,
        timeout: Some(request.remaining().as_secs_f64()),
        ..times
    };
    let limit = request.parameters.limit()?;
    let limit = limit.map_or(usize::MAX, |limit| limit as usize);
    let lookback = request.parameters.duration("lookback_delta")?;
    if lookback.is_some_and(|given| !given.is_zero() && given.as_millis() != LOOKBACK as u128) {
        let message = format!(
            "`lookback_delta` must be {}; for another period, use last_over_time",
            format_duration(LOOKBACK)
        );
        return Err(Error::BadRequest(message).into());
    }
    if limit == usize::MAX {
        // Decoding and encoding a result again would take longer than evaluating it.
        return request.send(&EvaluateAsPrometheus(call)).await;
    }

    let answer = request.translate(&call, move |mut evaluation| {
        if evaluation.series.len() > limit {
            evaluation.series.truncate(limit);
            // Grafana recognises this text.
            let warning = "results truncated due to limit";
            evaluation.warnings.push(warning.into());
        }
        encode(&evaluation, None).expect("there is no limit on memory")
    });
    answer.await
}

fn query_text(request: &Request) -> Result<String, Error> {
    let text = request.parameters.text("query");
    text.map(String::from).ok_or_else(|| missing("query"))
}
