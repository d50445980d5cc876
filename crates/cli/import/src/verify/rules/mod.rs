//! Compares the definitions of the rules, and then their results.

mod results;

use super::findings::{Difference, Effect, Round, Subjects};
use super::sides::{Sides, describe};
use super::site::{Rule, Site, selector_of};
use peermon_alerts::api::{AlertRuleView, ListAlertRules};
use peermon_model::{Labels, Matcher};
use peermon_promql::Query;
use peermon_terminal::Failure;
use peermon_terminal::output::seconds;

const APPLY: &str = "import the rule files again";

pub(super) fn compare(sides: &Sides<'_>, site: &Site, open: &Subjects) -> Result<Round, Failure> {
    let mut unpaired = sides.call(&ListAlertRules {})?;

    // Several rules can share a name, so those with equal definitions are paired first.
    let mut take = |rule: &Rule, mismatches_max: usize| {
        let named = unpaired
            .iter()
            .enumerate()
            .filter(|(_, view)| has_name_of(view, rule));
        let ranked = named.map(|(index, view)| {
            let is_elsewhere = view.rule.group.as_ref() != Some(&rule.group);
            (mismatches(rule, view).len(), is_elsewhere, index)
        });
        let (_, _, index) = ranked
            .min()
            .filter(|(count, ..)| *count <= mismatches_max)?;
        Some(unpaired.swap_remove(index))
    };
    let same = Vec::from_iter(site.rules.iter().map(|rule| take(rule, 0)));

    let mut differences = Vec::new();
    for (rule, view) in site.rules.iter().zip(same) {
        let view = view.or_else(|| take(rule, usize::MAX));
        let subject = format!("rule {} in group {}", rule.name, rule.group);
        if open.contains(&subject) {
            differences.extend(check(sides, site, &subject, rule, view.as_ref()));
        }
    }

    // Default rules, and those that were added by hand, have no group.
    for view in unpaired
        .iter()
        .filter(|view| view.rule.enabled && view.rule.group.is_some())
    {
        let subject = format!("rule {}", view.name);
        let (effect, advice) = match view.rule.imported {
            true => (Effect::Lasting, APPLY),
            false => (Effect::Note, "`peermon alert rule remove` removes it"),
        };
        differences.push(Difference::new(
            effect,
            &subject,
            "it is only in peermon",
            advice,
        ));
    }
    Ok(Round {
        compared: site.rules.len(),
        differences,
    })
}

fn check(
    sides: &Sides<'_>,
    site: &Site,
    subject: &str,
    rule: &Rule,
    view: Option<&AlertRuleView>,
) -> Vec<Difference> {
    let Some(view) = view else {
        return vec![Difference::new(
            Effect::Lasting,
            subject,
            "it is missing in peermon",
            APPLY,
        )];
    };
    let mismatches = mismatches(rule, view);
    if !mismatches.is_empty() {
        let differs = Difference::new(Effect::Lasting, subject, "its definition differs", APPLY);
        let with_detail = |detail| differs.clone().with_detail(detail);
        return mismatches.into_iter().map(with_detail).collect();
    }

    let mut differences = Vec::new();
    if !rule.last_error.is_empty() {
        let problem = format!("it fails in Prometheus: {}", rule.last_error);
        differences.push(Difference::new(
            Effect::Unchecked,
            subject,
            problem,
            "correct the rule",
        ));
    } else if let Some(error) = &view.error {
        let problem = format!("it fails in peermon: {error}");
        let advice = format!("see `peermon alert rule list {}`", view.name);
        differences.push(Difference::new(Effect::Transient, subject, problem, advice));
    } else {
        differences.extend(results::compare(sides, site, subject, rule, view));
    }
    differences
}

fn has_name_of(view: &AlertRuleView, rule: &Rule) -> bool {
    let own = view.rule.record.as_ref().or(view.rule.alert_name.as_ref());
    *own.unwrap_or(&view.name) == rule.name && view.rule.record.is_some() == rule.is_recording()
}

/// Describes each field in which two rules with the same name differ.
fn mismatches(theirs: &Rule, view: &AlertRuleView) -> Vec<String> {
    let ours = &view.rule;
    let mut found = Vec::new();
    let mut add = |field: &str, theirs: &str, ours: &str| {
        found.push(format!(
            "{field} is {theirs} in Prometheus, and {ours} in peermon"
        ));
    };

    if canonical(&theirs.query) != canonical(&ours.when) {
        let one_line = Vec::from_iter(ours.when.split_whitespace()).join(" ");
        add(
            "expr",
            &format!("`{}`", theirs.query),
            &format!("`{one_line}`"),
        );
    }
    for (field, theirs, ours) in [
        ("for", theirs.duration, Some(ours.for_duration)),
        (
            "keep_firing_for",
            theirs.keep_firing_for,
            Some(ours.keep_firing_for),
        ),
        ("interval", theirs.interval, ours.interval),
    ] {
        let ours = ours.map(|time| time.get().as_secs_f64());
        if let Some(ours) = ours.filter(|ours| (theirs - ours).abs() > 1e-3) {
            add(field, &seconds(theirs), &seconds(ours));
        }
    }

    for (field, theirs, ours) in [
        ("labels", &theirs.labels, &ours.labels),
        ("annotations", &theirs.annotations, &ours.annotations),
    ] {
        if without_empty(theirs) != without_empty(ours) {
            add(field, &describe(theirs), &describe(ours));
        }
    }
    let limit = ours.limit.map_or(0, usize::from);
    if theirs.limit != limit {
        add("limit", &theirs.limit.to_string(), &limit.to_string());
    }
    if let Some(clear) = &ours.clear {
        add("clear", "unset", &format!("`{clear}`"));
    }
    if !ours.enabled {
        add("the rule", "enabled", "disabled");
    }
    found
}

/// Returns a text that is the same for all spellings of a query. Prometheus sorts matchers.
fn canonical(text: &str) -> String {
    let plain = Query::parse(text).and_then(|query| Query::parse(&query.expansion()));
    let Ok(query) = plain else {
        return text.into();
    };
    let sorted = query.map_selectors(|selector| {
        let mut matchers = Vec::from_iter(selector.matchers().iter().map(Matcher::to_string));
        matchers.sort();
        selector_of(&matchers).unwrap_or_else(|| selector.clone())
    });
    sorted.to_string()
}

fn without_empty(labels: &Labels) -> Labels {
    let mut labels = labels.clone();
    labels.retain(|_, value| !value.is_empty());
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spelling_of_a_query_does_not_count() {
        let written = "sum(rate(x{b=~'1|2', a!=''}[60s])) BY (a)\n  > 1209600 # two weeks";
        let printed = r#"sum by (a) (rate(x{a!="",b=~"1|2"}[1m])) > 1.2096e+06"#;
        assert_eq!(canonical(written), canonical(printed));
        assert_ne!(canonical(written), canonical(&printed.replace("!=", "=")));
    }
}
