//! Prints a job's output, its progress and its result.

use super::Args;
use super::session::{End, Obstacle, Streams};
use crate::Failure;
use crate::output::{Output, Progress, sanitise};
use crate::ssh_log::SSH_ERROR;
use peermon_api::BestNode;
use peermon_expr::nodeset;
use peermon_jobs::api::{JobEnding, JobOutcome, SetbackCause};
use serde_json::json;
use signal_hook::consts::SIGTERM;
use std::io::Write;

/// The exit status after a time limit, as that of `timeout`.
const TIMED_OUT: i32 = 124;

/// How one job is shown.
pub(super) struct Printer {
    /// `None` for `--no-job`.
    id: Option<String>,
    count: usize,
    /// The width of the longest node name.
    width: usize,
    /// Whether one node was asked for, so that its output and status need no name.
    is_single: bool,
    is_json: bool,
    is_detached: bool,
    is_verbose: bool,
    progress: Progress,
}

impl Printer {
    pub(super) fn new(args: &Args, id: &str, nodes: &[BestNode]) -> Printer {
        let is_single = nodes.len() == 1 && args.asks_for_one_node();
        let is_verbose = !args.quiet && !args.json;
        let names = nodes.iter().map(|node| node.name.chars().count());
        Printer {
            id: (!args.no_job).then(|| id.into()),
            count: nodes.len(),
            width: names.max().unwrap_or_default(),
            is_single,
            is_json: args.json,
            is_detached: args.detach,
            is_verbose,
            progress: Progress::new(is_verbose && !is_single),
        }
    }

    pub(super) fn is_single(&self) -> bool {
        self.is_single
    }

    pub(super) fn streams(&self) -> Streams {
        match self.is_single && !self.is_json && !self.is_detached {
            true => Streams::Attached,
            false => Streams::Lines,
        }
    }

    pub(super) fn show_progress(
        &mut self,
        ended: usize,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        self.progress.show(ended, self.count, "done", output)
    }

    pub(super) fn hide_progress(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        self.progress.hide(output)
    }

    pub(super) fn say_starting(
        &mut self,
        first: &BestNode,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let place = match self.count {
            1 => first.name.clone(),
            count => format!("{count} nodes"),
        };
        match &self.id {
            Some(id) => self.remark(
                &format!("Job {id} on {place}; see `peermon job {id}`."),
                output,
            ),
            None => Ok(()),
        }
    }

    pub(super) fn say_output_file(
        &mut self,
        node: &BestNode,
        file: &str,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let text = format!("The output is in {file} on {}", node.name);
        match self.id.as_ref().filter(|_| self.is_single) {
            Some(id) => self.remark(&format!("{text}; see `peermon job logs -f {id}`."), output),
            None => self.remark(&(text + "."), output),
        }
    }

    pub(super) fn say_interrupted(&mut self, output: &mut Output<'_>) -> Result<(), Failure> {
        self.remark("Sent the job SIGINT. Press Ctrl-C again to end it.", output)
    }

    /// Says why the job leaves a node that it has chosen.
    pub(super) fn say_obstacle(
        &mut self,
        node: &BestNode,
        obstacle: &Obstacle,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        self.hide_progress(output)?;
        let text = format!("Cannot start on {}: {}", node.name, describe(obstacle));
        // A process in the background has nobody to tell.
        text.lines()
            .try_for_each(|line| output.hint(&sanitise(line)))
            .ok();
        Ok(())
    }

    pub(super) fn line(
        &mut self,
        node: &BestNode,
        is_stderr: bool,
        line: &[u8],
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if self.is_json {
            return output.json_line(&json!({
                "node": node.name,
                "id": node.id,
                "job": self.id,
                "stream": if is_stderr { "err" } else { "out" },
                "line": String::from_utf8_lossy(line),
            }));
        }

        self.hide_progress(output)?;
        let writer: &mut dyn Write = if is_stderr { output.hints } else { output.out };
        if !self.is_single {
            write!(writer, "{:1$}: ", sanitise(&node.name), self.width)?;
        }
        writer.write_all(line)?;
        writeln!(writer)?;
        Ok(writer.flush()?)
    }

    pub(super) fn end(
        &self,
        node: &BestNode,
        end: &End,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if !self.is_json {
            return Ok(());
        }
        let reason = failure(end);
        let mut event = json!({
            "node": node.name,
            "id": node.id,
            "job": self.id,
            "success": reason.is_none(),
        });
        if let Some(reason) = reason {
            event["reason"] = reason.into();
        }
        output.json_line(&event)
    }

    fn remark(&mut self, text: &str, output: &mut Output<'_>) -> Result<(), Failure> {
        if self.is_verbose {
            self.hide_progress(output)?;
            output.hint(&sanitise(text)).ok();
        }
        Ok(())
    }
}

