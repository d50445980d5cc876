//! The Prometheus HTTP API below `/prometheus`, as a translation to the daemon's own endpoints.

mod error;
mod families;
mod labels;
mod parameters;
mod query;
mod request;
mod rules;
mod targets;

pub(crate) use error::convert_error;

use crate::app::{Scope, json_response, to_json};
use crate::error::ApiError;
use axum::Router;
use axum::routing::{MethodFilter, on};
use futures_util::future::BoxFuture;
use peermon_api::prometheus::Success;
use request::Request;
use serde::Serialize;
use serde_json::json;

/// The start of the path of every [`Endpoint`].
pub(crate) const PREFIX: &str = "/prometheus/api/v1/";
/// The version of Prometheus whose language and API this matches. Clients choose features by it.
const COMPATIBLE_VERSION: &str = "3.0.0";

/// An endpoint of the Prometheus API. All of them only read, and are open to viewers.
pub(crate) struct Endpoint {
    /// The path below [`PREFIX`].
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    /// The names of the parameters, for the OpenAPI document.
    pub(crate) parameters: &'static [&'static str],
    /// Whether the parameters may also be sent as a form, with POST.
    pub(crate) accepts_form: bool,
    handler: fn(Request) -> BoxFuture<'static, Answer>,
}

/// The JSON of a successful response.
type Answer = Result<Vec<u8>, ApiError>;

/// All endpoints.
pub(crate) const ENDPOINTS: &[Endpoint] = &[
    Endpoint {
        path: "query",
        summary: "Evaluates PromQL at one time.",
        parameters: &["query", "time", "limit", "timeout"],
        accepts_form: true,
        handler: |request| Box::pin(query::instant(request)),
    },
    Endpoint {
        path: "query_range",
        summary: "Evaluates PromQL at each step of a range.",
        parameters: &["query", "start", "end", "step", "limit", "timeout"],
        accepts_form: true,
        handler: |request| Box::pin(query::range(request)),
    },
    Endpoint {
        path: "format_query",
        summary: "Returns a query in plain PromQL.",
        parameters: &["query"],
        accepts_form: true,
        handler: |request| Box::pin(query::format(request)),
    },
    Endpoint {
        path: "query_exemplars",
        summary: "Returns an empty list, because peermon stores no exemplars.",
        parameters: &[],
        accepts_form: true,
        handler: |_| Box::pin(async { Ok(success(json!([]), &[])) }),
    },
    Endpoint {
        path: "series",
        summary: "Lists the labels of the matching series.",
        parameters: &["match[]", "start", "end", "limit"],
        accepts_form: true,
        handler: |request| Box::pin(labels::series(request)),
    },
    Endpoint {
        path: "labels",
        summary: "Lists the names of labels.",
        parameters: &["match[]", "start", "end", "limit"],
        accepts_form: true,
        handler: |request| Box::pin(labels::names(request)),
    },
    Endpoint {
        path: "label/{name}/values",
        summary: "Lists the values of a label.",
        parameters: &["name", "match[]", "start", "end", "limit"],
        accepts_form: true,
        handler: |request| Box::pin(labels::values(request)),
    },
    Endpoint {
        path: "metadata",
        summary: "Lists the type, description and unit of each metric.",
        parameters: &["metric", "limit"],
        accepts_form: false,
        handler: |request| Box::pin(labels::metadata(request)),
    },
    Endpoint {
        path: "rules",
        summary: "Lists the alerting and recording rules, with their alerts.",
        parameters: &["type", "rule_name[]", "rule_group[]", "exclude_alerts"],
        accepts_form: false,
        handler: |request| Box::pin(rules::rules(request)),
    },
    Endpoint {
        path: "alerts",
        summary: "Lists the pending and firing alerts.",
        parameters: &[],
        accepts_form: false,
        handler: |request| Box::pin(rules::alerts(request)),
    },
    Endpoint {
        path: "targets",
        summary: "Lists the scraped and the dropped targets.",
        parameters: &["state", "scrapePool"],
        accepts_form: false,
        handler: |request| Box::pin(targets::targets(request)),
    },
    Endpoint {
        path: "targets/metadata",
        summary: "Describes the metrics of each target.",
        parameters: &["match_target", "metric", "limit"],
        accepts_form: false,
        handler: |request| Box::pin(targets::metadata(request)),
    },
    Endpoint {
        path: "scrape_pools",
        summary: "Lists the scrape jobs.",
        parameters: &[],
        accepts_form: false,
        handler: |request| Box::pin(targets::pools(request)),
    },
    Endpoint {
        path: "status/config",
        summary: "Returns the external labels, and the name and timing of each job.",
        parameters: &[],
        accepts_form: false,
        handler: |request| Box::pin(targets::configuration(request)),
    },
    Endpoint {
        path: "status/flags",
        summary: "Returns an empty object, because peermon has none of Prometheus's flags.",
        parameters: &[],
        accepts_form: false,
        handler: |_| Box::pin(async { Ok(success(json!({}), &[])) }),
    },
    Endpoint {
        path: "status/buildinfo",
        summary: "Returns the version of Prometheus that this API matches.",
        parameters: &[],
        accepts_form: false,
        handler: |_| Box::pin(async { Ok(build_information()) }),
    },
];

/// Builds a route for each endpoint.
pub(crate) fn router() -> Router {
    ENDPOINTS.iter().fold(Router::new(), |router, endpoint| {
        let methods = if endpoint.accepts_form {
            MethodFilter::GET.or(MethodFilter::POST)
        } else {
            MethodFilter::GET
        };
        let handler = move |scope: Scope, request: axum::extract::Request| async move {
            let (request, permit) = Request::admit(scope, request).await?;
            let json = (endpoint.handler)(request).await?;
            // The response holds the permit until it is compressed and counts as unread.
            Ok::<_, ApiError>((axum::Extension(permit), json_response(json)))
        };
        router.route(&format!("{PREFIX}{}", endpoint.path), on(methods, handler))
    })
}

fn success(data: impl Serialize, warnings: &[String]) -> Vec<u8> {
    to_json(&Success {
        data,
        warnings,
        infos: &[],
    })
}

/// There must be no field `features`, because Grafana takes a server that has it for Mimir.
fn build_information() -> Vec<u8> {
    let information = json!({
        "version": COMPATIBLE_VERSION,
        "revision": concat!("peermon-", env!("CARGO_PKG_VERSION")),
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    });
    success(information, &[])
}
