//! Chooses the host names that are given to ssh and to job launchers.
//!
//! A member chooses its own name and addresses, so they could lead to any machine, including the
//! user's own. The name is used where possible, because `known_hosts` and ssh's configuration
//! depend on it.

use crate::Failure;
use crate::claiming::release;
use crate::group::quote;
use peermon_api::{
    BestNode, BestQuery, BestResponse, Connection, ConnectionExt, Error, GetNode, VerifyAddress,
};
use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

/// Nodes that are checked at the same time.
const THREADS_MAX: usize = 8;
/// Selections that may each find further nodes unreachable.
const ROUNDS_MAX: usize = 16;
/// Time allowed for reading ssh's configuration, part of which is in the home directory.
const SSH_CONFIG_TIMEOUT: Duration = Duration::from_secs(2);
const SSH_CONFIG_DIRECTORY: &str = "/etc/ssh/ssh_config.d";

/// Selects nodes with `select`, and returns them with a host for each. A node to which this one cannot connect, as
/// behind NAT, gives way to the next best.
///
/// # Errors
///
/// Fails if `select` does, or if no eligible node has a host.
pub(crate) fn select_with_hosts(
    api: &dyn Connection,
    query: &BestQuery,
    use_addresses: bool,
    mut select: impl FnMut(&BestQuery) -> Result<BestResponse, Failure>,
) -> Result<(BestResponse, Vec<String>), Failure> {
    let mut query = query.clone();
    let mut hosts = HashMap::new();
    let mut unreachable = Vec::new();
    let mut first_error: Option<Error> = None;
    let conditions = query.conditions.clone();
    for _ in 0..ROUNDS_MAX {
        let response = match select(&query) {
            Ok(response) if response.best.is_empty() && first_error.is_some() => break,
            Err(_) if first_error.is_some() => break,
            response => response?,
        };
        let new = Vec::from_iter(
            response
                .best
                .iter()
                .filter(|node| !hosts.contains_key(&node.id))
                .cloned(),
        );
        for (node, host) in new.iter().zip(host_of_each(api, &new, use_addresses)) {
            match host {
                Ok(host) => drop(hosts.insert(node.id.clone(), host)),
                Err(error) => {
                    unreachable.push(quote(&node.name));
                    first_error.get_or_insert(error);
                }
            }
        }
        if let Some(found) = response
            .best
            .iter()
            .map(|node| hosts.get(&node.id).cloned())
            .collect()
        {
            return Ok((response, found));
        }
        release(api, response.claims.iter().map(|claim| claim.number));
        let exclusion = format!("name not in ({})", unreachable.join(", "));
        query.conditions = [conditions.clone(), vec![exclusion]].concat();
    }
    Err(first_error.expect("a node has been left out").into())
}

/// Returns a host for each node: its name, unless that leads elsewhere or `use_addresses` is set,
/// and otherwise an address at which the node has proved its identity.
pub(crate) fn host_of_each(
    api: &dyn Connection,
    nodes: &[BestNode],
    use_addresses: bool,
) -> Vec<Result<String, Error>> {
    let has_aliases = !use_addresses && ssh_has_aliases();
    let host = |node: &BestNode| {
        if use_addresses || !is_host_name(&node.name) {
            return verified_address(api, node, Vec::new()).map(|address| address.to_string());
        }
        name_or_address(api, node, &resolve(&node.name, has_aliases))
    };
    let hosts = |nodes: &[BestNode]| nodes.iter().map(host).collect::<Vec<_>>();

    thread::scope(|scope| {
        let chunks = nodes.chunks(nodes.len().div_ceil(THREADS_MAX).max(1));
        let threads = Vec::from_iter(chunks.map(|nodes| scope.spawn(|| hosts(nodes))));
        let mut all = Vec::new();
        for thread in threads {
            all.extend(thread.join().expect("the check does not panic"));
        }
        all
    })
}

/// Returns an address at which `node` has proved its identity, which is one of `prefer` if possible.
///
/// # Errors
///
/// Fails if there is none.
pub(crate) fn verified_address(
    api: &dyn Connection,
    node: &BestNode,
    prefer: Vec<IpAddr>,
) -> Result<IpAddr, Error> {
    let node = node.id.clone();
    Ok(api.call(&VerifyAddress { node, prefer })?.address)
}

/// `resolved` are the addresses of the node's name. Without any, it leads to no other machine either.
fn name_or_address(
    api: &dyn Connection,
    node: &BestNode,
    resolved: &[IpAddr],
) -> Result<String, Error> {
    if resolved.is_empty() && !lacks_dns(api, node) {
        return Ok(node.name.clone());
    }
    let address = verified_address(api, node, resolved.to_vec())?;
    Ok(match resolved.contains(&address) {
        true => node.name.clone(),
        false => address.to_string(),
    })
}

