use crate::Failure;
use crate::cli::ConnectArgs;
use crate::connect::{connect, connect_with_timeout};
use crate::output::Output;
use crate::signals::termination_signals;
use peermon_client::Client;
use peermon_model::units::parse_duration;
use signal_hook::iterator::Signals;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A process cannot be interrupted while its file operation waits for the daemon. This is just long
/// enough for the daemon's own error about an unreachable node to arrive.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Mount the cluster as a directory of files
///
/// Each node has a directory with its /proc files, metrics, controls and conditions. The file
/// `error` explains the last failure. Runs until it is interrupted or unmounted. Needs FUSE, but
/// not root.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon mount /cluster &
  cat /cluster/node7/meminfo
  grep . /cluster/*/metrics/cpu.busy
  echo 100ms > /cluster/node7/control/meminfo/interval
  echo 'load.1 < 1' > /cluster/node7/conditions/idle
  cat /cluster/node7/conditions/idle      # waits until it is true
  mkdir /cluster/channels/busy")]
pub(crate) struct Args {
    /// Empty directory to mount on; created if it does not exist
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Default time between samples of a /proc file
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,
    /// End a file's subscription this long after its last read
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    #[arg(value_parser = crate::duration::whole_seconds(1..=86_400))]
    idle_timeout: u32,
    /// Let all local users read files and create conditions, with your access to the daemon
    #[arg(long)]
    allow_other: bool,
}

pub(crate) fn run(
    args: &Args,
    connection: &ConnectArgs,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let directory = args.directory.display();
    let cannot = |action, error| Failure::new(format!("cannot {action} {directory}: {error}"));
    let client = file_system_client(connection)?;
    if let Ok(false) = args.directory.try_exists() {
        std::fs::create_dir(&args.directory).map_err(|e| cannot("create", e))?;
    }

    let options = peermon_fuse::Options {
        interval: args.interval,
        idle_timeout: Duration::from_secs(args.idle_timeout.into()),
        allow_other: args.allow_other,
    };
    let mut signals = Signals::new(termination_signals()).map_err(|e| cannot("mount", e))?;
    let session =
        peermon_fuse::mount(&args.directory, client, options).map_err(|e| cannot("mount", e))?;
    output
        .hint(&format!(
            "Mounted the cluster on {directory}. Press Ctrl-C to unmount."
        ))
        .ok();

    let signal_handle = signals.handle();
    let session = std::thread::spawn(move || {
        let result = session.join();
        signal_handle.close();
        result
    });
    if signals.forever().next().is_some() {
        return peermon_fuse::unmount(&args.directory).map_err(|e| cannot("unmount", e));
    }
    match session.join().flatten() {
        Ok(result) => result.map_err(|e| cannot("serve", e)),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Waits for a daemon that is starting, and returns a client with short timeouts.
pub(super) fn file_system_client(connection: &ConnectArgs) -> Result<Arc<Client>, Failure> {
    connect(connection)?;
    connect_with_timeout(connection, REQUEST_TIMEOUT).map(Arc::new)
}

pub(super) fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = parse_duration(text).map_err(|e| e.to_string())?;
    if !(Duration::from_millis(10)..=Duration::from_hours(24)).contains(&interval) {
        return Err("expected 10ms to 24h".into());
    }
    Ok(interval)
}
