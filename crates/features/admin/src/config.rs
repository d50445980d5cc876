//! Overrides configuration options at run time. The agent decides which options are allowed.

use crate::Admin;
use crate::agent::ConfigOverrides;
use crate::api::{ConfigOverride, ConfigValue, GetConfig, ListOverrides, NodeConfig, SetConfig};
use peermon_api::statement::SettingKey;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::NodeId;
use peermon_runtime::{NodeSelector, ids_by_name, is_live};
use peermon_trust::digest64;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const CONFIG: SettingKey<ConfigOverride> = SettingKey::new("config/");

/// Overrides by option and node set, so that concurrent changes to different nodes both survive.
type Rules = BTreeMap<String, ConfigOverride>;

/// Requests the values that a node uses.
#[derive(Serialize, Deserialize)]
struct Values {}

impl Call for Values {
    type Response = Vec<ConfigValue>;
    const ROUTE: Route = Route::peer("config/values");
}

pub(crate) fn start(admin: &Admin) {
    admin.cx.router.call(admin, get);
    admin.cx.router.call(admin, set);
    admin.cx.router.call(admin, list);
    admin.cx.router.peer_call(admin, values);
    admin.cx.supervise("configuration overrides", admin, follow);
}

/// Applies the overrides for this node whenever they change.
async fn follow(admin: Admin) {
    let mut settings = admin.cx.settings.watch();
    let mut applied = Some(ConfigOverrides::new());
    loop {
        let overrides = resolve(
            &rules(&admin),
            &admin.agent.name(),
            Some(admin.cx.host.id()),
        );
        if applied.as_ref() != Some(&overrides) {
            let result = admin.agent.set_config(overrides.clone()).await;
            applied = result.is_ok().then_some(overrides);
            admin
                .cx
                .set_problem("config", result.err().map(|error| error.to_string()));
        }
        settings.changed().await.ok();
    }
}

fn rules(admin: &Admin) -> Rules {
    admin.cx.settings.watch().borrow().list(CONFIG)
}

/// Returns the values for one node. A value for named nodes takes precedence over one for all.
fn resolve(rules: &Rules, name: &str, id: Option<NodeId>) -> ConfigOverrides {
    let general = rules.values().filter(|rule| rule.nodes.is_none());
    let specific = rules.values().filter(|rule| {
        let mut names = rule.nodes.iter().flatten();
        names.any(|named| named == name || (id.is_some() && rule.ids.get(named) == id.as_ref()))
    });
    general
        .chain(specific)
        .map(|rule| (rule.key.clone(), rule.value.clone()))
        .collect()
}

/// Sets or removes an option for the named nodes, or for all. `ids` are those of the named nodes.
fn edit(
    rules: &mut Rules,
    key: &str,
    value: Option<String>,
    nodes: Option<BTreeSet<String>>,
    ids: BTreeMap<String, NodeId>,
) {
    rules.retain(|_, rule| match (&mut rule.nodes, &nodes) {
        _ if rule.key != key => true,
        (Some(previous), Some(nodes)) => {
            let is_selected = |id: &NodeId| ids.values().any(|selected| selected == id);
            previous.retain(|name| {
                !nodes.contains(name) && !rule.ids.get(name).is_some_and(is_selected)
            });
            rule.ids.retain(|name, _| previous.contains(name));
            !previous.is_empty()
        }
        (None, Some(_)) => true,
        (_, None) => value.is_some(),
    });

    if let Some(value) = value {
        let scope = nodes.as_ref().map_or("all".into(), |nodes| {
            format!("{:016x}", digest64(json!(nodes).to_string().as_bytes()))
        });
        rules.insert(
            format!("{key}/{scope}"),
            ConfigOverride {
                key: key.into(),
                value,
                nodes,
                ids,
            },
        );
    }
}

async fn set(
    admin: Admin,
    caller: Caller,
    request: SetConfig,
) -> Result<Vec<ConfigOverride>, Error> {
    let mut transaction = admin.store.begin(&caller).await?;
    let SetConfig { key, value, nodes } = request;
    let names = match &nodes {
        Some(nodes) if value.is_some() => Some(admin.known_names(nodes, &caller)?),
        Some(nodes) => Some(nodes.parse::<NodeSelector>()?.names(&admin.cx.host.table())),
        None => None,
    };

    let before = rules(&admin);
    let mut after = before.clone();
    let ids = names
        .as_ref()
        .map(|names| ids_by_name(&admin.cx.host.table(), names));
    edit(
        &mut after,
        &key,
        value.clone(),
        names,
        ids.unwrap_or_default(),
    );
    if value.is_some() {
        validate(&admin, &after)?;
    } else if before == after {
        return Err(Error::NotFound(format!(
            "{key} has no cluster setting for that selection; see `peermon config list`, and omit \
             --nodes to remove a value that was set for all nodes"
        )));
    }

    for id in BTreeSet::from_iter(before.keys().chain(after.keys())) {
        if before.get(id) != after.get(id) {
            transaction.set(
                format!("{CONFIG}{id}"),
                after.get(id).map(|rule| json!(rule)),
            )?;
        }
    }
    let scope = nodes.as_deref().unwrap_or("all nodes");
    let (action, detail) = match value {
        Some(value) => ("config.set", format!("{key} = {value} on {scope}")),
        None => ("config.unset", format!("{key} on {scope}")),
    };
    transaction.commit(action, detail).await?;
    Ok(after.into_values().collect())
}

