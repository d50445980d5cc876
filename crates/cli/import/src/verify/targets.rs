//! Compares the targets, their labels and their health.

use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, describe, label};
use super::site::{Site, Target, TargetId, target_id};
use peermon_model::Labels;
use peermon_model::names::JOB;
use peermon_settings::secrets::is_public_parameter;
use peermon_sources::api::CheckHosts;
use peermon_targets::TargetView;
use peermon_terminal::Failure;
use peermon_terminal::output::seconds;
use reqwest::Url;
use std::collections::{BTreeMap, BTreeSet};

const APPLY: &str = "import prometheus.yml again, with the right --prometheus-version; \
     `peermon source targets --dropped` shows what relabelling drops";

pub(super) fn compare(sides: &Sides<'_>, site: &Site, _: &Subjects) -> Result<Round, Failure> {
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
        let (effect, advice) = if jobs.contains(label(&view.labels, JOB)) {
            (Effect::Transient, APPLY)
        } else if view.address.contains("/federate") {
            (
                Effect::Transient,
                "federated series can hide missing ones; remove the job while you verify",
            )
        } else {
            (Effect::Note, "their series are left out of the comparison")
        };
        let difference = found(effect, "targets are only in peermon", advice, "");
        differences.push(about(&view.labels, difference));
    }
    for problem in sides.call(&CheckHosts::default())?.warnings {
        let advice = "it matters once another node takes over; choose the pollers with --nodes";
        differences.push(Difference::new(Effect::Note, "pollers", problem, advice));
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

    let (theirs, ours) = (&target.scrape_url, &view.address);
    if !view.is_from_daemon() && public_parts(theirs) != public_parts(ours) {
        return Some(found(
            Effect::Transient,
            "targets have another address",
            APPLY,
            &both(&public_parts(theirs), &public_parts(ours)),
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
            Effect::Unchecked,
            "targets are down on both sides",
            "their series could not be compared",
            error,
        ),
        (_, true) if view.is_from_daemon() => (
            Effect::Unchecked,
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

/// Returns a URL without the user, and without the values of parameters that peermon hides.
fn public_parts(text: &str) -> String {
    let Ok(url) = Url::parse(text) else {
        return text.into();
    };
    let parameters = url
        .query_pairs()
        .map(|(name, value)| match is_public_parameter(&name) {
            true => format!("{name}={value}"),
            false => name.into(),
        });
    let query = Vec::from_iter(parameters).join("&");
    let text = format!(
        "{}{}?{query}",
        url.origin().ascii_serialization(),
        url.path()
    );
    text.trim_end_matches('?').into()
}
