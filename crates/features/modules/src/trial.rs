//! Runs a module outside the daemon, for `peermon module test`.

use crate::api::{ModuleKind, ModuleUsage};
use crate::manifest::{Manifest, check_name};
use crate::output::{Emitted, Outputs};
use crate::runner::Runner;
use peermon_api::channels::WatchSample;
use peermon_model::Principal;
use peermon_model::{Instant, Kind, Point, Selector, SeriesKey, Timestamp, names};
use peermon_runtime::{Bus, SeriesSpec};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A module with a sample bus of its own and the same limits as in the daemon. Time advances only
/// with the caller's timestamps.
///
/// Each error is the reason for which the daemon would refuse or disable the module.
pub struct Trial {
    /// The type of code.
    pub kind: ModuleKind,
    /// The module's manifest.
    pub manifest: Manifest,
    /// The samples that it reads.
    pub inputs: Vec<Selector>,
    runner: Runner,
    now: Instant,
    last_tick: Option<Timestamp>,
}

impl Trial {
    /// Loads a module. Without `inputs`, it reads those in its manifest.
    pub fn start(
        name: &str,
        file: &[u8],
        inputs: &[String],
        params: &BTreeMap<String, f64>,
    ) -> Result<Trial, String> {
        check_name(name)?;
        let (kind, manifest) = Manifest::from_file(file)?;
        let inputs = manifest.resolve_inputs(kind, inputs)?;

        let now = Instant::ZERO;
        let outputs = Outputs::new(Arc::default(), name, "local".into(), now);
        let module = (kind, manifest.clone());
        Ok(Trial {
            runner: Runner::start(file, module, inputs.clone(), params, outputs, now)?,
            kind,
            manifest,
            inputs,
            now,
            last_tick: None,
        })
    }

    /// Registers the series of a sample and returns the sample as a point. A vital or fact may
    /// have its short name.
    pub fn point(&self, sample: WatchSample) -> Result<Point, String> {
        let producer = Principal::Source("input".into());
        let aliased = names::resolve_alias(&sample.metric);
        let spec = SeriesSpec {
            key: SeriesKey {
                target: sample.node,
                metric: aliased.map_or(sample.metric, |metric| metric.name.to_string()),
                labels: sample.labels.into(),
            },
            unit: sample.unit,
            kind: Kind::Gauge,
            has_own_time: false,
            help: "".into(),
            ttl: Duration::MAX,
        };
        let series = self.bus().register(&producer, spec);
        Ok(Point {
            series: series.map_err(|error| error.to_string())?,
            time: sample.time,
            value: sample.value,
        })
    }

    /// Runs the module's periodic work once, if `time` is at least a second after it last ran.
    pub fn advance(&mut self, time: Timestamp) -> Result<(), String> {
        let elapsed = time.since(*self.last_tick.get_or_insert(time));
        if elapsed < Duration::from_secs(1) {
            return Ok(());
        }
        self.last_tick = Some(time);
        // Longer gaps make no difference to any rate limit.
        self.now += elapsed.min(Duration::from_hours(1));
        self.runner.handle_tick(time, self.now)
    }

    /// Delivers the points that match the module's inputs.
    pub fn feed(&mut self, points: &[Point]) -> Result<(), String> {
        self.runner.handle_samples(points, self.now)
    }

    /// Removes and returns what the module has emitted, without the markers that end series.
    pub fn take_emitted(&mut self) -> Emitted {
        let mut emitted = self.runner.outputs.take();
        emitted.points.retain(|point| !point.is_end());
        emitted
    }

    /// Returns the module's totals, without CPU time.
    pub fn usage(&self) -> ModuleUsage {
        self.runner.outputs.usage
    }

    /// Returns the bus on which the input and output series are registered.
    pub fn bus(&self) -> &Bus {
        &self.runner.outputs.bus
    }
}
