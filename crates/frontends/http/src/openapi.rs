//! Completes the OpenAPI document with the typed endpoints and the access rules.

use crate::access::PUBLIC_PATHS;
use crate::prometheus;
use crate::shape::optional_inner;
use peermon_api::{EndpointInfo, Method, Role, Route, Schemas};
use serde_json::{Value, json};

/// Returns the document that describes the `fixed` routes and `endpoints`.
pub(crate) fn document(fixed: &utoipa::openapi::OpenApi, endpoints: &[EndpointInfo]) -> Value {
    let mut document = json!(fixed);
    document["components"]["securitySchemes"] =
        json!({ "token": { "type": "http", "scheme": "bearer" } });
    for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
        let role = (!PUBLIC_PATHS.contains(&path.as_str())).then_some(Role::Viewer);
        for (_, operation) in item.as_object_mut().into_iter().flatten() {
            add_common_fields(operation, role);
        }
    }

    let named = document["components"]["schemas"].clone();
    for endpoint in endpoints {
        add_endpoint(&mut document, endpoint, &named);
    }
    for endpoint in prometheus::ENDPOINTS {
        add_prometheus_endpoint(&mut document, endpoint);
    }
    let components = json!({ "components": document["components"] });
    correct_schemas(&mut document, &components);
    document
}

/// Corrects the places where utoipa's schemas differ from what serde does.
fn correct_schemas(value: &mut Value, components: &Value) {
    // A flattened struct must allow the fields of the struct that contains it.
    let flattened = value.get_mut("allOf").and_then(Value::as_array_mut);
    for part in flattened.into_iter().flatten() {
        if resolve(components, part)["additionalProperties"] == false {
            *part = resolve(components, part).clone();
            part["additionalProperties"] = true.into();
        }
    }

    // Unsigned integers have the format of the signed type.
    if let Some(format @ ("int32" | "int64")) = value["format"].as_str()
        && value["minimum"].as_f64() == Some(0.0)
    {
        value["format"] = format!("u{format}").into();
    }

    let correct = |child| correct_schemas(child, components);
    match value {
        Value::Array(items) => items.iter_mut().for_each(correct),
        Value::Object(fields) => fields.values_mut().for_each(correct),
        _ => {}
    }
}

fn add_endpoint(document: &mut Value, endpoint: &EndpointInfo, named: &Value) {
    let route = endpoint.route;
    let mut referenced = Schemas::new();
    let [request, response] = (endpoint.schemas)(&mut referenced).map(|schema| json!(schema));
    for (name, schema) in referenced {
        let schema = json!(schema);
        let entry = &mut document["components"]["schemas"][&name];
        if !entry.is_null() && *entry != schema {
            tracing::error!(name, "two API types have the same schema name");
        }
        *entry = schema;
    }

    let response = with_references(response, named);
    let method = if route.method.is_get() { "get" } else { "post" };
    let name = route.path.replace(['{', '}'], "").replace(['/', '-'], "_");
    let text = request["description"].as_str().unwrap_or_default();
    let (summary, description) = text.split_once("\n\n").unwrap_or((text, ""));
    let mut operation = json!({
        "operationId": format!("{method}_{name}"),
        "summary": summary.replace('\n', " "),
        "description": description,
    });

    let mut success = if endpoint.streaming {
        // OpenAPI 3.1 has no standard way to describe the items of a stream.
        json!({
            "description": "Server-sent events. A failure ends them with an `error` event.",
            "content": { "text/event-stream": { "x-data-schema": response } },
        })
    } else {
        json!({
            "description": "Success",
            "content": { "application/json": { "schema": response } },
        })
    };
    match route.method {
        Method::Query => operation["parameters"] = parameters(document, &route, &request).into(),
        Method::Text { .. } => {
            operation["parameters"] = parameters(document, &route, &request).into();
            success["content"] = json!({ "text/plain": { "schema": { "type": "string" } } });
        }
        Method::Raw { content_type, .. } => {
            let bytes = json!({ "schema": { "type": "string", "format": "binary" } });
            success["content"] = json!({ content_type: bytes });
            operation["requestBody"]["content"] =
                json!({ content_type: bytes, "application/octet-stream": bytes });
        }
        _ => {
            operation["requestBody"] = json!({
                "required": request.get("required").is_some(),
                "content": { "application/json": { "schema": request } },
            });
        }
    }

    operation["responses"]["200"] = success;
    add_common_fields(&mut operation, Some(route.role));
    document["paths"][format!("/api/v1/{}", route.path)][method] = operation;
}

