//! Feeds samples to a WebAssembly module.

use crate::engine::Engine;
use crate::manifest::MetricDefinition;
use crate::output::{OutputSpec, Outputs, PREFIX};
use crate::sandbox::{Fault, Output, Sandbox};
use peermon_model::{Instant, Point, Selector, Series, SeriesId, Timestamp, TokenBucket};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Input series per module. This is part of the ABI, so that modules can use static arrays.
const INPUT_SERIES_MAX: usize = 1024;
/// About 5% of a CPU. Samples are dropped while a module has used more.
const FUEL_PER_SECOND: f64 = 20e6;
/// The fuel charged for each output, which limits a module to 40,000 samples a second.
const OUTPUT_FUEL: u64 = 500;
/// Series that do not match are forgotten after this many ticks, or when there are this many.
const FORGET_TICKS: u64 = 60;
const KNOWN_SERIES_MAX: usize = 400_000;

pub(crate) struct Handler {
    sandbox: Sandbox,
    metrics: Vec<MetricDefinition>,
    inputs: Vec<Selector>,
    /// The input series, by the number that the module knows them by.
    slots: Vec<Option<Arc<Series>>>,
    /// The slot of each series seen, or `None` if it does not match.
    known: HashMap<SeriesId, Option<u32>>,
    fuel: TokenBucket,
    ticks: u64,
}

impl Handler {
    pub(crate) fn new(
        file: &[u8],
        metrics: Vec<MetricDefinition>,
        inputs: Vec<Selector>,
        params: Vec<f64>,
        outputs: &Outputs,
        now: Instant,
    ) -> Result<Handler, String> {
        let mut sandbox = outputs.sandbox(file).map_err(|fault| fault.to_string())?;
        sandbox.set_params(params);
        Ok(Handler {
            sandbox,
            metrics,
            inputs,
            slots: vec![None; INPUT_SERIES_MAX],
            known: HashMap::new(),
            fuel: TokenBucket::new(FUEL_PER_SECOND, FUEL_PER_SECOND, now),
            ticks: 0,
        })
    }

    /// Returns the slot of a series, assigning one if it is new and matches.
    fn slot(
        &mut self,
        point: &Point,
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<Option<u32>, String> {
        let series = &point.series;
        if let Some(slot) = self.known.get(&series.id) {
            return Ok(*slot);
        }

        // Modules do not read each other's metrics, so they cannot form a loop.
        let input = self.inputs.iter().position(|s| s.matches(&series.key));
        let Some(input) = input.filter(|_| !series.key.metric.starts_with(PREFIX)) else {
            self.known.insert(series.id, None);
            return Ok(None);
        };
        let free = self.slots.iter().position(Option::is_none);
        let Some(slot) = free.filter(|_| self.has_fuel()) else {
            outputs.usage.dropped += 1;
            return Ok(None);
        };

        self.slots[slot] = Some(Arc::clone(series));
        self.known.insert(series.id, Some(slot as u32));
        let result = self.sandbox.on_series(slot as u32, Some(input as u16));
        self.finish_call(result, point.time, now, outputs)?;
        Ok(Some(slot as u32))
    }

    /// Tells the module that the series in a slot has ended, and ends the outputs for it.
    fn release(
        &mut self,
        slot: u32,
        time: Timestamp,
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String> {
        let result = self.sandbox.on_series(slot, None);
        self.finish_call(result, time, now, outputs)?;
        if let Some(series) = self.slots[slot as usize].take() {
            self.known.remove(&series.id);
            // The call may have emitted a last sample at `time`.
            outputs.end(series.id.0, time + Duration::from_millis(1));
        }
        Ok(())
    }

    fn has_fuel(&self) -> bool {
        self.fuel.tokens() > 0.0
    }

    /// Publishes what a call emitted, and charges for it.
    fn finish_call(
        &mut self,
        result: Result<(), Fault>,
        time: Timestamp,
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String> {
        result.map_err(|fault| fault.to_string())?;

        let mut fuel = self.sandbox.take_fuel_used();
        for output in self.sandbox.outputs() {
            fuel += OUTPUT_FUEL;
            match output {
                Output::Sample {
                    metric,
                    series,
                    value,
                } => {
                    let input = find_input(&self.slots, series)?;
                    let definition = self.metrics.get(metric as usize).ok_or_else(|| {
                        format!("the module emitted metric {metric}, which is not in its manifest")
                    })?;
                    let id = (metric as usize, input.map_or(u64::MAX, |input| input.id.0));
                    outputs.sample(id, time, value, || define(definition, input));
                }
                Output::Event {
                    series,
                    message,
                    value,
                } => {
                    let about = find_input(&self.slots, series)?.map(|input| &input.key);
                    outputs.event(about, &message, value, time, now);
                }
            }
        }
        self.fuel.charge(fuel as f64, FUEL_PER_SECOND);
        Ok(())
    }
}

impl Engine for Handler {
    fn set_params(&mut self, params: Vec<f64>) -> Result<(), String> {
        self.sandbox.set_params(params);
        Ok(())
    }

    fn handle_samples(
        &mut self,
        points: &[Point],
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String> {
        self.fuel.refill(now);
        for point in points {
            if point.is_end() {
                // Without fuel, a later tick releases the slot.
                if let Some(&Some(slot)) = self.known.get(&point.series.id)
                    && self.has_fuel()
                {
                    self.release(slot, point.time, now, outputs)?;
                }
                continue;
            }

            let Some(slot) = self.slot(point, now, outputs)? else {
                continue;
            };
            // One value that is not finite would spoil a module's sums and means for good.
            if !self.has_fuel() || !point.value.is_finite() {
                outputs.usage.dropped += 1;
                continue;
            }
            outputs.usage.samples_in += 1;
            let time = point.time.as_seconds();
            let result = self.sandbox.on_sample(slot, time, point.value);
            self.finish_call(result, point.time, now, outputs)?;
        }
        Ok(())
    }

    fn handle_tick(
        &mut self,
        time: Timestamp,
        now: Instant,
        outputs: &mut Outputs,
    ) -> Result<(), String> {
        self.fuel.refill(now);
        self.ticks += 1;
        if self.ticks.is_multiple_of(FORGET_TICKS) || self.known.len() > KNOWN_SERIES_MAX {
            self.known.retain(|_, slot| slot.is_some());
        }

        for slot in 0..INPUT_SERIES_MAX {
            if let Some(id) = self.slots[slot].as_ref().map(|series| series.id)
                && !outputs.bus.contains(id)
                && self.has_fuel()
            {
                self.release(slot as u32, time, now, outputs)?;
            }
        }

        let result = self.sandbox.on_tick(time.as_seconds());
        self.finish_call(result, time, now, outputs)
    }
}

fn find_input(slots: &[Option<Arc<Series>>], slot: Option<u32>) -> Result<Option<&Series>, String> {
    let find = |slot: u32| {
        let series = slots.get(slot as usize).and_then(Option::as_deref);
        series.ok_or_else(|| format!("the module referred to series {slot}, which is not in use"))
    };
    slot.map(find).transpose()
}

fn define(metric: &MetricDefinition, input: Option<&Series>) -> OutputSpec {
    let mut spec = OutputSpec::new(metric);
    if let Some(Series { key, unit, .. }) = input {
        spec.input = Some(key.clone());
        spec.unit = metric.unit.unwrap_or(*unit);
    }
    spec
}
