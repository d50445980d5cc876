//! Publishes application metrics.

use parking_lot::Mutex;
use peermon_api::channels::{Push, PushSample, Pushed};
use peermon_api::{Caller, Error};
use peermon_model::limits::METRIC_NAME_BYTES_MAX;
use peermon_model::{Kind, Point, SeriesKey, Unit};
use peermon_runtime::{Context, Producer, SeriesSpec};
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// The quota of each user or token.
const SERIES_MAX: usize = 5_000;
/// These bound the memory of one series.
const LABELS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 512;
const HELP_BYTES_MAX: usize = 256;
const DEFAULT_TTL: Duration = Duration::from_mins(5);

struct Publisher {
    cx: Context,
    /// Names that have passed the comparison with all built-in patterns, which is slow.
    valid_names: Mutex<HashSet<String>>,
}

pub(crate) fn start(cx: &Context) {
    let publisher = Arc::new(Publisher {
        cx: cx.clone(),
        valid_names: Mutex::default(),
    });
    cx.router.call(&publisher, Publisher::push);
}

impl Publisher {
    async fn push(self: Arc<Self>, caller: Caller, request: Push) -> Result<Pushed, Error> {
        let ttl = peermon_channel::seconds("ttl", request.ttl).map_err(Error::BadRequest)?;
        let producer = Producer {
            name: format!("user {}", caller.identity).into(),
            series_max: SERIES_MAX,
        };
        let (target, total) = (self.cx.host.name(), request.samples.len());

        let mut points = Vec::with_capacity(total);
        let mut first_error = None;
        for sample in request.samples {
            match self.register(&producer, &target, ttl.unwrap_or(DEFAULT_TTL), sample) {
                Ok(point) => points.push(point),
                Err(error) => {
                    first_error.get_or_insert(error);
                    // A flood of new names must not hold up other clients.
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
        let accepted = points.len();
        self.cx.bus.publish(points);

        let Some(mut error) = first_error else {
            return Ok(Pushed { accepted });
        };
        self.cx.count("push.refused", (total - accepted) as u64);
        if total > 1
            && let Error::BadRequest(text) | Error::Conflict(text) | Error::TooMany(text) =
                &mut error
        {
            *text = format!(
                "{} of {total} samples were refused: {text}",
                total - accepted
            );
        }
        Err(error)
    }

    fn register(
        &self,
        producer: &Producer,
        target: &str,
        ttl: Duration,
        sample: PushSample,
    ) -> Result<Point, Error> {
        self.check_name(&sample.metric)?;
        check_details(&sample).map_err(|problem| {
            Error::BadRequest(format!("cannot push {}: {problem}", sample.metric))
        })?;

        let spec = SeriesSpec {
            key: SeriesKey {
                target: target.into(),
                metric: sample.metric,
                labels: sample.labels,
            },
            unit: sample.unit.unwrap_or(Unit::None),
            kind: sample.kind.unwrap_or(Kind::Gauge),
            help: sample.help.map_or("Pushed metric.".into(), Into::into),
            ttl,
        };
        let series = self.cx.bus.register(producer, spec)?;
        if sample.unit.is_some_and(|unit| unit != series.unit)
            || sample.kind.is_some_and(|kind| kind != series.kind)
        {
            return Err(Error::Conflict(format!(
                "{} is already a {} with the unit {}; use another name or let it expire",
                series.key,
                series.kind.name(),
                series.unit.name()
            )));
        }
        Ok(Point {
            series,
            time: peermon_runtime::now(),
            value: sample.value,
        })
    }

    fn check_name(&self, name: &str) -> Result<(), Error> {
        let mut valid_names = self.valid_names.lock();
        if valid_names.contains(name) {
            return Ok(());
        }

        if name.len() > METRIC_NAME_BYTES_MAX
            || !starts_with_letter(name)
            || !name.split('.').all(is_word)
        {
            return Err(Error::BadRequest(format!(
                "invalid metric name \"{name:.80}\"; use up to {METRIC_NAME_BYTES_MAX} letters, \
                 digits, dots and underscores, such as app.queue.length"
            )));
        }
        if name.starts_with("peermon.") || self.cx.bus.builtin().resolve(name).is_some() {
            return Err(Error::Conflict(format!(
                "{name} is reserved for a built-in metric; choose another name, such as app.{name}"
            )));
        }

        if valid_names.len() >= SERIES_MAX {
            valid_names.clear();
        }
        valid_names.insert(name.into());
        Ok(())
    }
}

fn check_details(sample: &PushSample) -> Result<(), String> {
    let labels = &sample.labels;
    let bytes: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    Err(if labels.len() > LABELS_MAX || bytes > LABEL_BYTES_MAX {
        format!("the limit is {LABELS_MAX} labels with {LABEL_BYTES_MAX} bytes in total")
    } else if let Some(name) = labels
        .keys()
        .find(|name| !starts_with_letter(name) || !is_word(name))
    {
        format!("invalid label name {name:?}; use a letter, then letters, digits and underscores")
    } else if sample
        .help
        .as_ref()
        .is_some_and(|help| help.len() > HELP_BYTES_MAX)
    {
        format!("the help text is limited to {HELP_BYTES_MAX} bytes")
    } else if sample.kind == Some(Kind::Fact) {
        "the kind must be gauge or counter".into()
    } else {
        return Ok(());
    })
}

fn starts_with_letter(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
}

fn is_word(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
