//! Turns subscriptions into file contents.

use crate::TICK;
use crate::failure::{Failure, Result};
use crate::layout::Item;
use fuser::Errno;
use peermon_api::channels::{ListMetrics, Watch, WatchEvent, WatchSample, WatchUpdate};
use peermon_api::files::WatchFile;
use peermon_api::{Connection, ConnectionExt, FactValue, GetNode, Next, Subscription};
use peermon_model::{Float, Selector, SeriesKey, Timestamp, names};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How late a procfs sample may be before the cached one stops being served.
const LATENESS_MAX: Duration = Duration::from_secs(3);
/// A subscription is renewed when a series is this late, in case it has expired.
const SERIES_LATENESS_MAX: Duration = Duration::from_secs(30);
/// Lines in one file.
const SERIES_MAX: usize = 50_000;

/// The contents of a file and the time of its newest sample.
#[derive(Clone)]
pub(crate) struct Content {
    pub(crate) text: Arc<str>,
    pub(crate) time: Timestamp,
}

pub(crate) trait Source {
    /// Waits up to [`TICK`] for new contents. After an error, the source must be opened again.
    fn next(&mut self) -> Result<Option<Content>>;
}

/// Subscribes to `item` with the values of its control files.
pub(crate) fn open(
    daemon: &dyn Connection,
    item: &Item,
    controls: &Watch,
) -> Result<Box<dyn Source>> {
    let source = subscribe(daemon, item, controls)?;

    // A subscription would wait for a missing metric to appear.
    if let Item::Metric(node, name) = item
        && controls.selector.is_empty()
    {
        let request = ListMetrics {
            pattern: Some(name.to_string()),
            node: Some(node.to_string()),
            ..ListMetrics::default()
        };
        // A pattern without wildcards or labels also lists the names that contain it.
        let is_selector = name.contains(['*', '{']);
        let is_named = |metric: &str| metric == &**name || names::short_name(metric) == &**name;
        let listed = daemon.call(&request)?.series;
        if !listed
            .iter()
            .any(|series| is_selector || is_named(&series.sample.metric))
        {
            return Ok(Box::new(Fact::fetch(daemon, node, name)?));
        }
    }
    Ok(source)
}

fn subscribe(daemon: &dyn Connection, item: &Item, controls: &Watch) -> Result<Box<dyn Source>> {
    let request = match item {
        Item::Proc(node, file) => {
            let request = file_request(node, file, controls);
            return Ok(Box::new(ProcFile {
                interval: request.validate()?,
                subscription: daemon.subscribe(&request)?,
                received: Instant::now(),
                text: Arc::default(),
            }));
        }
        Item::Metric(node, _) if !controls.selector.is_empty() => Watch {
            nodes: Some(node.to_string()),
            ..controls.clone()
        },
        Item::Metric(node, name) => Watch {
            selector: vec![as_query(name)],
            nodes: Some(node.to_string()),
            allow_unknown: true,
            ..controls.clone()
        },
        Item::Channel(name) => Watch {
            channel: Some(name.to_string()),
            ..Watch::default()
        },
    };

    let is_pattern = |text: &str| text.parse::<Selector>().is_ok_and(|s| s.name().is_none());
    Ok(Box::new(LatestValues {
        subscription: daemon.subscribe(&request)?,
        is_pattern: matches!(item, Item::Metric(_, name) if is_pattern(name)),
        has_query: !controls.selector.is_empty(),
        request,
        series: BTreeMap::new(),
        changed: false,
        rendered: Instant::now(),
    }))
}

/// Returns the query for a file name, which is a selector even if it looks like `a-b`.
fn as_query(name: &str) -> String {
    let selector = name.parse::<Selector>();
    selector.map_or_else(|_| name.into(), |selector| selector.to_promql())
}

/// Checks the values of an item's control files.
pub(crate) fn validate(daemon: &dyn Connection, item: &Item, controls: &Watch) -> Result<()> {
    match item {
        Item::Proc(node, file) => Ok(file_request(node, file, controls).validate().map(drop)?),
        _ => subscribe(daemon, item, controls).map(drop),
    }
}

pub(crate) fn series_key(sample: &WatchSample) -> SeriesKey {
    SeriesKey {
        target: sample.node.clone(),
        metric: sample.metric.clone(),
        labels: (&sample.labels).into(),
    }
}

/// Formats a value in base units, or as `NaN`, `+Inf` or `-Inf`.
pub(crate) fn format_value(value: f64) -> String {
    Float(value)
        .special_name()
        .map_or_else(|| value.to_string(), Into::into)
}

fn file_request(node: &str, file: &str, controls: &Watch) -> WatchFile {
    WatchFile {
        node: node.into(),
        file: file.into(),
        interval: controls.interval,
    }
}

fn overdue() -> Failure {
    Failure::new(
        Errno::ETIMEDOUT,
        "the node has stopped sending samples; try again",
    )
}

struct ProcFile {
    subscription: Subscription<WatchFile>,
    interval: Duration,
    received: Instant,
    text: Arc<str>,
}

