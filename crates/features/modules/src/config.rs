//! The `[modules]` section of the configuration.

use crate::api::ModuleKind;
use serde::Deserialize;

pub(crate) const KEY: &str = "modules";
pub(crate) const SAMPLE: &str = "\
# The modules that administrators may run on this node. See docs/modules.md.
#[modules]
# WebAssembly modules run in a sandbox.
#wasm = true
# eBPF modules can read the memory of the kernel and of every process.
#ebpf = false
";

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    wasm: bool,
    ebpf: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            wasm: true,
            ebpf: false,
        }
    }
}

impl Config {
    pub(crate) fn allows(&self, kind: ModuleKind) -> bool {
        match kind {
            ModuleKind::Wasm => self.wasm,
            ModuleKind::Ebpf => self.ebpf,
        }
    }
}
