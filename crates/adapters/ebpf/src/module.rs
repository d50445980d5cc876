//! Loads eBPF modules: tracing programs that are deployed at run time.
//! See `docs/guides/modules.md`.

use crate::capture::load_error;
use crate::error::{LoadError, error_chain};
use aya::maps::{Array, HashMap, Map, MapError, PerCpuArray, PerCpuHashMap, PerCpuValues};
use aya::programs::{Program, ProgramError};
use aya::{Btf, Ebpf, EbpfLoader};
use aya_obj::generated::bpf_map_type::{
    BPF_MAP_TYPE_ARRAY, BPF_MAP_TYPE_HASH, BPF_MAP_TYPE_LRU_HASH, BPF_MAP_TYPE_LRU_PERCPU_HASH,
    BPF_MAP_TYPE_PERCPU_ARRAY, BPF_MAP_TYPE_PERCPU_HASH,
};
use aya_obj::maps::PinningType;
use object::{Architecture, Object, ObjectSection, SectionKind};
use std::collections::BTreeMap;

/// The ELF section that holds the manifest.
const MANIFEST_SECTION: &str = "peermon";
/// The array from which programs read their parameters.
const PARAMS_MAP: &str = "params";
/// The prefixes of the sections that may hold programs.
const PROGRAM_SECTIONS: [&str; 3] = ["tp_btf/", "raw_tp/", "raw_tracepoint/"];
/// The size of a module's keys and values, without the kernel's overhead.
const MAP_BYTES_MAX: u64 = 32 << 20;
/// Each program takes two file descriptors and each map one.
const PROGRAMS_AND_MAPS_MAX: usize = 64;
/// Helpers that change the traced process: `probe_write_user`, `override_return`, `send_signal`
/// and `send_signal_thread`.
const FORBIDDEN_HELPERS: [i32; 4] = [36, 58, 109, 117];

/// The attached programs of a module. The kernel unloads them and their maps when this is dropped
/// or the process exits.
#[derive(Debug)]
pub struct Module(Ebpf);

impl Module {
    /// Checks an object file's sections and returns its manifest. This needs no privileges.
    ///
    /// # Errors
    ///
    /// Fails if the file is not an eBPF module.
    pub fn manifest(bytes: &[u8]) -> Result<String, LoadError> {
        let file = parse(bytes)?;
        tracepoints(&file)?;
        let section = file.section_by_name(MANIFEST_SECTION);
        let data = section
            .and_then(|section| section.data().ok())
            .ok_or_else(|| invalid("it has no manifest in a section named \"peermon\""))?;
        Ok(String::from_utf8_lossy(data).trim_end_matches('\0').into())
    }

    /// Loads a module, sets its parameters and attaches its programs. Blocks for about 50 ms.
    ///
    /// # Errors
    ///
    /// Fails if the module breaks a rule or the kernel rejects it. Nothing remains loaded.
    ///
    /// # Panics
    ///
    /// aya panics on some damaged files, so a daemon should try a file in another process first.
    pub fn load(bytes: &[u8], params: &[i64]) -> Result<Module, LoadError> {
        let tracepoints = tracepoints(&parse(bytes)?)?;
        let object = aya_obj::Object::parse(bytes).map_err(|e| invalid(error_chain(&e)))?;
        check_maps(&object)?;
        check_calls(&object)?;

        let btf = Btf::from_sys_fs().map_err(|e| LoadError::NoBtf(error_chain(&e)))?;
        let bpf = EbpfLoader::new().btf(&btf).load(bytes);
        let mut module = Module(bpf.map_err(|e| load_error(&e))?);
        module.set_params(params)?;

        for (name, program) in module.0.programs_mut() {
            let tracepoint = object
                .programs
                .get(name)
                .and_then(|program| tracepoints.get(&program.section_index))
                .ok_or_else(|| invalid(format!("{name} is not attached to a tracepoint")))?;
            attach(program, tracepoint, &btf).map_err(|e| program_error(name, &e))?;
        }
        Ok(module)
    }

    /// Changes the parameters, one after another.
    ///
    /// # Errors
    ///
    /// Fails if the module has no suitable `params` map.
    pub fn set_params(&mut self, params: &[i64]) -> Result<(), LoadError> {
        for (value, index) in params.iter().zip(0..) {
            let map = self.0.map_mut(PARAMS_MAP);
            Array::<_, i64>::try_from(map.ok_or_else(|| missing_map(PARAMS_MAP))?)
                .and_then(|mut array| array.set(index, value, 0))
                .map_err(|e| map_error(PARAMS_MAP, &e))?;
        }
        Ok(())
    }

    /// Returns up to `limit` entries of a map with 32-bit keys and 64-bit values. The values of a
    /// per-CPU map are summed.
    ///
    /// # Errors
    ///
    /// Fails if there is no such map.
    pub fn read(&self, name: &str, limit: usize) -> Result<BTreeMap<u32, u64>, LoadError> {
        let map = self.0.map(name).ok_or_else(|| missing_map(name))?;
        read_map(map, limit).map_err(|e| map_error(name, &e))
    }
}

fn parse(bytes: &[u8]) -> Result<object::File<'_>, LoadError> {
    let file = object::File::parse(bytes).map_err(|e| invalid(e.to_string()))?;
    if file.architecture() != Architecture::Bpf {
        return Err(invalid("it was not compiled with `clang -target bpf`"));
    }
    Ok(file)
}

