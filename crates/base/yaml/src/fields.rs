//! The table of the fields of Prometheus and Alertmanager.
//!
//! A reader takes the fields that it keeps, and the table decides about the others. A test of
//! `peermon import` checks that the two agree.

use crate::Node;
use crate::document::Tree;
use serde::Deserialize;
use std::sync::LazyLock;

/// The table.
pub static SECTIONS: LazyLock<Vec<Section>> =
    LazyLock::new(|| crate::from_str(include_str!("fields.yml")).expect("the table is valid"));

/// Fields of a map.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Section {
    /// Its places, such as `prometheus.scrape_configs[]`. Only the program and the last key are compared.
    pub at: Vec<String>,
    /// Its heading in the documentation, if that is not the places.
    pub title: Option<String>,
    /// A paragraph for the documentation.
    pub remark: Option<String>,
    /// The names of the fields that are kept, separated by spaces.
    pub kept: String,
    /// The fields that are accepted with a note.
    pub without_effect: Vec<Row>,
    /// The fields that stop an import.
    pub refused: Vec<Row>,
}

/// Names that are separated by spaces, and the reason or the next step.
///
/// `NAME=VALUE` also gives a value that asks for what peermon does anyway.
#[derive(Debug, Deserialize)]
pub struct Row(String, pub String);

impl Row {
    /// Lists the names, each with that value or an empty one.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0
            .split(' ')
            .map(|word| word.split_once('=').unwrap_or((word, "")))
    }
}

impl Node<'_> {
    /// Reports a field that no reader has taken, as the table says.
    pub fn unknown(&self) {
        for section in self.sections() {
            let refused = section.refused.iter().map(|row| (row, true));
            for (row, is_refused) in
                refused.chain(section.without_effect.iter().map(|row| (row, false)))
            {
                match row
                    .fields()
                    .find(|(name, _)| *name == last_key(self.path()))
                {
                    None => continue,
                    Some((_, usual)) if self.is_off_or(usual) => {}
                    Some(_) if is_refused => drop(self.fail::<()>(&row.1)),
                    Some(_) => self.note(format!("it has no effect; {}", row.1)),
                }
                return;
            }
        }
        self.fail::<()>("peermon does not have this field; correct or remove it");
    }

    /// Returns whether the table lists this field as kept.
    pub fn is_kept(&self) -> bool {
        self.sections()
            .flat_map(|section| section.kept.split(' '))
            .any(|name| name == last_key(self.path()))
    }

    /// Lists the sections that describe the map which has this field.
    fn sections(&self) -> impl Iterator<Item = &'static Section> {
        let program = self.document.program;
        let parent = self
            .path()
            .rsplit_once('.')
            .map_or(program, |(path, _)| last_key(path));
        let is_here = move |place: &String| {
            place.split('.').next() == Some(program) && last_key(place) == parent
        };
        SECTIONS
            .iter()
            .filter(move |section| section.at.iter().any(is_here))
    }

    fn is_off_or(&self, value: &str) -> bool {
        match &self.tree.value {
            Tree::Null => true,
            Tree::Text(text) | Tree::Other(text) => {
                ["", "false", "0", "0s", value].contains(&text.as_str())
            }
            Tree::List(items) => items.is_empty(),
            // Even an empty one turns something on, as in `sigv4: {}`.
            Tree::Map(_) => false,
        }
    }
}

fn last_key(path: &str) -> &str {
    let key = path.rsplit('.').next().unwrap_or(path);
    key.split('[').next().unwrap_or(key)
}
