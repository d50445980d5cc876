//! Serves the targets. Each has the series of this host's node_exporter, with values of its own.

use crate::rig;
use anyhow::{Context, Result};
use axum::http::{HeaderMap, header};
use peermon_testbed::{find_program, http_body, stdout};
use std::collections::HashMap;
use std::fmt::Write;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The range that RFC 2544 reserves for benchmarks. Loopback targets would be placed differently.
const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
const PORT: u16 = 9100;
/// The time between the two real scrapes that show which series change, and how fast.
const OBSERVATION: Duration = Duration::from_secs(5);

pub(super) fn address(index: usize) -> SocketAddr {
    (
        Ipv4Addr::from_bits(NETWORK.to_bits() + 1 + index as u32),
        PORT,
    )
        .into()
}

/// Answers on every [`address`] until the process ends. The caller must be [`rig::isolated`].
pub(super) fn serve() -> Result<()> {
    let (_exporter, real) = rig::serve(&mut Command::new(rig::NODE_EXPORTER))?;
    let earlier = http_body(real, "/metrics")?;
    std::thread::sleep(OBSERVATION);
    let page = Arc::new(Page::new(&earlier, &http_body(real, "/metrics")?)?);

    let route = format!("route add local {NETWORK}/16 dev lo");
    stdout(Command::new(find_program("ip")?).args(route.split(' ')))?;
    let started = Instant::now();
    let respond = move |headers: HeaderMap| {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(headers.get(header::HOST));
        let activity = 0.5 + hash as f64 / u64::MAX as f64;
        let body = page.render(activity * started.elapsed().div_duration_f64(OBSERVATION));
        std::future::ready(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], body))
    };

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener =
        runtime.block_on(tokio::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)))?;
    let router = axum::Router::new().fallback(respond);
    std::thread::spawn(move || runtime.block_on(async { axum::serve(listener, router).await }));
    Ok(())
}

/// A response, divided at the values that change.
#[derive(Default)]
struct Page {
    values: Vec<Changing>,
    rest: String,
}

struct Changing {
    text_before: String,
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
            write!(page.rest, "{key} ")?;
            match earlier.get(key).filter(|old| **old != value) {
                None => page.rest += value,
                Some(old) => {
                    let start: f64 = value.parse()?;
                    page.values.push(Changing {
                        text_before: std::mem::take(&mut page.rest),
                        start,
                        change: (start - old.parse::<f64>()?).abs(),
                        decimals: start.to_string().split('.').nth(1).map_or(0, str::len),
                        is_gauge,
                    });
                }
            }
            page.rest.push('\n');
        }
        Ok(page)
    }

    /// Returns the response after `time` observations. Gauges oscillate, and counters rise unevenly.
    fn render(&self, time: f64) -> String {
        let mut text = String::new();
        for (index, one) in self.values.iter().enumerate() {
            let trend = if one.is_gauge { 0.0 } else { time };
            let value = one.start + one.change * (trend + 1.0 + (time + index as f64).sin());
            write!(text, "{}{value:.*}", one.text_before, one.decimals).ok();
        }
        text + &self.rest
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
