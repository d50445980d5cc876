//! Gives every endpoint and kind of source small input that expands, and compares the daemon's real heap with its ledger.
//!
//! The endpoints come from the OpenAPI document and from the frozen peer messages, so a new one is tested without a change here.

pub(crate) mod inputs;
mod safe_mode;
pub(crate) mod sources;

use crate::alerts::fixture::Lab;
use anyhow::{Context, Result, ensure};
use peermon_api::{ConnectionExt, GetStatus};
use peermon_testbed::{http_body, report};
use peermon_transport::testing::HostilePeer;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// What one request may allocate without a charge: a decoded message or one evaluation, and the daemon's own growth meanwhile.
const UNCOUNTED_MAX: u64 = 24 << 20;
/// A request is abandoned after this time. What it allocates later still counts, against a later request.
const PATIENCE: Duration = Duration::from_millis(700);
/// The texts of one peer message that are replaced, one at a time.
const TEXTS_MAX: usize = 6;
/// A list repeats its item up to this size.
const LIST_BYTES: usize = 1300;
/// Recursive schemas end at this depth.
const DEPTH_MAX: usize = 9;

#[test]
#[ignore = "system: sends thousands of requests"]
fn no_client_request_allocates_much_more_than_it_is_charged() -> Result<()> {
    let mut victim = Victim::start(Lab::start(1)?)?;
    let address = victim.lab.daemons[0]
        .spec()
        .http
        .context("no HTTP address")?;
    let document: Value = serde_json::from_str(&http_body(address, "/api/v1/openapi.json")?)?;

    for (path, operations) in entries(&document["paths"]) {
        for (method, operation) in entries(operations) {
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            let schema = if body.is_null() {
                &parameters(operation)
            } else {
                body
            };
            for (name, text) in inputs::all() {
                let requests = Requests {
                    document: &document,
                    text: &text,
                }
                .variants(schema, 0);
                for fields in &requests {
                    victim.send(&encode(method, path, fields, !body.is_null()))?;
                }
                victim.check(&format!("{method} {path} with {name}"), requests.len())?;
            }
        }
    }
    victim.finish(1000)
}

#[test]
#[ignore = "system: sends hundreds of requests"]
fn no_peer_request_allocates_much_more_than_it_is_charged() -> Result<()> {
    let mut victim = Victim::start(Lab::start(2)?)?;
    let member = HostilePeer::member(&victim.lab.daemons[1].state_dir())?;
    let address = victim.lab.daemons[0].spec().listen;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let samples = include_str!("../frozen/messages.txt")
        .lines()
        .filter_map(|line| line.split_once(" request\t"));

    for (path, sample) in BTreeMap::from_iter(samples) {
        for (name, text) in inputs::all() {
            let bodies = peer_requests(sample, &text)?;
            for body in &bodies {
                runtime.block_on(async {
                    let mut session = member.connect(address).await?;
                    session.request(path, body).await?;
                    tokio::time::timeout(PATIENCE, session.receive()).await.ok();
                    anyhow::Ok(())
                })?;
            }
            victim.check(&format!("{path} with {name}"), bodies.len())?;
        }
    }
    victim.finish(300)
}

/// The first daemon of a cluster, and the inputs for which its ledger has missed too much.
struct Victim {
    lab: Lab,
    baseline: u64,
    inputs: usize,
    failures: Vec<String>,
}

impl Victim {
    fn start(lab: Lab) -> Result<Victim> {
        let mut victim = Victim {
            lab,
            baseline: 0,
            inputs: 0,
            failures: Vec::new(),
        };
        victim.baseline = victim.uncounted_peak()?;
        ensure!(victim.baseline > 0, "the daemon does not count its heap");
        Ok(victim)
    }

    fn uncounted_peak(&self) -> Result<u64> {
        Ok(self.lab.daemons[0]
            .client()
            .call(&GetStatus {})?
            .memory
            .uncounted_peak_bytes
            - self.baseline)
    }

    /// Sends a request as an administrator, so that no endpoint refuses it for its role.
    fn send(&self, request: &str) -> Result<()> {
        let mut stream = UnixStream::connect(self.lab.daemons[0].socket())?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(request.as_bytes())?;
        let started = std::time::Instant::now();
        while started.elapsed() < PATIENCE
            && stream.read(&mut [0; 1 << 16]).is_ok_and(|count| count > 0)
        {}
        Ok(())
    }

    /// Judges the last `count` inputs. After a failure it restarts the daemon, whose peak would hide the next one.
    fn check(&mut self, what: &str, count: usize) -> Result<()> {
        if count == 0 {
            return Ok(());
        }
        self.inputs += count;
        let uncounted = self
            .uncounted_peak()
            .with_context(|| format!("after {what}"))?;
        if uncounted > UNCOUNTED_MAX {
            self.failures
                .push(format!("{what}: {} MiB", uncounted >> 20));
            self.lab.daemons[0].stop()?;
            self.lab.daemons[0].restart()?;
            self.lab.converge()?;
            self.baseline = 0;
            self.baseline = self.uncounted_peak()?;
        }
        Ok(())
    }

    fn finish(self, inputs_min: usize) -> Result<()> {
        ensure!(
            self.failures.is_empty(),
            "the ledger missed memory:\n{}",
            self.failures.join("\n")
        );
        ensure!(
            self.inputs >= inputs_min,
            "only {} inputs were sent",
            self.inputs
        );
        ensure!(
            !self.lab.daemons[0].log().contains("panicked"),
            "the daemon has panicked"
        );
        report(&format!(
            "{} inputs; the ledger missed at most {} MiB",
            self.inputs,
            self.uncounted_peak()? >> 20
        ));
        Ok(())
    }
}

