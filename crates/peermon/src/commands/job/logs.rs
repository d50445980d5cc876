//! `peermon job logs`: prints the output of a detached job.
//!
//! A supervisor on each node reads the file as the caller, and sends it through ssh. No daemon sees it.

use super::select;
use super::ssh::SshArgs;
use crate::Failure;
use crate::commands::run::login::Login;
use crate::output::{Output, sanitise};
use peermon_api::{Connection, ConnectionExt, Error, NodesQuery};
use peermon_jobs::api::{JobPart, JobState, JobTotals};
use peermon_supervisor::client::{CHUNK_BYTES, Excerpt, Notice, Order};
use peermon_supervisor::frame;
use serde_json::json;
use std::process::ChildStdin;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The time between two looks at a job that is followed grows from the first to the second.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(3));
/// The chunks that wait to be printed. More would only delay the reading of the file.
const CHUNKS_MAX: usize = 16;

/// Print the output of a detached job
///
/// It logs in to the job's nodes with ssh, so you need permission to read the file there. If the job has
/// several nodes, each line is prefixed with the node's name. Many programs hold back output that goes to a
/// file; for Python, use `python -u`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon job logs run-3fa9c01d
  peermon job logs -f --tail 20 run-3fa9c01d")]
pub(super) struct Args {
    /// The ID that `peermon run` printed
    #[arg(value_parser = select::parse_id)]
    id: String,
    /// Go on printing until the job has ended. A waiting job is followed from its start
    #[arg(long, short)]
    follow: bool,
    /// Begin with the last N lines
    #[arg(long, value_name = "N")]
    tail: Option<u64>,
    /// Node name, node set or group whose output to print [default: all of the job's]
    #[arg(long, short = 'w', value_name = "SET")]
    nodes: Option<String>,
    #[command(flatten)]
    ssh: SshArgs,
    /// Print JSON Lines: node and line
    #[arg(long)]
    json: bool,
}

/// What the reader of one part reports.
enum Event {
    Bytes(Vec<u8>),
    /// Its last event, with the reason if it has failed.
    End(Option<String>),
}

pub(super) fn run(
    args: &Args,
    api: &dyn Connection,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut watch = Watch {
        api,
        job: select::require(api, std::slice::from_ref(&args.id))?.remove(0),
        interval: POLL_INTERVALS.0,
        due: Instant::now(),
    };
    let parts = parts(args, &mut watch, output)?;
    let has_prefix = watch.job.nodes > 1 && !(args.nodes.is_some() && parts.len() == 1);

    // Only output that is followed needs to be interleaved.
    let mut failures = Vec::new();
    for parts in parts.chunks(if args.follow { parts.len() } else { 1 }) {
        failures.extend(print(args, parts, has_prefix, &mut watch, output)?);
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(failures.join("\n"))),
    }
}

/// The latest record of the job.
struct Watch<'a> {
    api: &'a dyn Connection,
    job: JobTotals,
    interval: Duration,
    due: Instant,
}

