//! Renders hostfiles in each supported format.

use super::{Format, Slots};
use crate::Failure;
use peermon_api::{BestNode, FactValue, NodeView};
use peermon_expr::nodeset;
use peermon_model::{facts, vitals};
use serde_json::json;
use std::collections::BTreeMap;

/// A hostfile entry.
pub(super) struct Host<'a> {
    /// Host name or address to connect to.
    pub(super) host: String,
    /// Number of processes to run.
    pub(super) slots: u32,
    pub(super) best: &'a BestNode,
    pub(super) node: &'a NodeView,
}

impl Host<'_> {
    /// Returns the node's slot count, which is at least one.
    pub(super) fn slots(node: &NodeView, slots: Slots) -> u32 {
        let fact = |name: &str| match node.facts.get(name) {
            Some(FactValue::Number(n)) if *n >= 1.0 => Some(*n as u32),
            _ => None,
        };
        let count = match slots {
            Slots::Number(n) => Some(n),
            Slots::Cores => fact("cpu.cores").or_else(|| fact("cpu.threads")),
            Slots::Threads => fact("cpu.threads"),
            Slots::Gpus => fact("gpu.free"),
            // The caller resolves this to a number.
            Slots::Claim => None,
        };
        count.unwrap_or(1)
    }
}

/// Renders the complete hostfile.
pub(super) fn render(
    format: Format,
    hosts: &[Host<'_>],
    template: Option<&str>,
    user: Option<&str>,
) -> Result<String, Failure> {
    Ok(match format {
        Format::Openmpi => lines(hosts, |h| format!("{} slots={}", h.host, h.slots)),
        Format::Mpich | Format::Intel => {
            if let Some(h) = hosts.iter().find(|h| h.host.contains(':')) {
                let name = &h.best.name;
                let address = &h.host;
                return Err(Failure::new(format!(
                    "this format cannot hold the IPv6 address {address} of {name}; omit \
                     --addresses"
                )));
            }
            lines(hosts, |h| format!("{}:{}", h.host, h.slots))
        }
        Format::Parallel => lines(hosts, |h| format!("{}/{}", h.slots, h.host)),
        Format::Pdsh | Format::Dask | Format::Plain => lines(hosts, |h| h.host.clone()),
        Format::SlurmNodelist => slurm(hosts.iter().map(|h| h.host.as_str())) + "\n",
        Format::Ray => ray(hosts, user),
        Format::Ansible => ansible(hosts, user),
        Format::Json => {
            let list: Vec<_> = hosts.iter().map(json).collect();
            pretty(&list.into())
        }
        Format::Template => lines(hosts, |h| expand_template(template.unwrap_or_default(), h)),
    })
}

/// Folds names into a Slurm node list, which allows a range only at the end of a name.
fn slurm<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let mut by_prefix: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in names {
        by_prefix
            .entry(name.trim_end_matches(|c: char| c.is_ascii_digit()))
            .or_default()
            .push(name);
    }
    by_prefix
        .into_values()
        .map(|names| nodeset::fold(names).text)
        .collect::<Vec<_>>()
        .join(",")
}

fn lines(hosts: &[Host<'_>], line: impl Fn(&Host<'_>) -> String) -> String {
    hosts.iter().map(|h| line(h) + "\n").collect()
}

fn pretty(value: &serde_json::Value) -> String {
    format!("{value:#}\n")
}

fn json(h: &Host<'_>) -> serde_json::Value {
    let BestNode {
        name,
        id,
        address,
        age_seconds,
        ..
    } = h.best;
    json!({
        "name": name,
        "id": id,
        "address": address,
        "host": h.host,
        "slots": h.slots,
        "age_seconds": age_seconds,
    })
}

