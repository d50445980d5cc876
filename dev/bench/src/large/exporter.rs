//! A Prometheus exporter on loopback with any number of series.

use super::background::Background;
use anyhow::Result;
use peermon_sim::Rng;
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Metric names. Half of them are counters.
const METRICS: usize = 100;
/// One series in this many changes between scrapes.
const CHANGING_EVERY: usize = 3;
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until it is dropped.
pub(super) struct Exporter {
    pub(super) address: SocketAddr,
    _thread: Background,
}

impl Exporter {
    pub(super) fn start(series: usize) -> Result<Exporter> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let started = Instant::now();
        let serve = move || {
            while let Ok((stream, _)) = listener.accept() {
                // A failed scrape shows in the scraper's own count of series.
                respond(&stream, &page(series, started.elapsed().as_secs())).ok();
            }
            Ok(())
        };
        Ok(Exporter {
            address,
            _thread: Background::repeat(ACCEPT_PAUSE, serve),
        })
    }
}

/// Returns the name of the metric with this number.
pub(super) fn metric(number: usize) -> String {
    let suffix = if is_counter(number) { "total" } else { "bytes" };
    format!("app_metric{number}_{suffix}")
}

fn is_counter(number: usize) -> bool {
    number % 2 == 1
}

fn respond(mut stream: &TcpStream, body: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    for line in BufReader::new(stream).lines() {
        if line?.is_empty() {
            break;
        }
    }
    let head = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    stream.write_all(body.as_bytes())
}

/// Returns the samples at `second`. Each series has four labels.
fn page(series: usize, second: u64) -> String {
    let mut rng = Rng::new(second);
    let mut text = String::new();
    for number in 0..METRICS {
        let name = metric(number);
        let kind = if is_counter(number) {
            "counter"
        } else {
            "gauge"
        };
        writeln!(
            text,
            "# HELP {name} A generated metric.\n# TYPE {name} {kind}"
        )
        .ok();

        for index in 0..(number..series).step_by(METRICS).len() {
            let mut value = 1000 * index as u64;
            if index % CHANGING_EVERY == 0 {
                value += 100 * second + rng.below(100) as u64;
            }
            let service = index % 25;
            let route = index / 25;
            writeln!(
                text,
                "{name}{{service=\"service{service}\",route=\"/v1/things/{route}\",\
                 method=\"GET\",status=\"200\"}} {value}"
            )
            .ok();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn page_has_the_requested_number_of_distinct_series() {
        let page = super::page(1234, 5);
        let samples = page.lines().filter(|line| !line.starts_with('#'));
        let keys: BTreeSet<_> = samples.map(|line| line.split(' ').next()).collect();
        assert_eq!(keys.len(), 1234);
    }
}
