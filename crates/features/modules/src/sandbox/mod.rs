//! The sandbox for WebAssembly modules. `docs/guides/modules.md` describes the ABI.
//!
//! A module can compute, read its parameters and return [`Output`]s. It has no access to files, the
//! network, clocks or randomness. Calls block until the module returns or runs out of fuel.

mod imports;
mod limiter;

use imports::Guest;
use peermon_model::Principal;
use peermon_model::memory::Ledger;
use wasmi::{
    CompilationMode, Config, EnforcedLimits, Engine, ExternType, Instance, Module, Store, TrapCode,
    TypedFunc, WasmParams,
};

/// The fuel for one call. One unit is about one instruction, so this is a few milliseconds.
pub(crate) const CALL_FUEL_MAX: u64 = 1_000_000;
/// The size of a module's memory.
pub(crate) const MEMORY_BYTES_MAX: usize = 8 << 20;
/// Samples that one call may emit: one for each series that a module can have.
pub(crate) const CALL_SAMPLES_MAX: usize = 4096;
/// Events that one call may emit. A module that needs more should summarise them.
pub(crate) const CALL_EVENTS_MAX: usize = 64;
/// The length of an event's message, which is shown on one line.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256;

/// Bounds the search for the end of the manifest.
const MANIFEST_BYTES_MAX: usize = 16 << 10;
const PAGE_BYTES: u64 = 64 << 10;

/// The reason why a module cannot be loaded or cannot continue.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// The file is not valid WebAssembly, or its imports and exports do not match the ABI.
    #[error("invalid module: {0}; see docs/guides/modules.md")]
    Invalid(String),
    /// A call did not return in time.
    #[error("{0} ran out of fuel after about {CALL_FUEL_MAX} instructions; check for a loop")]
    OutOfFuel(&'static str),
    /// The module asked for too much memory, or for too large a table.
    #[error("the module exceeded the memory limit of {} MiB, or the limit for all modules in `peermon status`", MEMORY_BYTES_MAX >> 20)]
    OutOfMemory,
    /// A call trapped, or misused an imported function.
    #[error("{0} trapped: {1}")]
    Trap(&'static str, String),
}

/// Something that a module emitted. The indices are not checked.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Output {
    /// A sample.
    Sample {
        /// The position of the metric in the manifest.
        metric: u32,
        /// The input series whose labels it takes.
        series: Option<u32>,
        /// The value, which may be infinite or NaN.
        value: f64,
    },
    /// An event.
    Event {
        /// The input series that it concerns.
        series: Option<u32>,
        /// The text, without control characters.
        message: String,
        /// A number that describes it, or NaN.
        value: f64,
    },
}

/// A running instance of a module. It should be dropped after a [`Fault`].
pub(crate) struct Sandbox {
    store: Store<Guest>,
    manifest: String,
    on_sample: TypedFunc<(u32, f64, f64), ()>,
    on_series: Option<TypedFunc<(u32, i32), ()>>,
    on_tick: Option<TypedFunc<f64, ()>>,
    fuel_used: u64,
}

impl Sandbox {
    /// Validates and instantiates a module, and asks it for its manifest. Its memory is charged
    /// to `owner`.
    ///
    /// # Errors
    ///
    /// Fails if the module is invalid, or if its start function or `manifest` fails.
    pub(crate) fn new(bytes: &[u8], ledger: &Ledger, owner: Principal) -> Result<Sandbox, Fault> {
        let mut config = Config::default();
        config
            .consume_fuel(true)
            .ignore_custom_sections(true)
            .enforced_limits(EnforcedLimits::strict())
            // Otherwise the first call of each function would pay for its translation.
            .compilation_mode(CompilationMode::Eager);
        let engine = Engine::new(&config);
        // wasmi 2.0.6 validates while it translates, and panics on some invalid code, such as
        // instructions after the end of a function.
        Module::validate(&engine, bytes).map_err(|error| invalid(&error))?;
        let module = Module::new(&engine, bytes).map_err(|error| invalid(&error))?;
        check_interface(&module)?;

        let mut store = Store::new(&engine, Guest::new(limiter::Limiter::new(ledger, owner)));
        store.limiter(|guest| &mut guest.limits);
        refuel(&mut store);
        let instance = imports::linker(&engine)
            .instantiate_and_start(&mut store, &module)
            .map_err(|error| fault("instantiation", &error))?;
        let manifest = read_manifest(&mut store, instance)?;
        store.data_mut().outputs.clear();

        Ok(Sandbox {
            on_sample: handler(&store, instance, "on_sample", "(i32, f64, f64)")?
                .ok_or_else(|| invalid(&"it does not export on_sample"))?,
            on_series: handler(&store, instance, "on_series", "(i32, i32)")?,
            on_tick: handler(&store, instance, "on_tick", "(f64)")?,
            store,
            manifest,
            fuel_used: 0,
        })
    }

    /// Returns the module's description of itself.
    pub(crate) fn manifest(&self) -> &str {
        &self.manifest
    }

