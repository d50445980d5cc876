//! Go templates, as in Prometheus's alerting rules, for labels, annotations and messages.

mod format;
mod functions;
mod rewrite;
#[cfg(test)]
mod tests;

use gotmpl::parse::{Node, Parser};
use gotmpl::{Template, Value};
use peermon_model::{Float, Labels, Unit, units};
use rewrite::Rewriter;
use std::fmt;
use std::sync::Arc;

/// The length of a template, which also limits the depth of its syntax tree.
const TEMPLATE_BYTES_MAX: usize = 4_096;
/// The length of the result. Every alert carries a copy.
const OUTPUT_BYTES_MAX: usize = 8_192;
/// The iterations of all loops together. The longest useful loop is over the labels.
const ITERATIONS_MAX: u64 = 1_000;
/// The name of the template's body, which differs from any name that it would define.
const BODY: &str = "\0";
/// Follows the template. `gotmpl` accepts a missing `{{end}}`, which leaves this text in a block.
const END: char = '\0';
/// Declares the variables that Prometheus declares, and two of peermon's.
const PRELUDE: &str = "{{$labels := .Labels}}{{$externalLabels := .ExternalLabels}}\
                       {{$externalURL := .ExternalURL}}{{$value := .Value}}\
                       {{$valueWithUnit := .ValueWithUnit}}{{$unreachable := .Unreachable}}";

/// Why a template is invalid or cannot be expanded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TemplateError {
    /// The template is too long.
    #[error("the template is longer than {TEMPLATE_BYTES_MAX} bytes; shorten it")]
    TooLong,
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
    /// The expansion is too long, or takes too much work.
    #[error("the template does too much work or writes more than {OUTPUT_BYTES_MAX} bytes")]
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
#[derive(Default)]
pub(crate) struct Context {
    /// A setting of a Prometheus server, which only unit tests of rules have.
    pub(crate) external_labels: Labels,
    /// Likewise.
    pub(crate) external_url: String,
    /// The unit of the value, if it is known.
    pub(crate) unit: Option<Unit>,
    /// The nodes that this node is isolated from, as a node set.
    pub(crate) unreachable: String,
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
    let run = Arc::new(functions::Run::default());
    let template = functions::register(template, &run).max_range_iters(ITERATIONS_MAX);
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
    ]);

    let mut output = Output(String::new());
    match template.execute_template_fmt(&mut output, BODY, &data) {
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
    if text.len() > TEMPLATE_BYTES_MAX {
        return Err(TemplateError::TooLong);
    }

    let source = format!("{PRELUDE}{text}{END}");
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

    let mut rewriter = Rewriter::default();
    rewriter.list(&mut body)?;
    let mut template = Template::new("").add_parse_tree(BODY, body);
    for mut definition in definitions {
        rewriter.list(&mut definition.body)?;
        template = template.add_parse_tree(&definition.name, definition.body);
    }
    Ok((template, rewriter.unsupported()))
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

/// Text of at most [`OUTPUT_BYTES_MAX`].
struct Output(String);

impl fmt::Write for Output {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if self.0.len() + text.len() > OUTPUT_BYTES_MAX {
            return Err(fmt::Error);
        }
        self.0.push_str(text);
        Ok(())
    }
}
