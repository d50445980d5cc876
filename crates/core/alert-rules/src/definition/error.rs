//! The mistakes in a rule.

use peermon_alert_template::TemplateError;
use peermon_model::ParseSelectorError;
use peermon_model::input::InputError;

const NAME_BYTES_MAX: usize = 64;

/// A mistake in a rule, and where it is.
#[derive(Debug, thiserror::Error)]
#[error("rule {rule}{} {cause}", .field.map_or(":".into(), |name| format!(", `{name}`,")))]
pub struct RuleError {
    /// The name of the rule.
    pub rule: String,
    /// The field that has the mistake, or `None` if no single field is at fault.
    pub field: Option<&'static str>,
    /// What is wrong.
    pub cause: Box<RuleMistake>,
}

impl RuleError {
    /// Creates the error for the mistake `cause` in the rule named `rule`. `field` names the field at fault, if there
    /// is one.
    pub fn new(rule: &str, field: Option<&'static str>, cause: RuleMistake) -> RuleError {
        RuleError {
            rule: rule.into(),
            field,
            cause: Box::new(cause),
        }
    }
}

/// What is wrong with a rule. The error message names the problem and how to correct it.
#[derive(Debug, thiserror::Error)]
pub enum RuleMistake {
    /// A value cannot work, or contradicts another.
    #[error("{0}")]
    Invalid(&'static str),
    /// The rule's name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A query is invalid. The error message starts with the position of the mistake in the query.
    #[error(transparent)]
    Query(#[from] peermon_promql::Error),
    /// A selector no longer parses after compilation has added an implicit matcher, such as `pushed_by=""`.
    #[error(transparent)]
    Selector(#[from] ParseSelectorError),
    /// The name of a label is malformed or reserved.
    #[error(transparent)]
    Label(#[from] InputError),
    /// The template of the message is invalid.
    #[error(transparent)]
    Message(TemplateError),
    /// The template of the label or annotation with this name is invalid.
    #[error("{0}: {1}")]
    Template(String, TemplateError),
    /// The advice and labels exceed this many bytes.
    #[error("the advice and labels exceed {0} bytes")]
    LabelsTooLarge(usize),
    /// The annotations exceed this many bytes.
    #[error("the annotations exceed {0} bytes; link to a runbook")]
    AnnotationsTooLarge(usize),
    /// The rule's `record` field has this name, which is reserved for a built-in metric.
    #[error("{0} belongs to peermon; record under another name")]
    ReservedMetric(String),
}

/// An invalid name of a rule or receiver.
#[derive(Debug, thiserror::Error)]
#[error("invalid name {name:?}: use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_`, `.` or `:`")]
pub struct NameError {
    name: String,
}

/// Checks the name of a rule or receiver.
///
/// # Errors
///
/// Fails if the name is empty, is too long, or has a character other than ASCII letters, digits and `-_.:`.
pub fn check_name(name: &str) -> Result<(), NameError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(NameError { name: name.into() })
}
