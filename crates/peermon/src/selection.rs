//! Options and helpers shared by the commands that select nodes.

use crate::Failure;
use crate::output::{Output, parse_bytes, sanitise};
use clap::ValueEnum;
use peermon_api::{
    BestNode, BestQuery, BestResponse, Error, NodeView, NodesQuery, RankBy, Service, State,
};

/// Node requirements and ranking options.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct SelectionArgs {
    /// Minimum number of idle CPUs
    #[arg(long, value_name = "N", help_heading = "Requirements")]
    pub(crate) cpus: Option<u32>,
    /// Minimum available memory, such as 8GiB, 8G or 500MB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, help_heading = "Requirements")]
    pub(crate) mem: Option<f64>,
    /// Number of GPUs that are healthy, idle and held by nobody
    #[arg(long, value_name = "N", help_heading = "Requirements")]
    pub(crate) gpus: Option<u32>,
    /// Minimum free memory of each GPU (implies --gpus 1)
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, help_heading = "Requirements")]
    pub(crate) gpu_mem: Option<f64>,
    /// Text in the vendor or model of each GPU, such as a100 (implies --gpus 1)
    #[arg(long, value_name = "TEXT", help_heading = "Requirements")]
    pub(crate) gpu_model: Option<String>,
    /// Require a label (repeatable)
    #[arg(long, value_name = "KEY[=VALUE]", help_heading = "Requirements")]
    pub(crate) label: Vec<String>,
    /// Require a zone
    #[arg(long, value_name = "ZONE", help_heading = "Requirements")]
    pub(crate) zone: Option<String>,
    /// Require a condition, such as 'cpu.busy < 50%' (repeatable; see docs/expressions.md)
    #[arg(long = "where", value_name = "EXPR", help_heading = "Requirements")]
    pub(crate) conditions: Vec<String>,
    /// Requirements in LSF syntax: `select[...] order[...] span[...]`
    #[arg(
        long,
        value_name = "LSF",
        help = "Requirements in LSF syntax: 'select[mem>4G] order[r1m] span[n=4]'",
        help_heading = "Requirements"
    )]
    pub(crate) select: Option<String>,
    /// Rank by lowest load per CPU, most available memory, or both
    #[arg(
        long,
        value_enum,
        default_value = "both",
        value_name = "RESOURCE",
        help_heading = "Order"
    )]
    pub(crate) by: RankByArg,
    /// Rank by an expression, highest first; repeat to break ties
    #[arg(
        long,
        value_name = "EXPR",
        conflicts_with = "by",
        allow_hyphen_values = true,
        help_heading = "Order"
    )]
    pub(crate) order: Vec<String>,
    /// Ignore differences in load per CPU below this
    #[arg(
        long,
        value_name = "LOAD",
        default_value_t = BestQuery::default().cpu_delta,
        value_parser = parse_load,
        help_heading = "Order"
    )]
    pub(crate) cpu_delta: f64,
    /// Ignore differences in available memory below this, such as 500MB
    #[arg(
        long,
        value_name = "SIZE",
        default_value = "1GB",
        value_parser = parse_bytes,
        help_heading = "Order"
    )]
    pub(crate) mem_delta: f64,
}

// The number of nodes to select.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct CountArg {
    /// Maximum number of nodes [default: 1, or the span in --select]
    #[arg(short, long = "count", value_name = "N", value_parser = parse_count)]
    pub(crate) n: Option<usize>,
}

/// The values of `--by`.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum RankByArg {
    Cpu,
    Mem,
    Both,
}

/// Parses a node count.
pub(crate) fn parse_count(text: &str) -> Result<usize, String> {
    let n = text
        .parse()
        .ok()
        .filter(|n| (1..=BestQuery::N_MAX).contains(n));
    n.ok_or_else(|| format!("expected an integer from 1 to {}", BestQuery::N_MAX))
}

fn parse_load(text: &str) -> Result<f64, String> {
    let load = text
        .parse()
        .ok()
        .filter(|l: &f64| l.is_finite() && *l >= 0.0);
    load.ok_or_else(|| "expected a non-negative number, such as 0.1".to_string())
}

impl Default for SelectionArgs {
    fn default() -> Self {
        let BestQuery {
            cpu_delta,
            mem_delta,
            ..
        } = BestQuery::default();
        SelectionArgs {
            cpus: None,
            mem: None,
            gpus: None,
            gpu_mem: None,
            gpu_model: None,
            label: Vec::new(),
            zone: None,
            conditions: Vec::new(),
            select: None,
            by: RankByArg::Both,
            order: Vec::new(),
            cpu_delta,
            mem_delta,
        }
    }
}

