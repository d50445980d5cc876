//! Publishes application metrics.

mod saved;

use parking_lot::Mutex;
use peermon_api::channels::{Push, PushSample, Pushed};
use peermon_api::{Caller, Error, Role};
use peermon_model::Principal;
use peermon_model::names::{self, NAME_BYTES_MAX, NODE_JOB, PUSHED_BY, Quoted};
use peermon_model::{Kind, Point, SeriesKey, Timestamp, Unit, float};
use peermon_runtime::{Bus, Context, SeriesSpec};
use saved::Saver;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// These bound the memory of one series.
const LABELS_MAX: usize = 16;
const LABEL_BYTES_MAX: usize = 512;
const HELP_BYTES_MAX: usize = 256;
const DEFAULT_TTL: Duration = Duration::from_mins(5);
/// Long enough for the result of a yearly job.
const TTL_MAX: Duration = Duration::from_hours(400 * 24);
const DEFAULT_HELP: &str = "Pushed metric.";
/// The least time between two samples of a series that history can tell apart.
const RESOLUTION: Duration = Duration::from_millis(1);
/// How far the times of a burst may be ahead of the clock. The request waits for them, within its time limit.
const LEAD_MAX: Duration = Duration::from_secs(5);

pub(crate) fn start(cx: &Context) {
    let pushes = Arc::new(Pushes {
        cx: cx.clone(),
        saver: Saver::start(cx),
        publishing: Mutex::default(),
    });
    cx.router.call(&pushes, push);
}

struct Pushes {
    cx: Context,
    saver: Arc<Saver>,
    /// Locked while samples get their times and are published.
    publishing: Mutex<()>,
}

