//! Expands the options of a receiver for one message.

use crate::notify::limit::Limit;
use crate::notify::message::Message;
use crate::notify::{Integration, ReceiverError, ReceiverKind, webhook};
use peermon_alert::template::{AlertData, Data, Markup, TemplateError, Templates};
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
            Some(text) => self.expand(&text, self.markup()),
            None if default.is_empty() => String::new(),
            None => self.named(default, self.markup()),
        }
    }

    /// Like [`Fields::text`], for the field that describes the alerts. If that is too long, it has only the first
    /// alerts, beginning with the news, and ends with the number of the others.
    pub(crate) fn body(&self, option: Option<String>, default: &str, limit: Limit) -> String {
        let is_default = option.is_none();
        let template = option.unwrap_or_else(|| inclusion(default));
        let markup = self.markup();
        self.fit(&template, markup, limit).unwrap_or_else(|| {
            let whole = self.expand(&template, markup);
            let first = Excerpts::new(self).of(1).expand(&template, markup);
            // The length of a site's text can have nothing to do with the alerts.
            match first == whole && !is_default {
                true => limit.cut(&whole),
                false => self.message.cut(&first, limit),
            }
        })
    }

    /// Expands a template with as many whole alerts as fit. Returns `None` if not even one does.
    pub(crate) fn fit(&self, template: &str, markup: Markup, limit: Limit) -> Option<String> {
        let whole = self.expand(template, markup);
        if limit.fits(&whole) {
            return Some(whole);
        }
        self.longest_excerpt(limit, |excerpt, count| {
            let text = excerpt.expand(template, markup);
            // `.Text` says what it leaves out.
            let is_complete = ["{{ .Text }}", "{{ plainText .Text }}"]
                .iter()
                .any(|own| text.contains(&excerpt.expand(own, markup)));
            match excerpt.message.omission(count).filter(|_| !is_complete) {
                Some(line) => format!("{}\n\n{}", text.trim_end(), markup.escape(&line)),
                None => text,
            }
        })
    }

    /// Returns the longest text of `render` that fits. It gets the fields for the first alerts, and their number.
    pub(crate) fn longest_excerpt(
        &self,
        limit: Limit,
        render: impl Fn(&Fields<'_>, usize) -> String,
    ) -> Option<String> {
        let excerpts = Excerpts::new(self);
        limit.longest(excerpts.alerts.len(), |count| {
            render(&excerpts.of(count), count)
        })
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
        let text = self.expand(&inclusion(template), markup);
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
                .expand("{{ plainText .Text }}", &data, markup)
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

    fn markup(&self) -> Markup {
        match self.integration.kind {
            ReceiverKind::Slack => Markup::Slack,
            ReceiverKind::Discord => Markup::Markdown,
            ReceiverKind::Msteams | ReceiverKind::Msteamsv2 => Markup::Teams,
            _ => Markup::Text,
        }
    }

    fn expand_all(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.expand(text, self.markup()),
            Value::Array(items) => items.iter_mut().for_each(|item| self.expand_all(item)),
            Value::Object(fields) => fields.values_mut().for_each(|item| self.expand_all(item)),
            _ => {}
        }
    }
}

/// The parts of a message that is too long, with its alerts in the order in which they are kept.
struct Excerpts<'a> {
    integration: &'a Integration,
    message: Message,
    alerts: Vec<AlertData>,
    /// What is true of the whole message, such as its common labels.
    shared: Data,
}

impl<'a> Excerpts<'a> {
    fn new(whole: &Fields<'a>) -> Excerpts<'a> {
        let message = whole.message.abridged();
        let mut shared = webhook::data_of(&message, &Vec::from_iter(message.notified()));
        Excerpts {
            integration: whole.integration,
            alerts: std::mem::take(&mut shared.alerts),
            message,
            shared,
        }
    }

    /// Returns fields whose templates see only the first `count` alerts.
    fn of(&self, count: usize) -> Fields<'_> {
        let data = Data {
            alerts: self.alerts.iter().take(count).cloned().collect(),
            text: self.message.body_of(count),
            ..self.shared.clone()
        };
        Fields {
            data: data.into(),
            ..Fields::new(self.integration, &self.message)
        }
    }
}

/// Returns a template that includes the one with this name.
pub(crate) fn inclusion(name: &str) -> String {
    format!("{{{{ template {name:?} . }}}}")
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
