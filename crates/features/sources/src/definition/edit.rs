//! The endpoints that change the sources in the cluster settings.

use crate::api::{
    AddSource, AppliedSources, ApplySources, RemoveSource, SourceDefinition, SourceView,
};
use crate::definition::scrape_job::Job;
use crate::definition::spec::{Origin, SETTINGS_PREFIX};
use crate::placement::manager::{Manager, literal_names};
use futures_util::future::join_all;
use peermon_api::statement::SettingKey;
use peermon_api::{Caller, Error};
use peermon_model::NodeRefs;
use peermon_relabel::SITE_LABELS;
use peermon_runtime::{Draft, Edit, Selection};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Every node holds all sources in the cluster settings.
const SETTINGS_SOURCES_MAX: usize = 2_000;
/// The size of a setting.
const DEFINITION_BYTES_MAX: usize = 64 << 10;
/// The latest [`ApplySources::file`].
const IMPORTED_FILE: SettingKey<String> = SettingKey::new("imported-file");

pub(crate) fn start(manager: &Arc<Manager>) {
    let router = &manager.cx.router;
    router.call(manager, add);
    router.call(manager, apply);
    router.call(manager, remove);
}

async fn add(
    manager: Arc<Manager>,
    caller: Caller,
    request: AddSource,
) -> Result<SourceView, Error> {
    let job = validate(&request.source)?;
    check_here(&manager, &job)?;
    manager
        .cx
        .edit(
            &caller,
            &request,
            &listed(&manager, std::slice::from_ref(&request.source)),
        )
        .await?;

    let warnings = job.warnings(&manager.cx).await;
    Ok(SourceView {
        error: (!warnings.is_empty()).then(|| warnings.join("; ")),
        ..job.view(None)
    })
}

async fn apply(
    manager: Arc<Manager>,
    caller: Caller,
    request: ApplySources,
) -> Result<AppliedSources, Error> {
    let mut jobs = Vec::new();
    for source in &request.sources {
        let job = validate(source)?;
        check_here(&manager, &job)?;
        jobs.push(job);
    }
    let applied = manager
        .cx
        .edit(&caller, &request, &listed(&manager, &request.sources))
        .await?;

    let warnings = join_all(jobs.iter().map(|job| job.warnings(&manager.cx))).await;
    Ok(AppliedSources {
        warnings: warnings.concat(),
        ..applied
    })
}

async fn remove(manager: Arc<Manager>, caller: Caller, request: RemoveSource) -> Result<(), Error> {
    manager.cx.edit(&caller, &request, &()).await
}

pub(crate) fn validate(definition: &SourceDefinition) -> Result<Job, Error> {
    if serde_json::to_vec(definition).is_ok_and(|json| json.len() > DEFINITION_BYTES_MAX) {
        return Err(Error::BadRequest(format!(
            "{} is larger than {} KiB; write its targets as sets, like gpu[001-500]:9100, or put \
             them in a file for file_sd_configs",
            definition.name.as_deref().unwrap_or("the source"),
            DEFINITION_BYTES_MAX >> 10
        )));
    }
    Ok(Job::new(definition.clone(), Origin::Settings)?)
}

/// Checks what depends on this node's table and configuration.
fn check_here(manager: &Manager, job: &Job) -> Result<(), Error> {
    for nodes in job.spec.nodes.iter().chain(&job.home) {
        nodes.require(&manager.cx.host.table())?;
    }
    match manager
        .file()
        .iter()
        .any(|other| other.name() == job.name())
    {
        true => Err(name_is_taken(job.name(), "")),
        false => Ok(()),
    }
}

/// Looks up the members that the sources list by name.
fn listed(manager: &Manager, sources: &[SourceDefinition]) -> NodeRefs {
    let names = sources.iter().flat_map(followed_names);
    Selection::of(names.collect(), &manager.cx.host.table()).refs
}

fn followed_names(source: &SourceDefinition) -> BTreeSet<String> {
    /// Each ID is stored with each source, and an import can give the same nodes to hundreds of them.
    const FOLLOWED_MAX: usize = 16;

    let nodes = source.nodes.as_deref().and_then(literal_names);
    let nodes = nodes.filter(|names| names.len() <= FOLLOWED_MAX);
    let nodes = nodes.into_iter().flatten();
    nodes.chain(source.home.clone()).collect()
}

