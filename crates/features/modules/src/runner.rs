//! Runs one module of either kind, with time supplied by the caller.

use crate::api::ModuleKind;
use crate::engine::Engine;
use crate::manifest::{Manifest, Params};
use crate::output::Outputs;
use peermon_model::{Instant, Point, Selector, Timestamp};

/// A loaded module. All methods block.
pub(crate) struct Runner {
    pub(crate) outputs: Outputs,
    kind: ModuleKind,
    manifest: Manifest,
    engine: Box<dyn Engine>,
}

impl Runner {
    /// Loads a file whose kind and manifest came from [`Manifest::from_file`].
    pub(crate) fn start(
        file: &[u8],
        (kind, manifest): (ModuleKind, Manifest),
        inputs: Vec<Selector>,
        params: &Params,
        outputs: Outputs,
        now: Instant,
    ) -> Result<Runner, String> {
        let metrics = manifest.metrics.clone();
        let params = values(kind, &manifest, params)?;
        let engine: Box<dyn Engine> = match kind {
            ModuleKind::Wasm => {
                let handler =
                    crate::wasm::Handler::new(file, metrics, inputs, params, &outputs, now)?;
                Box::new(handler)
            }
            #[cfg(feature = "ebpf")]
            ModuleKind::Ebpf => Box::new(crate::ebpf::Tracer::new(file, metrics, params)?),
            #[cfg(not(feature = "ebpf"))]
            ModuleKind::Ebpf => return Err(crate::manifest::NO_EBPF.into()),
        };
        Ok(Runner {
            outputs,
            kind,
            manifest,
            engine,
        })
    }

    pub(crate) fn set_params(&mut self, params: &Params) -> Result<(), String> {
        self.engine
            .set_params(values(self.kind, &self.manifest, params)?)
    }

    pub(crate) fn handle_samples(&mut self, points: &[Point], now: Instant) -> Result<(), String> {
        self.engine.handle_samples(points, now, &mut self.outputs)
    }

    pub(crate) fn handle_tick(&mut self, time: Timestamp, now: Instant) -> Result<(), String> {
        self.outputs.handle_tick()?;
        self.engine.handle_tick(time, now, &mut self.outputs)
    }
}

fn values(kind: ModuleKind, manifest: &Manifest, params: &Params) -> Result<Vec<f64>, String> {
    let params = manifest.resolve_params(kind, params)?;
    Ok(manifest.params.iter().map(|p| params[&p.name]).collect())
}
