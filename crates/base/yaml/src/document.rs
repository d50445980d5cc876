//! Reads YAML field by field, so that one pass finds every mistake and its line.

use crate::{Position, Problem};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Location, Spanned};
use std::cell::RefCell;
use std::fmt;

/// A parsed file, and the problems that have been found in it.
pub struct Document<'a> {
    text: &'a str,
    root: Spanned<Tree>,
    pub(crate) program: &'static str,
    problems: RefCell<Vec<Problem>>,
    notes: RefCell<Vec<Problem>>,
}

pub(crate) enum Tree {
    Null,
    Text(String),
    /// A number or a boolean. Where a text is expected, it is taken as it was written, as in Go.
    Other(String),
    List(Box<[Spanned<Tree>]>),
    Map(Box<[(Spanned<String>, Spanned<Tree>)]>),
}

/// A value, with its place. A method that finds the wrong type reports it, and returns nothing.
#[derive(Clone)]
pub struct Node<'a> {
    pub(crate) document: &'a Document<'a>,
    pub(crate) tree: &'a Spanned<Tree>,
    path: String,
    position: Position,
    /// The keys of a map that [`Fields`] has taken.
    taken: Vec<&'a str>,
}

/// The fields of a map that have not been taken yet.
pub struct Fields<'a> {
    /// The map, without the fields that have been taken.
    pub node: Node<'a>,
}

impl<'a> Document<'a> {
    /// Parses a text.
    ///
    /// # Errors
    ///
    /// Fails if it is not YAML.
    pub fn parse(text: &'a str) -> Result<Document<'a>, Problem> {
        let empty = || Spanned::new(Tree::Null, Location::UNKNOWN, Location::UNKNOWN);
        Ok(Document {
            text,
            root: crate::from_str::<Option<_>>(text)?.unwrap_or_else(empty),
            program: "",
            notes: RefCell::default(),
            problems: RefCell::default(),
        })
    }

    /// Applies the [table of fields](crate::SECTIONS) of `prometheus` or `alertmanager`.
    #[must_use]
    pub fn of(self, program: &'static str) -> Self {
        Document { program, ..self }
    }

    /// Returns the whole file.
    pub fn root(&'a self) -> Node<'a> {
        Node {
            document: self,
            tree: &self.root,
            path: String::new(),
            position: Position::START,
            taken: Vec::new(),
        }
    }

    /// Lists what [`Node::fail`] has reported, in the order of the file.
    pub fn problems(&self) -> Vec<Problem> {
        sorted(&self.problems)
    }

    /// Returns what [`Node::fail`] has reported last.
    pub fn last_problem(&self) -> Option<Problem> {
        self.problems.borrow().last().cloned()
    }

    /// Lists what [`Node::note`] has reported.
    pub fn notes(&self) -> Vec<Problem> {
        sorted(&self.notes)
    }
}

fn sorted(list: &RefCell<Vec<Problem>>) -> Vec<Problem> {
    let mut list = list.borrow().clone();
    list.sort();
    list.dedup();
    list
}

impl<'a> Node<'a> {
    /// Adds the position and path to a message, without reporting it.
    pub fn remark(&self, message: impl fmt::Display) -> Problem {
        let separator = if self.path.is_empty() { "" } else { ": " };
        Problem {
            position: self.position,
            message: format!("{}{separator}{message}", self.path),
        }
    }

    /// Returns its path, such as `route.routes[2].matchers`.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Returns where it is written.
    pub fn position(&self) -> Position {
        self.position
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.tree.value, Tree::Null)
    }

    /// Reports that this value is accepted, but may not do what its author meant.
    pub fn note(&self, message: impl fmt::Display) {
        self.document.notes.borrow_mut().push(self.remark(message));
    }

    /// Reports a problem with this value.
    pub fn fail<T>(&self, message: impl fmt::Display) -> Option<T> {
        self.document
            .problems
            .borrow_mut()
            .push(self.remark(message));
        None
    }

    /// Reports the error of a result, if it has one.
    pub fn check<T>(&self, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_or_else(|error| self.fail(error), Some)
    }

    /// Returns the result of `read`, unless that has reported a problem.
    pub fn flawless<T>(&self, read: impl FnOnce() -> Option<T>) -> Option<T> {
        let count = || self.document.problems.borrow().len();
        let before = count();
        read().filter(|_| count() == before)
    }

    /// Returns a scalar as it was written. Null is empty.
    pub fn text(&self) -> Option<String> {
        match &self.tree.value {
            Tree::Null => Some(String::new()),
            Tree::Text(text) => Some(text.clone()),
            Tree::Other(text) => Some(self.written().unwrap_or(text).into()),
            _ => self.fail("expected a text"),
        }
    }

    /// Returns a boolean of YAML 1.1.
    pub fn flag(&self) -> Option<bool> {
        match self.text()?.to_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => self.fail("expected true or false"),
        }
    }