impl Watch<'_> {
    fn time_left(&self) -> Duration {
        self.due.saturating_duration_since(Instant::now())
    }

    fn refresh(&mut self) -> Result<(), Error> {
        let result = select::refresh(self.api, std::slice::from_mut(&mut self.job));
        self.due = Instant::now() + self.interval;
        self.interval = self.interval.mul_f64(1.2).min(POLL_INTERVALS.1);
        match result {
            // The daemon is restarting.
            Ok(_) | Err(Error::Unavailable(_) | Error::TooMany(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Returns the parts to print, of which there is at least one. With `--follow`, it waits until they have started.
fn parts(
    args: &Args,
    watch: &mut Watch<'_>,
    output: &mut Output<'_>,
) -> Result<Vec<JobPart>, Failure> {
    let id = &args.id;
    let mut launch = watch.job.launch.clone().unwrap_or_default();
    let has_file = |part: &JobPart| !part.output.is_empty();
    if !launch.terms.detached && !launch.parts.iter().any(has_file) {
        return Err(Failure::new(format!(
            "job {id} has no output file; only `peermon run --detach` writes one"
        )));
    }
    if args.follow && watch.job.state == JobState::Waiting {
        output.hint(&format!("Waiting for job {id} to start."))?;
    }
    while args.follow
        && matches!(watch.job.state, JobState::Waiting | JobState::Running)
        && (launch.reported < launch.node_count
            || launch
                .parts
                .iter()
                .any(|part| part.state.is_active() && !has_file(part)))
    {
        std::thread::sleep(watch.time_left());
        watch.refresh()?;
        launch = watch.job.launch.clone().unwrap_or_default();
    }

    let mut parts = launch.parts;
    parts.retain(has_file);
    parts.sort_by(|a, b| a.node.cmp(&b.node));
    if parts.is_empty() {
        let advice = match watch.job.state {
            JobState::Waiting | JobState::Running => {
                "it has not started yet; to wait for that, add --follow".into()
            }
            _ => format!("see `peermon job {id}`"),
        };
        return Err(Failure::new(format!("job {id} has no output: {advice}")));
    }
    if let Some(set) = &args.nodes {
        let mut nodes = watch.api.call(&NodesQuery {
            all: true,
            ..NodesQuery::default()
        })?;
        crate::group::retain_nodeset(&mut nodes, set, watch.api)?;
        parts.retain(|part| nodes.iter().any(|node| node.name == part.node));
        if parts.is_empty() {
            return Err(Failure::new(format!(
                "job {id} has no known output on {set}; `peermon job {id}` lists its files"
            )));
        }
    } else if let missing @ 1.. = (launch.node_count as usize).saturating_sub(parts.len()) {
        output.hint(&format!(
            "warning: the output on {missing} of the job's nodes is not known"
        ))?;
    }
    Ok(parts)
}

/// Prints the output of `parts` as it arrives. Returns a line for each that could not be read.
fn print(
    args: &Args,
    parts: &[JobPart],
    has_prefix: bool,
    watch: &mut Watch<'_>,
    output: &mut Output<'_>,
) -> Result<Vec<String>, Failure> {
    let (sender, events) = sync_channel(CHUNKS_MAX);
    let follows = args.follow && watch.job.state.is_active();
    let describe = |part: &JobPart, reason: &str| {
        sanitise(&format!(
            "cannot read {} on {}: {reason}",
            part.output, part.node
        ))
    };
    let mut failures = Vec::new();
    let mut inputs = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        let excerpt = Excerpt {
            path: part.output.clone(),
            lines: args.tail,
            follows,
        };
        match args.ssh.log_in(watch.api, &part.node, "logs") {
            Ok(login) => inputs.push(start(login, excerpt, index, sender.clone())),
            Err(failure) => failures.push(describe(part, &failure.to_string())),
        }
    }
    drop(sender);

    let mut unprinted = vec![Vec::new(); parts.len()];
    let mut is_following = follows;
    loop {
        if is_following && watch.time_left().is_zero() {
            watch.refresh()?;
            is_following = watch.job.state.is_active();
            for input in inputs.iter_mut().filter(|_| !is_following) {
                frame::write(input, &Order::EndOfInput).ok();
            }
        }
        let timeout = if is_following {
            watch.time_left()
        } else {
            Duration::MAX
        };
        let (index, event) = match events.recv_timeout(timeout) {
            Ok(event) => event,
            Err(RecvTimeoutError::Timeout) => continue,
            Err(RecvTimeoutError::Disconnected) => return Ok(failures),
        };

        let bytes = &mut unprinted[index];
        let is_last = matches!(event, Event::End(_));
        match event {
            Event::Bytes(more) => bytes.extend(more),
            Event::End(reason) => {
                failures.extend(reason.map(|reason| describe(&parts[index], &reason)));
            }
        }
        if has_prefix || args.json {
            print_lines(&parts[index].node, bytes, is_last, args.json, output)?;
        } else {
            output.out.write_all(&std::mem::take(bytes))?;
        }
        output.out.flush()?;
    }
}

/// Asks a supervisor for a file, and reads the answer in the background. Returns the way to that supervisor.
fn start(
    login: Login,
    excerpt: Excerpt,
    index: usize,
    events: SyncSender<(usize, Event)>,
) -> ChildStdin {
    let Login {
        mut input,
        mut output,
        ssh,
    } = login;
    frame::write(&mut input, &Order::Show(excerpt)).ok();
    std::thread::spawn(move || {
        let reason = loop {
            match frame::read(&mut output) {
                Ok(Notice::Output(_, bytes)) => events.send((index, Event::Bytes(bytes))).ok()?,
                Ok(Notice::Shown(reason)) => break reason,
                Ok(_) => {}
                Err(_) => break Some(ssh.into_error("the connection was lost", &[]).reason),
            }
        };
        events.send((index, Event::End(reason))).ok()
    });
    input
}

/// Prints the complete lines in `bytes`, and removes them. A line that is long or `is_last` counts as complete.
fn print_lines(
    node: &str,
    bytes: &mut Vec<u8>,
    is_last: bool,
    is_json: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let complete = bytes
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |index| index + 1);
    let is_whole = is_last || bytes.len() - complete >= CHUNK_BYTES;
    let rest = bytes.split_off(if is_whole { bytes.len() } else { complete });
    for line in std::mem::replace(bytes, rest).split_inclusive(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        if is_json {
            output.json_line(&json!({ "node": node, "line": String::from_utf8_lossy(line) }))?;
        } else {
            output
                .out
                .write_all(&[sanitise(node).as_bytes(), b": ", line, b"\n"].concat())?;
        }
    }
    Ok(())
}