/// Renders a Ray cluster configuration. JSON string quoting is also valid YAML.
fn ray(hosts: &[Host<'_>], user: Option<&str>) -> String {
    let quoted = |t: &str| serde_json::Value::from(t).to_string();
    let workers: Vec<_> = hosts.iter().skip(1).map(|h| quoted(&h.host)).collect();
    let n = workers.len();
    let head = hosts.first().map_or(String::new(), |h| quoted(&h.host));
    let auth = user.map_or(String::new(), |u| {
        format!("auth:\n  ssh_user: {}\n", quoted(u))
    });
    format!(
        "cluster_name: peermon\nprovider:\n  type: local\n  head_ip: {head}\n  worker_ips: \
         [{}]\n{auth}min_workers: {n}\nmax_workers: {n}\n",
        workers.join(", ")
    )
}

fn ansible(hosts: &[Host<'_>], user: Option<&str>) -> String {
    // Ansible would merge hosts that have the same name.
    let is_duplicate = |h: &Host<'_>| {
        hosts
            .iter()
            .filter(|other| other.best.name == h.best.name)
            .count()
            > 1
    };
    let inventory_name = |h: &Host<'_>| {
        if is_duplicate(h) {
            h.host.clone()
        } else {
            h.best.name.clone()
        }
    };

    let mut variables = serde_json::Map::new();
    for h in hosts {
        let mut host_vars = serde_json::Map::new();
        if h.host != inventory_name(h) {
            host_vars.insert("ansible_host".into(), h.host.as_str().into());
        }
        if let Some(u) = user {
            host_vars.insert("ansible_user".into(), u.into());
        }
        host_vars.insert("peermon".into(), json(h));
        variables.insert(inventory_name(h), host_vars.into());
    }

    let names: Vec<_> = hosts.iter().map(inventory_name).collect();
    pretty(&json!({ "best": { "hosts": names }, "_meta": { "hostvars": variables } }))
}

/// Yields the offset and name of each `{placeholder}`, or the text after an unclosed brace.
fn placeholders(template: &str) -> impl Iterator<Item = Result<(usize, &str), &str>> {
    template.match_indices('{').map(|(i, _)| {
        let rest = &template[i + 1..];
        rest.find('}').map(|end| (i, &rest[..end])).ok_or(rest)
    })
}

/// Checks that all placeholders are closed and known.
pub(super) fn check_template(template: &str) -> Result<(), Failure> {
    for placeholder in placeholders(template) {
        let name = match placeholder {
            Ok((_, name)) => name,
            Err(rest) => {
                return Err(Failure::new(format!(
                    "--template: unclosed brace before {rest:?}; expected a form like {{name}}"
                )));
            }
        };

        let is_builtin = ["name", "address", "host", "slots", "id", "zone"].contains(&name);
        if !is_builtin && vitals::find(name).is_none() && facts::resolve(name).is_none() {
            return Err(Failure::new(format!(
                "--template: unknown metric {name}; use {{name}}, {{address}}, {{host}}, \
                 {{slots}}, {{id}}, {{zone}} or a metric listed by `peermon status --info`"
            )));
        }
    }
    Ok(())
}

/// Expands the template for one host. Missing values expand to nothing.
fn expand_template(template: &str, h: &Host<'_>) -> String {
    let template = template.replace("\\t", "\t");
    let mut line = String::new();
    let mut offset = 0;
    for (open, name) in placeholders(&template).flatten() {
        line += &template[offset..open];
        offset = open + name.len() + 2;
        line += &match name {
            "name" => h.best.name.clone(),
            "address" => h.best.address.clone(),
            "host" => h.host.clone(),
            "slots" => h.slots.to_string(),
            "id" => h.best.id.clone(),
            "zone" => h.node.zone.clone(),
            _ => match (h.node.vitals.get(name), h.node.facts.get(name)) {
                (Some(v), _) | (None, Some(FactValue::Number(v))) => v.to_string(),
                // Facts are untrusted: a newline would inject another host.
                (None, Some(FactValue::Text(t))) => crate::output::sanitise(t),
                (None, None) => String::new(),
            },
        };
    }
    line + &template[offset..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slurm_ranges_appear_only_as_suffixes() {
        let check = |names: &[&str], list: &str| assert_eq!(slurm(names.iter().copied()), list);
        check(&["n1", "n2", "n10"], "n[1-2,10]");
        check(&["rack1n1", "rack2n1", "rack2n2"], "rack1n1,rack2n[1-2]");
        check(&["n1.lab", "n2.lab"], "n1.lab,n2.lab");
    }
}
