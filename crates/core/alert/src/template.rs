//! Go templates: those of Prometheus's alerting rules, and those of Alertmanager's notifications.

mod format;
mod functions;
mod go_time;
mod methods;
mod notification;
mod rewrite;
mod run;
#[cfg(test)]
mod tests;

pub use notification::{AlertData, Data, Markup, Templates};

use gotmpl::parse::{ListNode, Node, Parser};
use gotmpl::{Template, Value};
use peermon_model::{Float, Labels, Unit, units};
use rewrite::Rewriter;
use run::{Dialect, Run};
use std::fmt;
use std::sync::Arc;

/// The name of the template's body, which differs from any name that it would define.
const BODY: &str = "\0";
/// Follows the template. `gotmpl` accepts a missing `{{end}}`, which leaves this text in a block.
const END: char = '\0';
/// Declares the variables that Prometheus declares, and peermon's own.
const PRELUDE: &str = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}\
                       {{$externalURL := .ExternalURL}}{{$value := .Value}}\
                       {{$valueWithUnit := .ValueWithUnit}}{{$unreachable := .Unreachable}}\
                       {{$problem := .Problem}}{{$nextStep := .NextStep}}";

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
    /// The template calls a function that Prometheus has, and peermon does not.
    #[error("peermon's templates have no `{0}`; use $value and $labels, or link to a dashboard")]
    Unsupported(&'static str),
    /// The template includes one that is not defined.
    #[error("the template {0:?} is not defined; check its name, and the files under `templates`")]
    Undefined(String),
    /// The expansion is too long, or takes too much work.
    #[error("the template does too much work or writes too much")]
    Limit,
    /// A function or an operation failed.
    #[error("{0}")]
    Execution(String),
}

/// Checks the syntax of a template, and that its functions and variables exist.
///
/// # Errors
///
/// Returns [`TemplateError::TooLong`] or [`TemplateError::Syntax`].
pub fn check(text: &str) -> Result<(), TemplateError> {
    compile(text).map(drop)
}

/// Returns the error with which a valid template fails if it reaches a call that peermon lacks.
pub fn unsupported(text: &str) -> Option<TemplateError> {
    let (_, function) = compile(text).ok()?;
    function.map(TemplateError::Unsupported)
}

/// Expands a template with `$labels` and `$value`. A missing label is empty text.
///
/// # Errors
///
/// Fails if the template is invalid, exceeds a limit, or passes a function what it does not accept.
pub fn expand(text: &str, labels: &Labels, value: f64) -> Result<String, TemplateError> {
    expand_with(text, labels, value, &Context::default())
}

/// What a template can read besides the labels and value of its series.
#[derive(Debug, Default)]
pub(crate) struct Context {
    /// A setting of a Prometheus server, which only unit tests of rules have.
    pub(crate) external_labels: Labels,
    /// Likewise.
    pub(crate) external_url: String,
    /// The unit of the value, if it is known.
    pub(crate) unit: Option<Unit>,
    /// The nodes that this node is isolated from, as a node set.
    pub(crate) unreachable: String,
    /// The description of the problem, failing probe or hardware fault that the series is about.
    pub(crate) problem: String,
    /// What to do about a hardware fault.
    pub(crate) next_step: String,
}

pub(crate) fn expand_with(
    text: &str,
    labels: &Labels,
    value: f64,
    context: &Context,
) -> Result<String, TemplateError> {
    if !text.contains("{{") {
        return Ok(text.into());
    }

    let (template, _) = compile(text)?;
    let data = Value::from_entries([
        ("Labels".into(), map(labels)),
        ("ExternalLabels".into(), map(&context.external_labels)),
        ("ExternalURL".into(), string(&context.external_url)),
        ("Value".into(), Value::Float(value)),
        (
            "ValueWithUnit".into(),
            string(with_unit(value, context.unit)),
        ),
        ("Unreachable".into(), string(&context.unreachable)),
        ("NextStep".into(), string(&context.next_step)),
        ("Problem".into(), string(&context.problem)),
    ]);

    execute(template, Run::new(&functions::RULES), &data)
}

fn execute(template: Template, run: Run, data: &Value) -> Result<String, TemplateError> {
    let dialect = run.dialect;
    let run = Arc::new(run);
    let template = functions::register(template, &run).max_range_iters(dialect.iterations_max);
    let mut output = Output(String::new(), dialect.output_bytes_max);
    match template.execute_template_fmt(&mut output, BODY, data) {
        Ok(()) => Ok(output.0),
        Err(
            gotmpl::TemplateError::Write
            | gotmpl::TemplateError::RecursionLimit
            | gotmpl::TemplateError::RangeIterLimit,
        ) => Err(TemplateError::Limit),
        Err(gotmpl::TemplateError::Exec(message)) => {
            Err(run.failure().unwrap_or(TemplateError::Execution(message)))
        }
        Err(error) => Err(TemplateError::Execution(error.to_string())),
    }
}

/// Returns the template, and the first function in it that peermon lacks.
fn compile(text: &str) -> Result<(Template, Option<&'static str>), TemplateError> {
    let (definitions, rewriter) = parse(text, &functions::RULES)?;
    Ok((assemble(definitions), rewriter.unsupported()))
}

fn assemble(definitions: impl IntoIterator<Item = (String, ListNode)>) -> Template {
    let add = |all: Template, (name, body): (String, _)| all.add_parse_tree(&name, body);
    definitions.into_iter().fold(Template::new(""), add)
}

/// Returns the templates that a text defines, followed by its own under the name [`BODY`].
fn parse(
    text: &str,
    dialect: &'static Dialect,
) -> Result<(Vec<(String, ListNode)>, Rewriter), TemplateError> {
    if text.len() > dialect.template_bytes_max {
        return Err(TemplateError::TooLong(dialect.template_bytes_max));
    }

    let source = format!("{}{text}{END}", dialect.prelude);
    let parsed = Parser::new(&source, "{{", "}}").and_then(Parser::parse);
    let (mut body, definitions) = parsed.map_err(|error| match error {
        gotmpl::TemplateError::Parse { line, message, .. }
        | gotmpl::TemplateError::Lex { line, message, .. } => {
            TemplateError::Syntax { line, message }
        }
        error => TemplateError::Execution(error.to_string()),
    })?;

    let rest = match body.nodes.last_mut() {
        Some(Node::Text(last)) if last.text.ends_with(END) => &mut last.text,
        _ => {
            return Err(TemplateError::Syntax {
                line: text.lines().count(),
                message: "each `if`, `range`, `with` and `define` needs one {{ end }}".into(),
            });
        }
    };
    *rest = rest.trim_end_matches(END).into();

    let mut all = Vec::from_iter(
        definitions
            .into_iter()
            .map(|one| (one.name.to_string(), one.body)),
    );
    all.push((BODY.into(), body));
    let mut rewriter = Rewriter::new(dialect);
    all.iter_mut()
        .try_for_each(|(_, body)| rewriter.list(body))?;
    Ok((all, rewriter))
}

fn with_unit(value: f64, unit: Option<Unit>) -> String {
    match Float(value).special_name() {
        Some(name) => name.into(),
        None => units::format(unit.unwrap_or(Unit::None), value),
    }
}

fn string(text: impl AsRef<str>) -> Value {
    Value::String(text.as_ref().into())
}

fn map(labels: &Labels) -> Value {
    let entries = labels.iter();
    let entries = entries.map(|(name, value)| (name.as_str().into(), string(value)));
    Value::Map(Arc::new(entries.collect()))
}

/// A text, and the most bytes that it may have.
struct Output(String, usize);

impl fmt::Write for Output {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > self.1 {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}
