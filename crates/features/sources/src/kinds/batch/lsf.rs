//! IBM Spectrum LSF, through `bhosts`, `bqueues`, `bjobs` and `lsload`.

use super::{Commands, JobState, Node, Scheduler, State, Totals, report_queue};
use crate::error::RunError;
use crate::polling::env::Env;
use crate::polling::sample::Sample;
use crate::polling::source::Kind;
use async_trait::async_trait;
use peermon_model::Unit;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const KIND: Kind = super::kind::<Lsf>("lsf");

/// The default format cuts names, leaves columns blank and spreads a job over several lines.
const JOB_FORMAT: &str = "jobid stat queue delimiter='|'";
/// What `bjobs` prints instead of an empty table, as an error or as its output.
const NO_JOBS: &str = "No unfinished job";
/// The header's columns that are read. LSF prints about a dozen.
const COLUMNS_MAX: usize = 32;

/// A line of a table, by the headings in upper case.
struct Row(BTreeMap<Arc<str>, String>);

impl Row {
    fn text(&self, column: &str) -> &str {
        self.0.get(column).map_or("", String::as_str)
    }

    /// Reads a value such as `3` or `*40%`. An asterisk marks a crossed threshold.
    fn number(&self, column: &str) -> Option<f64> {
        self.text(column).trim_matches(['*', '%']).parse().ok()
    }
}

pub(super) struct Lsf;

#[async_trait]
impl Scheduler for Lsf {
    async fn nodes(commands: &Commands<'_>) -> Result<Vec<Node>, RunError> {
        // Without -X, a group of hosts can be condensed into one line.
        let rows = commands.run("bhosts", &["-w", "-X"], |text| table(text, "HOST_NAME"));
        let rows = rows.await?;
        let nodes = rows.iter().map(|row| Node {
            name: row.text("HOST_NAME").into(),
            state: match row.text("STATUS") {
                "ok" => State::Idle,
                "closed_Full" | "closed_Excl" | "closed_cu_excl" => State::Allocated,
                "closed_Busy" | "closed_Wind" | "closed_EGO" => State::Reserved,
                "unavail" | "unreach" | "closed_LIM" => State::Down,
                status if status.starts_with("closed") => State::Drained,
                _ => State::Unknown,
            },
            cpus: row.number("MAX"),
            allocated: row.number("NJOBS"),
            reason: String::new(),
        });
        Ok(nodes.collect())
    }

    async fn report(commands: &Commands<'_>, env: &Env) -> Result<(), RunError> {
        let mut jobs = Totals::default();
        let mut cpus = Totals::default();
        let rows = commands.run("bqueues", &["-w"], |text| table(text, "QUEUE_NAME"));
        for row in rows.await? {
            let queue = row.text("QUEUE_NAME");
            report_queue(env, queue, row.text("STATUS") == "Open:Active")?;
            jobs.queue(queue);
            // These columns count job slots.
            *cpus.queue(queue) = ["PEND", "RUN", "SUSP"].map(|c| row.number(c).unwrap_or(f64::NAN));
        }
        cpus.report_cpus(env)?;

        for row in list_jobs(commands).await? {
            let state = match row.text("STAT") {
                "PEND" | "WAIT" | "PROV" => JobState::Pending,
                "RUN" => JobState::Running,
                "PSUSP" | "USUSP" | "SSUSP" => JobState::Held,
                _ => continue,
            };
            jobs.add(row.text("QUEUE"), state, 1.0);
        }
        jobs.report_jobs(env)?;

        let rows = commands.run("lsload", &["-w"], |text| table(text, "HOST_NAME"));
        for row in rows.await? {
            if let Some(percent) = row.number("UT") {
                let busy = Sample::gauge("batch.host.cpu.busy", Unit::Ratio, percent / 100.0);
                let busy = busy.help("Fraction of CPU time that was not idle.");
                env.push(busy.label("host", row.text("HOST_NAME")))?;
            }
        }
        Ok(())
    }
}

async fn list_jobs(commands: &Commands<'_>) -> Result<Vec<Row>, RunError> {
    let arguments = ["-u", "all", "-o", JOB_FORMAT];
    match commands.run("bjobs", &arguments, job_table).await {
        Err(error) if error.stderr().is_some_and(|text| text.contains(NO_JOBS)) => Ok(Vec::new()),
        rows => rows,
    }
}

fn job_table(text: &str) -> Result<Vec<Row>, RunError> {
    if text.lines().any(|line| line.starts_with(NO_JOBS)) {
        return Ok(Vec::new());
    }
    table(text, "JOBID")
}

/// Parses a table whose header starts with `first`. Bars or spaces separate its columns.
fn table(text: &str, first: &str) -> Result<Vec<Row>, RunError> {
    let mut lines = text.lines().skip_while(|line| !line.starts_with(first));
    let Some(header) = lines.next() else {
        return match text.trim() {
            "" => Ok(Vec::new()),
            text => Err(RunError::Input(format!("unexpected output \"{text:.80}\""))),
        };
    };
    let split = |line: &str| -> Vec<String> {
        match header.contains('|') {
            true => line.split('|').map(|cell| cell.trim().into()).collect(),
            false => line.split_whitespace().map(Into::into).collect(),
        }
    };

    let headings = split(&format!("{header:.1000}").to_ascii_uppercase());
    let headings = Vec::from_iter(headings.into_iter().take(COLUMNS_MAX).map(Arc::<str>::from));
    let rows = lines.map(split).filter(|cells| cells.len() > 1);
    let rows = rows.map(|cells| Row(headings.iter().cloned().zip(cells).collect()));
    Ok(rows.collect())
}
