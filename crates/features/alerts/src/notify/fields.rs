//! Expands the options of a receiver for one message.

use crate::notify::message::Message;
use crate::notify::{Integration, ReceiverError, ReceiverKind, webhook};
use peermon_alert::template::{Data, Markup, TemplateError, Templates};
use serde_json::Value;
use std::sync::OnceLock;

pub(crate) struct Fields<'a> {
    pub(crate) integration: &'a Integration,
    pub(crate) message: &'a Message,
    data: OnceLock<Data>,
    error: OnceLock<String>,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(integration: &'a Integration, message: &'a Message) -> Fields<'a> {
        Fields {
            integration,
            message,
            data: OnceLock::new(),
            error: OnceLock::new(),
        }
    }

    /// Returns whether the message has Alertmanager's form, instead of peermon's plain text.
    pub(crate) fn are_used(&self) -> bool {
        self.message.routed_as.is_some() || !self.integration.options.is_empty()
    }

    /// Expands an option, or else the template with the name `default`, unless that is empty.
    pub(crate) fn text(&self, option: Option<String>, default: &str) -> String {
        match option {
            Some(text) => self.expand(&text, Markup::Text),
            None if default.is_empty() => String::new(),
            None => self.named(default, Markup::Text),
        }
    }

    /// Returns a map or a list with all its texts expanded, or null if it is not set.
    pub(crate) fn nested(&self, option: impl serde::Serialize) -> Value {
        let mut value = serde_json::json!(option);
        self.expand_all(&mut value);
        value
    }

    /// Expands all keys and texts. As in Alertmanager, a result that is YAML for anything but a text becomes that value.
    pub(crate) fn structured(&self, value: Value) -> Value {
        match value {
            Value::String(template) => {
                let text = self.expand(&template, Markup::Text);
                match serde_json::from_str(&text).or_else(|_| peermon_yaml::from_str(&text)) {
                    Ok(Value::String(_)) | Err(_) => text.into(),
                    Ok(value) => value,
                }
            }
            Value::Array(items) => items
                .into_iter()
                .map(|item| self.structured(item))
                .collect(),
            Value::Object(fields) => fields
                .into_iter()
                .map(|(key, item)| (self.expand(&key, Markup::Text), self.structured(item)))
                .collect(),
            other => other,
        }
    }

    /// Expands a default template. Those are Alertmanager's, whose titles call a closed alert
    /// resolved. Only an imported receiver keeps that title.
    pub(crate) fn named(&self, template: &str, markup: Markup) -> String {
        let text = self.expand(&format!("{{{{ template {template:?} . }}}}"), markup);
        let says_closed = self.message.routed_as.is_none() && self.message.is_closed();
        match text.strip_prefix("[RESOLVED]") {
            Some(rest) if says_closed => format!("[CLOSED]{rest}"),
            _ => text,
        }
    }

    /// Alertmanager gives up a message whose template fails. Here the alerts still arrive.
    pub(crate) fn expand(&self, text: &str, markup: Markup) -> String {
        let templates = &self.message.templates;
        let expanded = templates.expand(text, self.data(), markup);
        expanded.unwrap_or_else(|error| {
            let error = self
                .error
                .get_or_init(|| format!("a template failed: {error}"));
            let data = Data {
                text: format!(
                    "{} ({error})\n{}",
                    self.message.subject(),
                    self.message.body()
                ),
                ..Data::default()
            };
            templates
                .expand("{{ .Text }}", &data, markup)
                .unwrap_or_else(|_| error.clone())
        })
    }

    pub(crate) fn data(&self) -> &Data {
        self.data.get_or_init(|| {
            let alerts_max = match self.integration.kind {
                ReceiverKind::Webhook => self.integration.options::<webhook::Options>().max_alerts,
                _ => 0,
            };
            webhook::data(self.message, alerts_max)
        })
    }

    pub(crate) fn into_error(self) -> Option<String> {
        self.error.into_inner()
    }

    fn expand_all(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.expand(text, Markup::Text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.expand_all(item)),
            Value::Object(fields) => fields.values_mut().for_each(|item| self.expand_all(item)),
            _ => {}
        }
    }
}

/// Checks the names, types and templates of the options.
pub(crate) fn check(
    integration: &Integration,
    templates: Option<&Templates>,
) -> Result<(), ReceiverError> {
    let options = serde_json::json!(integration.options);
    let mut track = serde_path_to_error::Track::new();
    let input = serde_path_to_error::Deserializer::new(&options, &mut track);
    let decoded = serde::de::DeserializeSeed::deserialize(integration.kind, input);
    decoded.map_err(|error| ReceiverError::Option(track.path(), error))?;
    for (name, value) in &integration.options {
        check_texts(value, templates)
            .map_err(|error| ReceiverError::Template(name.clone(), error))?;
    }
    check_text(integration.url_template().unwrap_or_default(), templates)
        .map_err(|error| ReceiverError::Template("url".into(), error))?;
    if let Some(templates) = templates {
        let kind = integration.kind.name().replace("smtp", "email");
        templates
            .check_defaults(&kind)
            .map_err(ReceiverError::DefaultTemplate)?;
    }
    let mut addresses = integration.to.iter().chain(&integration.from);
    addresses.try_for_each(|text| {
        check_text(text, templates).map_err(|error| ReceiverError::Template(text.clone(), error))
    })
}

fn check_texts(value: &Value, templates: Option<&Templates>) -> Result<(), TemplateError> {
    match value {
        Value::String(text) => check_text(text, templates),
        Value::Array(items) => items
            .iter()
            .try_for_each(|item| check_texts(item, templates)),
        Value::Object(fields) => fields
            .values()
            .try_for_each(|item| check_texts(item, templates)),
        _ => Ok(()),
    }
}

fn check_text(text: &str, templates: Option<&Templates>) -> Result<(), TemplateError> {
    match templates {
        _ if !text.contains("{{") => Ok(()),
        Some(templates) => templates.check(text),
        None => Templates::new([].into()).add_file(text),
    }
}

/// Removes the fields of an object that are null, false or empty.
pub(crate) fn without_empty(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            _ => true,
        });
    }
    object
}

/// Cuts a text to a number of characters, the last of which is then an ellipsis.
pub(crate) fn ellipsis(text: String, characters: usize) -> String {
    match text.chars().nth(characters) {
        Some(_) => text.chars().take(characters - 1).chain(['…']).collect(),
        None => text,
    }
}
