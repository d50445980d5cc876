//! Serves the targets. Each has the series of this host's node_exporter, with values of its own.

use crate::rig;
use anyhow::{Context, Result};
use axum::http::{HeaderMap, header};
use peermon_api::archive::{RawSeries, RecorderId};
use peermon_model::{Kind, Labels, Selector, SeriesKey, Timestamp, Unit};
use peermon_runtime::now;
use peermon_testbed::{find_program, http_body, stdout};
use std::borrow::Cow;
use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// The range that RFC 2544 reserves for benchmarks. Loopback targets would be placed differently.
const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const PORT: u16 = 9100;
/// The time between the two real scrapes that show which series change, and how fast.
const OBSERVATION: Duration = Duration::from_secs(5);

/// The values of all targets at any time.
pub(super) struct Site {
    page: Page,
    booted: Timestamp,
}

impl Site {
    /// How long the targets have been running when the benchmark starts.
    pub(super) const AGE: Duration = Duration::from_hours(24);

    /// Returns the series of `metric` on the first `targets`, with a sample at each of `times`.
    pub(super) fn past(
        &self,
        metric: &str,
        targets: usize,
        times: &[Timestamp],
    ) -> Result<Vec<RawSeries>> {
        let mut all = Vec::new();
        for line in self
            .page
            .lines
            .iter()
            .filter(|line| line.key.split('{').next() == Some(metric))
        {
            let mut labels = Labels::from([("job".into(), "site".into())]);
            for matcher in line.key.parse::<Selector>()?.matchers() {
                let value = matcher.required_value().context("not a label")?;
                labels.insert(matcher.label().into(), value.into());
            }
            for target in (0..targets).map(|index| address(index).to_string()) {
                let mut points = Vec::new();
                for &time in times {
                    points.push((time, line.value(self.progress(&target, time)).parse()?));
                }
                labels.insert("instance".into(), target);
                all.push(RawSeries {
                    key: SeriesKey::from_labels(labels.clone()),
                    unit: Unit::None,
                    kind: Kind::Gauge,
                    points,
                    recorder: RecorderId::default(),
                });
            }
        }
        Ok(all)
    }

    fn response(&self, target: &str) -> String {
        let (failed, celsius) = if is_faulty(target) { (1, 95) } else { (0, 45) };
        let page = self.page.render(self.progress(target, now()));
        format!(
            "{page}site_unit_failed{{unit=\"backup\"}} {failed}\nsite_sensor_celsius {celsius}\n"
        )
    }

    /// Returns how far the values of a target have moved by `time`, in observations. Each has its own speed.
    fn progress(&self, target: &str, time: Timestamp) -> f64 {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(target);
        let activity = 0.5 + hash as f64 / u64::MAX as f64;
        activity * time.since(self.booted).div_duration_f64(OBSERVATION)
    }
}

/// Returns true for about every tenth target, starting with the first.
pub(super) fn is_faulty(target: &str) -> bool {
    target.contains("1:")
}

pub(super) fn address(index: usize) -> SocketAddr {
    (
        Ipv4Addr::from_bits(NETWORK.to_bits() + 1 + index as u32),
        PORT,
    )
        .into()
}

/// Answers on every [`address`] until the process ends. The caller must be [`rig::isolated`].
pub(super) fn serve() -> Result<Arc<Site>> {
    let (_exporter, real) = rig::serve(&mut Command::new(rig::NODE_EXPORTER))?;
    let earlier = http_body(real, "/metrics")?;
    std::thread::sleep(OBSERVATION);
    let site = Arc::new(Site {
        page: Page::new(&earlier, &http_body(real, "/metrics")?)?,
        booted: now() - Site::AGE,
    });

    let route = format!("route add local {NETWORK}/16 dev lo");
    stdout(Command::new(find_program("ip")?).args(route.split(' ')))?;
    let served = Arc::clone(&site);
    let respond = move |headers: HeaderMap| {
        let target = headers
            .get(header::HOST)
            .and_then(|host| host.to_str().ok());
        let body = served.response(target.unwrap_or_default());
        std::future::ready(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], body))
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener =
        runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)))?;
    let webhook = axum::routing::post(|_: String| std::future::ready(()));
    let router = axum::Router::new()
        .route("/alerts", webhook)
        .fallback(respond);
    std::thread::spawn(move || runtime.block_on(async { axum::serve(listener, router).await }));
    Ok(site)
}

/// A response.
#[derive(Default)]
struct Page {
    lines: Vec<Line>,
}

struct Line {
    /// The text before the last space, which for a sample is the name and the labels.
    key: String,
    last_word: String,
    changing: Option<Changing>,
}

struct Changing {
    phase: f64,
    start: f64,
    /// The size of the change during the observation.
    change: f64,
    decimals: usize,
    is_gauge: bool,
}

impl Page {
    fn new(earlier: &str, later: &str) -> Result<Page> {
        let earlier: HashMap<_, _> = earlier
            .lines()
            .filter_map(|line| line.rsplit_once(' '))
            .collect();
        let mut page = Page::default();
        let mut is_gauge = false;
        for line in later.lines() {
            let (key, value) = line.rsplit_once(' ').context("a line has no value")?;
            if key.starts_with("# TYPE") {
                is_gauge = value == "gauge";
            }
            let mut changing = None;
            if let Some(old) = earlier.get(key).filter(|old| **old != value) {
                let start: f64 = value.parse()?;
                changing = Some(Changing {
                    phase: page
                        .lines
                        .iter()
                        .filter(|line| line.changing.is_some())
                        .count() as f64,
                    start,
                    change: (start - old.parse::<f64>()?).abs(),
                    decimals: start.to_string().split('.').nth(1).map_or(0, str::len),
                    is_gauge,
                });
            }
            page.lines.push(Line {
                key: key.into(),
                last_word: value.into(),
                changing,
            });
        }
        Ok(page)
    }

    /// Returns the response after `time` observations.
    fn render(&self, time: f64) -> String {
        let mut text = String::new();
        for line in &self.lines {
            text.extend([&line.key, " ", &line.value(time), "\n"]);
        }
        text
    }
}

impl Line {
    /// Gauges oscillate, and counters rise unevenly.
    fn value(&self, time: f64) -> Cow<'_, str> {
        let Some(one) = &self.changing else {
            return Cow::Borrowed(&self.last_word);
        };
        let trend = if one.is_gauge { 0.0 } else { time };
        let value = one.start + one.change * (trend + 1.0 + (time + one.phase).sin());
        format!("{value:.*}", one.decimals).into()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_values_that_changed_go_on_changing() {
        let text = |value| format!("# TYPE a counter\na{{b=\"c d\"}} {value}\na 1e+06\n");
        let page = super::Page::new(&text("1.5"), &text("2.5")).unwrap();
        assert_eq!(page.render(0.0), text("3.5"));
        assert_eq!(page.render(100.0), text("103.0"));
    }
}