/// A name that does not resolve may still work through a jump host, but not while the site's name server is down.
fn lacks_dns(api: &dyn Connection, node: &BestNode) -> bool {
    api.call(&GetNode::new(&node.id)).is_ok_and(|node| {
        node.notices
            .iter()
            .any(|notice| notice.topic == "health.resolver")
    })
}

/// ssh reads a leading `-` as an option, `@` as a user name, and `127.1` or `0x7f000001` as an address.
pub(crate) fn is_host_name(name: &str) -> bool {
    let lower = name.to_ascii_lowercase();
    let last = lower
        .trim_end_matches('.')
        .rsplit('.')
        .next()
        .unwrap_or_default();
    let is_number = last.starts_with("0x") || last.chars().all(|c| c.is_ascii_digit());
    let is_localhost =
        lower.starts_with("localhost") || ["localhost", "ip6-localhost"].contains(&last);

    name.starts_with(|c: char| c.is_alphanumeric() || c == '_')
        && name
            .chars()
            .all(|c| c.is_alphanumeric() || ".-_".contains(c))
        && !is_number
        && !is_localhost
}

/// Returns the addresses to which ssh would connect.
fn resolve(name: &str, has_aliases: bool) -> Vec<IpAddr> {
    let host = has_aliases.then(|| ssh_host_name(name)).flatten();
    let addresses = (host.as_deref().unwrap_or(name), 0).to_socket_addrs();
    addresses
        .into_iter()
        .flatten()
        .map(|address| address.ip())
        .collect()
}

/// Returns whether ssh's configuration may map names to other hosts. If not, ssh need not be asked.
///
/// Returns `false` if the home directory does not answer, because `ssh -G` would then hang too.
fn ssh_has_aliases() -> bool {
    let (sender, answer) = std::sync::mpsc::channel();
    thread::spawn(move || sender.send(read_ssh_config().lines().any(may_map_names)));
    answer.recv_timeout(SSH_CONFIG_TIMEOUT).unwrap_or(false)
}

fn read_ssh_config() -> String {
    let user = std::env::home_dir().map(|home| home.join(".ssh/config"));
    let included = fs::read_dir(SSH_CONFIG_DIRECTORY)
        .into_iter()
        .flatten()
        .flatten();
    let files = included
        .map(|entry| entry.path())
        .chain(user)
        .chain(["/etc/ssh/ssh_config".into()]);
    let texts = files.filter_map(|file| fs::read_to_string(file).ok());
    Vec::from_iter(texts).join("\n")
}

fn may_map_names(line: &str) -> bool {
    let line = line.trim().to_ascii_lowercase();
    line.starts_with("hostname")
        || line.starts_with("canonicalizehostname")
        || line.starts_with("include") && line != format!("include {SSH_CONFIG_DIRECTORY}/*.conf")
}

fn ssh_host_name(name: &str) -> Option<String> {
    let mut settings = ssh_settings(name, &[]).into_iter();
    settings.find_map(|(name, value)| (name == "hostname").then_some(value))
}

/// Returns the names and values of ssh's settings for `host`, or none if ssh fails. It connects nowhere.
pub(crate) fn ssh_settings(host: &str, options: &[String]) -> Vec<(String, String)> {
    let mut ssh = Command::new("ssh");
    let output = ssh
        .arg("-G")
        .args(options)
        .arg(host)
        .stdin(Stdio::null())
        .output();
    let text = output.map(|output| output.stdout).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let settings = text.lines().filter_map(|line| line.split_once(' '));
    settings
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeService;
    use peermon_api::BestQuery;

    #[test]
    fn options_users_and_addresses_are_not_host_names() {
        for name in ["node-1.lab", "größe", "10g-node", "n1."] {
            assert!(is_host_name(name), "{name}");
        }
        for name in [
            "-oProxyCommand=reboot",
            "root@node",
            "$(reboot)",
            "a|b",
            "",
            "Localhost",
            "localhost.localdomain",
            "a.localhost.",
            "192.0.2.7",
            "127.1",
            "2130706433",
            "0x7f000001",
            "::1",
        ] {
            assert!(!is_host_name(name), "{name}");
        }
    }

    #[test]
    fn name_is_used_unless_it_leads_to_another_machine() -> anyhow::Result<()> {
        let fake = FakeService::five_nodes();
        let node = &fake.call(&BestQuery::default())?.best[0];
        let (own, other) = (node.address.parse()?, "192.0.2.7".parse()?);
        assert_eq!(name_or_address(&fake, node, &[])?, node.name);
        assert_eq!(name_or_address(&fake, node, &[other, own])?, node.name);
        assert_eq!(name_or_address(&fake, node, &[other])?, node.address);
        Ok(())
    }
}
