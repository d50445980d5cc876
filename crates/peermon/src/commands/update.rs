use crate::Failure;
use crate::output::{Cell, Column, Output, Progress, Table, sanitise};
use peermon_api::{Connection, ConnectionExt, Error};
use peermon_updates::api::{
    ApplyUpdate, CancelUpdate, GetUpdateStatus, NodeUpdate, RolloutState, UpdatePhase,
    UpdateStatus, UploadRelease,
};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::time::{Duration, Instant};

/// The size of one upload request.
const CHUNK_BYTES: u64 = 1 << 20;
/// More than any signature needs.
const SIGNATURE_BYTES_MAX: u64 = 4096;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which the local daemon may be unreachable, as it restarts for its own update.
const RESTART_TIMEOUT: Duration = Duration::from_mins(5);

/// Update the daemons to a signed release
///
/// One canary goes first, then batches of nodes. A node that is not healthy with the release rolls
/// back, which stops the rollout. Only nodes that list the signing key in update.keys take part.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  minisign -S -m peermon -t 'peermon 1.1.0 x86_64'
  peermon update apply ./peermon
  peermon update status")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
    /// Print JSON: rollout, available and nodes
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Roll out a release, and wait for the result
    #[command(after_help = "\
Examples:
  peermon update apply ./peermon --canary node-3 --batch 10
  peermon update apply https://example.org/peermon-x86_64 --no-wait")]
    Apply {
        /// The executable; its signature has the same name with .minisig appended
        #[arg(value_name = "FILE|URL")]
        release: String,
        /// Node name, node set or group [default: all nodes with updates enabled]
        #[arg(long, short = 'w', value_name = "SET")]
        nodes: Option<String>,
        /// Node to update first [default: the first by name, other than this one]
        #[arg(long, value_name = "NODE")]
        canary: Option<String>,
        /// Number of nodes to update at once after the canary [default: a tenth of them]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        batch: Option<u16>,
        /// Exit once the rollout has started
        #[arg(long)]
        no_wait: bool,
    },
    /// Show each node's version and the progress of the latest rollout
    #[command(after_help = "Examples:\n  peermon update status --json")]
    Status,
    /// Stop the rollout; nodes that have already restarted finish their update
    #[command(after_help = "Examples:\n  peermon update cancel")]
    Cancel,
}

pub(crate) fn run(
    args: Args,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let status = match args.action {
        Action::Status => daemon.call(&GetUpdateStatus {})?,
        Action::Cancel => daemon.call(&CancelUpdate {})?,
        Action::Apply {
            release,
            nodes,
            canary,
            batch,
            no_wait,
        } => {
            let (signature, url) = match release.split_once("://") {
                Some(("http" | "https", _)) => (None, Some(release)),
                _ => (Some(upload(&release, daemon, output)?), None),
            };
            let status = daemon.call(&ApplyUpdate {
                signature,
                url,
                nodes,
                canary,
                batch,
            })?;
            if !no_wait {
                return follow(status, args.json, daemon, output);
            }
            status
        }
    };
    if args.json {
        return output.json(&status);
    }
    print_status(&status, output)
}

/// Sends a release to the daemon, which may be unable to read the file, and returns its signature.
fn upload(path: &str, daemon: &dyn Connection, output: &mut Output<'_>) -> Result<String, Failure> {
    let unreadable = |error| Failure::new(format!("cannot read {path}: {error}"));
    let file = File::open(path).map_err(unreadable)?;
    let size = file.metadata().map_err(unreadable)?.len();
    let signature = File::open(format!("{path}.minisig"))
        .and_then(|file| peermon_model::text::read(file, SIGNATURE_BYTES_MAX))
        .map_err(|error| {
            Failure::new(format!(
                "cannot read {path}.minisig: {error}; sign the release with minisign"
            ))
        })?;

    let mut progress = Progress::new(true);
    let mut offset = 0;
    let chunks = |bytes: u64| bytes.div_ceil(CHUNK_BYTES) as usize;
    loop {
        let mut bytes = Vec::new();
        let mut chunk = (&file).take(CHUNK_BYTES);
        chunk.read_to_end(&mut bytes).map_err(unreadable)?;
        progress.show(chunks(offset), chunks(size), "MiB uploaded", output)?;
        let uploaded = daemon.call(&UploadRelease::new(&signature, offset, &bytes));
        progress.hide(output)?;
        offset = uploaded?.bytes;
        if bytes.is_empty() {
            return Ok(signature);
        }
    }
}

