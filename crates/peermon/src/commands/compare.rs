//! `peermon compare`: finds the nodes that differ from similar ones.

use crate::Failure;
use crate::cli::{NodesArg, PeriodArgs};
use crate::clock::format_time;
use crate::output::{Output, percent, sanitise, wrap};
use crate::stored::warn_unanswered;
use peermon_api::ConnectionExt;
use peermon_api::compare::{Compare, Comparison, ComparisonFinding, Outlier, SimilarNodes};
use peermon_client::Client;

/// The outliers whose evidence is printed, and the groups. `--json` has all of them.
const EVIDENCE_MAX: usize = 5;
const GROUPS_MAX: usize = 12;

/// Find the odd one out among similar nodes
///
/// Groups nodes by their hardware. Names those with another kernel, driver, firmware, memory size or
/// link speed, and those whose CPU, GPU or part of a job stays slower.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
The period is the last 10 minutes, or that of the job.

Examples:
  peermon compare
  peermon compare node-7 --last 1h
  peermon compare --job 4711
  peermon compare --nodes rack=r1 --query 'rate(app_steps_total[1m])'")]
pub(crate) struct Args {
    /// Report only on this node
    #[arg(value_name = "NODE")]
    node: Option<String>,
    #[command(flatten)]
    nodes: NodesArg,
    /// Compare the nodes of this job, and its work on each
    #[arg(long, value_name = "JOB")]
    job: Option<String>,
    /// Also compare this PromQL expression, such as a program's throughput
    #[arg(long, value_name = "QUERY")]
    query: Option<String>,
    #[command(flatten)]
    period: PeriodArgs,
    /// Print a JSON object: summary, from, to, findings, groups, omitted, unanswered, warnings
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
    let found = client.call(&Compare {
        node: args.node.clone(),
        nodes: args.nodes.set.clone(),
        job: args.job.clone(),
        query: args.query.clone(),
        from: args.period.start.since,
        to: args.period.end(),
        last: args.period.start.last,
        timeout: None,
    })?;
    if args.json {
        output.json(&found)?;
    } else {
        print(&found, output)?;
    }
    for warning in &found.warnings {
        output.hint(&sanitise(&format!("warning: {warning}")))?;
    }
    warn_unanswered(&found.unanswered, output)
}

/// Prints the sentences of the first `limit` findings, and counts the others.
pub(super) fn print_findings(
    findings: &[ComparisonFinding],
    limit: usize,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    for finding in findings.iter().take(limit) {
        item(&finding.summary, output)?;
    }
    match findings.len().saturating_sub(limit) {
        0 => Ok(()),
        hidden => item(&format!("`peermon compare` lists {hidden} more."), output),
    }
}

fn print(found: &Comparison, output: &mut Output<'_>) -> Result<(), Failure> {
    output.paragraph(&sanitise(&found.summary))?;
    print_findings(&found.findings, usize::MAX, output)?;

    for finding in found.findings.iter().take(EVIDENCE_MAX) {
        if let Some(outlier) = &finding.outlier {
            print_evidence(finding, outlier, output)?;
        }
    }

    output.line(&format!(
        "\nGroups, from {} to {}:",
        format_time(found.from),
        format_time(found.to)
    ))?;
    for group in found.groups.iter().take(GROUPS_MAX) {
        item(&describe(group), output)?;
    }
    if let hidden @ 1.. = found.groups.len().saturating_sub(GROUPS_MAX) {
        item(&format!("{hidden} more groups; --json lists all."), output)?;
    }

    if !found.omitted.is_empty() {
        output.line("\nNot compared:")?;
    }
    for omission in &found.omitted {
        let text = format!("{}: {}", omission.node_set, omission.reason);
        item(&text, output)?;
    }
    Ok(())
}

fn print_evidence(
    finding: &ComparisonFinding,
    outlier: &Outlier,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let title = format!(
        "Evidence for {}, {}:",
        finding.nodes.join(","),
        finding.subject
    );
    output.line(&format!("\n{}", sanitise(&title)))?;

    let steps = outlier.points.iter().map(|point| {
        let deviation = (point.value - point.usual) / point.usual.abs();
        format!("{:+.0}", deviation * 100.0)
    });
    let steps = steps.collect::<Vec<_>>().join(" ");
    let period = [outlier.since, outlier.until].map(format_time).join(" to ");
    output.entry("Time", &period)?;
    output.entry("Steps", &format!("{steps} (% from the median)"))?;
    let spread = format!("{} among the similar ones", percent(outlier.spread));
    output.entry("Spread", &spread)?;
    output.entry("Query", &sanitise(&outlier.query))
}

fn describe(group: &SimilarNodes) -> String {
    let mut text = format!("{}: {}.", group.node_set, group.hardware);
    if !group.measured.is_empty() {
        text += &format!(" Measured: {}.", group.measured.join(", "));
    }
    for mixed in &group.mixed {
        text += &format!(" Mixed: {mixed}.");
    }
    text
}

fn item(text: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    let text = format!("- {}", sanitise(text));
    output.line(&wrap(&text, output.screen.width, 2))
}
