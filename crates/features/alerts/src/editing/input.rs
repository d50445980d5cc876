//! Reads the matchers that users type. The commands call it directly, and the web UI through an endpoint.

use crate::api::{AlertRule, ParseAlertMatchers, ParsedMatchers};
use crate::configuration::settings;
use peermon_alert::UNREACHABLE;
use peermon_api::{Caller, Error};
use peermon_expr::nodeset;
use peermon_model::{Matcher, Matchers, ParseMatcherError, glob};
use peermon_runtime::{Context, NodeSelector};
use std::collections::BTreeSet;

/// Why an input selects no alerts, or not those that its author meant.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    /// A matcher is malformed.
    #[error(transparent)]
    Matcher(#[from] ParseMatcherError),
    /// A plain comparison has a value that looks like a regular expression.
    #[error("{0}: for a regular expression, use =~ or !~; for a literal *, quote the value")]
    Pattern(String),
    /// No rule has a name that matches.
    #[error(
        "no rule matches {0:?}; see `peermon alert rule list`, or select alerts by their nodes or labels"
    )]
    UnknownRule(String),
}

impl From<InputError> for Error {
    fn from(error: InputError) -> Error {
        Error::BadRequest(error.to_string())
    }
}

impl ParsedMatchers {
    /// Parses matchers. In one such as `mountpoint=/scratch*`, which has no quotes, `*` is any text.
    ///
    /// # Errors
    ///
    /// Fails if a text is empty or malformed, or if the meaning of a `*` is unclear.
    pub fn parse(texts: &[impl AsRef<str>]) -> Result<ParsedMatchers, InputError> {
        let mut all = ParsedMatchers::default();
        for text in texts.iter().map(AsRef::as_ref) {
            let parsed: Matchers = text.parse()?;
            if parsed.is_empty() {
                return Err(ParseMatcherError::Form(text.into()).into());
            }
            parsed.iter().try_for_each(|one| all.add(one, text))?;
        }
        Ok(all)
    }

    /// Parses the matchers of a silence, and adds one for the names that match `rule`, in which `*` is any text.
    /// `rules` has the rules that exist, with their names.
    ///
    /// # Errors
    ///
    /// See [`ParsedMatchers::parse`]. Also fails if no rule matches.
    pub fn for_silence<'a>(
        texts: &[impl AsRef<str>],
        rule: Option<&str>,
        rules: impl IntoIterator<Item = (&'a String, &'a AlertRule)>,
    ) -> Result<ParsedMatchers, InputError> {
        let mut parsed = ParsedMatchers::parse(texts)?;
        for label in parsed.matchers.iter().map(Matcher::label) {
            parsed
                .warnings
                .extend(misspelt_label(label).map(|intended| {
                    format!("alerts usually have no label {label}; did you mean {intended}?")
                }));
        }

        if let Some(pattern) = rule {
            let mut rules = rules.into_iter();
            let is_known = pattern == UNREACHABLE
                || rules
                    .any(|(name, rule)| glob(pattern, rule.alert_name.as_ref().unwrap_or(name)));
            if !is_known {
                return Err(InputError::UnknownRule(pattern.into()));
            }
            parsed.matchers.add_wildcard("alertname", pattern)?;
        }
        Ok(parsed)
    }

    /// Adds a matcher that was read from `text`.
    fn add(&mut self, matcher: &Matcher, text: &str) -> Result<(), InputError> {
        let (label, value) = (matcher.label(), matcher.value());
        let is_plain = !matcher.operator().to_string().contains('~');
        if !is_plain || !value.contains('*') || text.contains('"') {
            return Ok(self.matchers.add(label, matcher.operator(), value)?);
        }
        if matcher.required_value().is_none() || value.contains(".*") {
            return Err(InputError::Pattern(text.into()));
        }

        self.matchers.add_wildcard(label, value)?;
        let read = self.matchers.texts().pop().unwrap_or_default();
        self.warnings.push(format!(
            "{label}={value} is read as {read}; for a literal *, quote the value"
        ));
        Ok(())
    }
}