impl SelectionArgs {
    /// Builds a query for `n` nodes. With `None`, the count comes from `--select` or defaults to
    /// one.
    pub(crate) fn query(&self, n: Option<usize>) -> BestQuery {
        let by = match self.by {
            RankByArg::Cpu => RankBy::Cpu,
            RankByArg::Mem => RankBy::Mem,
            RankByArg::Both => RankBy::Both,
        };
        let n = n.unwrap_or(if self.select.is_some() { 0 } else { 1 });

        BestQuery {
            n,
            by,
            cpu_delta: self.cpu_delta,
            mem_delta: self.mem_delta,
            cpus: self.cpus,
            mem: self.mem,
            gpus: self.gpus,
            gpu_mem: self.gpu_mem,
            gpu_model: self.gpu_model.clone(),
            label: self.label.clone(),
            zone: self.zone.clone(),
            conditions: self.conditions.clone(),
            order: self.order.clone(),
            select: self.select.clone(),
            explain: false,
            include_nodes: false,
        }
    }
}

/// Returns the best nodes, or an error with the exclusion reasons if none is eligible.
pub(crate) fn select_nodes(
    service: &dyn Service,
    query: &BestQuery,
) -> Result<BestResponse, Failure> {
    let response = service.best(query)?;
    if response.best.is_empty() {
        Err(no_eligible_nodes(service, query)?)
    } else {
        Ok(response)
    }
}

/// Prints a hint if fewer than the requested `n` nodes were found.
pub(crate) fn warn_if_too_few(
    n: Option<usize>,
    found: usize,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match n {
        Some(n) if found < n => output.hint(&format!(
            "Only {found} of {n} requested nodes are eligible; see `peermon best -n {n} \
             --explain`."
        )),
        _ => Ok(()),
    }
}

/// Prints a hint if any of the `selected` nodes is busy.
pub(crate) fn warn_if_busy(
    query: &BestQuery,
    selected: &[BestNode],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let busy = selected.iter().filter(|node| node.busy).count();
    // Only the default ranking guarantees that busy nodes come last.
    let busy_last =
        query.by == peermon_api::RankBy::Both && query.order.is_empty() && query.select.is_none();
    match (busy, selected.len()) {
        (0, _) => Ok(()),
        (_, total) if busy == total && busy_last => {
            output.hint("All eligible nodes are busy; a new job may run slowly.")
        }
        (_, 1) => output.hint("The selected node is busy; a new job may run slowly."),
        (1, total) => output.hint(&format!("1 of the {total} selected nodes is busy.")),
        (_, total) => output.hint(&format!("{busy} of the {total} selected nodes are busy.")),
    }
}

/// Builds the error for an empty selection by repeating `query` with `explain` set.
///
/// This is a second request because explaining thousands of nodes costs more than ranking them.
pub(crate) fn no_eligible_nodes(
    service: &dyn Service,
    query: &BestQuery,
) -> Result<Failure, Failure> {
    Ok(Failure::new(describe_exclusions(&service.best(
        &BestQuery {
            explain: true,
            ..query.clone()
        },
    )?)))
}

/// Lists the first few excluded nodes with their reasons.
pub(crate) fn describe_exclusions(response: &BestResponse) -> String {
    const SHOWN_MAX: usize = 8;
    if response.left_out.is_empty() {
        return "no eligible nodes: the daemon knows no nodes; check `peermon status`".to_string();
    }

    let mut lines = vec![format!(
        "no eligible nodes ({} excluded):",
        response.left_out.len()
    )];
    lines.extend(
        response
            .left_out
            .iter()
            .take(SHOWN_MAX)
            .map(|l| format!("  {}: {}", l.name, l.reason)),
    );
    if response.left_out.len() > SHOWN_MAX {
        lines.push(format!(
            "  ... and {} more; see `peermon best --explain`",
            response.left_out.len() - SHOWN_MAX
        ));
    }
    lines.join("\n")
}

