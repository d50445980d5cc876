//! Compares the targets, their labels and their health.

use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, describe, label};
use super::site::{Site, Target, TargetId, target_id};
use crate::Failure;
use crate::output::seconds;
use peermon_model::Labels;
use peermon_model::names::JOB;
use peermon_targets::TargetView;
use std::collections::{BTreeMap, BTreeSet};

const APPLY: &str =
    "import prometheus.yml again; `peermon source targets --dropped` shows what relabelling drops";

pub(super) fn compare(_: &Sides<'_>, site: &Site, _: &Subjects) -> Result<Round, Failure> {
    let mut unpaired = BTreeMap::<TargetId, Vec<&TargetView>>::new();
    for view in &site.our_targets {
        unpaired
            .entry(target_id(&view.labels))
            .or_default()
            .push(view);
    }

    // Several targets can share a job and instance, so those with equal labels are paired first.
    let mut take = |target: &Target, needs_same_labels: bool| {
        let views = unpaired.get_mut(&target_id(&target.labels))?;
        let fits = |view: &&TargetView| !needs_same_labels || view.labels == target.labels;
        Some(views.swap_remove(views.iter().position(fits)?))
    };
    let same = Vec::from_iter(site.targets.iter().map(|target| take(target, true)));
    let mut differences = Vec::new();
    for (target, view) in site.targets.iter().zip(same) {
        let view = view.or_else(|| take(target, false));
        let found = check(site, target, view).into_iter();
        differences.extend(found.map(|difference| about(&target.labels, difference)));
    }

    let jobs = BTreeSet::from_iter(site.targets.iter().map(|target| label(&target.labels, JOB)));
    for view in unpaired.into_values().flatten() {
        if jobs.contains(label(&view.labels, JOB)) {
            let difference =
                Difference::new(Effect::Transient, "", "targets are only in peermon", APPLY);
            differences.push(about(&view.labels, difference));
        }
    }
    Ok(Round {
        compared: site.targets.len(),
        differences,
    })
}

/// Makes a target an item of its job.
fn about(labels: &Labels, difference: Difference) -> Difference {
    let (job, instance) = target_id(labels);
    Difference {
        subject: format!("job {job}"),
        item: instance.clone(),
        target: Some((job, instance)),
        ..difference
    }
}

fn found(effect: Effect, problem: &str, advice: &str, detail: &str) -> Difference {
    Difference {
        detail: if detail.is_empty() {
            String::new()
        } else {
            format!("({detail})")
        },
        ..Difference::new(effect, "", problem, advice)
    }
}

fn check(site: &Site, target: &Target, view: Option<&TargetView>) -> Vec<Difference> {
    if site.itself.contains(&target_id(&target.labels)) {
        let advice = "remove this target and the rules about it when you stop Prometheus";
        return vec![found(Effect::Note, "Prometheus scrapes itself", advice, "")];
    }
    let Some(view) = view else {
        return vec![found(
            Effect::Transient,
            "targets are missing in peermon",
            APPLY,
            "",
        )];
    };
    let checks = [check_definition(target, view), check_health(target, view)];
    checks.into_iter().flatten().collect()
}

fn check_definition(target: &Target, view: &TargetView) -> Option<Difference> {
    let both = |theirs: &str, ours: &str| format!("Prometheus: {theirs}, peermon: {ours}");
    if target.labels != view.labels {
        let only = |these: &Labels, those: &Labels| {
            let mut labels = these.clone();
            labels.retain(|name, value| those.get(name) != Some(value));
            describe(&labels)
        };
        let detail = both(
            &only(&target.labels, &view.labels),
            &only(&view.labels, &target.labels),
        );
        return Some(found(
            Effect::Transient,
            "targets have other labels",
            APPLY,
            &detail,
        ));
    }

    // peermon hides the parts of a URL that can be secret.
    let [theirs, ours] = [&target.scrape_url, &view.address].map(|url| without_query(url));
    if !view.is_from_daemon() && !is_same_address(theirs, ours) {
        // Another node reaches Prometheus's own host by its name.
        let is_local = ["//localhost", "//127.", "//[::1]"]
            .iter()
            .any(|host| theirs.contains(host));
        let is_renamed =
            is_local && is_same_address(&theirs.replacen(host(theirs), host(ours), 1), ours);
        let effect = if is_renamed {
            Effect::Note
        } else {
            Effect::Transient
        };
        return Some(found(
            effect,
            "targets have another address",
            APPLY,
            &both(theirs, ours),
        ));
    }

    let interval = target
        .interval()
        .filter(|interval| (interval - view.interval).abs() > 1e-3)?;
    let detail = both(&seconds(interval), &seconds(view.interval));
    Some(match view.interval > interval {
        true => found(
            Effect::Transient,
            "targets are scraped less often",
            APPLY,
            &detail,
        ),
        false => found(
            Effect::Note,
            "targets are scraped more often",
            APPLY,
            &detail,
        ),
    })
}

fn check_health(target: &Target, view: &TargetView) -> Option<Difference> {
    const WAIT: &str = "wait for one scrape interval";
    let error = view.error.as_deref().unwrap_or_default();
    let is_waiting = view.node.is_empty() && view.error.is_none();
    let (effect, problem, advice, detail) = match (target.health.as_str(), view.up) {
        ("unknown", _) => (
            Effect::Transient,
            "Prometheus has not scraped targets yet",
            WAIT,
            "",
        ),
        _ if is_waiting => (
            Effect::Transient,
            "peermon has not scraped targets yet",
            WAIT,
            "",
        ),
        ("up", true) => return None,
        ("up", false) => (
            Effect::Transient,
            "targets are up in Prometheus and down in peermon",
            "`peermon source targets` shows their pollers; if only some nodes can reach them, set --nodes",
            error,
        ),
        (_, false) => (
            Effect::Note,
            "targets are down on both sides",
            "their series could not be compared",
            error,
        ),
        (_, true) if view.is_from_daemon() => (
            Effect::Note,
            "exporters are down, and daemons stand in for them",
            "their series could not be compared",
            "",
        ),
        (_, true) => (
            Effect::Transient,
            "targets are down in Prometheus and up in peermon",
            "check that both scrape the same exporter with the same options",
            &*target.last_error,
        ),
    };
    Some(found(effect, problem, advice, detail))
}

fn without_query(url: &str) -> &str {
    url.split('?').next().unwrap_or(url)
}

/// Returns the scheme, host and port of a URL.
fn origin(url: &str) -> &str {
    let end = url.match_indices('/').nth(2);
    end.map_or(url, |(end, _)| &url[..end])
}

fn host(url: &str) -> &str {
    let authority = origin(url).rsplit('/').next().unwrap_or_default();
    authority
        .rsplit_once(':')
        .map_or(authority, |(host, _)| host)
}

/// Compares two URLs. `ours` may have no path, or `...` in its place.
fn is_same_address(theirs: &str, ours: &str) -> bool {
    let plain = |url: &str| {
        let default_port = if url.starts_with("https") {
            ":443"
        } else {
            ":80"
        };
        let origin = origin(url);
        origin
            .strip_suffix(default_port)
            .unwrap_or(origin)
            .to_lowercase()
    };
    let [their_path, our_path] = [theirs, ours].map(|url| &url[origin(url).len()..]);
    plain(theirs) == plain(ours) && (their_path == our_path || matches!(our_path, "" | "/..."))
}
