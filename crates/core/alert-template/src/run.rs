//! The state of one expansion of a template: the inputs of its functions, its budget of work and memory, and its
//! errors.

use crate::go_time::Location;
use crate::markup::Markup;
use crate::value::Value;
use peermon_model::Timestamp;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::sync::Arc;

/// The work charged to a template's [`Budget`] for one basic step, such as producing a value or entering a block.
pub(super) const STEP_WORK: usize = 100;
/// The value of every label while a template is checked with example data. It parses as a number, so that numeric
/// functions accept it.
pub(super) const EXAMPLE: &str = "1";

/// Why a template is invalid or cannot be expanded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TemplateError {
    /// The template is too long.
    #[error("the template is longer than {0} bytes; shorten it")]
    TooLong(usize),
    /// The syntax is invalid. The line counts from 1.
    #[error("line {line} of the template: {message}")]
    Syntax {
        /// The line of the mistake.
        line: usize,
        /// What is wrong.
        message: String,
    },
    /// A field or method does not exist, or a function cannot take its arguments, whatever the data.
    #[error("{0}")]
    Type(String),
    /// A call to `query` failed.
    #[error("`query` failed: {0}")]
    Query(String),
    /// The template includes another template that is not defined.
    #[error("the template {0:?} is not defined; check its name, and the files under `templates`")]
    Undefined(String),
    /// The expansion is too long, or takes too much work.
    #[error("the template does too much work or writes too much")]
    Limit,
    /// A function or an operation failed.
    #[error("{0}")]
    Execution(String),
}

pub(super) type Outcome<T = Value> = Result<T, TemplateError>;

pub(super) fn invalid(problem: impl fmt::Display) -> TemplateError {
    TemplateError::Execution(problem.to_string())
}

/// Returns the error for a call of the function or method `name` with the wrong number or types of arguments.
pub(super) fn mismatch(name: &str, arguments: &[Value]) -> TemplateError {
    let types = Vec::from_iter(arguments.iter().take(5).map(Value::describe));
    TemplateError::Type(match types.is_empty() {
        true => format!("`{name}` needs arguments"),
        false => format!("`{name}` cannot take {}", types.join(" and ")),
    })
}

/// The variables, functions and limits of one kind of template: for rules or for notifications.
pub(super) struct Dialect {
    /// The predefined variables, each with the field of the data that it stands for.
    pub(super) variables: &'static [(&'static str, &'static str)],
    /// The hint in the error about an unknown variable.
    pub(super) hint: &'static str,
    /// The names of the functions that only this dialect has.
    pub(super) functions: &'static [&'static str],
    /// Calls one of `functions` by name.
    pub(super) call: fn(&mut Run<'_>, &str, &[Value]) -> Outcome,
    pub(super) template_bytes_max: usize,
    pub(super) budget: Budget,
}

/// The output size, work and memory that an expansion may still use.
#[derive(Clone, Copy, Default)]
pub(super) struct Budget {
    pub(super) output_bytes: usize,
    /// The remaining work, counted in bytes processed.
    pub(super) work: usize,
    /// The bytes left for new values. Memory is never credited back, because a variable may keep a value.
    pub(super) memory: usize,
}

/// Whether a template is being expanded or checked for mistakes. Both kinds of check run every branch, and run the body
/// of each loop once.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Expand,
    /// Checks that the functions and variables that a template names exist. Uses no data, and does not enter included
    /// templates.
    CheckNames,
    /// Checks fields, methods and arguments with example data, also in the templates that are included.
    CheckTypes,
}

/// What checks have found out about templates.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// The names of the templates that are included.
    pub(super) included: BTreeSet<String>,
    pub(super) zones: BTreeSet<String>,
    /// The variables that a template assigns with `=` after declaring them. An assignment can change a variable's type,
    /// so checks treat their values as unknown.
    pub(super) reassigned: BTreeSet<String>,
    /// Whether a template calls `query` or `now`. A rule's template that does so is deferred: it is expanded
    /// separately, with `Queries` to supply those results.
    pub(super) is_deferred: bool,
    /// The first error found that does not depend on the data, such as an unknown field.
    pub(super) mistake: Option<TemplateError>,
}

/// The state of one expansion or check.
#[derive(Default)]
pub(super) struct Run<'a> {
    pub(super) mode: Mode,
    pub(super) budget: Budget,
    pub(super) findings: Findings,
    /// The language of the output. In HTML, values are escaped as they are written to it.
    pub(super) markup: Markup,
    pub(super) now: Timestamp,
    pub(super) locations: &'a [Arc<Location>],
    pub(super) external_url: &'a str,
    pub(super) route_labels: Option<&'a peermon_model::Labels>,
    pub(super) query: Option<&'a mut Lookup<'a>>,
}

/// The callback behind the template function `query`. It takes the text of a PromQL query, and returns the result.
type Lookup<'a> = dyn FnMut(&str) -> Outcome + 'a;

impl Run<'_> {
    pub(super) fn is_check(&self) -> bool {
        self.mode != Mode::Expand
    }

    pub(super) fn spend(&mut self, work: usize) -> Outcome<()> {
        take(&mut self.budget.work, work)
    }

    pub(super) fn allocate(&mut self, bytes: usize) -> Outcome<()> {
        take(&mut self.budget.memory, bytes)
    }

    /// Formats a value, unless the text would not fit in the memory that is left.
    pub(super) fn render(&mut self, value: &dyn fmt::Display) -> Outcome<String> {
        let mut output = Limited(String::new(), self.budget.memory);
        write!(output, "{value}").map_err(|_| TemplateError::Limit)?;
        self.allocate(output.0.len())?;
        Ok(output.0)
    }

    /// Looks up a time zone by name. If the template is only being checked, adds the name to `findings.zones` and
    /// returns UTC as a placeholder.
    pub(super) fn location(&mut self, name: &str) -> Option<Arc<Location>> {
        if self.is_check() {
            self.findings.zones.insert(name.into());
            return Some(Location::utc());
        }
        self.locations
            .iter()
            .find(|location| location.name == name)
            .cloned()
    }
}

pub(super) fn take(left: &mut usize, amount: usize) -> Outcome<()> {
    *left = left.checked_sub(amount).ok_or(TemplateError::Limit)?;
    Ok(())
}

/// A string buffer and its maximum length in bytes. A write that would exceed that length fails.
struct Limited(String, usize);

impl Write for Limited {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > self.1 {
            return Err(fmt::Error);
        }
        self.0.write_str(text)
    }
}