/// Returns the tracepoint of each section with programs, by section index.
fn tracepoints(file: &object::File<'_>) -> Result<BTreeMap<usize, String>, LoadError> {
    let mut tracepoints = BTreeMap::new();
    for section in file.sections() {
        let name = section.name().unwrap_or_default();
        if section.kind() != SectionKind::Text || name.starts_with(".text") {
            continue;
        }
        let tracepoint = PROGRAM_SECTIONS
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix))
            .ok_or_else(|| {
                invalid(format!(
                    "the section \"{:.64}\" is not supported; use tp_btf/NAME or raw_tp/NAME",
                    name.escape_debug().to_string()
                ))
            })?;
        tracepoints.insert(section.index().0, tracepoint.into());
    }

    if tracepoints.is_empty() {
        return Err(invalid("it has no programs"));
    }
    Ok(tracepoints)
}

/// Refuses maps that are too large or could outlive the module.
fn check_maps(object: &aya_obj::Object) -> Result<(), LoadError> {
    if object.maps.len() + object.programs.len() > PROGRAMS_AND_MAPS_MAX {
        let problem = format!("it has more than {PROGRAMS_AND_MAPS_MAX} programs and maps");
        return Err(invalid(problem));
    }

    let cpus = aya::util::nr_cpus().map_or(1, |count| u64::from(count.get()));
    let mut bytes = 0_u64;
    for (name, map) in &object.maps {
        let copies = match map.map_type().try_into() {
            Ok(BPF_MAP_TYPE_ARRAY | BPF_MAP_TYPE_HASH | BPF_MAP_TYPE_LRU_HASH) => 1,
            Ok(
                BPF_MAP_TYPE_PERCPU_ARRAY | BPF_MAP_TYPE_PERCPU_HASH | BPF_MAP_TYPE_LRU_PERCPU_HASH,
            ) => cpus,
            _ => return Err(invalid(format!("{name} is not an array or a hash map"))),
        };
        if map.pinning() != PinningType::None {
            return Err(invalid(format!("the map {name} is pinned")));
        }
        let entry = u64::from(map.key_size()) + copies * u64::from(map.value_size());
        bytes = bytes.saturating_add(entry.saturating_mul(map.max_entries().into()));
    }

    if bytes > MAP_BYTES_MAX {
        let problem = format!("its maps need more than {} MiB", MAP_BYTES_MAX >> 20);
        return Err(invalid(problem));
    }
    Ok(())
}

fn check_calls(object: &aya_obj::Object) -> Result<(), LoadError> {
    const CALL: u8 = 0x85;
    const HELPER: u8 = 0;
    const KERNEL_FUNCTION: u8 = 2;

    for function in object.functions.values() {
        let mut calls = function.instructions.iter().filter(|i| i.code == CALL);
        if calls.any(|call| match call.src_reg() {
            HELPER => FORBIDDEN_HELPERS.contains(&call.imm),
            kind => kind == KERNEL_FUNCTION,
        }) {
            let problem = format!("{} makes a call that can change a process", function.name);
            return Err(invalid(problem));
        }
    }
    Ok(())
}

fn attach(program: &mut Program, tracepoint: &str, btf: &Btf) -> Result<(), ProgramError> {
    match program {
        Program::BtfTracePoint(program) => {
            program.load(tracepoint, btf)?;
            program.attach().map(drop)
        }
        Program::RawTracePoint(program) => {
            program.load()?;
            program.attach(tracepoint).map(drop)
        }
        _ => Err(ProgramError::UnexpectedProgramType),
    }
}

fn read_map(map: &Map, limit: usize) -> Result<BTreeMap<u32, u64>, MapError> {
    let sum = |values: &PerCpuValues<u64>| values.iter().fold(0, |sum, n| n.wrapping_add(sum));
    match map {
        Map::Array(_) => (0..)
            .zip(Array::<_, u64>::try_from(map)?.iter().take(limit))
            .map(|(key, value)| Ok((key, value?)))
            .collect(),
        Map::PerCpuArray(_) => (0..)
            .zip(PerCpuArray::<_, u64>::try_from(map)?.iter().take(limit))
            .map(|(key, values)| Ok((key, sum(&values?))))
            .collect(),
        Map::PerCpuHashMap(_) | Map::PerCpuLruHashMap(_) => {
            PerCpuHashMap::<_, u32, u64>::try_from(map)?
                .iter()
                .take(limit)
                .map(|entry| entry.map(|(key, values)| (key, sum(&values))))
                .collect()
        }
        _ => HashMap::<_, u32, u64>::try_from(map)?
            .iter()
            .take(limit)
            .collect(),
    }
}

fn program_error(name: &str, error: &ProgramError) -> LoadError {
    if let ProgramError::LoadError { verifier_log, .. } = error {
        // The log ends with the reason, followed by statistics.
        let log = verifier_log.to_string();
        let is_statistics = |line: &&str| {
            ["processed ", "stack depth", "subprog ", "verification time"]
                .iter()
                .any(|prefix| line.starts_with(prefix))
        };
        if let Some(reason) = log.lines().rfind(|line| !is_statistics(line)) {
            return LoadError::Other(format!("the verifier rejected {name}: {reason}"));
        }
    }
    load_error(error)
}

fn missing_map(name: &str) -> LoadError {
    invalid(format!("it has no map named {name}"))
}

fn map_error(name: &str, error: &MapError) -> LoadError {
    invalid(format!("cannot use the map {name}: {}", error_chain(error)))
}

fn invalid(problem: impl Into<String>) -> LoadError {
    LoadError::InvalidModule(problem.into())
}
