//! Describes facts, so that clients can format their values.

use peermon_api::{Call, Caller, Error, FactDefinition, Route};
use peermon_model::facts::FACTS;
use serde::{Deserialize, Serialize};

/// List the name, unit and description of every fact.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListFacts {}

impl Call for ListFacts {
    type Response = Vec<FactDefinition>;
    const ROUTE: Route = Route::query("facts");
}

pub(crate) async fn list((): (), _: Caller, _: ListFacts) -> Result<Vec<FactDefinition>, Error> {
    Ok(FACTS.iter().map(Into::into).collect())
}