/// Returns a host name or address for `node` that is safe to pass to programs such as ssh.
///
/// Node names are untrusted: ssh would read a leading `-` as an option and `@` as a user name, and
/// `localhost` would reach the wrong machine. Such names fall back to the address.
pub(crate) fn connect_host(node: &BestNode, use_addresses: bool) -> Result<String, Failure> {
    let is_valid_host = |text: &str| {
        let first = text.chars().next();
        first.is_some_and(|c| c.is_alphanumeric() || c == ':' || c == '_')
            && text
                .chars()
                .all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '%'))
    };

    let lower = node.name.to_ascii_lowercase();
    let is_localhost =
        lower.starts_with("localhost") || lower.ends_with(".localhost") || lower == "ip6-localhost";
    let host = if use_addresses || is_localhost || !is_valid_host(&node.name) {
        &node.address
    } else {
        &node.name
    };
    if is_valid_host(host) {
        return Ok(host.clone());
    }

    let name = sanitise(&node.name);
    Err(Failure::new(format!(
        "node {name} has no valid host name or address; check `peermon status {name} --info`"
    )))
}

/// Above this many nodes, fetching the node list is cheaper than looking up each name.
const SINGLE_LOOKUPS_MAX: usize = 16;

/// Applies [`connect_host`] to each node, using the address if the name is not unique.
pub(crate) fn connect_hosts(
    service: &dyn Service,
    nodes: &[BestNode],
    use_addresses: bool,
) -> Result<Vec<String>, Failure> {
    // A node with the same name may exist outside the selection.
    let look_up_each = nodes.len() <= SINGLE_LOOKUPS_MAX;
    let mut names: Vec<String> = if look_up_each {
        nodes.iter().map(|n| n.name.clone()).collect()
    } else {
        let is_live = |n: &NodeView| !matches!(n.state, State::Down | State::Left);
        service
            .nodes(&NodesQuery::default())?
            .into_iter()
            .filter(is_live)
            .map(|n| n.name)
            .collect()
    };
    names.sort_unstable();

    let is_duplicate = |name: &str| {
        names.partition_point(|n| n.as_str() <= name) - names.partition_point(|n| n.as_str() < name)
            > 1
    };
    let is_ambiguous = |name: &str| {
        is_duplicate(name) || look_up_each && matches!(service.node(name), Err(Error::Ambiguous(_)))
    };
    nodes
        .iter()
        .map(|n| connect_host(n, use_addresses || is_ambiguous(&n.name)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;

    #[test]
    fn duplicate_names_fall_back_to_addresses() {
        let node = |name: &str, address: &str| BestNode {
            name: name.into(),
            id: address.into(),
            address: address.into(),
            score: 0.0,
            busy: false,
            reasons: vec![],
            age_seconds: 0.0,
        };
        let nodes = [
            node("debian", "10.0.0.1"),
            node("debian", "10.0.0.2"),
            node("a", "10.0.0.3"),
        ];
        assert_eq!(
            connect_hosts(&FakeService::five_nodes(), &nodes, false).expect("valid hosts"),
            ["10.0.0.1", "10.0.0.2", "a"]
        );

        // Only one of the two nodes with this name is selected.
        let fake = FakeService::duplicate_names();
        let name = fake.nodes(&NodesQuery::default()).expect("node list")[0]
            .name
            .clone();
        for others in [0, SINGLE_LOOKUPS_MAX] {
            let mut nodes = vec![node(&name, "10.0.0.4")];
            nodes.extend((0..others).map(|i| node(&format!("n{i}"), "10.0.0.5")));
            let hosts = connect_hosts(&fake, &nodes, false).expect("valid hosts");
            assert_eq!(hosts[0], "10.0.0.4", "{} nodes", nodes.len());
            assert!(hosts[1..].iter().all(|c| c.starts_with('n')), "{hosts:?}");
        }
    }

    #[test]
    fn unsafe_names_fall_back_to_addresses() {
        let check = |name: &str, address: &str, use_addresses: bool, expected: Option<&str>| {
            let node = BestNode {
                name: name.into(),
                id: "01".repeat(32),
                address: address.into(),
                score: 0.0,
                busy: false,
                reasons: vec![],
                age_seconds: 0.0,
            };
            assert_eq!(
                connect_host(&node, use_addresses).ok().as_deref(),
                expected,
                "{name} {address}"
            );
        };

        check("node-1.lab", "10.0.0.1", false, Some("node-1.lab"));
        check("node-1.lab", "10.0.0.1", true, Some("10.0.0.1"));
        check("größe", "fd00::1", false, Some("größe"));
        check("-oProxyCommand=reboot", "10.0.0.1", false, Some("10.0.0.1"));
        check("root@node", "fe80::1%eth0", false, Some("fe80::1%eth0"));
        check("localhost.localdomain", "10.0.0.1", false, Some("10.0.0.1"));
        check("Localhost", "10.0.0.1", false, Some("10.0.0.1"));
        check("$(reboot)", "::1", false, Some("::1"));
        check("a|b", "", false, None);
        check("node", "", true, None);
    }
}
