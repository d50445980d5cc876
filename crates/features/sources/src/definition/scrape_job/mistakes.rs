//! Finds valid definitions that cannot do what their author meant.

use super::{Job, SCRAPE};
use crate::definition::permissions;
use crate::error::{DefinitionError, DefinitionError::Invalid};
use peermon_runtime::{Context, LocalName, LocalTable, missing_local_names};
use std::collections::BTreeSet;

/// The kinds whose target is a command.
const COMMAND_KINDS: [&str; 2] = ["exec", "nagios"];

impl Job {
    /// Refuses a list that is written as one target, and a regular expression in place of a pattern.
    pub(super) fn check_mistakes(&self) -> Result<(), DefinitionError> {
        let has_lists = super::WITH_LISTS
            .iter()
            .any(|(kind, _)| *kind == self.spec.kind());
        let listed = self.static_groups.iter().flat_map(|group| &group.targets);
        // An address in static_configs can be any text for relabel_configs.
        let listed = listed.filter(|_| self.lists.relabel_configs.is_empty());
        if has_lists
            && self
                .written
                .iter()
                .chain(listed)
                .any(|address| is_list(address))
        {
            return Err(Invalid(
                "a target has several addresses; give each as an argument or list item of its own"
                    .into(),
            ));
        }

        let definition = &self.definition;
        for (field, selectors) in [("keep", &definition.keep), ("drop", &definition.drop)] {
            for text in selectors {
                let name = text.split('{').next().unwrap_or_default().trim();
                // Only other kinds have families of metrics such as `disk.*`.
                let has_no_dots = self.spec.kind() == SCRAPE && name.contains(".*");
                if has_no_dots || name.contains("_.*") || name.starts_with(".*") {
                    return Err(Invalid(format!(
                        "{field}: in a name, `*` matches any text and `.` only a dot; write {:.80}, \
                         or the regular expression as {{__name__=~\"{name:.80}\"}}",
                        name.replace(".*", "*")
                    )));
                }
            }
        }
        Ok(())
    }

    /// Describes the secrets and commands that none of the nodes which may run the job has, and unknown nodes.
    pub(crate) async fn warnings(&self, cx: &Context) -> Vec<String> {
        let missing = missing_local_names(cx, self.spec.nodes.as_ref(), self.local_names()).await;
        let describe = |LocalName {
                            section,
                            table,
                            name,
                        }| {
            format!(
                "source {} cannot run: found no polling node that allows {name}; add it under \
                 [{section}.{table}] in their configuration",
                self.name()
            )
        };
        let nodes = self.spec.nodes.as_ref();
        let unknown = nodes.and_then(|nodes| nodes.describe_unknown(&cx.host.table()));
        let unknown = unknown.map(|text| format!("source {}: {text}", self.name()));
        missing.into_iter().map(describe).chain(unknown).collect()
    }

    fn local_names(&self) -> BTreeSet<LocalName> {
        let local = |table, name: &str| LocalName {
            section: permissions::KEY.into(),
            table,
            name: name.into(),
        };
        let names = self
            .secrets
            .written
            .iter()
            .filter_map(|(_, one)| one.name());
        let secrets = names.map(|name| local(LocalTable::Secrets, name));
        let command = self.spec.target().split_whitespace().next();
        let command = command.filter(|_| COMMAND_KINDS.contains(&self.spec.kind()));
        let command = command.map(|name| local(LocalTable::Commands, name));
        secrets.chain(command).collect()
    }
}

/// Returns whether an address is like `a:22,b:22` or `http://a/x, http://b/x`.
fn is_list(address: &str) -> bool {
    const SEPARATORS: [char; 3] = [',', ';', ' '];
    let address = address.trim().split('?').next().unwrap_or_default();
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let host = authority.rsplit('@').next().unwrap_or_default();
    let mut later = path.split(SEPARATORS).skip(1);
    host.contains(SEPARATORS) || later.any(|part| part.contains("://"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::spec::Origin;
    use serde_json::json;

    #[test]
    fn lists_in_one_target_and_regular_expressions_in_names_are_refused() {
        for (kind, target, drop, is_valid) in [
            (SCRAPE, "http://a/metrics,http://b/metrics", "x", false),
            (SCRAPE, "http://a,b/metrics", "x", false),
            ("tcp", "a:22,b:22", "x", false),
            (SCRAPE, "http://a/", "go_.*", false),
            (SCRAPE, "http://a/", "go.*", false),
            ("statsd", "", ".*_total", false),
            (SCRAPE, "http://a/x,y?target=b,http://c", "go_*", true),
            (SCRAPE, "http://a[1,3]/", "{__name__=~\"go_.*\"}", true),
            ("statsd", "", "app.*", true),
        ] {
            let definition = json!({"kind": kind, "name": "a", "target": target, "drop": [drop]});
            let result = Job::new(
                serde_json::from_value(definition).unwrap(),
                Origin::Settings,
            );
            assert_eq!(result.is_ok(), is_valid, "{target} {drop}");
        }
    }
}
