//! Options and helpers shared by the commands that select nodes.

use crate::Failure;
use crate::output::{Output, parse_bytes};
use clap::ValueEnum;
use peermon_api::{
    BestNode, BestQuery, BestResponse, Connection, ConnectionExt, ExcludedNode, RankBy,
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
    /// Require a condition, such as 'cpu.busy < 50%' (repeatable)
    #[arg(long = "where", value_name = "EXPR", help_heading = "Requirements")]
    pub(crate) conditions: Vec<String>,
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
    /// Number of nodes [default: 1]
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
            by: RankByArg::Both,
            order: Vec::new(),
            cpu_delta,
            mem_delta,
        }
    }
}

pub(crate) fn parse_gpu_share(text: &str) -> Result<f64, String> {
    /// No program fits in a smaller share, so such a size lacks its unit.
    const BYTES_MIN: f64 = (1 << 20) as f64;
    match parse_bytes(text).map_err(|error| error.to_string())? {
        ..BYTES_MIN => Err("expected an amount of GPU memory, such as 15G or 500M".into()),
        bytes => Ok(bytes.ceil()),
    }
}

impl SelectionArgs {
    /// Builds a query for `n` nodes, or by default for one.
    pub(crate) fn query(&self, n: Option<usize>) -> BestQuery {
        let by = match self.by {
            RankByArg::Cpu => RankBy::Cpu,
            RankByArg::Mem => RankBy::Mem,
            RankByArg::Both => RankBy::Both,
        };
        let n = n.unwrap_or(1);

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
            gpu_share: None,
            label: self.label.clone(),
            zone: self.zone.clone(),
            conditions: self.conditions.clone(),
            order: self.order.clone(),
            explain: false,
            include_nodes: false,
            top_tier: false,
        }
    }
}

/// Returns a query for the best node of `query` that has none of these `names`.
pub(crate) fn next_best<'a>(query: &BestQuery, names: impl Iterator<Item = &'a str>) -> BestQuery {
    let quoted = Vec::from_iter(names.map(crate::group::quote));
    let mut next = BestQuery {
        n: 1,
        ..query.clone()
    };
    if !quoted.is_empty() {
        next.conditions
            .push(format!("name not in ({})", quoted.join(", ")));
    }
    next
}

/// Returns the best nodes, or an error with the exclusion reasons if none is eligible.
pub(crate) fn select_nodes(
    service: &dyn Connection,
    query: &BestQuery,
) -> Result<BestResponse, Failure> {
    let response = service.call(query)?;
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

/// Prints a hint if any of the `selected` nodes is busy or has a drawback.
pub(crate) fn warn_if_busy(
    query: &BestQuery,
    selected: &[BestNode],
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut by_drawback = std::collections::BTreeMap::<_, Vec<_>>::new();
    for node in selected {
        if let Some(drawback) = &node.drawback {
            by_drawback
                .entry(drawback)
                .or_default()
                .push(node.name.as_str());
        }
    }
    for (drawback, names) in by_drawback {
        let names = peermon_expr::nodeset::fold(names).text;
        output.hint(&crate::output::sanitise(&format!(
            "Too few nodes are free, so this includes {names} ({drawback})."
        )))?;
    }

    let busy = selected.iter().filter(|node| node.busy).count();
    // Only the default ranking guarantees that busy nodes come last.
    let busy_last = query.by == peermon_api::RankBy::Both && query.order.is_empty();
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
    service: &dyn Connection,
    query: &BestQuery,
) -> Result<Failure, Failure> {
    Ok(Failure::new(describe_exclusions(&service.call(
        &BestQuery {
            explain: true,
            ..query.clone()
        },
    )?)))
}

/// Lists the first few excluded nodes with their reasons.
pub(crate) fn describe_exclusions(response: &BestResponse) -> String {
    match response.left_out.len() {
        0 => "no eligible nodes: the daemon knows no nodes; check `peermon status`".into(),
        count => format!(
            "no eligible nodes ({count} excluded):\n{}",
            list_exclusions(&response.left_out)
        ),
    }
}

/// Returns the message for a command that needs `n` nodes and has `found` fewer. `remedy` names its options.
pub(crate) fn too_few(n: usize, found: usize, excluded: &[ExcludedNode], remedy: &str) -> String {
    let text = format!(
        "only {found} of {n} requested nodes are eligible; {remedy}\n{}",
        list_exclusions(excluded)
    );
    text.trim_end().into()
}

/// Returns a line for each of the first few nodes, with its reason.
pub(crate) fn list_exclusions(nodes: &[ExcludedNode]) -> String {
    const SHOWN_MAX: usize = 8;
    let shown = nodes.iter().take(SHOWN_MAX);
    let mut lines = Vec::from_iter(shown.map(|node| format!("  {}: {}", node.name, node.reason)));
    if nodes.len() > SHOWN_MAX {
        let more = nodes.len() - SHOWN_MAX;
        lines.push(format!(
            "  ... and {more} more; see `peermon best --explain`"
        ));
    }
    lines.join("\n")
}
