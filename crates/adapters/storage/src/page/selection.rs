//! Decides from the bytes of a key whether a read selects it, and where the next one can be.

use super::key::{
    LabelIndex, NAMED, OWN, SEPARATOR, is_own, labels_of, metric_of, stem_of, target_of,
};
use peermon_model::Selector;
use peermon_model::names::{INSTANCE, JOB, NAME_LABEL, NO_INSTANCE, NO_JOB, NODE_JOB};
use std::collections::BTreeSet;

/// The keys that a read wants.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    selectors: Vec<Selector>,
    author: String,
    /// Each wanted key starts with one of these. They ascend, and none starts with another.
    prefixes: Vec<Vec<u8>>,
    /// The only targets, each with its separator, in ascending order.
    targets: Option<Vec<Vec<u8>>>,
    /// For each selector, the labels that it requires, each as the hashes of its possible values.
    required: Vec<Vec<Vec<u16>>>,
    /// The stem of the last key, and the indices of the selectors that match its metric, and all of it.
    stem: Vec<u8>,
    of_metric: Vec<usize>,
    of_stem: Vec<usize>,
}

/// Where the first wanted stem is, from some key on.
pub(crate) enum Seek {
    Here,
    /// Not before these bytes.
    To(Vec<u8>),
    End,
}

impl Selection {
    pub(crate) fn all() -> Selection {
        Selection {
            selectors: vec![Selector::all()],
            prefixes: vec![Vec::new()],
            required: vec![Vec::new()],
            ..Selection::default()
        }
    }

