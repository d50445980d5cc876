//! Checks a web server, and picks values from a JSON response.

use crate::definition::option::Secrets;
use crate::definition::spec::{Mode, Spec};
use crate::error::{DefinitionError, DefinitionError::Invalid, RunError};
use crate::polling::env::Env;
use crate::polling::response::Meter;
use crate::polling::sample::Sample;
use crate::polling::source::{Kind, Source};
use crate::polling::web::{Server, push_duration, push_expiry};
use async_trait::async_trait;
use peermon_model::Unit;
use peermon_outbound::http;
use peermon_platform::clock::instant;
use reqwest::RequestBuilder;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;

pub(crate) const KIND: Kind = Kind {
    name: "http",
    mode: Mode::Poll,
    credentials: |spec| Some(Secrets::of_http(spec.options::<Options>().ok()?.http())),
    metrics: &[
        "check.certificate.remaining",
        "check.duration",
        "check.http.status",
    ],
    build,
};

/// The part of the response that is read. Parsed JSON takes many times as much memory.
const BODY_BYTES_MAX: usize = 2 << 20;
/// Its memory as JSON values. An object of seven bytes takes several hundred.
const JSON_BYTES_MAX: usize = 24 << 20;

peermon_outbound::with_http_config! {
    struct Options {
        /// The expected status. The default is any below 400.
        status: Option<u16>,
        /// Text that the body must contain.
        #[serde(deserialize_with = "crate::definition::option::text")]
        contains: String,
        json: Vec<Pick>,
    }
}

/// A value to take from the response.
#[derive(Clone, PartialEq, serde::Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pick {
    metric: String,
    /// The path of an array or object. Each of its elements gives one sample.
    each: Option<String>,
    /// The path of the value, from the element or the root.
    #[serde(default)]
    path: String,
    /// The paths of label values, from the element or the root.
    #[serde(default)]
    labels: BTreeMap<String, String>,
    unit: Option<Unit>,
    /// The factor to base units.
    scale: Option<f64>,
    #[serde(default)]
    counter: bool,
}

struct Http {
    server: Server,
    options: Options,
}

fn build(spec: &Spec) -> Result<Box<dyn Source>, DefinitionError> {
    let options: Options = spec.options()?;
    for pick in &options.json {
        let mut paths = pick.labels.values().chain(&pick.each).chain([&pick.path]);
        if let Some(path) = paths.find(|path| !path.is_empty() && !path.starts_with('/')) {
            return Err(Invalid(format!(
                "invalid JSON path {path:?}; write it like /items/0/size"
            )));
        }
    }
    if options
        .status
        .is_some_and(|status| !(100..600).contains(&status))
    {
        return Err(Invalid(
            "status must be an HTTP status, from 100 to 599".into(),
        ));
    }
    if options.follow_redirects == Some(true) {
        return Err(Invalid(
            "a check does not follow redirects; use the final URL as the target".into(),
        ));
    }
    let server = Server::new(spec.target(), options.http(), spec.timeout)?;
    Ok(Box::new(Http { server, options }))
}

#[async_trait]
impl Source for Http {
    fn host(&self) -> Option<&str> {
        self.server.host()
    }

    async fn run(&mut self, env: &Env) -> Result<(), RunError> {
        let (request, handshake) = self.server.get(env).await?;
        let result = self.check(env, request).await;
        push_expiry(env, &handshake)?;
        let body = match result {
            Ok(_) if self.options.json.is_empty() => return Ok(()),
            Ok(body) => body,
            Err(problem) => {
                env.down(None, &problem.to_string());
                return Ok(());
            }
        };

        if body.len() > BODY_BYTES_MAX {
            return Err(http::Error::TooLarge(BODY_BYTES_MAX).into());
        }
        // An object with one field takes 7 bytes of text, and a node of a B-tree in memory.
        let mut memory = env.reservation(peermon_model::memory::Pool::Requests);
        memory.set(JSON_BYTES_MAX.min(100 * body.len()));
        let root = peermon_api::codec::from_json_within(&body, JSON_BYTES_MAX).map_err(
            |error| match error.is_data() {
                true => RunError::Limit(format!(
                    "the JSON needs more than {} MiB",
                    JSON_BYTES_MAX >> 20
                )),
                false => RunError::context("the response is not JSON", error),
            },
        )?;
        self.options
            .json
            .iter()
            .try_for_each(|pick| pick.push(env, &root))
    }
}

