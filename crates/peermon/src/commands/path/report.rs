//! Prints a report.

use crate::Failure;
use crate::output::{Cell, Column, Output, Table, sanitise, wrap};
use owo_colors::Style;
use peermon_diagnosis::{Report, Severity, export};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(super) struct ReportArgs {
    /// Remove names, addresses and contacts from the output
    #[arg(long)]
    pub(super) anonymize: bool,
    /// Also write a self-contained HTML report
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Print throughput and latency in perfSONAR's result format
    #[arg(long)]
    perfsonar: bool,
}

impl ReportArgs {
    /// Fails if the HTML report cannot be written. A visitor could not repeat the test afterwards.
    pub(super) fn check_file(&self) -> Result<(), Failure> {
        let Some(file) = &self.html else {
            return Ok(());
        };
        let is_new = file.symlink_metadata().is_err();
        let opened = std::fs::File::options()
            .append(true)
            .create(true)
            .open(file);
        if let Err(error) = opened {
            let file = file.display();
            return Err(Failure::new(format!(
                "cannot write {file}: {error}; choose another file for --html"
            )));
        }
        if is_new {
            std::fs::remove_file(file).ok();
        }
        Ok(())
    }

    pub(super) fn print(
        &self,
        report: Report,
        json: bool,
        output: &mut Output<'_>,
    ) -> Result<(), Failure> {
        let report = if self.anonymize {
            report.anonymized()
        } else {
            report
        };
        if self.perfsonar {
            output.json(&export::perfsonar(&report))?;
        } else if json {
            output.json(&report)?;
        } else {
            print_text(&report, output)?;
        }

        let Some(file) = &self.html else {
            return Ok(());
        };
        std::fs::write(file, export::html(&report)).map_err(|error| {
            Failure::new(format!(
                "cannot write {}: {error}; on a node, run `peermon path show {} --html FILE`",
                file.display(),
                report.id
            ))
        })
    }
}

fn print_text(report: &Report, output: &mut Output<'_>) -> Result<(), Failure> {
    let [a, b] = [&report.measurements.a, &report.measurements.b].map(|host| match host.address {
        Some(address) => format!("{} ({})", host.name, address.ip()),
        None => host.name.clone(),
    });
    output.paragraph(&sanitise(&format!(
        "Test {}: A is {a}, B is {b}",
        report.id
    )))?;

    if !report.overview.is_empty() {
        let mut table = Table::new(
            &["MEASUREMENT", "A TO B", "B TO A"].map(|name| Column::text(name, 255).shrinks_to(12)),
        );
        for row in &report.overview {
            table.row(
                [&row.label, &row.forward, &row.reverse]
                    .map(Cell::new)
                    .into(),
            );
        }
        output.line("")?;
        output.prose_table(table)?;
    }

    for finding in &report.findings {
        let style = match finding.severity {
            Severity::Info => Style::new(),
            Severity::Warning => Style::new().yellow(),
            Severity::Critical => Style::new().red(),
        };
        heading(
            &format!("{}: {}", finding.severity.name(), finding.summary),
            style,
            output,
        )?;
        output.entry("evidence", &finding.evidence.join(" "))?;
        output.entry("where", &report.location(finding))?;
        output.entry("advice", &finding.advice)?;
    }

    // The command gets a line of its own, which is never wrapped, so that it can be copied.
    let command = report
        .findings
        .first()
        .and_then(|top| top.command.as_deref());
    let Some((text, command)) =
        command.and_then(|command| Some((report.summary.strip_suffix(command)?, command)))
    else {
        return heading(&report.summary, Style::new().bold(), output);
    };
    heading(text.trim_end(), Style::new().bold(), output)?;
    output.line(&format!("  {}", sanitise(command)))
}

fn heading(text: &str, style: Style, output: &mut Output<'_>) -> Result<(), Failure> {
    let text = wrap(&sanitise(text), output.screen.width, 0);
    output.line(&format!("\n{}", output.screen.paint(&text, style)))
}
