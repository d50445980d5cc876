//! Checks requests against their schema, where serde would accept an invalid one or explain it
//! poorly. For example, serde reads an array as a struct, and an empty number as a missing one.

use peermon_api::{EndpointInfo, Error, Schemas};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the descent into recursive schemas.
const DEPTH_MAX: usize = 8;

/// The parts of a request's schema that the checks need.
#[derive(Default)]
pub(crate) struct Shape {
    is_object: bool,
    kind: Kind,
    fields: BTreeMap<String, Shape>,
    /// The shape of the values of a map.
    values: Option<Box<Shape>>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Kind {
    Boolean,
    Integer,
    Unsigned,
    Number,
    List,
    #[default]
    Other,
}

impl Shape {
    pub(crate) fn of_request(endpoint: &EndpointInfo) -> Shape {
        let mut named = Schemas::new();
        let [request, _] = (endpoint.schemas)(&mut named);
        Shape::default().with(&json!(request), &named, DEPTH_MAX)
    }

    /// Checks a query string, and returns it with each boolean as `true` or `false`.
    ///
    /// Unknown parameters are left to the endpoint.
    pub(crate) fn check_query(&self, query: &str) -> Result<String, Error> {
        let mut checked = Vec::new();
        let mut seen = BTreeSet::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let decoded: Vec<(String, String)> =
                serde_urlencoded::from_str(pair).unwrap_or_default();
            for (name, mut value) in decoded {
                if let Some(field) = self.fields.get(&name) {
                    if field.kind != Kind::List && !seen.insert(name.clone()) {
                        let message = format!("parameter {name} must not be repeated");
                        return Err(Error::BadRequest(message));
                    }
                    // A name without a value turns an option on.
                    if field.kind == Kind::Boolean && !pair.contains('=') {
                        value = "true".into();
                    }
                    value = field.kind.check(&name, value)?;
                }
                checked.push((name, value));
            }
        }
        Ok(serde_urlencoded::to_string(checked).expect("pairs of strings can be encoded"))
    }

    /// Checks a JSON body. Syntax errors are left to the endpoint.
    pub(crate) fn check_body(&self, body: &[u8]) -> Result<(), Error> {
        if !body.trim_ascii_start().starts_with(b"{") {
            return Err(not_an_object("the body"));
        }
        // Avoid parsing twice where possible, in particular for batches of samples.
        if !self.fields.values().any(|field| field.is_object) {
            return Ok(());
        }
        self.check_fields(&serde_json::from_slice(body).unwrap_or_default())
    }

    fn check_fields(&self, object: &Value) -> Result<(), Error> {
        for (name, value) in object.as_object().into_iter().flatten() {
            match self.fields.get(name).or(self.values.as_deref()) {
                Some(shape) if shape.is_object && value.is_array() => {
                    return Err(not_an_object(name));
                }
                Some(shape) => shape.check_fields(value)?,
                None => {}
            }
        }
        Ok(())
    }

    fn with(mut self, schema: &Value, named: &Schemas, depth: usize) -> Shape {
        let Some(depth) = depth.checked_sub(1) else {
            return self;
        };
        let reference = schema["$ref"]
            .as_str()
            .and_then(|uri| uri.rsplit('/').next());
        if let Some((_, target)) = named.iter().find(|(name, _)| Some(&**name) == reference) {
            let mut shape = self.with(&json!(target), named, depth);
            // A named type may have a syntax of its own, such as `5m` for a number of seconds.
            if shape.kind != Kind::List {
                shape.kind = Kind::Other;
            }
            return shape;
        }
        if let Some(inner) = optional_inner(schema) {
            return self.with(inner, named, depth);
        }

        let kind = schema["type"].as_str().or(schema["type"][0].as_str());
        self.kind = match kind {
            Some("boolean") => Kind::Boolean,
            Some("integer") if schema["minimum"].as_f64() >= Some(0.0) => Kind::Unsigned,
            Some("integer") => Kind::Integer,
            Some("number") => Kind::Number,
            Some("array") => Kind::List,
            _ => Kind::Other,
        };
        let child = |schema| Shape::default().with(schema, named, depth);
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.fields.insert(name.clone(), child(field));
        }
        self.values = schema.get("additionalProperties").map(child).map(Box::new);
        self.is_object = !self.fields.is_empty() || self.values.is_some();

        let flattened = schema["allOf"].as_array().into_iter().flatten();
        flattened.fold(self, |shape, part| shape.with(part, named, depth))
    }
}

impl Kind {
    /// Checks the value of the query parameter `name`, and returns it as serde expects it.
    fn check(self, name: &str, value: String) -> Result<String, Error> {
        let expected = match (self, value.as_str()) {
            (Kind::Boolean, "true" | "1" | "on") => return Ok("true".into()),
            (Kind::Boolean, "false" | "0") => return Ok("false".into()),
            (Kind::Boolean, _) => "true or false",
            (Kind::Integer, text) if text.parse::<i64>().is_err() => "an integer",
            (Kind::Unsigned, text) if text.parse::<u64>().is_err() => "a non-negative integer",
            (Kind::Number, text) if text.parse::<f64>().is_err() => "a number",
            _ => return Ok(value),
        };
        let shown: String = value.chars().take(40).collect();
        Err(Error::BadRequest(format!(
            "invalid {name} {shown:?}: expected {expected}"
        )))
    }
}

fn not_an_object(name: &str) -> Error {
    Error::BadRequest(format!("invalid request: {name} must be a JSON object"))
}

/// Returns the schema of `T` if `schema` is that of `Option<T>`, for a named type `T`.
pub(crate) fn optional_inner(schema: &Value) -> Option<&Value> {
    match schema["oneOf"].as_array()?.as_slice() {
        [null, inner] | [inner, null] if null["type"] == "null" => Some(inner),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::{Call, ChooseRequest};
    use utoipa::{PartialSchema, ToSchema};

    #[test]
    fn named_number_may_be_written_as_text() {
        let named = vec![("Seconds".to_string(), f64::schema())];
        let last = json!({ "$ref": "#/components/schemas/Seconds" });
        let request = json!({ "properties": { "last": last } });
        let shape = Shape::default().with(&request, &named, DEPTH_MAX);
        assert_eq!(shape.check_query("last=5m"), Ok("last=5m".into()));
    }

    #[test]
    fn arrays_for_structs_and_empty_numbers_are_rejected() {
        let shape = Shape::of_request(&EndpointInfo {
            route: ChooseRequest::ROUTE,
            streaming: false,
            event_name: |_| None,
            schemas: |named| {
                ChooseRequest::schemas(named);
                [ChooseRequest::schema(), ChooseRequest::schema()]
            },
        });
        assert!(shape.check_body(br#"{"query": {"label": []}}"#).is_ok());
        assert!(shape.check_body(br#"{"claim": [1]}"#).is_err());
        assert!(shape.fields["query"].check_query("zone=&cpus=1").is_ok());
        assert!(shape.fields["query"].check_query("zone=a&cpus=").is_err());
    }
}