/// Returns a warning if a silence has `names` that are not among the `known` nodes. That is no error, because alerts
/// can also be about polled devices and about nodes that join later.
pub fn describe_unknown_nodes<'a>(
    mut names: BTreeSet<String>,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<String> {
    for name in known {
        names.remove(name);
    }
    let unknown = nodeset::fold(names.iter().map(String::as_str)).text;
    (!names.is_empty()).then(|| format!("no node is named {unknown}; see `peermon nodes`"))
}

/// Splits a text at the separators that are outside quotes, and leaves out empty parts.
pub(crate) fn split(text: &str, is_separator: impl Fn(char) -> bool) -> Vec<&str> {
    let mut is_inside = false;
    let mut is_escaped = false;
    let parts = text.split(|character| {
        is_inside ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        !is_inside && is_separator(character)
    });
    parts
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .collect()
}

pub(crate) fn register(cx: &Context) {
    cx.router.call(cx, parse);
}

async fn parse(
    cx: Context,
    _: Caller,
    request: ParseAlertMatchers,
) -> Result<ParsedMatchers, Error> {
    let texts = split(&request.matchers, |character| character == ',');
    let rules = settings::rules(&cx);
    let mut parsed = ParsedMatchers::for_silence(&texts, request.rule.as_deref(), &rules)?;
    if let Some(nodes) = &request.nodes {
        let table = cx.host.table();
        let names = nodes.parse::<NodeSelector>()?.names(&table);
        let known = table.nodes.iter().map(|node| node.record.name.as_str());
        parsed.warnings.extend(describe_unknown_nodes(names, known));
    }
    Ok(parsed)
}

/// Returns the standard label that `label` nearly is. Other labels can come from any series.
fn misspelt_label(label: &str) -> Option<&'static str> {
    let standard = ["alertname", "severity", "node", "zone", "instance"];
    // `mode` is a label of the CPU metrics.
    peermon_expr::nearest(label, standard).filter(|near| *near != label && label != "mode")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::CreateSilence;
    use peermon_runtime::testing::Cluster;

    #[tokio::test]
    async fn input_of_a_silence_is_read_or_refused() {
        let cluster = Cluster::new(1, &[crate::FEATURE]);
        for (rule, matchers, nodes, expected) in [
            (Some("*"), "", None, r#"alertname=~".*""#),
            (Some("oom*"), "", None, r#"alertname=~"oom.*""#),
            (Some("oom-kil"), "", None, "no rule matches"),
            (None, r#"a="x, *", b=y*"#, None, r#"a="x, *", b=~"y.*""#),
            (None, "b=y.*", None, "use =~"),
            (None, "sevrity=info", None, "did you mean severity"),
            (None, "", Some("n0,n7"), "no node is named n7"),
        ] {
            let request = ParseAlertMatchers {
                rule: rule.map(String::from),
                matchers: matchers.into(),
                nodes: nodes.map(String::from),
            };
            let found = match cluster.node(0).call(&request).await {
                Ok(parsed) => format!("{} {}", parsed.matchers, parsed.warnings.join(" ")),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expected), "{found} lacks {expected}");
        }
    }

    #[test]
    fn invalid_value_is_named_by_its_field() {
        let error = peermon_api::codec::decode_request::<CreateSilence>(br#"{"for": "soon"}"#);
        assert_eq!(
            error.expect_err("no duration").to_string(),
            "invalid request: for: expected a duration such as 90s, 10m or 1h30m"
        );
    }

    #[test]
    fn only_near_misses_of_standard_labels_are_pointed_out() {
        assert_eq!(misspelt_label("sevrity"), Some("severity"));
        for label in ["severity", "mountpoint", "mode"] {
            assert_eq!(misspelt_label(label), None);
        }
    }
}
