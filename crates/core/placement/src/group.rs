//! The expressions that define named groups of nodes.

/// The built-in groups as (name, condition, description).
pub const BUILTIN_GROUPS: &[(&str, &str, &str)] = &[
    ("up", "state == \"alive\"", "nodes that are alive"),
    ("down", "state == \"down\"", "nodes that are down"),
    (
        "idle",
        "state == \"alive\" && load.1 / cpu.threads < 0.1 && cpu.busy < 10% \
         && default(pressure.memory, 0) < 10% && default(pressure.io, 0) < 10% \
         && default(cpu.iowait, 0) < 10% && default(cpu.steal, 0) < 10%",
        "alive, with load per CPU, CPU usage and stalls below 10%",
    ),
    (
        "gpufree",
        "state == \"alive\" && gpu.free >= 1",
        "alive, with a GPU that is healthy, idle and held by nobody",
    ),
];

/// Returns the expression that matches a group. Names that are not built in refer to labels, and
/// `zone=NAME` also to a zone.
pub fn condition(name: &str) -> String {
    if let Some((_, condition, _)) = BUILTIN_GROUPS.iter().find(|g| g.0 == name) {
        return (*condition).to_string();
    }
    match name.strip_prefix("zone=") {
        Some(zone) => format!(
            "(zone == {0} || default(label.zone, \"\") == {0})",
            quote(zone)
        ),
        None => label_condition(name),
    }
}

/// Returns the expression that matches a label given as `KEY` or `KEY=VALUE`.
pub fn label_condition(name: &str) -> String {
    match name.split_once('=') {
        Some((key, value)) => format!("label.{} == {}", quote(key), quote(value)),
        None => format!("tag({})", quote(name)),
    }
}

/// Quotes `text` as a string literal of the expression language.
pub fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_expr::{Expression, NodeKey, NodeSchema, Row};
    use peermon_model::vitals::VITALS;

    /// A live node with unused CPUs, and with the named vital at 60%.
    struct UnusedNode(&'static str);

    impl Row<NodeKey> for UnusedNode {
        fn number(&self, key: &NodeKey) -> Option<f64> {
            let NodeKey::Vital(index, _) = key else {
                return Some(8.0);
            };
            match VITALS[*index].name {
                "load.1" | "cpu.busy" => Some(0.0),
                name => (name == self.0).then_some(0.6),
            }
        }

        fn text<'a>(&'a self, _: &'a NodeKey) -> Option<&'a str> {
            Some("alive")
        }

        fn boolean(&self, _: &NodeKey) -> Option<bool> {
            None
        }
    }

    #[test]
    fn group_conditions_compile() {
        let check = |name: &str| {
            let text = condition(name);
            text.parse::<Expression>()
                .and_then(|e| e.condition(&NodeSchema::new()))
                .unwrap_or_else(|e| panic!("{name}: {e}"));
        };
        BUILTIN_GROUPS.iter().for_each(|g| check(g.0));
        ["role", "role=train", "gpu-type=a\"100\\", "x=y=z"]
            .into_iter()
            .for_each(check);
    }

    #[test]
    fn stalled_nodes_are_not_idle() {
        let idle: Expression = condition("idle").parse().expect("valid syntax");
        let idle = idle.condition(&NodeSchema::new()).expect("valid types");

        assert_eq!(idle.evaluate(&UnusedNode("fs.used.max")), Some(true));
        for stall in ["pressure.memory", "pressure.io", "cpu.iowait", "cpu.steal"] {
            assert_eq!(idle.evaluate(&UnusedNode(stall)), Some(false), "{stall}");
        }
    }
}
