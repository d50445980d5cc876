//! Rejects two kinds of invalid request that serde would accept: an array in place of a struct,
//! whose meaning would depend on the order of the fields, and an empty value for a number.

use peermon_api::{EndpointInfo, Error, Schemas};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Bounds the descent into recursive schemas.
const DEPTH_MAX: usize = 8;

/// The parts of a request's schema that the checks need.
#[derive(Default)]
pub(crate) struct Shape {
    is_object: bool,
    is_number_or_boolean: bool,
    fields: BTreeMap<String, Shape>,
    /// The shape of the values of a map.
    values: Option<Box<Shape>>,
}

impl Shape {
    pub(crate) fn of_request(endpoint: &EndpointInfo) -> Shape {
        let mut named = Schemas::new();
        let [request, _] = (endpoint.schemas)(&mut named);
        Shape::default().with(&json!(request), &named, DEPTH_MAX)
    }

    pub(crate) fn check_query(&self, query: &str) -> Result<(), Error> {
        for pair in query.split('&') {
            let name = pair.strip_suffix('=').unwrap_or(pair);
            if self
                .fields
                .get(name)
                .is_some_and(|field| field.is_number_or_boolean)
            {
                let message = format!("invalid request: {name} is empty; give a value or omit it");
                return Err(Error::BadRequest(message));
            }
        }
        Ok(())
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
            return self.with(&json!(target), named, depth);
        }
        if let Some(inner) = crate::openapi::optional_inner(schema) {
            return self.with(inner, named, depth);
        }

        let kind = schema["type"].as_str().or(schema["type"][0].as_str());
        self.is_number_or_boolean = matches!(kind, Some("number" | "integer" | "boolean"));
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

fn not_an_object(name: &str) -> Error {
    Error::BadRequest(format!("invalid request: {name} must be a JSON object"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use peermon_api::{Call, ChooseRequest};
    use utoipa::{PartialSchema, ToSchema};

    #[test]
    fn arrays_for_structs_and_empty_numbers_are_rejected() {
        let shape = Shape::of_request(&EndpointInfo {
            route: ChooseRequest::ROUTE,
            streaming: false,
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