fn with_node_ids(
    source: &SourceDefinition,
    listed: &NodeRefs,
    draft: &Draft<'_>,
) -> SourceDefinition {
    SourceDefinition {
        node_ids: draft.refs(&followed_names(source), listed),
        ..source.clone()
    }
}

fn name_is_taken(name: &str, hint: &str) -> Error {
    Error::Conflict(format!(
        "a source named {name} exists; choose another with --name{hint}"
    ))
}

fn check_room(draft: &Draft<'_>, added: usize) -> Result<(), Error> {
    if added > 0
        && draft.replica().values(SETTINGS_PREFIX.as_str()).count() + added > SETTINGS_SOURCES_MAX
    {
        return Err(Error::TooMany(format!(
            "the cluster settings are limited to {SETTINGS_SOURCES_MAX} sources; give one source \
             several targets"
        )));
    }
    Ok(())
}

impl Edit for AddSource {
    type Facts = NodeRefs;
    type Outcome = ();

    fn edit(&self, listed: &NodeRefs, draft: &mut Draft<'_>) -> Result<(), Error> {
        let job = validate(&self.source)?;
        let key = format!("{SETTINGS_PREFIX}{}", job.name());
        let exists = draft.replica().value(&key).is_some();
        if exists && !self.replace {
            return Err(name_is_taken(job.name(), ", or add --replace"));
        }
        check_room(draft, usize::from(!exists))?;
        draft.set(key, &with_node_ids(&self.source, listed, draft))
    }
}

impl Edit for ApplySources {
    type Facts = NodeRefs;
    type Outcome = AppliedSources;

    fn edit(&self, listed: &NodeRefs, draft: &mut Draft<'_>) -> Result<AppliedSources, Error> {
        let existing = draft.list(SETTINGS_PREFIX);
        let mut applied = AppliedSources::default();
        let mut names = BTreeSet::new();
        let mut writes = Vec::new();
        let sources = Vec::from_iter(
            self.sources
                .iter()
                .map(|source| with_node_ids(source, listed, draft)),
        );
        for source in &sources {
            let name = validate(source)?.name().to_string();
            if !names.insert(name.clone()) {
                return Err(Error::BadRequest(format!(
                    "two sources are named {name}; rename one"
                )));
            }
            match existing.get(&name) {
                Some(old) if old == source => applied.unchanged.push(name),
                old => {
                    writes.push((format!("{SETTINGS_PREFIX}{name}"), source));
                    match old {
                        Some(old) => drop(
                            applied
                                .changed
                                .insert(name.clone(), self.compare(&name, old, source)?),
                        ),
                        None => applied.added.push(name),
                    }
                }
            }
        }
        let site_labels = self.site_labels.as_ref();
        check_room(draft, applied.added.len())?;
        let is_pruned = |(name, old): &(String, SourceDefinition)| {
            self.prune && old.imported && !names.contains(name)
        };
        applied.removed = existing
            .into_iter()
            .filter(is_pruned)
            .map(|(name, _)| name)
            .collect();
        let old_labels = draft.get(SITE_LABELS, "").unwrap_or_default();
        let site_labels = site_labels.filter(|labels| **labels != old_labels);
        applied.site_labels_changed = site_labels.is_some();
        let old_file = draft.get(IMPORTED_FILE, "");
        let new_file = self.file.as_ref().filter(|_| self.file != old_file);
        applied.previous_file = new_file.and(old_file);
        if self.dry_run {
            return Ok(applied);
        }

        if let Some(file) = new_file {
            draft.set(IMPORTED_FILE.to_string(), file)?;
        }
        for (key, source) in writes {
            draft.set(key, source)?;
        }
        for name in &applied.removed {
            draft.delete(format!("{SETTINGS_PREFIX}{name}"))?;
        }
        if let Some(labels) = site_labels {
            draft.set(SITE_LABELS.to_string(), labels)?;
        }
        Ok(applied)
    }
}

