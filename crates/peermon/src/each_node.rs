//! Lets a command that reports on one node take a node set or group.

use crate::Failure;
use crate::group::retain_nodeset;
use crate::output::{Output, sanitise};
use owo_colors::Style;
use peermon_api::{Connection, ConnectionExt, GetNode, NodesQuery};

/// The characters that only node sets and groups contain.
const SET_SYNTAX: [char; 8] = ['[', ',', '!', '&', '^', '@', '=', '*'];

/// Returns the names in `text` if it is a node set or group.
///
/// Returns `None` for anything else, which the daemon resolves: a name, an ID or a polled target.
///
/// # Errors
///
/// Fails if a node set is invalid or has an unknown name, or if there is no node in it.
pub(crate) fn expand(text: &str, service: &dyn Connection) -> Result<Option<Vec<String>>, Failure> {
    // The name of a polled target can be an address, such as `[fd00::1]:9100`.
    let is_word = !text.contains(SET_SYNTAX) || text.contains(':');
    if is_word && service.call(&GetNode::new(text)).is_ok() {
        return Ok(None);
    }

    let mut nodes = service.call(&NodesQuery {
        all: true,
        ..NodesQuery::default()
    })?;
    if let Err(error) = retain_nodeset(&mut nodes, text, service) {
        return if is_word { Ok(None) } else { Err(error) };
    }
    let mut names = Vec::from_iter(nodes.into_iter().map(|node| node.name));
    names.dedup();
    if names.is_empty() {
        return Err(Failure::new(format!(
            "no node is in {text}; see `peermon nodes groups`"
        )));
    }
    // Several nodes can have one name.
    Ok((names != [text]).then_some(names))
}

/// Calls `report` for each node in `nodes`. `None` stands for this node.
///
/// The report of a node in a set gets a heading, unless it is `json`.
///
/// # Errors
///
/// Fails if any report fails, after the others have been printed.
pub(crate) fn each_node(
    nodes: Option<&str>,
    json: bool,
    service: &dyn Connection,
    output: &mut Output<'_>,
    mut report: impl FnMut(Option<&str>, &mut Output<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let names = nodes.map(|text| expand(text, service)).transpose()?;
    let Some(names) = names.flatten() else {
        return report(nodes, output);
    };

    let mut errors = Vec::new();
    for (index, name) in names.iter().enumerate() {
        if !json {
            if index > 0 {
                output.line("")?;
            }
            let heading = format!("==> {} <==", sanitise(name));
            output.line(&output.screen.paint(&heading, Style::new().bold()))?;
        }
        match report(Some(name), output) {
            Err(Failure::Message(error)) => errors.push(format!("{name}: {error}")),
            result => result?,
        }
    }
    if errors.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(errors.join("\n")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Screen, capture};
    use crate::testing::FakeService;

    /// Returns the output and the error of a report that fails for here-1.
    fn run(nodes: Option<&str>, json: bool) -> (String, Option<String>) {
        let report = |node: Option<&str>, output: &mut Output<'_>| match node {
            Some("here-1") => Err(Failure::new("no answer")),
            node => output.line(node.unwrap_or("local")),
        };
        let service = FakeService::five_nodes();
        let (out, _, result) = capture(Screen::PIPE, |output| {
            each_node(nodes, json, &service, output, report)
        });
        (out, result.err().map(|error| error.to_string()))
    }

    #[test]
    fn single_names_are_left_to_the_daemon() {
        assert_eq!(run(None, false), ("local\n".into(), None));
        for name in ["here-2", "0505", "switch1"] {
            assert_eq!(run(Some(name), false), (format!("{name}\n"), None));
        }
    }

    #[test]
    fn failure_of_one_node_does_not_hide_the_others() {
        let (out, error) = run(Some("here-[1-2]"), false);
        assert_eq!(out, "==> here-1 <==\n\n==> here-2 <==\nhere-2\n");
        assert_eq!(error.as_deref(), Some("here-1: no answer"));
        assert_eq!(run(Some("here-[1-2]"), true).0, "here-2\n");
    }

    #[test]
    fn unknown_name_in_a_set_is_an_error() {
        let (out, error) = run(Some("here-[2-3]"), false);
        assert_eq!(out, "");
        assert!(error.is_some_and(|error| error.contains("no node is named here-3")));
    }
}