impl Http {
    /// Returns the start of the body, or why the check failed.
    async fn check(&self, env: &Env, request: RequestBuilder) -> Result<Vec<u8>, RunError> {
        let start = instant();
        let mut response = http::send(request).await?;
        let mut body = Vec::new();
        let mut meter = Meter::new(env);
        while body.len() <= BODY_BYTES_MAX
            && let Some(chunk) = response.chunk().await.map_err(http::Error::from)?
        {
            meter.hold(body.len() + chunk.len())?;
            body.extend_from_slice(&chunk);
        }

        let status = response.status();
        let contains = &self.options.contains;
        let code = status.as_u16();
        push_duration(env, start)?;
        let sample = Sample::gauge("check.http.status", Unit::None, code.into());
        env.push(sample.help("The status code of the response."))?;
        if self
            .options
            .status
            .map_or(code >= 400, |expected| code != expected)
        {
            return Err(http::Error::Status(status, String::new()).into());
        }
        if !String::from_utf8_lossy(&body).contains(contains) {
            return Err(RunError::Input(format!(
                "the response does not contain {contains:?}"
            )));
        }
        Ok(body)
    }
}

impl Pick {
    fn push(&self, env: &Env, root: &Value) -> Result<(), RunError> {
        let Some(each) = &self.each else {
            return self.push_element(env, root, None);
        };
        match lookup(root, each) {
            Some(Value::Array(items)) => items.iter().enumerate().try_for_each(|(index, item)| {
                self.push_element(env, item, Some(&index.to_string()))
            }),
            // Servers that convert XML, such as Icecast, write a list of one as its element.
            Some(only @ Value::Object(_))
                if lookup(only, &self.path).and_then(number).is_some() =>
            {
                self.push_element(env, only, None)
            }
            Some(Value::Object(members)) => members
                .iter()
                .try_for_each(|(key, member)| self.push_element(env, member, Some(key))),
            _ => {
                env.warn(format!("{}: no array or object at {each:?}", self.metric));
                Ok(())
            }
        }
    }

    fn push_element(&self, env: &Env, element: &Value, key: Option<&str>) -> Result<(), RunError> {
        let Some(number) = lookup(element, &self.path).and_then(number) else {
            env.warn(format!("{}: no number at {:?}", self.metric, self.path));
            return Ok(());
        };
        let unit = self.unit.unwrap_or(Unit::None);
        let value = number * self.scale.unwrap_or(1.0);
        let mut sample = if self.counter {
            Sample::counter(&self.metric, unit, value)
        } else {
            Sample::gauge(&self.metric, unit, value)
        };

        for (name, path) in &self.labels {
            sample = match lookup(element, path) {
                Some(Value::String(text)) => sample.label(name, text),
                Some(Value::Null) | None => sample,
                Some(other) => sample.label(name, other.to_string()),
            };
        }
        // Without labels, the elements would all be the same series.
        match key.filter(|_| self.labels.is_empty()) {
            Some(key) => env.push(sample.label("key", key)),
            None => env.push(sample),
        }
    }
}

/// Follows a JSON pointer (RFC 6901), in which the index `-1` is the last element of an array.
fn lookup<'a>(root: &'a Value, path: &str) -> Option<&'a Value> {
    let step = |value: &'a Value, segment| match (value, segment) {
        (Value::Array(items), "-1") => items.last(),
        _ => value.pointer(&format!("/{segment}")),
    };
    path.split('/').skip(1).try_fold(root, step)
}

/// Converts a value to a number. That of an array is its length.
fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::Bool(flag) => Some(u8::from(*flag).into()),
        Value::Array(items) => Some(items.len() as f64),
        // perfSONAR writes times as ISO 8601 durations, such as PT0.0123S.
        Value::String(text) => {
            let seconds = text.strip_prefix("PT").and_then(|t| t.strip_suffix('S'));
            seconds.unwrap_or(text).parse().ok()
        }
        Value::Null | Value::Object(_) => None,
    }
}

/// See [`crate::fuzzing`].
pub(crate) fn fuzz(env: &Env, body: &[u8]) -> Result<(), RunError> {
    let options: Options = env.spec().options()?;
    let root = serde_json::from_slice(body)?;
    options
        .json
        .iter()
        .try_for_each(|pick| pick.push(env, &root))
}