impl Source for ProcFile {
    fn next(&mut self) -> Result<Option<Content>> {
        match self.subscription.next_timeout(TICK)? {
            Next::Item(sample) => {
                self.received = Instant::now();
                if let Some(text) = sample.text {
                    self.text = text.into();
                }
                Ok(Some(Content {
                    text: Arc::clone(&self.text),
                    time: sample.time,
                }))
            }
            Next::Timeout if self.received.elapsed() < self.interval + LATENESS_MAX => Ok(None),
            Next::Timeout => Err(overdue()),
            Next::Closed => Err(Failure::closed()),
        }
    }
}

/// A metric without samples, such as `os.kernel`. It expires, so that a change is seen.
struct Fact {
    text: Option<String>,
    fetched: Instant,
}

impl Fact {
    fn fetch(daemon: &dyn Connection, node: &str, name: &str) -> Result<Fact> {
        let text = match daemon.call(&GetNode::new(node))?.facts.remove(name) {
            Some(FactValue::Number(number)) => format!("{number}\n"),
            Some(FactValue::Text(text)) => text + "\n",
            None => {
                let message = format!("{node} has no metric {name}; see {node}/metrics.tsv");
                return Err(Failure::new(Errno::ENOENT, message));
            }
        };
        Ok(Fact {
            text: Some(text),
            fetched: Instant::now(),
        })
    }
}

impl Source for Fact {
    fn next(&mut self) -> Result<Option<Content>> {
        if self.fetched.elapsed() > SERIES_LATENESS_MAX {
            return Err(overdue());
        }
        if self.text.is_none() {
            std::thread::sleep(TICK);
        }
        Ok(self.text.take().map(|text| Content {
            text: text.into(),
            time: Timestamp::default(),
        }))
    }
}

/// The latest value of each series of a metric or channel.
struct LatestValues {
    subscription: Subscription<Watch>,
    request: Watch,
    /// Whether the selector can match several names.
    is_pattern: bool,
    /// Whether the `query` control replaces the selector.
    has_query: bool,
    series: BTreeMap<SeriesKey, Latest>,
    changed: bool,
    rendered: Instant,
}

struct Latest {
    value: f64,
    time: Timestamp,
    received: Instant,
}

impl Source for LatestValues {
    fn next(&mut self) -> Result<Option<Content>> {
        match self.subscription.next_timeout(TICK)? {
            Next::Item(update) => self.apply(update)?,
            Next::Timeout => {}
            Next::Closed => return Err(Failure::closed()),
        }
        if self.has_overdue_series() {
            return Err(overdue());
        }

        // A channel gets a batch from each node, and rendering after each would be quadratic.
        if !self.changed || (self.is_channel() && self.rendered.elapsed() < TICK) {
            return Ok(None);
        }
        self.changed = false;
        self.rendered = Instant::now();
        Ok(Some(self.render()))
    }
}

impl LatestValues {
    fn is_channel(&self) -> bool {
        self.request.channel.is_some()
    }

    fn apply(&mut self, update: WatchUpdate) -> Result<()> {
        self.changed |= self.is_channel() || !update.samples.is_empty();
        for notice in update.notices {
            match (notice.event, self.is_channel()) {
                (WatchEvent::Changed, _) => self.series.clear(),
                (WatchEvent::Unavailable, true) => {
                    self.series.retain(|key, _| key.target != notice.node);
                }
                (WatchEvent::Unavailable, false) => {
                    return Err(Failure::new(Errno::EHOSTUNREACH, notice.message));
                }
                (WatchEvent::NoMatch, false) => {
                    return Err(Failure::new(Errno::ENOENT, notice.message));
                }
                _ => {}
            }
        }

        let received = Instant::now();
        for sample in update.samples {
            let latest = Latest {
                value: sample.value,
                time: sample.time,
                received,
            };
            self.series.insert(series_key(&sample), latest);
        }
        if self.is_channel() || self.has_query {
            for ended in update.ended {
                let key = SeriesKey {
                    target: ended.node,
                    metric: ended.metric,
                    labels: ended.labels.into(),
                };
                self.changed |= self.series.remove(&key).is_some();
            }
        }

        if self.series.len() > SERIES_MAX {
            let message = format!("more than {SERIES_MAX} series match; use a narrower selector");
            return Err(Failure::new(Errno::EFBIG, message));
        }
        Ok(())
    }

    fn has_overdue_series(&self) -> bool {
        let request = &self.request;
        let may_be_silent = self.is_channel() || self.has_query || request.deadband.is_some();
        let period = request.interval.unwrap_or(0.0);
        let limit = period + SERIES_LATENESS_MAX.as_secs_f64();
        !may_be_silent
            && self
                .series
                .values()
                .any(|latest| latest.received.elapsed().as_secs_f64() > limit)
    }

    fn render(&self) -> Content {
        let lines = self.series.iter().map(|(key, latest)| {
            let value = format_value(latest.value);
            if self.is_channel() {
                format!("{} {key} {value}\n", key.target)
            } else if self.is_pattern
                || self.series.len() > 1
                || (self.has_query && !key.labels.is_empty())
            {
                format!("{key} {value}\n")
            } else {
                format!("{value}\n")
            }
        });
        Content {
            text: lines.collect::<String>().into(),
            time: self
                .series
                .values()
                .map(|latest| latest.time)
                .max()
                .unwrap_or_default(),
        }
    }
}
