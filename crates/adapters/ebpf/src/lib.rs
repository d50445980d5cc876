//! eBPF metrics: run queue latency, block I/O latency, TCP round-trip time and retransmits.
//!
//! The programs in `bpf/capture.bpf.c` attach to kernel tracepoints and fill histograms, which are
//! read once per period. If the kernel rejects a program, the error is returned to the caller and
//! its metrics are absent. See `docs/internals/ebpf.md` for the design and overhead.
//!
//! [`Module`] loads the tracing programs that an administrator deploys.
//!
//! ```
//! use peermon_ebpf::Capture;
//! use peermon_model::Instant;
//!
//! match Capture::load() {
//!     Ok(mut capture) => {
//!         let mut samples = Vec::new();
//!         capture.read(Instant::from_millis(1000), &mut samples)?;
//!     }
//!     Err(error) => println!("eBPF is unavailable: {error}"),
//! }
//! # Ok::<(), peermon_ebpf::ReadError>(())
//! ```

mod capture;
mod error;
mod histogram;
mod metrics;
mod module;
mod reader;

pub use capture::{Capture, Probe};
pub use error::{LoadError, ReadError};
pub use metrics::METRICS;
pub use module::Module;
pub use reader::{LoadResult, Reader};