/// Explains the end of a job on its only node, and returns the exit status of `peermon run`.
pub(super) fn conclude_single(
    args: &Args,
    id: &str,
    node: &BestNode,
    end: &End,
    output: &mut Output<'_>,
) -> i32 {
    let (status, text) = match end {
        End::Detached => return 0,
        End::Outcome(JobOutcome {
            exit_status: Some(status),
            ..
        }) => return *status,
        // ssh has printed its own message.
        End::Disconnected(_) if args.no_job => return SSH_ERROR,
        End::Outcome(outcome) => (
            match outcome.kind {
                JobEnding::TimedOut => TIMED_OUT,
                _ => 128 + SIGTERM,
            },
            format!("job {id} has ended: {}", outcome.text),
        ),
        End::Disconnected(reason) => (
            SSH_ERROR,
            format!("{}: {reason}; see `peermon job {id}`", node.name),
        ),
        End::NotStarted(obstacle) => {
            let status = if obstacle.cause == Some(SetbackCause::Login) {
                SSH_ERROR
            } else {
                1
            };
            let text = match args.uses_placement() {
                true => "the job has not started, and no other node can take it now".into(),
                false => format!("cannot start on {}: {}", node.name, describe(obstacle)),
            };
            (status, text + &advice([end]))
        }
    };
    format!("peermon: {text}")
        .lines()
        .try_for_each(|line| output.hint(&sanitise(line)))
        .ok();
    status
}

/// Returns an error that groups the failed nodes by reason, if any failed.
pub(super) fn summarise(ends: &[(BestNode, Option<End>)]) -> Result<(), Failure> {
    let mut by_reason: Vec<(String, Vec<&str>)> = Vec::new();
    for (node, end) in ends {
        let reason = end
            .as_ref()
            .map_or_else(|| Some("did not finish".into()), failure);
        let Some(reason) = reason else { continue };
        match by_reason.iter_mut().find(|k| k.0 == reason) {
            Some(entry) => entry.1.push(&node.name),
            None => by_reason.push((reason, vec![&node.name])),
        }
    }
    if by_reason.is_empty() {
        return Ok(());
    }

    let failed: usize = by_reason.iter().map(|k| k.1.len()).sum();
    let mut lines = vec![format!(
        "command failed on {failed} of {} nodes:",
        ends.len()
    )];
    lines.extend(by_reason.into_iter().map(|(reason, names)| {
        let folded = nodeset::fold(names);
        let all: Vec<_> = [folded.text]
            .into_iter()
            .filter(|t| !t.is_empty())
            .chain(folded.skipped)
            .collect();
        format!("  {}: {reason}", all.join(","))
    }));
    let advice = advice(ends.iter().filter_map(|(_, end)| end.as_ref()));
    Err(Failure::new(lines.join("\n") + &advice))
}

/// Returns why a part has failed, or `None` if it has not.
fn failure(end: &End) -> Option<String> {
    match end {
        End::Detached => None,
        End::Outcome(outcome) => match outcome.exit_status {
            Some(0) => None,
            Some(status) if outcome.kind == JobEnding::Exited => {
                Some(format!("exit code {status}"))
            }
            _ => Some(outcome.text.clone()),
        },
        End::NotStarted(obstacle) => Some(format!("not started: {}", obstacle.reason)),
        End::Disconnected(reason) => Some(reason.clone()),
    }
}

fn describe(obstacle: &Obstacle) -> String {
    match obstacle.details.trim_end() {
        "" => obstacle.reason.clone(),
        lines if lines.contains('\n') => format!(
            "{}\n  {}",
            obstacle.reason,
            lines.replace('\n', "\n  ").replace('\r', "")
        ),
        path => format!("{} ({path})", obstacle.reason),
    }
}

/// Returns a further line that names the next step, or nothing.
fn advice<'a>(ends: impl IntoIterator<Item = &'a End>) -> String {
    let is_place = |end: &End| matches!(end, End::NotStarted(o) if o.cause == Some(SetbackCause::Place) && !o.details.is_empty());
    match ends.into_iter().any(is_place) {
        true => "\nA job runs in the current directory. To choose another, use --chdir DIRECTORY."
            .into(),
        false => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;
    use peermon_api::{BestQuery, ConnectionExt};

    #[test]
    fn failures_are_grouped_by_reason() {
        let query = BestQuery {
            n: 2,
            ..BestQuery::default()
        };
        let best = FakeService::five_nodes().call(&query).expect("two").best;
        let summary = |statuses: [Option<i32>; 2]| {
            let ends = statuses.map(|status| status.map(|s| End::Outcome(JobOutcome::exited(s))));
            let ends = Vec::from_iter(best.iter().cloned().zip(ends));
            summarise(&ends).err().map(|error| error.to_string())
        };

        assert_eq!(summary([Some(0), Some(0)]), None);
        let same = "command failed on 2 of 2 nodes:\n  here-[1-2]: exit code 3";
        assert_eq!(summary([Some(3), Some(3)]).as_deref(), Some(same));
        let two =
            "command failed on 2 of 2 nodes:\n  here-2: exit code 3\n  here-1: did not finish";
        assert_eq!(summary([Some(3), None]).as_deref(), Some(two));
    }
}
