use std::io;
use thiserror::Error;

/// An error loading the eBPF programs. No program remains loaded.
#[derive(Debug, Error)]
pub enum LoadError {
    /// The kernel is too old for the programs.
    #[error("kernel {found} is too old; eBPF metrics need 5.14 or newer")]
    OldKernel {
        /// The running kernel's release.
        found: String,
    },
    /// The kernel provides no BTF type information.
    #[error(
        "cannot read /sys/kernel/btf/vmlinux ({0}); eBPF metrics need a kernel built with \
         CONFIG_DEBUG_INFO_BTF"
    )]
    NoBtf(String),
    /// The process lacks the required capabilities.
    #[error("permission denied; eBPF needs CAP_BPF and CAP_PERFMON, or root ({0})")]
    PermissionDenied(String),
    /// This build has no eBPF object for the target architecture.
    #[error("this build has no eBPF programs: {0}")]
    NotBuilt(&'static str),
    /// A module does not follow the ABI or exceeds a limit.
    #[error("invalid module: {0}; see docs/guides/modules.md")]
    InvalidModule(String),
    /// Any other failure, such as a verifier error.
    #[error("cannot load the eBPF programs: {0}")]
    Other(String),
    /// The reader thread could not be started.
    #[error("cannot start the eBPF reader thread: {0}")]
    Spawn(io::Error),
}

/// An error reading from the kernel. The next successful read also covers the missed period.
#[derive(Debug, Error)]
#[error("cannot read {map} from the kernel: {cause}")]
pub struct ReadError {
    pub(crate) map: &'static str,
    pub(crate) cause: String,
}

/// Formats an error and its causes on one line.
pub(crate) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        next = cause.source();
    }

    // Verifier logs are long, so keep only the beginning.
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(ERROR_CHARS_MAX).collect()
}

/// Maximum length of an error message, which is logged on one line.
const ERROR_CHARS_MAX: usize = 400;

/// Returns the first I/O error in the chain of causes.
pub(crate) fn find_io_error<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a io::Error> {
    let mut next = Some(error);
    while let Some(e) = next {
        if let Some(io) = e.downcast_ref::<io::Error>() {
            return Some(io);
        }
        next = e.source();
    }
    None
}
