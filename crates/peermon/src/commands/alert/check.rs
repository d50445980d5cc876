use super::shared::one_line;
use crate::Failure;
use crate::output::Output;
use owo_colors::Style;
use peermon_alert::prometheus::{FileRule, Problem, TestFailure, TestFile};
use peermon_import::rule_files::{Diagnostic, Format, Source, misspelling};
use peermon_import::wording::count;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// Check rule files and run unit tests, without a daemon
///
/// Each file is a Prometheus rule file, a TOML rule file, or unit tests in the format of
/// `promtool test rules`. The exit status is 1 if a file is invalid or a test fails.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  peermon alert check rules/*.yml
  peermon alert check tests/*.yml --json")]
pub(super) struct Args {
    /// The files, or - for standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print a JSON array: file, ok, rules, passed, failures, errors and warnings
    #[arg(long)]
    json: bool,
}

/// The result for one file.
#[derive(Default, Serialize)]
struct Report {
    file: String,
    ok: bool,
    /// The rules in the file, or in the rule files that it tests.
    rules: usize,
    /// The test cases that passed, or `None` for a rule file.
    passed: Option<usize>,
    failures: Vec<TestFailure>,
    errors: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
}

pub(super) fn run(args: &Args, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut reports = Vec::new();
    for path in &args.files {
        let report = Report::of(path);
        if !args.json {
            report.print(output)?;
        }
        reports.push(report);
    }
    if args.json {
        output.json(&reports)?;
    }

    output.out.flush()?;
    match reports.iter().filter(|report| !report.ok).count() {
        0 => Ok(()),
        failed => Err(Failure::new(format!(
            "{failed} of {} failed the check",
            count(reports.len(), "file")
        ))),
    }
}

impl Report {
    fn of(path: &Path) -> Report {
        let mut report = Report {
            file: path.display().to_string(),
            ..Report::default()
        };
        match Source::read(path) {
            Ok(source) if source.format == Format::Tests => report.run_tests(path, &source),
            Ok(source) => drop(report.load(&source)),
            Err(error) => report.errors.push(error),
        }
        report.ok = report.errors.is_empty() && report.failures.is_empty();
        report
    }

    fn load(&mut self, source: &Source) -> Vec<FileRule> {
        let contents = source.rules();
        self.rules += contents.rules.len();
        self.errors.extend(contents.errors);
        self.warnings.extend(contents.unsupported);
        self.warnings.extend(contents.warnings);
        for rule in &contents.rules {
            // As in the daemon, a rule from a Prometheus file may name any metric.
            let found = match rule.rule.group {
                Some(_) => &mut self.warnings,
                None => &mut self.errors,
            };
            found.extend(misspelling(rule).map(|problem| Diagnostic::new(&source.name, problem)));
        }
        contents.rules
    }

    fn run_tests(&mut self, path: &Path, source: &Source) {
        let locate = |problem| Diagnostic::new(&source.name, problem);
        self.passed = Some(0);
        let tests = match TestFile::parse(&source.text) {
            Ok(tests) => tests,
            Err(problem) => return self.errors.push(locate(problem)),
        };

        let mut paths = Vec::new();
        for (pattern, position) in tests.rule_files() {
            let found = find_files(path, pattern);
            if found.is_empty() {
                let message = format!("no file matches {pattern}, relative to this file");
                self.errors.push(locate(Problem { position, message }));
            }
            for path in found {
                if !paths.contains(&path) {
                    paths.push(path);
                }
            }
        }
        let mut rules = Vec::new();
        for path in paths {
            match Source::read(&path) {
                Ok(source) => rules.extend(self.load(&source)),
                Err(error) => self.errors.push(error),
            }
        }
        if !self.errors.is_empty() {
            return;
        }

        let result = tests.run(&rules);
        self.passed = Some(result.passed);
        self.failures = result.failures;
        self.errors.extend(result.errors.into_iter().map(locate));
        self.warnings
            .extend(result.warnings.into_iter().map(locate));
    }

    fn print(&self, output: &mut Output<'_>) -> Result<(), Failure> {
        for warning in &self.warnings {
            output.hint(&format!("note: {warning}"))?;
        }
        for error in &self.errors {
            output.line(&error.to_string())?;
        }
        for failure in &self.failures {
            self.print_failure(failure, output)?;
        }

        let summary = match self.passed {
            _ if !self.errors.is_empty() => count(self.errors.len(), "error"),
            Some(passed) => {
                let total = count(passed + self.failures.len(), "test case");
                format!("{passed} of {total} passed")
            }
            None => count(self.rules, "rule"),
        };
        let status = if self.ok { "ok" } else { "FAILED" };
        output.line(&format!("{}: {status}, {summary}", self.file))
    }

    fn print_failure(&self, failure: &TestFailure, output: &mut Output<'_>) -> Result<(), Failure> {
        let test = failure.test.as_ref().map(|name| format!("{name}: "));
        output.line(&format!(
            "{}:{}: {}{} at {} (- missing, + unexpected)",
            self.file,
            failure.position,
            test.unwrap_or_default(),
            one_line(&failure.subject),
            failure.time
        ))?;

        for (sign, items, style) in [
            ('-', &failure.missing, Style::new().red()),
            ('+', &failure.unexpected, Style::new().green()),
        ] {
            for line in items.iter().flat_map(|item| item.lines()) {
                let line = output.screen.paint(&format!("  {sign} {line}"), style);
                output.line(&line)?;
            }
        }
        Ok(())
    }
}

/// Returns the files that match a pattern, which is relative to the directory of the test file.
fn find_files(test_file: &Path, pattern: &str) -> Vec<PathBuf> {
    let directory = test_file.parent().unwrap_or(Path::new(""));
    let directory = glob::Pattern::escape(&directory.to_string_lossy());
    let pattern = Path::new(&directory).join(pattern);
    let paths = glob::glob(&pattern.to_string_lossy()).into_iter().flatten();
    // Reading an unreadable directory as a file reports the cause.
    let paths = paths.map(|path| path.unwrap_or_else(|error| error.path().to_owned()));
    paths.collect()
}
