//! The differences of one part of the comparison, from round to round.

use super::site::TargetId;
use std::collections::BTreeSet;

/// What a difference means for the switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// It is safe, but the administrator should know.
    Note,
    /// It cannot be compared, so the verdict excludes it.
    Unchecked,
    /// It is not safe, unless it has gone in a later round.
    Transient,
    /// It is not safe until the configuration changes.
    Lasting,
}

/// One difference between the sides.
#[derive(Clone, Debug)]
pub(super) struct Difference {
    pub(super) effect: Effect,
    /// Such as `rule DiskFull`.
    pub(super) subject: String,
    pub(super) problem: String,
    /// The next step.
    pub(super) advice: String,
    /// The part of the subject that differs, such as a series. It is empty for all of it.
    pub(super) item: String,
    /// What is shown after the item, such as its values.
    pub(super) detail: String,
    /// The target that it is about, or that its series is from.
    pub(super) target: Option<TargetId>,
}

impl Difference {
    pub(super) fn new(
        effect: Effect,
        subject: &str,
        problem: impl Into<String>,
        advice: impl Into<String>,
    ) -> Difference {
        Difference {
            effect,
            subject: subject.into(),
            problem: problem.into(),
            advice: advice.into(),
            item: String::new(),
            detail: String::new(),
            target: None,
        }
    }

    /// Narrows it to a part of its subject.
    pub(super) fn of(self, item: String) -> Difference {
        Difference { item, ..self }
    }

    pub(super) fn with_detail(self, detail: String) -> Difference {
        Difference { detail, ..self }
    }

    pub(super) fn is_blocking(&self) -> bool {
        matches!(self.effect, Effect::Transient | Effect::Lasting)
    }
}

/// The result of one round.
#[derive(Default)]
pub(super) struct Round {
    /// The number of targets, series, rules and so on that were compared.
    pub(super) compared: usize,
    pub(super) differences: Vec<Difference>,
}

/// The subjects that a round must compare.
pub(super) enum Subjects {
    All,
    Only(BTreeSet<String>),
}

impl Subjects {
    pub(super) fn contains(&self, subject: &str) -> bool {
        match self {
            Subjects::All => true,
            Subjects::Only(subjects) => subjects.contains(subject),
        }
    }
}

/// The differences that every complete round has found.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) compared: usize,
    pub(super) differences: Vec<Difference>,
    /// Why the last round was incomplete.
    pub(super) gaps: BTreeSet<String>,
    has_complete_round: bool,
}

impl Findings {
    pub(super) fn blocking(&self) -> impl Iterator<Item = &Difference> {
        self.differences.iter().filter(|one| one.is_blocking())
    }

    /// Returns whether another round could not change the result.
    pub(super) fn is_settled(&self) -> bool {
        self.has_complete_round && self.blocking().all(|one| one.effect == Effect::Lasting)
    }

    /// Returns whether this part allows the switch.
    pub(super) fn is_clean(&self) -> bool {
        self.has_complete_round && self.blocking().next().is_none()
    }

    pub(super) fn open_subjects(&self) -> Subjects {
        match self.has_complete_round {
            true => Subjects::Only(self.blocking().map(|one| one.subject.clone()).collect()),
            false => Subjects::All,
        }
    }

    /// Adds a round over the open subjects. Only one without `gaps` shows that a difference has gone.
    pub(super) fn update(&mut self, round: Round, gaps: BTreeSet<String>) {
        self.gaps = gaps;
        if !self.has_complete_round {
            self.has_complete_round = self.gaps.is_empty();
            self.compared = round.compared;
            self.differences = round.differences;
            return;
        }
        if !self.gaps.is_empty() {
            return;
        }

        let open = self.open_subjects();
        let earlier = BTreeSet::from_iter(self.blocking().map(|one| (&*one.subject, &*one.item)));
        let is_repeated = |one: &Difference| {
            one.item.is_empty()
                || earlier.contains(&(&one.subject, &one.item))
                || earlier.contains(&(&one.subject, ""))
        };
        let mut latest = round.differences;
        latest
            .retain(|one| open.contains(&one.subject) && (!one.is_blocking() || is_repeated(one)));

        self.differences.retain(|one| !open.contains(&one.subject));
        self.differences.extend(latest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round is a list of differing items. `?` makes it incomplete, and `*` is the whole subject.
    fn check(rounds: &[&str], expected: &str, is_clean: bool) {
        let mut findings = Findings::default();
        for text in rounds {
            let differences = text.chars().filter(|c| *c != '?').map(|item| {
                Difference::new(Effect::Transient, "rule", "", "")
                    .of(item.to_string().replace('*', ""))
            });
            let round = Round {
                compared: 1,
                differences: differences.collect(),
            };
            findings.update(round, text.matches('?').map(String::from).collect());
        }
        let items = String::from_iter(findings.blocking().map(|one| &*one.item));
        assert_eq!(
            (&*items, findings.is_clean()),
            (expected, is_clean),
            "{rounds:?}"
        );
    }

    #[test]
    fn only_differences_of_every_round_remain() {
        check(&["ab", "bc"], "b", false);
        check(&["a", "b"], "", true);
        check(&["*", "a"], "a", false);
        check(&["a", "*"], "", false);
    }

    #[test]
    fn incomplete_round_proves_nothing() {
        check(&["?"], "", false);
        check(&["a", "?"], "a", false);
        check(&["?", "a"], "a", false);
        check(&["?a", ""], "", true);
    }
}
