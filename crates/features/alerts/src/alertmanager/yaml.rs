//! Reads YAML field by field, so that one pass finds every mistake and its line.

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Spanned;
use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

/// Something to say about a place in a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Remark {
    /// The line, from 1.
    pub line: u64,
    /// The path of the field, such as `route.routes[2].matchers`, and what applies to it.
    pub message: String,
}

/// A parsed file, and the problems that have been found in it.
pub(super) struct Document<'a> {
    text: &'a str,
    root: Spanned<Tree>,
    problems: RefCell<Vec<Remark>>,
}

enum Tree {
    Null,
    Text(String),
    /// A number or a boolean. Where Alertmanager wants a text, it takes it as it was written.
    Other(String),
    List(Vec<Spanned<Tree>>),
    Map(Vec<(Spanned<String>, Spanned<Tree>)>),
}

/// A value, with its place. A method that finds the wrong type reports it, and returns nothing.
#[derive(Clone)]
pub(super) struct Node<'a> {
    document: &'a Document<'a>,
    tree: &'a Spanned<Tree>,
    path: String,
    line: u64,
}

/// The fields of a map that have not been taken yet.
pub(super) struct Fields<'a> {
    pub(super) node: Node<'a>,
    rest: Vec<(&'a str, Node<'a>)>,
}

impl<'a> Document<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Document<'a>, Remark> {
        let root = serde_saphyr::from_str(text).map_err(|error| {
            let message = error.without_snippet().to_string();
            // The rest repeats the place, or is advice for programmers.
            let end = [" at line ", ", set Duplicate"]
                .iter()
                .filter_map(|part| message.find(part))
                .min();
            Remark {
                line: error
                    .location()
                    .map_or(1, |location| location.line().max(1)),
                message: message[..end.unwrap_or(message.len())].into(),
            }
        })?;
        Ok(Document {
            text,
            root,
            problems: RefCell::default(),
        })
    }

    pub(super) fn root(&'a self) -> Node<'a> {
        Node {
            document: self,
            tree: &self.root,
            path: String::new(),
            line: 1,
        }
    }

    pub(super) fn problems(&self) -> Vec<Remark> {
        let mut problems = self.problems.borrow().clone();
        problems.sort();
        problems.dedup();
        problems
    }
}

impl<'a> Node<'a> {
    pub(super) fn remark(&self, message: impl fmt::Display) -> Remark {
        let separator = if self.path.is_empty() { "" } else { ": " };
        Remark {
            line: self.line,
            message: format!("{}{separator}{message}", self.path),
        }
    }

    /// Returns whether it is below a section of the file, and not one itself.
    pub(super) fn is_nested(&self) -> bool {
        self.path.contains('.')
    }

    /// Reports a problem with this value.
    pub(super) fn fail<T>(&self, message: impl fmt::Display) -> Option<T> {
        self.document
            .problems
            .borrow_mut()
            .push(self.remark(message));
        None
    }

    /// Reports the error of a result, if it has one.
    pub(super) fn check<T>(&self, result: Result<T, impl fmt::Display>) -> Option<T> {
        result.map_or_else(|error| self.fail(error), Some)
    }

    /// Returns the result of `read`, unless that has reported a problem.
    pub(super) fn flawless<T>(&self, read: impl FnOnce() -> Option<T>) -> Option<T> {
        let count = || self.document.problems.borrow().len();
        let before = count();
        read().filter(|_| count() == before)
    }

    pub(super) fn text(&self) -> Option<String> {
        match &self.tree.value {
            Tree::Null => Some(String::new()),
            Tree::Text(text) => Some(text.clone()),
            Tree::Other(text) => Some(self.written().unwrap_or(text).into()),
            _ => self.fail("expected a text"),
        }
    }

    pub(super) fn flag(&self) -> Option<bool> {
        match self.text()?.to_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => self.fail("expected true or false"),
        }
    }

    pub(super) fn number(&self) -> Option<i64> {
        self.text()?
            .parse()
            .ok()
            .or_else(|| self.fail("expected an integer"))
    }

    pub(super) fn duration(&self) -> Option<Duration> {
        let text = self.text()?;
        let millis = if text == "0" {
            Ok(0)
        } else {
            peermon_promql::notation::duration(&text)
        };
        let millis = millis.ok().and_then(|millis| u64::try_from(millis).ok());
        millis
            .map(Duration::from_millis)
            .or_else(|| self.fail("expected a duration such as 5m"))
    }

    pub(super) fn items(&self) -> Vec<Node<'a>> {
        let child = |(index, tree): (usize, &'a Spanned<Tree>)| Node {
            tree,
            path: format!("{}[{index}]", self.path),
            line: tree.referenced.line().max(1),
            ..*self
        };
        match &self.tree.value {
            Tree::List(items) => items.iter().enumerate().map(child).collect(),
            Tree::Null => Vec::new(),
            _ => self.fail("expected a list").unwrap_or_default(),
        }
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.items().iter().filter_map(Node::text).collect()
    }

    pub(super) fn entries(&self) -> Vec<(&'a str, Node<'a>)> {
        let separator = if self.path.is_empty() { "" } else { "." };
        let child = |(key, tree): &'a (Spanned<String>, Spanned<Tree>)| {
            let path = format!("{}{separator}{}", self.path, key.value);
            let line = key.referenced.line().max(1);
            (
                key.value.as_str(),
                Node {
                    tree,
                    path,
                    line,
                    ..*self
                },
            )
        };
        match &self.tree.value {
            Tree::Map(entries) => entries.iter().map(child).collect(),
            Tree::Null => Vec::new(),
            _ => self.fail("expected a map").unwrap_or_default(),
        }
    }

    pub(super) fn fields(&self) -> Fields<'a> {
        Fields {
            node: self.clone(),
            rest: self.entries(),
        }
    }

    /// Converts it to JSON in which all scalars are texts, except for the flag `short`.
    pub(super) fn json(&self) -> Value {
        let field = |(name, node): (&str, Node<'_>)| match name {
            "short" => (name.to_string(), node.flag().into()),
            _ => (name.to_string(), node.json()),
        };
        match &self.tree.value {
            Tree::List(_) => self.items().iter().map(Node::json).collect(),
            Tree::Map(_) => Value::Object(self.entries().into_iter().map(field).collect()),
            _ => self.text().into(),
        }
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
    pub(super) fn take(&mut self, name: &str) -> Option<Node<'a>> {
        let index = self.rest.iter().position(|(key, _)| *key == name)?;
        Some(self.rest.remove(index).1).filter(|node| !matches!(node.tree.value, Tree::Null))
    }

    pub(super) fn require(&mut self, name: &str) -> Option<Node<'a>> {
        self.take(name)
            .or_else(|| self.node.fail(format!("`{name}` is missing")))
    }

    /// Returns a field unless it is empty.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.take(name)?.text().filter(|text| !text.is_empty())
    }

    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        self.take(name)?.flag()
    }

    pub(super) fn items(&mut self, name: &str) -> Vec<Node<'a>> {
        self.take(name).map(|node| node.items()).unwrap_or_default()
    }

    pub(super) fn texts(&mut self, name: &str) -> Vec<String> {
        self.take(name).map(|node| node.texts()).unwrap_or_default()
    }

    pub(super) fn into_rest(self) -> Vec<(&'a str, Node<'a>)> {
        self.rest
    }

    /// Reports the fields that have not been taken.
    pub(super) fn finish(self) {
        for (_, node) in self.rest {
            node.fail::<()>("peermon does not have this field; correct or remove it");
        }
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
