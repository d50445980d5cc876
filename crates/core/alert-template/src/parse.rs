//! Parses a template with `gotmpl`.

use crate::run::{Dialect, Outcome, TemplateError};
use gotmpl::parse::{ListNode, Node, Parser};
use std::collections::BTreeMap;

/// The name under which a template's top-level text is stored. No `define` would use this name.
pub(super) const BODY: &str = "\0";
/// A marker appended to a template's source to detect a missing `{{end}}`, which `gotmpl` does not report. If an
/// `{{end}}` is missing, the marker is parsed as part of the open block instead of as top-level text.
const END: char = '\0';

/// Templates by name.
pub(super) type Definitions = BTreeMap<String, ListNode>;

/// Returns the templates that a text defines, and the top-level text under the name [`BODY`].
pub(super) fn parse(text: &str, dialect: &Dialect) -> Outcome<Definitions> {
    if text.len() > dialect.template_bytes_max {
        return Err(TemplateError::TooLong(dialect.template_bytes_max));
    }

    let source = format!("{text}{END}");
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

    let named = definitions
        .into_iter()
        .map(|one| (one.name.to_string(), one.body));
    Ok(named.chain([(BODY.into(), body)]).collect())
}