    /// Selects the matching series of `targets`, or of all: those about the author, and those that
    /// name their target.
    pub(crate) fn of(
        selectors: &[Selector],
        targets: Option<&[String]>,
        author: &str,
    ) -> [Selection; 2] {
        let targets = possible_targets(selectors, targets);
        let selection = |first_byte| Selection {
            selectors: selectors.into(),
            author: author.into(),
            prefixes: prefixes(selectors, first_byte),
            required: selectors.iter().map(required_labels).collect(),
            ..Selection::default()
        };
        let own = match targets
            .as_ref()
            .is_none_or(|all| all.contains(&field(author)))
        {
            true => selection(OWN),
            false => Selection::default(),
        };
        let targets = targets.map(Vec::from_iter);
        [
            own,
            Selection {
                targets,
                ..selection(NAMED)
            },
        ]
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Judges the metric and the target of a key.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Seek {
        let is_passed = |prefix: &Vec<u8>| prefix.as_slice() < key && !key.starts_with(prefix);
        let index = self.prefixes.partition_point(is_passed);
        if !self
            .prefixes
            .get(index)
            .is_some_and(|prefix| key.starts_with(prefix))
        {
            return self.start_of(index);
        }

        let stem = stem_of(key);
        let (metric, target) = stem.split_at(stem.len().min(metric_of(stem).len() + 2));
        self.match_stem(stem, metric);
        let next = match &self.targets {
            _ if self.of_metric.is_empty() => None,
            Some(all) => all
                .get(all.partition_point(|one| one.as_slice() < target))
                .map(Vec::as_slice),
            None => Some(target),
        };
        // The name of a label is not empty, so further separators sort after all keys with that start.
        match next {
            Some(next) if next != target => Seek::To([metric, next].concat()),
            Some(_) if self.of_stem.is_empty() => Seek::To([stem, &[SEPARATOR]].concat()),
            Some(_) => Seek::Here,
            None if self.prefixes[index] == metric => self.start_of(index + 1),
            None => Seek::To([metric, &[SEPARATOR; 2]].concat()),
        }
    }

    /// Judges the other labels of the key for which [`Selection::seek`] has just returned [`Seek::Here`].
    pub(crate) fn matches_labels(&self, key: &[u8]) -> bool {
        self.of_stem.iter().any(|index| {
            let matchers = self.selectors[*index].matchers().iter();
            let mut others = matchers.filter(|matcher| !is_in_stem(matcher.label()));
            others.all(|matcher| matcher.matches(label(key, matcher.label())))
        })
    }

    /// Returns whether a [`LabelIndex`] can rule out any key.
    pub(crate) fn requires_labels(&self) -> bool {
        !self.required.iter().any(Vec::is_empty)
    }

    /// Returns false only if no key of a group is wanted.
    pub(crate) fn may_be_in(&self, index: &LabelIndex, group: u32) -> bool {
        let has_one = |hashes: &Vec<u16>| hashes.iter().any(|hash| index.may_have(group, *hash));
        self.required
            .iter()
            .any(|labels| labels.iter().all(has_one))
    }

    fn start_of(&self, prefix: usize) -> Seek {
        let Some(mut start) = self.prefixes.get(prefix).cloned() else {
            return Seek::End;
        };
        if start.ends_with(&[SEPARATOR]) {
            start.extend(self.targets.iter().flatten().take(1).flatten());
        }
        Seek::To(start)
    }

    fn match_stem(&mut self, stem: &[u8], metric: &[u8]) {
        if self.stem == stem {
            return;
        }
        if !self.stem.starts_with(metric) {
            let matches =
                |index: &usize| self.selectors[*index].matches_name(text(metric_of(stem)));
            self.of_metric = (0..self.selectors.len()).filter(matches).collect();
        }
        stem.clone_into(&mut self.stem);

        let instance = match text(target_of(stem)) {
            _ if is_own(stem) => self.author.as_str(),
            NO_INSTANCE => "",
            target => target,
        };
        self.of_stem.clone_from(&self.of_metric);
        self.of_stem
            .retain(|index| self.selectors[*index].matches_label(INSTANCE, instance));
    }
}

fn prefixes(selectors: &[Selector], first_byte: u8) -> Vec<Vec<u8>> {
    let mut prefixes = Vec::new();
    for selector in selectors {
        let end = selector.possible_values(NAME_LABEL).map(|_| SEPARATOR);
        for name in selector.name_prefixes() {
            prefixes.push([&[first_byte], name.as_bytes(), end.as_slice()].concat());
        }
    }
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}

/// Returns the `given` targets that a selector can match, or `None` if they cannot be listed.
fn possible_targets(selectors: &[Selector], given: Option<&[String]>) -> Option<BTreeSet<Vec<u8>>> {
    let given = given.map(|all| BTreeSet::from_iter(all.iter().map(|name| field(name))));
    let mut targets = BTreeSet::new();
    for selector in selectors {
        let Some(values) = selector.possible_values(INSTANCE) else {
            return given;
        };
        targets.extend(values.iter().map(|name| field(name)));
    }
    if targets.contains(&field("")) {
        targets.insert(field(NO_INSTANCE));
    }
    targets.retain(|target| given.as_ref().is_none_or(|all| all.contains(target)));
    Some(targets)
}

fn required_labels(selector: &Selector) -> Vec<Vec<u16>> {
    let hashes = selector.matchers().iter().filter_map(|matcher| {
        let name = matcher.label();
        let values = selector
            .possible_values(name)
            .filter(|_| !is_in_stem(name))?;
        let hash = |value: &String| {
            let is_stored = !value.is_empty() && value != label(&[], name);
            is_stored.then(|| LabelIndex::hash(name.as_bytes(), value.as_bytes()))
        };
        values.iter().map(hash).collect::<Option<Vec<_>>>()
    });
    hashes.collect()
}

/// Like [`SeriesKey::label`](peermon_model::SeriesKey::label), for a label that is not in the stem.
fn label<'a>(key: &'a [u8], name: &str) -> &'a str {
    let found = labels_of(key).find(|(other, _)| *other == name.as_bytes());
    match (name, found.map(|(_, value)| text(value))) {
        (JOB, None) => NODE_JOB,
        (JOB, Some(NO_JOB)) | (_, None) => "",
        (_, Some(value)) => value,
    }
}

fn is_in_stem(label: &str) -> bool {
    matches!(label, NAME_LABEL | INSTANCE)
}

fn field(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[SEPARATOR]].concat()
}

/// Invalid text is an error only when the key is decoded.
fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap_or_default()
}