    /// Returns the items of a list. Null has none.
    pub fn items(&self) -> Vec<Node<'a>> {
        let child = |(index, tree): (usize, &'a Spanned<Tree>)| Node {
            tree,
            path: format!("{}[{index}]", self.path),
            position: Position::of(tree),
            taken: Vec::new(),
            ..*self
        };
        match &self.tree.value {
            Tree::List(items) => items.iter().enumerate().map(child).collect(),
            Tree::Null => Vec::new(),
            _ => self.fail("expected a list").unwrap_or_default(),
        }
    }

    /// Returns the items of a list of scalars.
    pub fn texts(&self) -> Vec<String> {
        self.items().iter().filter_map(Node::text).collect()
    }

    /// Returns the keys and values of a map. Null has none.
    pub fn entries(&self) -> Vec<(&'a str, Node<'a>)> {
        let separator = if self.path.is_empty() { "" } else { "." };
        let child = |(key, tree): &'a (Spanned<String>, Spanned<Tree>)| {
            let path = format!("{}{separator}{}", self.path, key.value);
            (
                key.value.as_str(),
                Node {
                    tree,
                    path,
                    position: Position::of(key),
                    taken: Vec::new(),
                    ..*self
                },
            )
        };
        match &self.tree.value {
            Tree::Map(entries) => entries
                .iter()
                .filter(|(key, _)| !self.taken.contains(&key.value.as_str()))
                .map(child)
                .collect(),
            Tree::Null => Vec::new(),
            _ => self.fail("expected a map").unwrap_or_default(),
        }
    }

    /// Starts to read a map field by field.
    pub fn fields(&self) -> Fields<'a> {
        Fields { node: self.clone() }
    }

    fn written(&self) -> Option<&'a str> {
        let span = self.tree.defined.span();
        let start = usize::try_from(span.byte_offset()?).ok()?;
        let text = self
            .document
            .text
            .get(start..start + usize::try_from(span.byte_len()?).ok()?);
        text.filter(|text| !text.is_empty())
    }
}

impl<'a> Fields<'a> {
    /// Returns a field, unless it is missing or has no value.
    pub fn take(&mut self, name: &str) -> Option<Node<'a>> {
        let (key, node) = self
            .node
            .entries()
            .into_iter()
            .find(|(key, _)| *key == name)?;
        self.node.taken.push(key);
        Some(node).filter(|node| !node.is_null())
    }

    /// Like [`Fields::take`], but reports a missing field.
    pub fn require(&mut self, name: &str) -> Option<Node<'a>> {
        self.take(name)
            .or_else(|| self.node.fail(format!("`{name}` is missing")))
    }

    /// Returns a field unless it is empty.
    pub fn text(&mut self, name: &str) -> Option<String> {
        self.take(name)?.text().filter(|text| !text.is_empty())
    }

    /// Takes and decodes a field. A missing one has its default, so `None` means a mistake.
    pub fn section<T: serde::de::DeserializeOwned + Default>(&mut self, name: &str) -> Option<T> {
        self.take(name)
            .map_or_else(|| Some(T::default()), |node| node.decode())
    }

    /// Takes a boolean.
    pub fn flag(&mut self, name: &str) -> Option<bool> {
        self.take(name)?.flag()
    }

    /// Takes a list.
    pub fn items(&mut self, name: &str) -> Vec<Node<'a>> {
        self.take(name).map(|node| node.items()).unwrap_or_default()
    }

    /// Takes a list of scalars.
    pub fn texts(&mut self, name: &str) -> Vec<String> {
        self.take(name).map(|node| node.texts()).unwrap_or_default()
    }

    /// Lists the fields that have not been taken.
    pub fn into_rest(self) -> Vec<(&'a str, Node<'a>)> {
        self.node.entries()
    }

    /// Like [`Node::decode`], for the fields that have not been taken.
    pub fn decode<T: serde::de::DeserializeOwned>(self) -> Option<T> {
        self.node.decode()
    }

    /// Reports the fields that have not been taken.
    pub fn finish(self) {
        self.into_rest().iter().for_each(|(_, node)| node.unknown());
    }
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_none<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.into()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Other(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(Tree::Other(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Tree, E> {
        Ok(Tree::Other(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Tree, E> {
        Ok(Tree::Other(value.to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Tree, A::Error> {
        let items = std::iter::from_fn(|| list.next_element().transpose());
        items.collect::<Result<_, _>>().map(Tree::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tree, A::Error> {
        let entries = std::iter::from_fn(|| map.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Tree::Map)
    }
}
