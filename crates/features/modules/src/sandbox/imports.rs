//! The functions that a module can import.

use crate::sandbox::limiter::Limiter;
use crate::sandbox::{CALL_EVENTS_MAX, CALL_SAMPLES_MAX, MESSAGE_BYTES_MAX, Output};
use wasmi::{Caller, Engine, Error, Extern, Linker};

pub(super) const MODULE: &str = "peermon";
pub(super) const NAMES: [&str; 3] = ["param", "emit", "event"];

/// The host's state for one module.
pub(super) struct Guest {
    pub(super) limits: Limiter,
    pub(super) params: Vec<f64>,
    pub(super) outputs: Vec<Output>,
    call_samples: usize,
    call_events: usize,
}

impl Guest {
    pub(super) fn new(limits: Limiter) -> Guest {
        Guest {
            limits,
            params: Vec::new(),
            outputs: Vec::new(),
            call_samples: 0,
            call_events: 0,
        }
    }

    pub(super) fn begin_call(&mut self) {
        self.call_samples = 0;
        self.call_events = 0;
    }
}

pub(super) fn linker(engine: &Engine) -> Linker<Guest> {
    let mut linker = Linker::new(engine);
    linker
        .func_wrap(MODULE, "param", param)
        .and_then(|linker| linker.func_wrap(MODULE, "emit", emit))
        .and_then(|linker| linker.func_wrap(MODULE, "event", event))
        .expect("the names are distinct");
    linker
}

#[allow(clippy::needless_pass_by_value, reason = "wasmi sets the signature")]
fn param(caller: Caller<'_, Guest>, index: u32) -> Result<f64, Error> {
    let value = caller.data().params.get(index as usize).copied();
    value.ok_or_else(|| Error::new(format!("the manifest has no parameter {index}")))
}

fn emit(mut caller: Caller<'_, Guest>, metric: u32, series: i32, value: f64) -> Result<(), Error> {
    let guest = caller.data_mut();
    count(&mut guest.call_samples, CALL_SAMPLES_MAX, "samples")?;
    guest.outputs.push(Output::Sample {
        metric,
        series: series.try_into().ok(),
        value,
    });
    Ok(())
}

fn event(
    mut caller: Caller<'_, Guest>,
    series: i32,
    address: u32,
    length: u32,
    value: f64,
) -> Result<(), Error> {
    let length = (length as usize).min(MESSAGE_BYTES_MAX);
    let memory = caller.get_export("memory").and_then(Extern::into_memory);
    let message = memory
        .and_then(|memory| memory.data(&caller).get(address as usize..)?.get(..length))
        .map(|bytes| crate::sandbox::one_line(&String::from_utf8_lossy(bytes)))
        .ok_or_else(|| Error::new("the message of an event is outside the module's memory"))?;

    let guest = caller.data_mut();
    count(&mut guest.call_events, CALL_EVENTS_MAX, "events")?;
    guest.outputs.push(Output::Event {
        series: series.try_into().ok(),
        message,
        value,
    });
    Ok(())
}

fn count(used: &mut usize, limit: usize, what: &str) -> Result<(), Error> {
    *used += 1;
    if *used > limit {
        return Err(Error::new(format!(
            "it emitted more than {limit} {what} in one call"
        )));
    }
    Ok(())
}
