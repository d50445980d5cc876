//! The process that starts a job of `peermon run` on its node, and reports its end.
//!
//! ssh starts `peermon supervise ID` as the job's user. The supervisor talks to two parties:
//!
//! | Party | Through | Messages |
//! | --- | --- | --- |
//! | The client, `peermon run` | The input and output of ssh | [`client`] |
//! | The node's daemon | An abstract Unix socket | [`daemon`] |
//!
//! `serve` has the course of a job. It checks the [`Spec`] and starts the command (`command`) in a `cgroup`, relays
//! its streams (`streams`), ends all its processes (`job`), and reports until the daemon has saved
//! the outcome (`reporter`).

mod cancel;
mod cgroup;
pub mod client;
mod command;
pub mod daemon;
mod excerpt;
mod family;
pub mod frame;
mod job;
mod limits;
mod process;
mod refusal;
mod reporter;
mod serve;
mod shell;
mod spec;
mod streams;

pub use limits::Limit;
pub use process::{ProcessId, boot_id};
pub use spec::{Directory, Spec, Streams, TerminalSize};

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The first argument of `peermon` that makes it a supervisor. The second is the job's ID.
pub const COMMAND: &str = "supervise";
/// The variable that has the job's ID in all its processes.
const JOB_ID_VARIABLE: &str = "PEERMON_JOB_ID";

/// Runs the supervisor with the arguments after [`COMMAND`]. The process must have only one thread.
#[allow(clippy::print_stderr, reason = "ssh passes it to the client")]
pub fn main(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [id] => start(id),
        _ => Err(io::Error::other("only `peermon run` starts this command")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("peermon {COMMAND}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the supervisor in a new process, and returns in this one when that has no more use for the
/// login. sshd keeps a session open for as long as its first process runs.
fn start(id: &str) -> io::Result<()> {
    let anchor = cgroup::Anchor::start();
    let (mut errors, writer) = io::pipe()?;
    // SAFETY: the process has one thread, so the child may do anything.
    #[expect(unsafe_code, reason = "executing this program again takes 8 ms")]
    let child = unsafe { libc::fork() };
    match child {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            rustix::stdio::dup2_stderr(&writer)?;
            drop((errors, writer));
            serve::run(id, anchor.as_ref())
        }
        _ => {
            drop((writer, anchor));
            // The signal goes to every process with a supervisor's arguments.
            signal_hook::flag::register(cancel::SIGNAL.as_raw(), Arc::<AtomicBool>::default())?;
            io::copy(&mut errors, &mut io::stderr()).map(drop)
        }
    }
}