impl ApplySources {
    /// Lists the fields in which a source changes, unless that is probably a mistake.
    fn compare(
        &self,
        name: &str,
        old: &SourceDefinition,
        new: &SourceDefinition,
    ) -> Result<Vec<String>, Error> {
        let loses = |key: &str| old.options.contains_key(key) && !new.options.contains_key(key);
        let mistake = if new.imported && !old.imported {
            Some(format!(
                "the source {name} is from `peermon source add`; rename the job"
            ))
        } else if loses("from_members") {
            Some(format!("{name} has from_members; repeat --from-members"))
        } else if loses("textfile_directory") {
            Some(format!(
                "{name} reads text files; repeat --textfile-directory"
            ))
        } else {
            let nodes = old.nodes.as_ref().filter(|_| new.nodes.is_none());
            nodes.map(|nodes| format!("{name} is limited to the nodes {nodes}; repeat --nodes"))
        };
        if let Some(mistake) = mistake.filter(|_| !self.replace) {
            return Err(Error::Conflict(format!("{mistake}, or add --replace")));
        }

        let [old, new] = [old, new].map(|one| serde_json::to_value(one).unwrap_or_default());
        let fields = [&old, &new]
            .into_iter()
            .filter_map(serde_json::Value::as_object)
            .flatten();
        let differing = fields
            .map(|(key, _)| key)
            .filter(|key| old[key] != new[key]);
        Ok(BTreeSet::from_iter(differing)
            .into_iter()
            .cloned()
            .collect())
    }
}

impl Edit for RemoveSource {
    type Facts = ();
    type Outcome = ();

    fn edit(&self, (): &(), draft: &mut Draft<'_>) -> Result<(), Error> {
        let key = format!("{SETTINGS_PREFIX}{}", self.name);
        if draft.replica().value(&key).is_none() {
            return Err(Error::NotFound(format!(
                "the cluster settings have no source \"{:.80}\"; see `peermon source list`. To \
                 remove a [[source]] table, edit the file and reload the daemon",
                self.name
            )));
        }
        draft.delete(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_runtime::testing::Cluster;
    use serde_json::json;

    #[tokio::test]
    async fn unknown_option_is_ignored_in_settings_but_refused_in_requests() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let manager = Manager::new(&cx);
        start(&manager);

        for (kind, is_known) in [("tcp", true), ("snmp", true), ("future", false)] {
            let value = json!({"kind": kind, "target": "127.0.0.1:9", "name": kind, "colour": 1});
            let request = AddSource {
                source: serde_json::from_value(value.clone()).expect("a definition"),
                replace: false,
            };
            assert!(matches!(cx.call(&request).await, Err(Error::BadRequest(_))));

            let change = (format!("{SETTINGS_PREFIX}{kind}"), Some(value));
            cx.settings.write(&Caller::DAEMON, vec![change]).await?;
            assert_eq!(manager.settings()[kind].is_ok(), is_known, "{kind}");
            let problem = &cx.problems()[&format!("setting source/{kind}")];
            assert!(problem.contains(if is_known { "colour" } else { "skipped" }));
        }
        Ok(())
    }

    #[tokio::test]
    async fn apply_changes_all_or_nothing_and_prunes_only_what_was_imported() -> Result<(), Error> {
        let cluster = Cluster::new(1, &[]);
        let cx = cluster.node(0);
        let manager = Manager::new(&cx);
        start(&manager);
        let request = |imported: bool, sources: &[(&str, &str)]| ApplySources {
            sources: Vec::from_iter(sources.iter().map(|(name, target)| SourceDefinition {
                kind: "tcp".into(),
                name: Some((*name).into()),
                target: (*target).into(),
                imported,
                ..SourceDefinition::default()
            })),
            prune: imported,
            ..ApplySources::default()
        };
        let names = || Vec::from_iter(manager.settings().into_keys());

        cx.call(&request(true, &[("a", "a:1"), ("b", "b:1")]))
            .await?;
        cx.call(&request(false, &[("c", "c:1")])).await?;
        assert!(
            cx.call(&request(true, &[("d", "d:1"), ("e", "no port")]))
                .await
                .is_err()
        );
        let mut last = request(true, &[("a", "a:2")]);
        last.dry_run = true;
        let planned = cx.call(&last).await?;
        assert_eq!(names(), ["a", "b", "c"]);

        last.dry_run = false;
        assert_eq!(cx.call(&last).await?, planned);
        assert_eq!(planned.changed["a"], ["target"]);
        assert_eq!(planned.removed, ["b"]);
        assert_eq!(names(), ["a", "c"]);

        let mut taken = request(true, &[("c", "c:1")]);
        assert!(matches!(cx.call(&taken).await, Err(Error::Conflict(_))));
        taken.replace = true;
        assert_eq!(cx.call(&taken).await?.changed["c"], ["imported"]);
        Ok(())
    }
}
