//! The `[modules]` section of the configuration.

use crate::api::ModuleKind;
use peermon_options::options;
use peermon_options::syntax::{Boolean, Syntax};

pub(crate) const KEY: &str = "modules";

options! {
    "modules." => pub(crate) struct Config {
        /// Let administrators run WebAssembly modules on this node. They run in a sandbox. See
        /// docs/guides/modules.md.
        #[serde(with = "Boolean")]
        wasm: bool = true, Reload;

        /// Let administrators run eBPF modules on this node. They can read the memory of the
        /// kernel and of every process.
        #[serde(with = "Boolean")]
        ebpf: bool = false, Reload;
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
