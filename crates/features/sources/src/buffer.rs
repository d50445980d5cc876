//! The series, targets and warnings of one source, within their limits.

use crate::sample::Sample;
use crate::spec::{Spec, is_name_character};
use peermon_api::JournalEvent;
use peermon_model::{Kind, Point, Series, SeriesKey, Timestamp, Unit};
use peermon_runtime::{Bus, Producer, SeriesSpec};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// 1 while a target answers, and otherwise 0.
pub(crate) const UP: &str = "source.up";

/// These bound the memory of one series.
const METRIC_BYTES_MAX: usize = 128;
const LABELS_MAX: usize = 32;
const LABEL_BYTES_MAX: usize = 1024;
/// The length of a target's name, which can be a DNS name.
const TARGET_BYTES_MAX: usize = 253;
/// The characters of a message, help text or fact.
const TEXT_MAX: usize = 400;
/// Enough for a gmetad or scheduler that reports a whole site.
const TARGETS_MAX: usize = 5_000;
const FACTS_MAX: usize = 16;
/// Warnings beyond these are only counted.
const WARNINGS_MAX: usize = 5;

/// The results that a source has reported.
pub(crate) struct Buffer {
    spec: Arc<Spec>,
    node: String,
    /// The source's own target.
    pub(crate) target: String,
    pub(crate) series: HashMap<SeriesKey, Entry>,
    pub(crate) targets: BTreeMap<String, Target>,
    /// The series that have a sample to publish.
    fresh: usize,
    warnings: Vec<String>,
    omitted_warnings: usize,
    /// Events, if there is no daemon to record them.
    pub(crate) events: Vec<JournalEvent>,
    pub(crate) received: u64,
    pub(crate) dropped: u64,
}

/// The latest sample of a series.
pub(crate) struct Entry {
    pub(crate) unit: Unit,
    pub(crate) kind: Kind,
    pub(crate) value: f64,
    help: Cow<'static, str>,
    /// When the sample was published, or `None` if it is waiting.
    published: Option<Instant>,
    registered: Option<Arc<Series>>,
    /// The increase per second between a counter's last two samples.
    increase: Option<f64>,
}

/// A device or host, or the node itself.
#[derive(Default)]
pub(crate) struct Target {
    pub(crate) facts: BTreeMap<String, String>,
    /// Why it is down.
    pub(crate) error: Option<String>,
    /// When it was last up.
    pub(crate) last_seen: Option<Timestamp>,
    /// When it was last reported, or `None` if that was since the last publication.
    published: Option<Instant>,
    /// The reason that was given since the last publication.
    down: Option<String>,
}

impl Buffer {
    pub(crate) fn new(spec: Arc<Spec>, node: &str) -> Buffer {
        let target = if spec.describes_node {
            node.into()
        } else {
            spec.name.clone()
        };
        Buffer {
            spec,
            node: node.into(),
            target,
            series: HashMap::new(),
            targets: BTreeMap::new(),
            fresh: 0,
            warnings: Vec::new(),
            omitted_warnings: 0,
            events: Vec::new(),
            received: 0,
            dropped: 0,
        }
    }

    /// Records a sample. With `is_delta`, its value is added to the previous one.
    pub(crate) fn push(&mut self, sample: Sample, is_delta: bool) -> Result<(), String> {
        if !sample.value.is_finite() {
            return Ok(());
        }
        let mut key = SeriesKey {
            target: self.target_name(sample.target.as_deref()),
            metric: sample.metric,
            labels: sample.labels,
        };
        if let Err(problem) = normalise(&mut key) {
            self.warn(&format!("skipped \"{:.60}\": {problem}", key.metric));
            return Ok(());
        }
        self.add_labels(&mut key);

        // A poll replaces the previous poll's series, so only its own count.
        let (is_listener, limit) = (self.spec.is_listener(), self.spec.series_max);
        let count = if is_listener {
            self.series.len()
        } else {
            self.fresh
        };
        let known = self.series.get(&key).map(|entry| entry.published.is_some());
        if count >= limit && known.is_none_or(|is_old| is_old && !is_listener) {
            return Err(format!(
                "more than {limit} series, at {}; use fewer label values or raise `series_max`",
                key.metric
            ));
        }
        self.touch(&key.target)?;

        self.fresh += usize::from(known != Some(false));
        let entry = self.series.entry(key).or_insert_with(|| Entry {
            unit: sample.unit,
            kind: sample.kind,
            value: 0.0,
            help: match sample.help {
                Cow::Owned(help) => one_line(&help).into(),
                help => help,
            },
            published: None,
            registered: None,
            increase: None,
        });
        let base = if is_delta { entry.value } else { 0.0 };
        let value = (base + sample.value).clamp(f64::MIN, f64::MAX);
        if let (Kind::Counter, Some(time)) = (entry.kind, entry.published) {
            let increase = (value - entry.value) / time.elapsed().as_secs_f64();
            entry.increase = (increase >= 0.0).then_some(increase);
        }
        (entry.value, entry.published) = (value, None);
        Ok(())
    }

