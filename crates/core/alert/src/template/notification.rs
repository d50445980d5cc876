//! Alertmanager's notification templates.

use super::functions::NOTIFICATIONS;
use super::methods::{self, LOCAL, NO_TIME};
use super::run::Run;
use super::{BODY, TemplateError, assemble, execute, map, parse, string};
use crate::zone::Zone;
use gotmpl::Value;
use gotmpl::parse::ListNode;
use peermon_model::{Labels, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The names that Alertmanager's receivers use by default, which a site can define again.
const DEFAULTS: &str = include_str!("defaults.tmpl");

/// The templates that the fields of a message can include.
#[derive(Clone, Debug)]
pub struct Templates {
    definitions: BTreeMap<String, ListNode>,
    /// The names that files define.
    custom: BTreeSet<String>,
    /// The names that files include, and the time zones that they use.
    included: BTreeSet<String>,
    used_zones: BTreeSet<String>,
    zones: Arc<BTreeMap<String, Zone>>,
}

/// How the values in a result are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Markup {
    /// As they are.
    Text,
    /// Escaped, unless they pass through `safeHtml`.
    Html,
}

/// What a template or a webhook gets of a message, with the names of Alertmanager's `Data`.
#[derive(Clone, Debug, Default)]
pub struct Data {
    /// The name by which routes know the receiver.
    pub receiver: String,
    /// Whether any alert of the group fires.
    pub is_firing: bool,
    /// The alerts.
    pub alerts: Vec<AlertData>,
    /// The labels by which they were grouped.
    pub group_labels: Labels,
    /// The labels that all of them have.
    pub common_labels: Labels,
    /// The annotations that all of them have.
    pub common_annotations: Labels,
    /// The address of the web UI.
    pub external_url: String,
    /// peermon's own description of the alerts, which templates read as `.Text`.
    pub text: String,
    /// The current time.
    pub time: Timestamp,
}

/// One alert of [`Data`].
#[derive(Clone, Debug, Default)]
pub struct AlertData {
    /// The labels.
    pub labels: Labels,
    /// The annotations.
    pub annotations: Labels,
    /// The start.
    pub start: Timestamp,
    /// The end, unless it fires.
    pub end: Option<Timestamp>,
    /// The address of a page about it.
    pub generator_url: String,
    /// Its ID.
    pub fingerprint: String,
}

impl Templates {
    /// Returns the default templates. `zones` are those that templates can convert times to.
    pub fn new(zones: BTreeMap<String, Zone>) -> Templates {
        let mut templates = Templates {
            definitions: BTreeMap::new(),
            custom: BTreeSet::new(),
            included: BTreeSet::new(),
            used_zones: BTreeSet::new(),
            zones: Arc::new(zones),
        };
        templates
            .add_file(DEFAULTS)
            .expect("the default templates are valid");
        templates.custom.clear();
        templates
    }

    /// Adds the definitions of a file, which replace those with the same names.
    ///
    /// # Errors
    ///
    /// Returns [`TemplateError::TooLong`] or [`TemplateError::Syntax`].
    pub fn add_file(&mut self, text: &str) -> Result<(), TemplateError> {
        let (mut definitions, rewriter) = parse(text, &NOTIFICATIONS)?;
        definitions.retain(|(name, _)| name != BODY);
        self.custom
            .extend(definitions.iter().map(|(name, _)| name.clone()));
        self.definitions.extend(definitions);
        self.included
            .extend(rewriter.included.iter().map(ToString::to_string));
        self.used_zones.extend(rewriter.zones);
        self.used_zones
            .extend(text.contains(".Local").then(|| LOCAL.into()));
        Ok(())
    }

    /// Returns whether a file defines the template with this name.
    pub fn is_custom(&self, name: &str) -> bool {
        self.custom.contains(name)
    }

    /// Returns a name that a file includes and none defines.
    pub fn undefined(&self) -> Option<&str> {
        let mut included = self.included.iter().map(String::as_str);
        included.find(|name| !self.definitions.contains_key(*name))
    }

    /// Returns the names of the time zones that the files convert times to.
    pub fn used_zones(&self) -> &BTreeSet<String> {
        &self.used_zones
    }

    /// Checks the syntax of a field, and that the templates exist which it includes.
    ///
    /// # Errors
    ///
    /// Returns the first mistake.
    pub fn check(&self, text: &str) -> Result<(), TemplateError> {
        let (own, rewriter) = parse(text, &NOTIFICATIONS)?;
        let is_defined = |name: &str| {
            self.definitions.contains_key(name) || own.iter().any(|(own, _)| own == name)
        };
        match rewriter
            .included
            .iter()
            .find(|name| !is_defined(name.as_str()))
        {
            Some(name) => Err(TemplateError::Undefined(name.to_string())),
            None => Ok(()),
        }
    }

    /// Expands a field of a message.
    ///
    /// # Errors
    ///
    /// Fails if the template is invalid, exceeds a limit, or passes a function what it does not accept.
    pub fn expand(&self, text: &str, data: &Data, markup: Markup) -> Result<String, TemplateError> {
        if !text.contains("{{") {
            return Ok(text.into());
        }
        let (own, _) = parse(text, &NOTIFICATIONS)?;
        let mut run = Run::new(&NOTIFICATIONS);
        run.is_html = markup == Markup::Html;
        run.now = data.time;
        run.zones = Arc::clone(&self.zones);
        let all = self.definitions.clone().into_iter().chain(own);
        execute(assemble(all), run, &data.to_value())
    }
}

impl Data {
    fn to_value(&self) -> Value {
        let alerts = self.alerts.iter().map(AlertData::to_value);
        Value::from_entries([
            ("Receiver".into(), string(&self.receiver)),
            ("Status".into(), status(self.is_firing)),
            ("Alerts".into(), Value::List(alerts.collect())),
            ("GroupLabels".into(), map(&self.group_labels)),
            ("CommonLabels".into(), map(&self.common_labels)),
            ("CommonAnnotations".into(), map(&self.common_annotations)),
            ("ExternalURL".into(), string(&self.external_url)),
            ("Text".into(), string(&self.text)),
        ])
    }
}

impl AlertData {
    fn to_value(&self) -> Value {
        Value::from_entries([
            ("Status".into(), status(self.end.is_none())),
            ("Labels".into(), map(&self.labels)),
            ("Annotations".into(), map(&self.annotations)),
            ("StartsAt".into(), methods::time(self.start)),
            ("EndsAt".into(), methods::time(self.end.unwrap_or(NO_TIME))),
            ("GeneratorURL".into(), string(&self.generator_url)),
            ("Fingerprint".into(), string(&self.fingerprint)),
        ])
    }
}

fn status(is_firing: bool) -> Value {
    string(if is_firing { "firing" } else { "resolved" })
}