/// Prints each node's progress until the rollout ends, and fails unless it is complete.
fn follow(
    mut status: UpdateStatus,
    json: bool,
    daemon: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let id = status.rollout.as_ref().map(|rollout| rollout.id);
    let mut progress = Progress::new(!json);
    let mut printed = HashMap::new();
    loop {
        progress.hide(output)?;
        let rollout = status.rollout.as_ref().filter(|r| Some(r.id) == id);
        let rollout = rollout.ok_or_else(|| {
            Failure::new("another rollout has replaced this one; see `peermon update status`")
        })?;

        // A daemon that has just restarted does not know all nodes yet, nor their versions.
        let known = status.nodes.iter().filter(|node| node.version.is_some());
        for node in known.filter(|node| !json && node.batch.is_some()) {
            // A node is briefly down each time that it restarts.
            let state = match node.state {
                UpdatePhase::Installing | UpdatePhase::Testing => node.state.name().into(),
                _ => describe(node),
            };
            let is_new = printed.insert(node.node.clone(), state.clone()).as_ref() != Some(&state);
            if is_new && state != UpdatePhase::Waiting.name() {
                let role = if node.batch == Some(0) {
                    " (canary)"
                } else {
                    ""
                };
                output.line(&sanitise(&format!("{}{role}: {state}", node.node)))?;
            }
        }
        output.out.flush()?;

        if rollout.state != RolloutState::Running {
            return conclude(&status, json, output);
        }
        progress.show(rollout.done, rollout.total, "nodes updated", output)?;
        status = poll(daemon)?;
    }
}

fn poll(daemon: &dyn Connection) -> Result<UpdateStatus, Failure> {
    let started = Instant::now();
    loop {
        std::thread::sleep(POLL_INTERVAL);
        match daemon.call(&GetUpdateStatus {}) {
            Err(Error::Unavailable(_) | Error::NotFound(_))
                if started.elapsed() < RESTART_TIMEOUT => {}
            result => return Ok(result?),
        }
    }
}

fn conclude(status: &UpdateStatus, json: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    if json {
        output.json(status)?;
    }
    let Some(rollout) = &status.rollout else {
        return Ok(());
    };

    let done = rollout.done;
    let total = rollout.total;
    let version = &rollout.version;
    let summary = format!("{done} of {total} nodes run {version}");
    match rollout.state {
        RolloutState::Complete if json => Ok(()),
        RolloutState::Complete => output.line(&format!("The rollout is complete: {summary}.")),
        state => {
            let mut lines = vec![format!("the rollout was {}: {summary}", state.name())];
            lines.extend(failures(status));
            Err(Failure::new(lines.join("\n")))
        }
    }
}

fn print_status(status: &UpdateStatus, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(rollout) = &status.rollout {
        output.paragraph(&sanitise(&format!(
            "Rollout of {} ({}) by {}: {}, {} of {} nodes done.",
            rollout.version,
            rollout.architecture,
            rollout.author,
            rollout.state.name(),
            rollout.done,
            rollout.total
        )))?;
    }
    if let Some(version) = &status.available {
        output.paragraph(&format!("Version {version} is available at update.url."))?;
    }

    let mut table = Table::new(&[
        Column::text("NODE", 255),
        Column::text("VERSION", 250),
        Column::text("BATCH", 200),
        Column::text("STATE", 255),
    ]);
    for node in &status.nodes {
        table.row(vec![
            Cell::new(&node.node),
            Cell::optional(node.version.as_ref(), Clone::clone),
            Cell::optional(node.batch, |batch| match batch {
                0 => "canary".into(),
                _ => batch.to_string(),
            }),
            Cell::new(describe(node)),
        ]);
    }
    table.print(output.out, output.screen)?;

    failures(status).try_for_each(|line| output.paragraph(&sanitise(&line)))?;
    if status
        .nodes
        .iter()
        .all(|n| n.state == UpdatePhase::Disabled)
    {
        output.hint("Updates are off. To enable them, set update.keys.")?;
    }
    Ok(())
}

fn describe(node: &NodeUpdate) -> String {
    let suffix = if node.up { "" } else { " (down)" };
    format!("{}{suffix}", node.state.name())
}

fn failures(status: &UpdateStatus) -> impl Iterator<Item = String> {
    let line = |node: &NodeUpdate| Some(format!("{}: {}", node.node, node.reason.as_ref()?));
    status.nodes.iter().filter_map(line)
}