    pub(crate) fn set_fact(&mut self, target: Option<&str>, name: &str, value: &str) {
        match self.touch(&self.target_name(target)) {
            Ok(Target { facts, .. }) => {
                let name = one_line(name);
                if facts.len() < FACTS_MAX || facts.contains_key(&name) {
                    facts.insert(name, one_line(value));
                }
            }
            Err(error) => self.warn(&error),
        }
    }

    pub(crate) fn set_down(&mut self, target: Option<&str>, reason: &str) {
        if target.is_none() {
            self.warn(reason);
        }
        match self.touch(&self.target_name(target)) {
            Ok(target) => target.down = Some(one_line(reason)),
            Err(error) => self.warn(&error),
        }
    }

    pub(crate) fn warn(&mut self, message: &str) {
        if self.warnings.len() >= WARNINGS_MAX {
            self.omitted_warnings += 1;
        } else if !self.warnings.iter().any(|known| known == message) {
            self.warnings.push(one_line(message));
        }
    }

    /// Returns the warnings since the previous call.
    pub(crate) fn take_warnings(&mut self) -> Vec<String> {
        let mut warnings = std::mem::take(&mut self.warnings);
        if let count @ 1.. = std::mem::take(&mut self.omitted_warnings) {
            warnings.push(format!("and {count} more"));
        }
        warnings
    }

    /// Returns the name of a target as it appears in series.
    pub(crate) fn target_name(&self, target: Option<&str>) -> String {
        let Some(target) = target.filter(|target| !target.is_empty()) else {
            return self.target.clone();
        };
        let characters = target.chars().take(TARGET_BYTES_MAX);
        characters
            .map(|c| if is_name_character(c) { c } else { '-' })
            .collect()
    }

    /// Publishes the waiting samples and the state of each target, and removes expired series.
    pub(crate) fn publish(&mut self, bus: &Bus, error: Option<&str>) {
        let (now, time) = (Instant::now(), peermon_runtime::now());
        let spec = Arc::clone(&self.spec);
        // What a successful poll omits no longer exists. A failed poll may be followed by a retry.
        let is_complete = !spec.is_listener() && error.is_none();
        let ttl = if is_complete || self.series.len() > spec.series_max {
            Duration::ZERO
        } else {
            spec.ttl
        };
        let is_expired = |published: Option<Instant>| published.is_some_and(|t| now - t >= ttl);

        let own = self.targets.entry(self.target.clone()).or_default();
        own.published = None;
        own.down = error.map(String::from).or(own.down.take());
        let expired = (self.targets).extract_if(.., |_, target| is_expired(target.published));
        let expired: Vec<_> = expired.map(|(name, _)| name).collect();
        for name in expired {
            self.register(bus, self.up_spec(&name), Duration::ZERO).ok();
        }
        let expired = (self.series).extract_if(|_, entry| is_expired(entry.published));
        for (key, entry) in expired.collect::<Vec<_>>() {
            self.withdraw_series(bus, key, &entry);
        }

        let mut points = self.take_points(bus, now, time);
        let mut states = Vec::new();
        for (name, target) in &mut self.targets {
            if target.published.is_none() {
                (target.published, target.error) = (Some(now), target.down.take());
                target.last_seen = (target.error.is_none().then_some(time)).or(target.last_seen);
                states.push((name.clone(), target.error.is_none()));
            }
        }
        for (name, is_up) in states {
            if let Ok(series) = self.register(bus, self.up_spec(&name), self.bus_ttl()) {
                points.push(Point {
                    series,
                    time,
                    value: f64::from(u8::from(is_up)),
                });
            }
        }
        bus.publish(points);
    }

    /// Removes all series from the bus, so that they do not compete with those of the next owner.
    pub(crate) fn withdraw(&mut self, bus: &Bus) {
        for name in std::mem::take(&mut self.targets).into_keys() {
            self.register(bus, self.up_spec(&name), Duration::ZERO).ok();
        }
        for (key, entry) in std::mem::take(&mut self.series) {
            self.withdraw_series(bus, key, &entry);
        }
        self.fresh = 0;
    }

    fn take_points(&mut self, bus: &Bus, now: Instant, time: Timestamp) -> Vec<Point> {
        let mut points = Vec::with_capacity(std::mem::take(&mut self.fresh));
        let mut series = std::mem::take(&mut self.series);
        series.retain(|key, entry| {
            if entry.published.is_some() {
                return true;
            }
            let registered = match entry.registered.take().filter(|s| bus.contains(s.id)) {
                Some(series) => Ok(series),
                None => self.check_reserved(bus, key).and_then(|()| {
                    self.register(bus, entry.series_spec(key.clone()), self.bus_ttl())
                }),
            };
            match registered {
                Ok(series) => {
                    (entry.published, entry.registered) = (Some(now), Some(Arc::clone(&series)));
                    points.push(Point {
                        series,
                        time,
                        value: entry.value,
                    });
                }
                Err(error) => self.warn(&error),
            }
            entry.published.is_some()
        });
        self.series = series;
        points
    }