/// Checks each distinct combination of values, because some limits span several options.
fn validate(admin: &Admin, rules: &Rules) -> Result<(), Error> {
    let names = rules
        .values()
        .flat_map(|rule| &rule.nodes)
        .flatten()
        .map(String::as_str);
    let combinations: BTreeSet<_> = names
        .chain([""])
        .map(|name| resolve(rules, name, None))
        .collect();
    combinations
        .iter()
        .try_for_each(|overrides| admin.agent.check_config(overrides))
}

async fn list(admin: Admin, _: Caller, _: ListOverrides) -> Result<Vec<ConfigOverride>, Error> {
    Ok(rules(&admin).into_values().collect())
}

async fn values(admin: Admin, _: NodeId, _: Values) -> Result<Vec<ConfigValue>, Error> {
    admin.agent.config().await
}

async fn get(admin: Admin, _: Caller, request: GetConfig) -> Result<Vec<NodeConfig>, Error> {
    let table = admin.cx.host.table();
    let selector = request
        .nodes
        .map_or(Ok(NodeSelector::all()), |nodes| nodes.parse())?;
    let nodes = selector.require(&table)?;
    let live = nodes
        .iter()
        .filter(|node| is_live(node))
        .map(|node| node.record.id)
        .collect();
    let mut responses = BTreeMap::from_iter(admin.cx.fan_out(live, &Values {}).await);

    let rules = rules(&admin);
    let is_requested = |key: &str| {
        request
            .key
            .as_ref()
            .is_none_or(|wanted| key == wanted || key.starts_with(&format!("{wanted}.")))
    };
    let mut configs = Vec::new();
    for node in nodes {
        let (mut values, error) = match responses.remove(&node.record.id) {
            Some(Ok(values)) => (values, None),
            Some(Err(error)) => (Vec::new(), Some(error.to_string())),
            None => (Vec::new(), Some(format!("state is {}", node.state))),
        };
        values.retain(|value| is_requested(&value.key));

        let mut expected = resolve(&rules, node.record.name.as_str(), Some(node.record.id));
        expected.retain(|key, _| is_requested(key));
        let actual = values
            .iter()
            .filter(|value| value.source == ConfigValue::CLUSTER);
        let actual: ConfigOverrides = actual.map(|v| (v.key.clone(), v.value.clone())).collect();
        let error = error.or_else(|| values.iter().find_map(|value| value.error.clone()));

        configs.push(NodeConfig {
            node: node.record.name.to_string(),
            applied: error.is_none() && actual == expected,
            error,
            values,
        });
    }
    Ok(configs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_follows_a_renamed_node_and_is_removed_under_its_new_name() {
        let id = NodeId([1; 32]);
        let set = |rules: &mut Rules, name: &str, value: Option<&str>| {
            let ids = BTreeMap::from([(name.to_string(), id)]);
            edit(
                rules,
                "k",
                value.map(String::from),
                Some([name.into()].into()),
                ids,
            );
        };
        let mut rules = Rules::new();
        set(&mut rules, "old", Some("1"));
        assert_eq!(resolve(&rules, "new", Some(id))["k"], "1");
        assert!(resolve(&rules, "other", Some(NodeId([2; 32]))).is_empty());

        set(&mut rules, "new", None);
        assert!(rules.is_empty());
    }

    #[test]
    fn values_for_named_nodes_take_precedence() {
        let mut rules = Rules::new();
        for (value, nodes, expected) in [
            (Some("1"), Some("ab"), "11-"),
            (Some("2"), None, "112"),
            (Some("3"), Some("bc"), "133"),
            (None, Some("ab"), "223"),
            (None, None, "---"),
        ] {
            let nodes = nodes.map(|names: &str| names.chars().map(String::from).collect());
            edit(
                &mut rules,
                "k",
                value.map(String::from),
                nodes,
                BTreeMap::new(),
            );
            let values = ["a", "b", "c"].map(|name| {
                resolve(&rules, name, None)
                    .remove("k")
                    .unwrap_or("-".into())
            });
            assert_eq!(values.concat(), expected);
        }
    }
}
