//! Overrides configuration options at run time. The agent decides which options are allowed.

use crate::Admin;
use crate::agent::ConfigOverrides;
use crate::api::{ConfigOverride, ConfigValue, GetConfig, ListOverrides, NodeConfig, SetConfig};
use peermon_api::statement::SettingKey;
use peermon_api::{Call, Caller, Error, Route};
use peermon_model::{NodeId, NodeRefs, Snapshot};
use peermon_runtime::{Authority, Draft, Edit, NodeSelector, Selection, is_live};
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
    const ROUTE: Route = Route::peer("config/values").costly();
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
    let mut table = admin.cx.host.table_changes();
    let mut applied = Some(ConfigOverrides::new());
    loop {
        let overrides = resolve(&rules(&admin), &admin.agent.name(), &admin.cx.host.table());
        if applied.as_ref() != Some(&overrides) {
            let result = admin.agent.set_config(overrides.clone()).await;
            applied = result.is_ok().then_some(overrides);
            admin
                .cx
                .set_problem("config", result.err().map(|error| error.to_string()));
        }
        tokio::select! {
            _ = settings.changed() => {}
            // A value can pass to this node when it takes a name, or when another is no longer listed.
            _ = table.changed(), if rules(&admin).values().any(|rule| rule.nodes.is_some()) => {}
        }
    }
}

fn rules(admin: &Admin) -> Rules {
    admin.cx.settings.watch().borrow().list(CONFIG)
}

/// Returns the values for one node. A value for named nodes takes precedence over one for all.
fn resolve(rules: &Rules, name: &str, table: &Snapshot) -> ConfigOverrides {
    let general = rules.values().filter(|rule| rule.nodes.is_none());
    let specific = rules.values().filter(|rule| {
        let mut names = rule.nodes.iter().flatten();
        names.any(|named| rule.ids.current_name(named, table) == name)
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
    ids: NodeRefs,
) {
    rules.retain(|_, rule| match (&mut rule.nodes, &nodes) {
        _ if rule.key != key => true,
        (Some(previous), Some(nodes)) => {
            previous.retain(|name| {
                !nodes.contains(name) && !rule.ids.id(name).is_some_and(|id| ids.contains(id))
            });
            rule.ids.retain(|name| previous.contains(name));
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
    let selection = match &request.nodes {
        Some(nodes) if request.value.is_some() => admin.known(nodes)?,
        Some(nodes) => nodes
            .parse::<NodeSelector>()?
            .selection(&admin.cx.host.table()),
        None => Selection::default(),
    };
    if request.value.is_some() {
        let mut after = rules(&admin);
        let names = request.nodes.as_ref().map(|_| selection.names.clone());
        edit(
            &mut after,
            &request.key,
            request.value.clone(),
            names,
            selection.refs.clone(),
        );
        validate(&admin, &after)?;
    }
    admin.cx.edit(&caller, &request, &selection).await
}

impl Edit for SetConfig {
    type Facts = Selection;
    type Outcome = Vec<ConfigOverride>;

    fn edit(&self, selection: &Selection, draft: &mut Draft<'_>) -> Result<Self::Outcome, Error> {
        draft.require(Authority::Delegate, "change options")?;
        let SetConfig { key, value, nodes } = self;
        let selection = match nodes {
            Some(nodes) => Some(nodes.parse::<NodeSelector>()?.confirm(selection, draft)?),
            None => None,
        };
        let (names, ids) = selection.map(|s| (s.names, s.refs)).unzip();

        let before = draft.list(CONFIG);
        let mut after = before.clone();
        edit(
            &mut after,
            key,
            value.clone(),
            names,
            ids.unwrap_or_default(),
        );
        if value.is_none() && before == after {
            return Err(Error::NotFound(format!(
                "{key} has no cluster setting for that selection; see `peermon config list`, and \
                 omit --nodes to remove a value that was set for all nodes"
            )));
        }

        for id in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            if before.get(id) != after.get(id) {
                draft.write(
                    format!("{CONFIG}{id}"),
                    after.get(id).map(|rule| json!(rule)),
                    None,
                )?;
            }
        }
        let scope = nodes.as_deref().unwrap_or("all nodes");
        match value {
            Some(value) => draft.describe("config.set", format!("{key} = {value} on {scope}")),
            None => draft.describe("config.unset", format!("{key} on {scope}")),
        }
        Ok(after.into_values().collect())
    }
}

/// Checks each distinct combination of values, because some limits span several options.
fn validate(admin: &Admin, rules: &Rules) -> Result<(), Error> {
    let table = admin.cx.host.table();
    let mut names = Vec::new();
    for rule in rules.values() {
        let named = rule.nodes.iter().flatten();
        names.extend(named.map(|name| rule.ids.current_name(name, &table)));
    }
    let combinations: BTreeSet<_> = names
        .into_iter()
        .chain([""])
        .map(|name| resolve(rules, name, &table))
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

        let mut expected = resolve(&rules, node.record.name.as_str(), &table);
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
            let ids = NodeRefs::from_iter([(name.to_string(), id)]);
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
        let record = peermon_model::Record::new(id, "new".parse().expect("a valid name"));
        let mut table = Snapshot::empty(id);
        table.nodes.push(peermon_model::NodeEntry::new(
            record.into(),
            Default::default(),
        ));
        assert_eq!(resolve(&rules, "new", &table)["k"], "1");
        assert!(resolve(&rules, "old", &table).is_empty());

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
                NodeRefs::default(),
            );
            let values = ["a", "b", "c"].map(|name| {
                resolve(&rules, name, &Snapshot::empty(NodeId([0; 32])))
                    .remove("k")
                    .unwrap_or("-".into())
            });
            assert_eq!(values.concat(), expected);
        }
    }
}