/// Makes the requests of a schema that have `text` in one place.
struct Requests<'a> {
    document: &'a Value,
    text: &'a str,
}

impl<'a> Requests<'a> {
    fn variants(&self, schema: &'a Value, depth: usize) -> Vec<Value> {
        let (schema, kind) = self.resolve(schema);
        match kind {
            _ if depth > DEPTH_MAX || schema["enum"].is_array() => Vec::new(),
            "string" => vec![self.text.into()],
            "array" => self
                .variants(&schema["items"], depth + 2)
                .into_iter()
                .map(|item| json!(vec![&item; (LIST_BYTES / item.to_string().len()).max(1)]))
                .collect(),
            "object" => {
                let others = schema
                    .get("additionalProperties")
                    .map(|schema| ("up", schema));
                let mut all = Vec::new();
                for (name, field) in self.fields(schema).into_iter().chain(others) {
                    for value in self.variants(field, depth + 2) {
                        let mut object = self.plain(schema);
                        object[name] = value;
                        all.push(object);
                    }
                }
                all
            }
            _ => Vec::new(),
        }
    }

    /// Returns a value with only what is required. `up` is valid as a name, a selector and a query.
    fn plain(&self, schema: &'a Value) -> Value {
        let (schema, kind) = self.resolve(schema);
        match kind {
            "string" => schema["enum"].get(0).cloned().unwrap_or("up".into()),
            "array" => json!([self.plain(&schema["items"])]),
            "boolean" => false.into(),
            "object" => {
                let required =
                    Vec::from_iter(self.parts(schema).flat_map(|part| items(&part["required"])));
                let fields = self
                    .fields(schema)
                    .into_iter()
                    .filter(|(name, _)| required.iter().any(|one| one == name));
                fields
                    .map(|(name, field)| (name, self.plain(field)))
                    .collect()
            }
            _ => 100_000.into(),
        }
    }

    fn fields(&self, schema: &'a Value) -> Vec<(&'a str, &'a Value)> {
        self.parts(schema)
            .flat_map(|part| entries(&part["properties"]))
            .collect()
    }

    fn parts(&self, schema: &'a Value) -> impl Iterator<Item = &'a Value> {
        items(&schema["allOf"])
            .map(|part| self.resolve(part).0)
            .chain([schema])
    }

    /// Follows references and the first alternative, and returns the schema with its type.
    fn resolve(&self, schema: &'a Value) -> (&'a Value, &'a str) {
        let referenced = schema["$ref"]
            .as_str()
            .and_then(|path| self.document.pointer(&path[1..]));
        if let Some(inner) =
            referenced.or(items(&schema["oneOf"]).find(|one| one["type"] != "null"))
        {
            return self.resolve(inner);
        }
        let kind = schema["type"].get(0).unwrap_or(&schema["type"]).as_str();
        (
            schema,
            kind.unwrap_or(if schema["allOf"].is_array() {
                "object"
            } else {
                "string"
            }),
        )
    }
}

/// Returns the parameters of an operation as the schema of an object.
fn parameters(operation: &Value) -> Value {
    let all = || items(&operation["parameters"]);
    let properties = Value::from_iter(all().map(|one| {
        (
            one["name"].as_str().unwrap_or_default(),
            one["schema"].clone(),
        )
    }));
    let required = Vec::from_iter(
        all()
            .filter(|one| one["required"] == true)
            .map(|one| &one["name"]),
    );
    json!({"type": "object", "properties": properties, "required": required})
}

fn encode(method: &str, path: &str, fields: &Value, is_body: bool) -> String {
    let mut target = format!("{path}?");
    for (name, value) in entries(fields).filter(|_| !is_body) {
        let count = items(value).count().max(1);
        let value = value.get(0).unwrap_or(value);
        let value = escape(&value.as_str().map_or(value.to_string(), String::from));
        match format!("{{{name}}}") {
            place if target.contains(&place) => target = target.replace(&place, &value),
            _ => target += &format!("{}={value}&", escape(name)).repeat(count),
        }
    }
    let body = if is_body {
        fields.to_string()
    } else {
        String::new()
    };
    format!(
        "{} {target} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        method.to_uppercase(),
        body.len()
    )
}

/// Encodes a part of a URL.
pub(crate) fn escape(text: &str) -> String {
    let escape = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            char::from(byte).into()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(escape).collect()
}

/// Puts `text` in the place of each `a` in a sample, which is JSON or hexadecimal MessagePack.
fn peer_requests(sample: &str, text: &str) -> Result<Vec<Vec<u8>>> {
    let hex = data_encoding::HEXLOWER;
    let is_binary = hex.decode(sample.as_bytes()).is_ok();
    let (old, new) = match is_binary {
        true => (
            "a161",
            format!("da{:04x}{}", text.len(), hex.encode(text.as_bytes())),
        ),
        false => (r#""a""#, json!(text).to_string()),
    };
    let mut requests = Vec::new();
    for (start, _) in sample.match_indices(old).take(TEXTS_MAX) {
        let request = [&sample[..start], &new, &sample[start + old.len()..]].concat();
        requests.push(if is_binary {
            hex.decode(request.as_bytes())?
        } else {
            request.into_bytes()
        });
    }
    Ok(requests)
}

fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, value)| (name.as_str(), value))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
