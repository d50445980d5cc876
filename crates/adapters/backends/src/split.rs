//! Divides a batch that a receiver refuses, so that one bad series does not lose the others.

use crate::backend::{Error, Rejection};
use peermon_api::archive::RawSeries;
use peermon_model::names::{INSTANCE, JOB, PUSHED_BY};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Requests for one batch, which are enough to find two bad series among 30,000. A receiver that
/// refuses everything gets this many.
const REQUESTS_MAX: usize = 64;
/// No request starts after this time, so that the batch ends within the time limit of a write.
const TIME_MAX: Duration = Duration::from_secs(30);

/// Calls `post` with the indices of `series`, and again with the halves of each part that fails
/// with [`Error::Invalid`]. Returns what was not accepted in the end.
///
/// Producers are separated before any producer's own series are, so the requests that one of them
/// uses up are not missing for the others.
pub(crate) async fn send<F>(
    series: &[RawSeries],
    post: impl Fn(Vec<usize>) -> F,
) -> Result<Option<Rejection>, Error>
where
    F: Future<Output = Result<Option<Rejection>, Error>>,
{
    if series.is_empty() {
        return Ok(None);
    }
    let producer = |index: usize| [INSTANCE, JOB, PUSHED_BY].map(|l| series[index].key.label(l));
    let mut all: Vec<_> = (0..series.len()).collect();
    all.sort_by_key(|&index| producer(index));

    let deadline = Instant::now() + TIME_MAX;
    let mut waiting = VecDeque::from([all]);
    let mut rejections = Vec::new();
    let mut last_reason = String::new();
    for _ in (0..REQUESTS_MAX).take_while(|_| Instant::now() < deadline) {
        let Some(mut part) = waiting.pop_front() else {
            break;
        };
        last_reason = match post(part.clone()).await {
            Ok(rejection) => {
                rejections.extend(rejection);
                continue;
            }
            Err(Error::Invalid(reason)) => reason,
            Err(error) => return Err(error),
        };
        if part.len() == 1 {
            rejections.push(rejection(series, &part, &last_reason));
            continue;
        }

        let starts: Vec<_> = (1..part.len())
            .filter(|&at| producer(part[at - 1]) != producer(part[at]))
            .collect();
        let middle = starts.get(starts.len() / 2).copied();
        let second = part.split_off(middle.unwrap_or(part.len() / 2));
        for half in [part, second] {
            if producer(half[0]) == producer(half[half.len() - 1]) {
                waiting.push_back(half);
            } else {
                waiting.push_front(half);
            }
        }
    }

    rejections.extend(
        waiting
            .iter()
            .map(|part| rejection(series, part, &last_reason)),
    );
    Ok(rejections.into_iter().reduce(|first, other| Rejection {
        samples: first.samples.saturating_add(other.samples),
        ..first
    }))
}

fn rejection(series: &[RawSeries], part: &[usize], reason: &str) -> Rejection {
    let example = &series[part[0]].key;
    Rejection {
        samples: part.iter().map(|&i| series[i].points.len() as u64).sum(),
        reason: format!(
            "{reason} (such as {:.300} on {:?})",
            example.to_string(),
            example.target
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_model::{Kind, SeriesKey, Timestamp, Unit};
    use std::cell::RefCell;

    fn pushed(user: &str, metric: &str, count: usize) -> Vec<RawSeries> {
        let series = |number| RawSeries {
            key: SeriesKey::new("n1", format!("{metric}{number}")).with_label(PUSHED_BY, user),
            unit: Unit::None,
            kind: Kind::Gauge,
            points: vec![(Timestamp(0), 1.0)],
            recorder: peermon_api::archive::RecorderId::default(),
        };
        (0..count).map(series).collect()
    }

    /// Sends to a receiver that refuses requests with a bad series. Returns how many it accepted.
    async fn deliver(series: &[RawSeries]) -> (usize, Rejection) {
        let accepted = RefCell::new(Vec::new());
        let post = |part: Vec<usize>| {
            if part.iter().any(|&i| series[i].key.metric.contains("bad")) {
                return std::future::ready(Err(Error::Invalid("refused".into())));
            }
            accepted.borrow_mut().extend(part);
            std::future::ready(Ok(None))
        };
        let rejection = send(series, post).await.expect("no outage");
        (accepted.take().len(), rejection.expect("a rejection"))
    }

    #[tokio::test]
    async fn only_the_bad_series_is_lost_and_it_is_named() {
        let series = [pushed("", "bad", 1), pushed("", "good", 5000)].concat();
        let (accepted, rejection) = deliver(&series).await;
        assert_eq!((accepted, rejection.samples), (5000, 1));
        assert!(rejection.reason.contains("bad0"), "{}", rejection.reason);
    }

    #[tokio::test]
    async fn many_bad_series_lose_nothing_of_other_producers() {
        let mut series = pushed("user50a", "bad", 5000);
        series.extend((0..100).flat_map(|user| pushed(&format!("user{user}"), "good", 3)));
        let (accepted, rejection) = deliver(&series).await;
        assert_eq!((accepted, rejection.samples), (300, 5000));
    }
}