async fn push(pushes: Arc<Pushes>, caller: Caller, request: Push) -> Result<Pushed, Error> {
    let cx = &pushes.cx;
    let ttl = request.ttl.map_or(Ok(DEFAULT_TTL), check_ttl)?;
    let total = request.samples.len();
    cx.admit_samples(&caller.principal, total).await?;
    let publisher = Publisher {
        bus: &cx.bus,
        producer: caller.principal.clone(),
        pushed_by: (caller.role < Role::Admin).then(|| caller.principal.to_string()),
        target: cx.host.name(),
        time: peermon_runtime::now(),
        ttl,
    };

    let mut points = Vec::with_capacity(total);
    let mut first_error = None;
    for sample in request.samples {
        match publisher.register(sample) {
            Ok(point) => points.push(point),
            Err(error) => {
                first_error.get_or_insert(error);
                // A flood of new names must not hold up other clients.
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    let mut accepted = 0;
    let mut last = publisher.time;
    // A series with a short lifetime can end between its registration and its sample.
    while !points.is_empty() {
        let _publishing = pushes.publishing.lock();
        if let Err(error) = publisher.set_times(&mut points) {
            first_error.get_or_insert(error);
        }
        last = points.iter().map(|point| point.time).fold(last, Ord::max);
        accepted += points.len();
        for point in cx.bus.publish(std::mem::take(&mut points)) {
            accepted -= 1;
            match publisher.register_again(&point) {
                Ok(point) => points.push(point),
                Err(error) => drop(first_error.get_or_insert(error)),
            }
        }
    }
    pushes.saver.note_change();

    // A query that follows the answer must see all samples.
    let lead = last.since(peermon_runtime::now());
    if !lead.is_zero() {
        tokio::time::sleep(lead.min(LEAD_MAX)).await;
    }

    let Some(mut error) = first_error else {
        return Ok(Pushed { accepted });
    };
    let refused = total - accepted;
    cx.count("push.refused", refused as u64);
    if total > 1
        && let Error::BadRequest(text) | Error::Conflict(text) | Error::TooMany(text) = &mut error
    {
        *text = format!("{refused} of {total} samples were refused: {text}");
    }
    Err(error)
}

/// What the samples of one request have in common.
struct Publisher<'a> {
    bus: &'a Bus,
    producer: Principal,
    /// The caller's name, unless it is an administrator.
    pushed_by: Option<String>,
    target: String,
    time: Timestamp,
    ttl: Duration,
}

impl Publisher<'_> {
    fn register(&self, sample: PushSample) -> Result<Point, Error> {
        self.check_name(&sample.metric)?;
        check_details(&sample).map_err(|problem| {
            Error::BadRequest(format!("cannot push {}: {problem}", Quoted(&sample.metric)))
        })?;

        let key = SeriesKey::received(&self.target, NODE_JOB, sample.metric, sample.labels);
        let spec = SeriesSpec {
            key: key.with_label(PUSHED_BY, self.pushed_by.as_deref().unwrap_or_default()),
            unit: sample.unit.unwrap_or(Unit::None),
            kind: sample.kind.unwrap_or(Kind::Gauge),
            has_own_time: false,
            help: sample.help.map_or(DEFAULT_HELP.into(), Into::into),
            ttl: self.ttl,
        };
        let series = self.bus.register(&self.producer, spec)?;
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
            time: self.time,
            value: sample.value,
        })
    }

    fn register_again(&self, point: &Point) -> Result<Point, Error> {
        let spec = SeriesSpec {
            key: point.series.key.clone(),
            unit: point.series.unit,
            kind: point.series.kind,
            has_own_time: false,
            help: DEFAULT_HELP.into(),
            // The same delay must not end it again.
            ttl: self.ttl + peermon_runtime::now().since(self.time),
        };
        Ok(Point {
            series: self.bus.register(&self.producer, spec)?,
            ..*point
        })
    }

    /// Gives each sample the present time, or else the first one after the previous sample of its series. Removes those
    /// that would be too far ahead.
    fn set_times(&self, points: &mut Vec<Point>) -> Result<(), Error> {
        let now = peermon_runtime::now().whole_millis();
        let mut previous = HashMap::with_capacity(points.len());
        let mut result = Ok(());
        points.retain_mut(|point| {
            let id = point.series.id;
            // A sample that is even further ahead is from before the clock stepped back.
            let published = || self.bus.latest_time(id).filter(|time| *time <= now + LEAD_MAX);
            let previous = previous.entry(id).or_insert_with(published);
            point.time = previous.map_or(now, |time| now.max(time + RESOLUTION));
            if point.time <= now + LEAD_MAX {
                *previous = Some(point.time);
                return true;
            }
            if result.is_ok() {
                result = Err(Error::TooMany(format!(
                    "{} gets more than 1000 samples a second, or 5000 at once; send fewer in each request",
                    point.series.key
                )));
            }
            false
        });

        // A series must not end before its last sample.
        for (id, time) in previous {
            if let Some(time) = time.filter(|time| *time > now) {
                self.bus.renew(vec![id], self.ttl + time.since(now));
            }
        }
        result
    }

    fn check_name(&self, name: &str) -> Result<(), Error> {
        if !names::is_valid(name) {
            return Err(Error::BadRequest(format!(
                "a metric name must have 1 to {NAME_BYTES_MAX} bytes, such as app.queue.length"
            )));
        }
        if self.bus.builtin().is_reserved(name) {
            return Err(Error::Conflict(format!(
                "{} is reserved for a built-in metric; choose another name or add a prefix",
                Quoted(name)
            )));
        }
        Ok(())
    }
}

fn check_ttl(seconds: f64) -> Result<Duration, Error> {
    let ttl = Duration::try_from_secs_f64(seconds).ok();
    ttl.filter(|ttl| (Duration::from_millis(10)..=TTL_MAX).contains(ttl))
        .ok_or_else(|| {
            Error::BadRequest(format!(
                "`ttl` must be between 10ms and 400d, got {seconds}s"
            ))
        })
}

fn check_details(sample: &PushSample) -> Result<(), String> {
    let labels = &sample.labels;
    let bytes: usize = labels
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    Err(if labels.len() > LABELS_MAX || bytes > LABEL_BYTES_MAX {
        format!("the limit is {LABELS_MAX} labels with {LABEL_BYTES_MAX} bytes in total")
    } else if !labels.keys().all(|name| names::is_valid(name)) {
        format!("a label name must have 1 to {NAME_BYTES_MAX} bytes")
    } else if sample
        .help
        .as_ref()
        .is_some_and(|help| help.len() > HELP_BYTES_MAX)
    {
        format!("the help text is limited to {HELP_BYTES_MAX} bytes")
    } else if float::is_stale(sample.value) {
        "`stale` is not a value; to end a series early, push it with a short ttl".into()
    } else {
        return Ok(());
    })
}