    /// Sets the values that the module's `param` calls return.
    pub(crate) fn set_params(&mut self, params: Vec<f64>) {
        self.store.data_mut().params = params;
    }

    /// Announces that `series` now stands for a series that matches the selector at position
    /// `input`, or, with `None`, that it has ended.
    pub(crate) fn on_series(&mut self, series: u32, input: Option<u16>) -> Result<(), Fault> {
        let input = input.map_or(-1, i32::from);
        self.on_series
            .map_or(Ok(()), |f| self.call("on_series", f, (series, input)))
    }

    /// Delivers a sample that was measured at `time`, in Unix seconds.
    pub(crate) fn on_sample(&mut self, series: u32, time: f64, value: f64) -> Result<(), Fault> {
        self.call("on_sample", self.on_sample, (series, time, value))
    }

    /// Delivers the current time in Unix seconds.
    pub(crate) fn on_tick(&mut self, time: f64) -> Result<(), Fault> {
        self.on_tick
            .map_or(Ok(()), |f| self.call("on_tick", f, time))
    }

    /// Removes and returns what the module has emitted. Call this after every handler.
    pub(crate) fn outputs(&mut self) -> impl Iterator<Item = Output> {
        self.store.data_mut().outputs.drain(..)
    }

    /// Returns the fuel that handlers have used since the last call of this method.
    pub(crate) fn take_fuel_used(&mut self) -> u64 {
        std::mem::take(&mut self.fuel_used)
    }

    fn call<P: WasmParams>(
        &mut self,
        name: &'static str,
        function: TypedFunc<P, ()>,
        params: P,
    ) -> Result<(), Fault> {
        refuel(&mut self.store);
        let result = function.call(&mut self.store, params);
        self.fuel_used += CALL_FUEL_MAX - self.store.get_fuel().unwrap_or(0);
        result.map_err(|error| fault(name, &error))
    }
}

impl std::fmt::Debug for Sandbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sandbox").finish_non_exhaustive()
    }
}

/// Finds the mistakes for which the interpreter's own messages are unclear.
fn check_interface(module: &Module) -> Result<(), Fault> {
    for import in module.imports() {
        if import.module() != imports::MODULE || !imports::NAMES.contains(&import.name()) {
            return Err(invalid(&format!(
                "it imports {}.{}, but only {} from \"{}\" are available",
                import.module(),
                import.name(),
                imports::NAMES.join(", "),
                imports::MODULE
            )));
        }
    }

    match module.get_export("memory") {
        Some(ExternType::Memory(ty)) if ty.minimum() > MEMORY_BYTES_MAX as u64 / PAGE_BYTES => {
            Err(Fault::OutOfMemory)
        }
        Some(ExternType::Memory(_)) => Ok(()),
        _ => Err(invalid(&"it does not export memory")),
    }
}

fn read_manifest(store: &mut Store<Guest>, instance: Instance) -> Result<String, Fault> {
    let address = instance
        .get_typed_func::<(), u32>(&*store, "manifest")
        .map_err(|_| invalid(&"it does not export manifest() -> i32"))?
        .call(&mut *store, ())
        .map_err(|error| fault("manifest", &error))?;

    let memory = instance.get_memory(&*store, "memory");
    memory
        .and_then(|memory| memory.data(&*store).get(address as usize..))
        .map(|rest| &rest[..rest.len().min(MANIFEST_BYTES_MAX)])
        .and_then(|bytes| std::ffi::CStr::from_bytes_until_nul(bytes).ok())
        .map(|text| text.to_string_lossy().into_owned())
        .ok_or_else(|| {
            invalid(&format!(
                "manifest() must return a NUL-terminated string of under {MANIFEST_BYTES_MAX} bytes"
            ))
        })
}

fn handler<P: WasmParams>(
    store: &Store<Guest>,
    instance: Instance,
    name: &str,
    signature: &str,
) -> Result<Option<TypedFunc<P, ()>>, Fault> {
    instance
        .get_export(store, name)
        .map(|_| instance.get_typed_func(store, name))
        .transpose()
        .map_err(|_| invalid(&format!("{name} must take {signature} and return nothing")))
}

fn refuel(store: &mut Store<Guest>) {
    store.data_mut().begin_call();
    store
        .set_fuel(CALL_FUEL_MAX)
        .expect("fuel metering is enabled");
}

fn fault(function: &'static str, error: &wasmi::Error) -> Fault {
    match error.as_trap_code() {
        Some(TrapCode::OutOfFuel) => Fault::OutOfFuel(function),
        Some(TrapCode::GrowthOperationLimited) => Fault::OutOfMemory,
        _ => Fault::Trap(function, one_line(&error.to_string())),
    }
}

fn invalid(problem: &dyn std::fmt::Display) -> Fault {
    Fault::Invalid(one_line(&problem.to_string()))
}

/// Makes text that a module controls fit for a log line.
fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_control() || c.is_whitespace());
    let line = Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ");
    line.chars().take(MESSAGE_BYTES_MAX).collect()
}