    fn check_reserved(&self, bus: &Bus, key: &SeriesKey) -> Result<(), String> {
        let name = &key.metric;
        if name == UP
            || (key.target == self.node
                && (name.starts_with("peermon.") || bus.builtin().resolve(name).is_some()))
        {
            return Err(format!(
                "{name} is reserved for a built-in metric; choose another name"
            ));
        }
        Ok(())
    }

    fn withdraw_series(&self, bus: &Bus, key: SeriesKey, entry: &Entry) {
        if entry.registered.is_some() {
            self.register(bus, entry.series_spec(key), Duration::ZERO)
                .ok();
        }
    }

    fn register(
        &self,
        bus: &Bus,
        series: SeriesSpec,
        ttl: Duration,
    ) -> Result<Arc<Series>, String> {
        let producer = Producer {
            name: format!("source {}", self.spec.name).into(),
            // This buffer applies the limit. Withdrawn series stay on the bus for up to a second.
            series_max: usize::MAX,
        };
        bus.register(&producer, SeriesSpec { ttl, ..series })
            .map_err(|error| error.to_string())
    }

    /// Returns a lifetime that ends only if the source stops without withdrawing its series.
    fn bus_ttl(&self) -> Duration {
        self.spec.ttl + self.spec.interval + self.spec.timeout
    }

    fn up_spec(&self, target: &str) -> SeriesSpec {
        let mut labels = self.spec.definition.labels.clone();
        labels.insert("source".into(), self.spec.name.clone());
        SeriesSpec {
            key: SeriesKey {
                target: target.into(),
                metric: UP.into(),
                labels,
            },
            unit: Unit::None,
            kind: Kind::Gauge,
            help: "1 if the source's last poll of the target succeeded, and otherwise 0.".into(),
            ttl: Duration::ZERO,
        }
    }

    fn add_labels(&self, key: &mut SeriesKey) {
        let spec = &self.spec;
        for (name, value) in &spec.definition.labels {
            key.labels.insert(name.clone(), value.clone());
        }
        // The target does not identify the polled host, so two checks would otherwise collide.
        if spec.describes_node && spec.has_host {
            let label = key.labels.entry("source".into());
            label.or_insert_with(|| spec.name.clone());
        }
    }

    /// Marks a target as reported.
    fn touch(&mut self, name: &str) -> Result<&mut Target, String> {
        if !self.targets.contains_key(name) {
            if self.targets.len() >= TARGETS_MAX {
                return Err(format!("more than {TARGETS_MAX} targets, at {name}"));
            }
            self.targets.insert(name.into(), Target::default());
        }
        let target = self.targets.get_mut(name).expect("inserted above");
        target.published = None;
        Ok(target)
    }
}

impl Entry {
    /// Returns the value of a gauge, or the rate of a counter.
    pub(crate) fn rate(&self) -> Option<f64> {
        match self.kind {
            Kind::Counter => self.increase,
            Kind::Gauge | Kind::Fact => Some(self.value),
        }
    }

    fn series_spec(&self, key: SeriesKey) -> SeriesSpec {
        SeriesSpec {
            key,
            unit: self.unit,
            kind: self.kind,
            help: match &*self.help {
                "" => "Reported by a source.".into(),
                _ => self.help.clone(),
            },
            ttl: Duration::ZERO,
        }
    }
}

/// Returns the start of another system's text, without control characters.
pub(crate) fn one_line(text: &str) -> String {
    let characters = text.trim().chars().take(TEXT_MAX);
    characters
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// Makes the names in `key` usable in selectors and expressions.
fn normalise(key: &mut SeriesKey) -> Result<(), String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let labels = &mut key.labels;
    let bytes: usize = labels.iter().map(|(k, v)| k.len() + v.len()).sum();
    if labels.len() > LABELS_MAX || bytes > LABEL_BYTES_MAX {
        return Err(format!(
            "the limit is {LABELS_MAX} labels with {LABEL_BYTES_MAX} bytes in total"
        ));
    }
    let is_valid = |(name, value): (&String, &String)| {
        name.chars().all(is_word) && !value.is_empty() && !value.contains(char::is_control)
    };
    if !labels.iter().all(is_valid) {
        let present = labels.iter().filter(|(_, value)| !value.is_empty());
        let clean = present.map(|(name, value)| {
            let name = name.replace(|c| !is_word(c), "_");
            (name, value.replace(char::is_control, " "))
        });
        *labels = clean.collect();
    }
    if labels
        .keys()
        .any(|name| !name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_'))
    {
        return Err("a label name must start with a letter".into());
    }

    if key.metric.len() > METRIC_BYTES_MAX {
        return Err(format!("a name is limited to {METRIC_BYTES_MAX} bytes"));
    }
    let is_segment = |segment: &str| !segment.is_empty() && segment.chars().all(is_word);
    if !key.metric.split('.').all(is_segment) {
        let segments = key.metric.split('.').filter(|segment| !segment.is_empty());
        let segments: Vec<_> = segments.map(|s| s.replace(|c| !is_word(c), "_")).collect();
        key.metric = segments.join(".");
    }
    if !key
        .metric
        .starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
    {
        return Err("a name must start with a letter".into());
    }
    Ok(())
}
