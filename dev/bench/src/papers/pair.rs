//! Two daemons on loopback, of which one subscribes to the metrics of the other.

use anyhow::{Result, bail};
use peermon_api::channels::{Push, PushSample, Watch};
use peermon_api::{ConnectionExt, Next, Subscription};
use peermon_client::Client;
use peermon_testbed::{Daemon, DaemonSpec, TestDir};
use std::path::Path;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Pair {
    pub(super) source: Daemon,
    pub(super) subscriber: Daemon,
    pub(super) directory: TestDir,
}

impl Pair {
    /// Starts the daemons with the default settings, and waits until they know each other.
    pub(super) fn start(peermon: &Path) -> Result<Pair> {
        let directory = TestDir::new()?;
        let source = Daemon::start(peermon, None, &directory, DaemonSpec::loopback("source")?)?;
        let spec = DaemonSpec::loopback("subscriber")?.joining([&source]);
        let subscriber = Daemon::start(peermon, None, &directory, spec)?;
        subscriber.sees("source subscriber")?;
        Ok(Pair {
            source,
            subscriber,
            directory,
        })
    }

    /// Subscribes to series of the source, through the other daemon.
    pub(super) fn watch(
        &self,
        selectors: &[&str],
        interval: Option<Duration>,
    ) -> Result<Subscription<Watch>> {
        Ok(self.subscriber.client().subscribe(&Watch {
            selector: selectors.iter().map(ToString::to_string).collect(),
            nodes: Some("source".into()),
            interval: interval.map(|interval| interval.as_secs_f64()),
            ..Watch::default()
        })?)
    }
}

/// Pushes values to the source of a [`Pair`], and reads them from its subscriber.
pub(super) struct Updater {
    source: Client,
    stream: Subscription<Watch>,
}

impl Updater {
    pub(super) fn new(pair: &Pair) -> Result<Updater> {
        let source = pair.source.client();
        source.call(&update(1))?;
        let mut stream = pair.watch(&["bench.*"], None)?;
        receive(&mut stream, 1)?;
        Ok(Updater { source, stream })
    }

    /// Returns the seconds from the start of a push until all its values have been read.
    pub(super) fn time(&mut self, update: &Push) -> Result<f64> {
        let started = Instant::now();
        self.source.call(update)?;
        receive(&mut self.stream, update.samples.len())?;
        Ok(started.elapsed().as_secs_f64())
    }
}

/// Returns a push with one value for each of `count` series.
pub(super) fn update(count: usize) -> Push {
    let sample = |index: usize| PushSample {
        metric: format!("bench.s{index}"),
        value: index as f64 / 8.0,
        ..PushSample::default()
    };
    Push {
        samples: (0..count).map(sample).collect(),
        ttl: None,
    }
}

/// Reads at least `count` samples.
fn receive(stream: &mut Subscription<Watch>, count: usize) -> Result<()> {
    let mut received = 0;
    while received < count {
        match stream.next_timeout(TIMEOUT)? {
            Next::Item(update) => received += update.samples.len(),
            Next::Timeout | Next::Closed => bail!("received {received} of {count} samples"),
        }
    }
    Ok(())
}