/// Adds an endpoint of the Prometheus API. Prometheus's documentation defines the details.
fn add_prometheus_endpoint(document: &mut Value, endpoint: &prometheus::Endpoint) {
    let parameter = |name: &&str| {
        let is_in_path = endpoint.path.contains(&format!("{{{name}}}"));
        json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "required": is_in_path,
            "schema": { "type": "string" },
        })
    };
    let object = json!({ "schema": { "type": "object" } });
    let response = json!({
        "description": "A result or error in the format of the Prometheus HTTP API",
        "content": { "application/json": object },
    });
    let name = endpoint.path.replace(['{', '}'], "").replace('/', "_");
    let mut operation = json!({
        "operationId": format!("get_prometheus_{name}"),
        "summary": endpoint.summary,
        "parameters": endpoint.parameters.iter().map(parameter).collect::<Vec<_>>(),
    });
    add_common_fields(&mut operation, Some(Role::Viewer));
    operation["responses"] = json!({ "200": response, "default": response });

    let item = &mut document["paths"][format!("{}{}", prometheus::PREFIX, endpoint.path)];
    item["get"] = operation.clone();
    if endpoint.accepts_form {
        operation["operationId"] = format!("post_prometheus_{name}").into();
        operation["requestBody"]["content"]["application/x-www-form-urlencoded"] = object;
        item["post"] = operation;
    }
}

/// Replaces a response, or the items of a list, with a reference if it is one of the `named` schemas.
fn with_references(mut schema: Value, named: &Value) -> Value {
    if let Some(items) = schema.get_mut("items") {
        *items = with_references(items.take(), named);
    }
    let mut candidates = named.as_object().into_iter().flatten();
    match candidates.find(|(_, candidate)| **candidate == schema) {
        Some((name, _)) => json!({ "$ref": format!("#/components/schemas/{name}") }),
        None => schema,
    }
}

fn add_common_fields(operation: &mut Value, role: Option<Role>) {
    let error = json!({ "$ref": "#/components/schemas/ErrorBody" });
    operation["responses"]["default"] = json!({
        "description": "Error",
        "content": { "application/json": { "schema": error } },
    });
    if let Some(role) = role {
        operation["x-role"] = json!(role);
        operation["security"] = json!([{ "token": [] }]);
    }
}

/// Converts the fields of an object, including flattened ones, to path and query parameters.
fn parameters(document: &Value, route: &Route, schema: &Value) -> Vec<Value> {
    let schema = resolve(document, schema);
    let parts = schema["allOf"].as_array().into_iter().flatten();
    let mut all: Vec<_> = parts
        .flat_map(|part| parameters(document, route, part))
        .collect();

    let required = schema["required"].as_array();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let field = without_null(field.clone());
        let is_in_path = route.path_parameters().any(|parameter| parameter == name);
        all.push(json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "description": field["description"].as_str().unwrap_or_default(),
            "required": required.is_some_and(|names| names.contains(&json!(name))),
            "schema": field,
        }));
    }
    all
}

/// Removes null from a schema, because a query string can only omit a value.
fn without_null(mut schema: Value) -> Value {
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|_, value| !value.is_null());
    }
    if let [kind, null] = schema["type"].as_array().map_or(&[][..], Vec::as_slice)
        && null == "null"
    {
        schema["type"] = kind.clone();
    }
    optional_inner(&schema).unwrap_or(&schema).clone()
}

/// Follows `schema` if it is a reference.
fn resolve<'a>(document: &'a Value, schema: &'a Value) -> &'a Value {
    let pointer = schema["$ref"]
        .as_str()
        .and_then(|uri| uri.strip_prefix('#'));
    pointer
        .and_then(|pointer| document.pointer(pointer))
        .unwrap_or(schema)
}
