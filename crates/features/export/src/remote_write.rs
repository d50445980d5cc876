//! The receiver of Prometheus's remote write protocol.

#[cfg(test)]
mod tests;

use peermon_api::{Call, Caller, Error, RawRequest, Role, Route};
use peermon_backends::prometheus::{WriteRequest, WrittenSeries};
use peermon_model::names::{self, PUSHED_BY};
use peermon_model::{
    Kind, Labels, Point, Principal, Series, SeriesKey, Snapshot, Timestamp, Unit, float,
};
use peermon_options::options;
use peermon_options::syntax::{Syntax, TableOf};
use peermon_runtime::{Alias, Context, SeriesSpec, now};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The series of an administrator that `senders` does not list.
const ADMIN_SERIES_MAX: usize = 100_000;
/// A series ends after this long without a sample. A sender says itself when one has ended.
const TTL: Duration = Duration::from_mins(5);
/// How far ahead of this node's clock a sample may be, as in Prometheus.
const LEAD_MAX: Duration = Duration::from_mins(10);
/// The memory of a request for each of its bytes after decompression.
const MEMORY_PER_BYTE: usize = 6;

options! {
    /// The receiver of remote write, at /prometheus/api/v1/write.
    "remote_write." => pub(crate) struct Receiver {
        /// The API tokens whose series count as scraped ones, each with the number that it may have
        /// on this node. Other senders need the role user, and their series get the label pushed_by.
        ///
        /// ```toml
        /// [remote_write.senders]
        /// lab-prometheus = 50000
        /// ```
        #[serde(with = "TableOf::<BTreeMap<String, usize>>")]
        senders: BTreeMap<String, usize> = BTreeMap::new(), Reload;
    }
}

/// Records the samples that a Prometheus sends with its remote write protocol, version 1.0.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub(crate) struct RemoteWrite(RawRequest);

impl Call for RemoteWrite {
    type Response = Vec<u8>;
    const ROUTE: Route = Route::raw("write", "application/x-protobuf", None).role(Role::User);
}

/// What the series of one request have in common.
struct Sender<'a> {
    cx: &'a Context,
    producer: Principal,
    /// Its quota, or `None` if it is that of a user, whose series get the label `pushed_by`.
    series_max: Option<usize>,
    table: Arc<Snapshot>,
    /// Stands for all that [`Sender::resolve`] depends on, besides the labels: the producer and the members' names.
    scope: Alias,
    /// The latest time that a sample may have.
    time_max: Timestamp,
}

/// A live series, and the time of its latest sample.
type Known = (Arc<Series>, Option<Timestamp>);

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, receive);
}

async fn receive(
    cx: Context,
    caller: Caller,
    RemoteWrite(request): RemoteWrite,
) -> Result<Vec<u8>, Error> {
    let invalid = |error: peermon_backends::Error| Error::BadRequest(error.to_string());
    let mut memory = cx.memory.for_request(&caller.principal);
    // A sender repeats a request only after an error of the server.
    memory
        .grow(WriteRequest::size(&request.body).map_err(invalid)? * MEMORY_PER_BYTE)
        .map_err(|error| Error::Unavailable(Error::from(error).to_string()))?;

    let sender = Sender::new(&cx, &caller);
    let mut points = Vec::new();
    let (mut total, mut refused, mut first_error) = (0, 0, None);
    let mut decoded = WriteRequest::decode(&request.body).map_err(invalid)?;
    while let Some(written) = decoded.next_series().map_err(invalid)? {
        total += 1;
        let known = match sender.recall(&written) {
            Some(known) => Ok(known),
            None => sender.resolve(&written, written.labels().map_err(invalid)?),
        };
        if let Err(error) = known.and_then(|known| sender.add(known, &written, &mut points)) {
            refused += 1;
            first_error.get_or_insert(error);
        }
        tokio::task::coop::consume_budget().await;
    }
    drop(decoded);
    cx.admit_samples(&sender.producer, points.len())
        .await
        .map_err(|error| Error::Unavailable(error.to_string()))?;
    cx.count("remote_write.samples", points.len() as u64);
    // A series can end and begin again within one request.
    for point in cx.bus.publish(points) {
        let series = sender.register(point.series.key.clone())?;
        cx.bus.publish(vec![Point { series, ..point }]);
    }

    let Some(error) = first_error else {
        return Ok(Vec::new());
    };
    cx.count("remote_write.refused", refused);
    Err(Error::BadRequest(format!(
        "{refused} of {total} series were refused: {error}"
    )))
}

