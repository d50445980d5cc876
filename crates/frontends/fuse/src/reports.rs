//! The files that are generated from one request when they are opened.

use crate::failure::Result;
use crate::layout::Report;
use crate::source::{format_value, series_key};
use peermon_api::channels::ListMetrics;
use peermon_api::{BestQuery, Connection, ConnectionExt, GetNode, NodeView, NodesQuery, State};
use peermon_model::vitals::VITALS;

pub(crate) fn generate(daemon: &dyn Connection, report: &Report) -> Result<String> {
    Ok(match report {
        Report::Nodes => {
            let query = NodesQuery {
                state: Some(State::Alive),
                ..NodesQuery::default()
            };
            daemon
                .call(&query)?
                .into_iter()
                .map(|node| node.name + "\n")
                .collect()
        }
        Report::Best => {
            let best = daemon.call(&BestQuery::default())?.best;
            best.into_iter().map(|node| node.name + "\n").collect()
        }
        Report::Table => table(&daemon.call(&NodesQuery::default())?),
        Report::Status(node) => {
            let node = daemon.call(&GetNode::new(node))?;
            format!(
                "state {}\nage_seconds {}\nstate_seconds {:.0}\nzone {}\nid {}\n",
                state(&node),
                age(&node),
                node.state_seconds,
                node.zone,
                node.id
            )
        }
        Report::Metrics(node) => {
            let request = ListMetrics {
                node: Some(node.to_string()),
                ..ListMetrics::default()
            };
            let list = daemon.call(&request)?;
            let mut text = String::from("series\tvalue\n");
            for series in list.series {
                let value = format_value(series.sample.value);
                text += &format!("{}\t{value}\n", series_key(&series.sample));
            }
            if list.omitted > 0 {
                text += &format!("# {} more series omitted\n", list.omitted);
            }
            text
        }
    })
}

fn table(nodes: &[NodeView]) -> String {
    let vitals: Vec<&str> = VITALS.iter().map(|vital| vital.name).collect();
    let mut text = format!("name\tstate\tage_seconds\t{}\n", vitals.join("\t"));
    for node in nodes {
        text += &format!("{}\t{}\t{}", node.name, state(node), age(node));
        for vital in &vitals {
            let value = node.vitals.get(*vital).unwrap_or(&f64::NAN);
            // Vitals are quantised, so further digits carry no information.
            text += &format!("\t{}", (value * 1e3).round() / 1e3);
        }
        text.push('\n');
    }
    text
}

fn state(node: &NodeView) -> String {
    node.state.name().into()
}

fn age(node: &NodeView) -> String {
    format!("{:.3}", node.age_seconds.unwrap_or(f64::NAN))
}
