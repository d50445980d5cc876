//! WebAssembly modules: their code, their manifests, and the arguments of their calls to the host.

use crate::{Target, samples};
use peermon_api::channels::WatchSample;
use peermon_modules::Trial;
use std::collections::BTreeMap;

pub(crate) const WASM: Target = Target {
    name: "wasm-module",
    run: |input| {
        // An eBPF object would be loaded into the kernel.
        input.starts_with(b"\0asm").then_some(())?;
        let mut trial = Trial::start("fuzz", input, &["cpu.busy".into()], &BTreeMap::new()).ok()?;
        // Enough rounds for the examples to emit samples and events.
        for (round, value) in (0..).step_by(30).zip([0.0, 0.0, 0.0, 0.0, 0.0, 9.0]) {
            let series = &samples::points(round)[0].series;
            let sample = WatchSample {
                node: series.key.target.clone(),
                metric: series.key.metric.clone(),
                labels: series.key.labels.to_map(),
                time: samples::time(round),
                value,
                unit: series.unit,
            };
            let point = trial.point(sample).ok()?;
            trial.advance(point.time).ok()?;
            trial.feed(&[point]).ok()?;
        }
        Some(())
    },
    seeds: || {
        vec![
            include_bytes!("../../../examples/modules/anomaly.wasm").into(),
            include_bytes!("../../../examples/modules/stall.wasm").into(),
        ]
    },
};