impl<'a> Sender<'a> {
    fn new(cx: &'a Context, caller: &Caller) -> Sender<'a> {
        let listed = match &caller.principal {
            Principal::Token(name) => cx
                .config::<Receiver>("remote_write")
                .senders
                .remove(&**name),
            _ => None,
        };
        let series_max = listed.or((caller.role >= Role::Admin).then_some(ADMIN_SERIES_MAX));
        let producer = match series_max {
            Some(_) => Principal::remote_writer(&caller.principal),
            None => caller.principal.clone(),
        };
        let table = cx.host.table();
        let names = Vec::from_iter(table.nodes.iter().map(|node| node.record.name.as_str()));
        Sender {
            cx,
            scope: Alias::of((&producer, names)),
            producer,
            series_max,
            table,
            time_max: now() + LEAD_MAX,
        }
    }

    fn alias(&self, written: &WrittenSeries<'_>) -> Alias {
        Alias::of((self.scope, written.has_histograms, written.encoded_labels))
    }

    /// Returns what [`Sender::resolve`] would, if that has accepted the same bytes and their series is still live.
    fn recall(&self, written: &WrittenSeries<'_>) -> Option<Known> {
        self.cx.bus.recall(self.alias(written), TTL)
    }

    /// Checks that the sender may have a series with these `labels`, and registers it.
    fn resolve(&self, written: &WrittenSeries<'_>, mut labels: Labels) -> Result<Known, Error> {
        if self.series_max.is_none() {
            labels.insert(PUSHED_BY.into(), self.producer.to_string());
        }
        let key = SeriesKey::from_labels(labels);
        key.check()
            .map_err(|error| Error::BadRequest(error.to_string()))?;
        // As with `peermon push`, a user cannot imitate a host.
        if self.series_max.is_none()
            && key.metric != names::UP
            && self.cx.bus.builtin().is_reserved(&key.metric)
        {
            return Err(Error::BadRequest(format!(
                "{:.60} is a built-in metric; list the sender's token under [remote_write.senders]",
                key.metric
            )));
        }

        if self.is_series_of_member(&key) {
            return Err(Error::BadRequest(format!(
                "{key} of {} is that node's own series; add a label, as with external_labels",
                key.target
            )));
        }

        if written.has_histograms {
            return Err(Error::BadRequest(format!(
                "{:.60} is a native histogram, which peermon does not store; have the sender scrape \
                 classic buckets, with always_scrape_classic_histograms",
                key.metric
            )));
        }

        let series = self.register(key)?;
        self.cx.bus.set_alias(series.id, self.alias(written));
        let latest = self.cx.bus.latest_time(series.id);
        Ok((series, latest))
    }

    /// Adds the samples of a series to `points`.
    fn add(
        &self,
        (series, latest): Known,
        written: &WrittenSeries<'_>,
        points: &mut Vec<Point>,
    ) -> Result<(), Error> {
        let mut latest = latest.unwrap_or(Timestamp(0));
        for &(time, value) in written.samples {
            if time > self.time_max || time < latest {
                let problem = if time < latest {
                    "out of order"
                } else {
                    "too far in the future"
                };
                return Err(Error::BadRequest(format!(
                    "a sample of {:.60} is {problem}",
                    series.key.metric
                )));
            }
            // A request that timed out is sent again.
            if std::mem::replace(&mut latest, time) != time {
                let is_end = value.to_bits() == float::STALE.to_bits();
                let value = if value.is_nan() && !is_end {
                    f64::NAN
                } else {
                    value
                };
                points.push(Point {
                    series: series.clone(),
                    time,
                    value,
                });
            }
        }
        Ok(())
    }

    /// Queries would read the member's samples in place of the sender's.
    fn is_series_of_member(&self, key: &SeriesKey) -> bool {
        let metric = self.cx.bus.builtin().find(&key.metric);
        let is_member = |node: &peermon_model::NodeEntry| node.record.name.as_str() == key.target;
        metric.is_some_and(|metric| key.labels.keys().all(|name| metric.labels.contains(&name)))
            && self.table.nodes.iter().any(is_member)
    }

    fn register(&self, key: SeriesKey) -> Result<Arc<Series>, Error> {
        let is_counter = key.metric.ends_with("_total");
        let spec = SeriesSpec {
            key,
            unit: Unit::None,
            kind: if is_counter {
                Kind::Counter
            } else {
                Kind::Gauge
            },
            has_own_time: false,
            help: "Received by remote write.".into(),
            ttl: TTL,
        };
        match self.series_max {
            Some(limit) => self.cx.bus.register_within(&self.producer, limit, spec),
            None => self.cx.bus.register(&self.producer, spec),
        }
    }
}
